//! Sessions, batches, alarms, and the removal of unused nodes.

use quorate_base::{Index, Term};
use quorate_kv::{AlarmAction, AlarmKind, Error, Expiry, Response};

use super::*;
use crate::support;

fn expiry(grant: Index) -> quorate_kv::Command {
    let expiry = Some(Expiry {
        term: Term(1),
        grant: Some(grant),
    });
    quorate_kv::Command::LeaseRevoke {
        id: lease_id(SESSION),
        expiry,
    }
}

fn raise(kv: &mut Kv, kind: AlarmKind) {
    let (action, kind) = (AlarmAction::Activate, Some(kind));
    support::apply(
        kv,
        &quorate_kv::Command::Alarm {
            action,
            member: 1,
            kind,
        },
    )
    .unwrap();
}

#[test]
fn expiry_deletes_ephemerals_and_updates_their_parents_in_one_revision() {
    let mut kv = with_session();
    let nodes = [
        create("/p", Mode::Persistent),
        create("/p/a", Mode::Ephemeral(0)),
        create("/e", Mode::Ephemeral(0)),
    ];
    write(&mut kv, nodes).unwrap();
    assert_eq!(node(&kv, "/e").unwrap().stat().ephemeral_owner, SESSION);
    let (before, zxid) = (node(&kv, "/p").unwrap(), kv.revision() + 1);

    support::apply(&mut kv, &expiry(Index(1))).unwrap();
    assert_eq!(
        kv.zookeeper_effects().last(),
        Some(&Effect::Ended {
            session: SESSION,
            zxid
        })
    );
    assert_eq!(
        node(&kv, "/p"),
        Some(Node {
            pzxid: zxid,
            num_children: 0,
            ..before
        })
    );
    assert_eq!(
        (node(&kv, "/e"), node(&kv, "/p/a"), kv.revision()),
        (None, None, zxid)
    );
    assert_eq!(
        kv.tree().totals().unwrap(),
        Totals {
            nodes: 5,
            ephemerals: 0,
            sessions: 0
        }
    );
    assert_eq!(kv.leases().unwrap(), []);
}

#[test]
fn attaching_voids_an_earlier_expiry_and_the_previous_connection() {
    let mut kv = with_session();
    write(&mut kv, [create("/before", Mode::Persistent)]).unwrap();
    let moved = Attach {
        is_new: false,
        connection: 8,
        timeout_ms: 10_000,
        ..NEW_SESSION
    };
    let command = Command::Attach(moved).encode();
    assert_eq!(
        quorate_kv::Command::conflict_key(&command),
        Some(lease_id(SESSION).cast_unsigned())
    );
    let granted = kv.apply(next_entry(&kv), &command).unwrap().response;
    assert_eq!(
        granted,
        Response::LeaseGrant {
            id: lease_id(SESSION),
            ttl: 11
        }
    );

    let late = support::apply(&mut kv, &expiry(Index(1))).unwrap().response;
    assert_eq!(late, Response::LeaseRevoke { void: true });
    let stragglers = [
        batch(WRITER, vec![vec![create("/a", Mode::Persistent)]]),
        Command::Fence(Writer { epoch: 1, ..WRITER }),
        Command::Close(WRITER),
    ];
    for straggler in stragglers {
        assert_eq!(run(&mut kv, &straggler), [], "{straggler:?}");
    }
    assert!(kv.tree().has_session(SESSION).unwrap() && node(&kv, "/a").is_none());
}

#[test]
fn a_fence_voids_earlier_epochs_and_may_be_repeated() {
    let mut kv = with_session();
    write(&mut kv, [create("/before", Mode::Persistent)]).unwrap();
    let fenced = Writer { epoch: 1, ..WRITER };
    assert_eq!(
        run(&mut kv, &Command::Fence(fenced)),
        [Effect::Fenced {
            connection: 7,
            epoch: 1
        }]
    );
    assert_eq!(run(&mut kv, &Command::Fence(fenced)), []);
    let requests = vec![vec![create("/a", Mode::Persistent)]];
    assert_eq!(run(&mut kv, &batch(WRITER, requests.clone())), []);
    run(&mut kv, &batch(fenced, requests));
    assert!(node(&kv, "/a").is_some());
}

#[test]
fn refused_handshakes_change_nothing() {
    let mut kv = with_session();
    let existing = Attach {
        is_new: false,
        connection: 8,
        ..NEW_SESSION
    };
    let cases = [
        (
            Attach {
                password_hash: [0; 32],
                ..existing.clone()
            },
            Refusal::Expired,
        ),
        (
            Attach {
                session: 5,
                ..existing.clone()
            },
            Refusal::Expired,
        ),
        (
            Attach {
                last_zxid: kv.revision() + 1,
                ..existing.clone()
            },
            Refusal::FutureZxid,
        ),
        (
            Attach {
                is_new: true,
                ..existing
            },
            Refusal::IdInUse,
        ),
    ];
    let revision = kv.revision();
    for (attach, reason) in cases {
        assert_eq!(
            run(&mut kv, &Command::Attach(attach)),
            [Effect::Refused {
                connection: 8,
                reason
            }]
        );
    }
    assert_eq!(kv.revision(), revision);
}

#[test]
fn each_request_of_a_batch_is_atomic_and_has_its_own_revision() {
    let requests = vec![
        vec![create("/a", Mode::Persistent)],
        vec![create("/b", Mode::Persistent), delete("/missing")],
        vec![create("/c", Mode::Persistent)],
        vec![create("/d", Mode::Persistent)],
    ];
    let command = batch(WRITER, requests).encode();
    let created = |kv: &Kv| ["/a", "/b", "/c", "/d"].map(|path| node(kv, path).map(|node| node.czxid));
    let (mut whole, mut part) = (with_session(), with_session());
    whole.apply(next_entry(&whole), &command).unwrap();
    assert_eq!(created(&whole), [Some(3), None, Some(4), Some(5)]);
    part.apply_until(next_entry(&part), &command, 4).unwrap();
    assert_eq!(created(&part), [Some(3), None, Some(4), None]);
}

#[test]
fn a_node_that_is_replaced_within_a_request_leaves_its_session_and_its_index() {
    let mut kv = with_session();
    write(
        &mut kv,
        [create("/e", Mode::Ephemeral(0)), create("/t", Mode::Ttl(1))],
    )
    .unwrap();
    let replace = |path| [delete(path), create(path, Mode::Persistent)];
    write(&mut kv, [replace("/e"), replace("/t")].concat()).unwrap();
    assert_eq!(kv.tree().expired(i64::MAX, usize::MAX).unwrap(), [] as [Bytes; 0]);
    run(&mut kv, &Command::Close(WRITER));
    assert!(node(&kv, "/e").is_some());
}

#[test]
fn a_sweep_deletes_only_what_is_still_unused() {
    let mut kv = with_session();
    let containers = ["/new", "/emptied", "/refilled"].map(|path| create(path, Mode::Container));
    write(&mut kv, containers).unwrap();
    for child in ["/emptied/x", "/refilled/x"] {
        write(&mut kv, [create(child, Mode::Persistent), delete(child)]).unwrap();
    }
    write(
        &mut kv,
        [create("/short", Mode::Ttl(99)), create("/long", Mode::Ttl(100))],
    )
    .unwrap();
    let mut paths = kv.tree().expired(1100, usize::MAX).unwrap();
    assert_eq!(paths, ["/emptied", "/refilled", "/short"]);

    write(&mut kv, [create("/refilled/y", Mode::Persistent)]).unwrap();
    paths.extend(["/", "/emptied", "/missing", "invalid"].map(text));
    run(&mut kv, &Command::Sweep { time: 1100, paths });
    assert_eq!(
        children(kv.tree(), "/", Limit::NONE).unwrap(),
        ["long", "new", "refilled", "zookeeper"]
    );
}

#[test]
fn nospace_admits_sessions_and_deletions_and_corrupt_admits_nothing() {
    let mut kv = with_session();
    write(&mut kv, [create("/a", Mode::Persistent)]).unwrap();
    raise(&mut kv, AlarmKind::NoSpace);
    assert_eq!(
        write(&mut kv, [create("/b", Mode::Persistent)]),
        Err(ErrorCode::QuotaExceeded)
    );
    assert_eq!(write(&mut kv, [delete("/a")]), Ok(()));
    let attached = run(
        &mut kv,
        &Command::Attach(Attach {
            session: 2,
            ..NEW_SESSION
        }),
    );
    assert_eq!(
        attached,
        [Effect::Attached {
            session: 2,
            connection: 7
        }]
    );

    raise(&mut kv, AlarmKind::Corrupt);
    assert_eq!(
        kv.apply(next_entry(&kv), &Command::Close(WRITER).encode()),
        Err(Error::Corrupt)
    );
}

#[test]
fn a_multi_cannot_multiply_large_acls() {
    let mut kv = with_session();
    let mut write_as = |user_bytes: usize, ops: Vec<Op>| {
        let identities = vec![Id::new("digest", format!("{}:hash", "u".repeat(user_bytes)))];
        let command = Command::Write(Batch {
            writer: WRITER,
            time: 0,
            identities,
            requests: vec![ops],
        });
        match run(&mut kv, &command).pop() {
            Some(Effect::Written { result, .. }) => result.map(|_| ()).map_err(|failure| failure.code),
            other => panic!("no result: {other:?}"),
        }
    };
    let private = |sequential| Op::Create {
        path: text("/n"),
        data: None,
        acl: vec![AclEntry {
            permissions: permission::ALL,
            id: Id::new("auth", ""),
        }],
        mode: Mode::Persistent,
        sequential,
    };
    let check = Op::Check {
        path: text("/n"),
        version: -1,
    };
    assert_eq!(write_as(400, vec![private(true); 2000]), Ok(()));
    assert_eq!(
        write_as(15_000, vec![private(true); 2000]),
        Err(ErrorCode::BadArguments)
    );
    assert_eq!(write_as(15_000, vec![private(false), check.clone()]), Ok(()));
    assert_eq!(write_as(15_000, vec![check; 2000]), Err(ErrorCode::BadArguments));
}

#[test]
fn a_session_that_ended_here_or_in_a_snapshot_cannot_write() {
    let (mut leader, mut follower) = (with_session(), with_session());
    for kv in [&mut leader, &mut follower] {
        write(kv, [create("/before", Mode::Persistent)]).unwrap();
    }
    run(&mut leader, &Command::Close(WRITER));
    follower
        .restore(leader.applied(), &mut &support::snapshot(&leader)[..])
        .unwrap();
    for kv in [&mut leader, &mut follower] {
        assert_eq!(run(kv, &batch(WRITER, vec![vec![delete("/before")]])), []);
    }
}
