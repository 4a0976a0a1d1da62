//! etcd's commands and users cannot reach the tree, and a store without a tree reserves nothing.

use quorate_kv::Command as Etcd;
use quorate_kv::auth::AuthChange;
use quorate_kv::reserved::PREFIX;
use quorate_kv::{
    Access, AuthError, DeleteRangeRequest, Error, PutRequest, RequestOp, Requester, Response, TxnRequest,
};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;

use super::*;
use crate::support::{self, all_keys, apply, put};

const DENIED: Error = Error::Auth(AuthError::PermissionDenied);

fn delete_range(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: text(key),
        range_end: text(range_end),
        prev_kv: true,
    }
}

/// Commands that name a reserved key or lease.
fn intrusions() -> Vec<Etcd> {
    let lease = lease_id(SESSION);
    let nested = |op| TxnRequest {
        failure: vec![op],
        ..TxnRequest::default()
    };
    vec![
        Etcd::Put(put(PREFIX, "")),
        Etcd::Put(put("__quorate/zk/data/a", "")),
        Etcd::DeleteRange(delete_range("__quorate/zk/stat", "")),
        Etcd::DeleteRange(delete_range("__quorate/", "__quorate0")),
        Etcd::Txn(nested(RequestOp::Txn(Box::new(nested(RequestOp::Put(put(
            "__quorate/x",
            "",
        ))))))),
        Etcd::grant(lease, 5),
        Etcd::Put(PutRequest {
            lease,
            ..put("mine", "")
        }),
        Etcd::LeaseRevoke {
            id: lease,
            expiry: None,
        },
    ]
}

#[test]
fn nothing_is_reserved_before_the_first_session_and_the_marker_cannot_be_forged() {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    apply(&mut kv, &Etcd::Put(put(PREFIX, "marker"))).unwrap();
    support::jobs(&mut kv, true);
    drop(kv);
    let mut kv = open(&disk);
    for command in intrusions() {
        assert!(apply(&mut kv, &command).is_ok(), "{command:?}");
    }
}

#[test]
fn the_first_session_is_refused_while_etcd_clients_use_the_space() {
    let lease = lease_id(99);
    let cases = [
        (
            Etcd::Put(put("__quorate/zk/stat", "x")),
            Etcd::DeleteRange(delete_range("__quorate/zk/stat", "")),
        ),
        (
            Etcd::grant(lease, 5),
            Etcd::LeaseRevoke {
                id: lease,
                expiry: None,
            },
        ),
    ];
    for (occupy, free) in cases {
        let mut kv = open(&MemDisk::default());
        apply(&mut kv, &occupy).unwrap();
        let reason = Refusal::Occupied;
        assert_eq!(
            run(&mut kv, &Command::Attach(NEW_SESSION)),
            [Effect::Refused {
                connection: 7,
                reason
            }]
        );
        assert_eq!(node(&kv, "/"), None);
        apply(&mut kv, &free).unwrap();
        run(&mut kv, &Command::Attach(NEW_SESSION));
        assert!(node(&kv, "/").is_some());
    }
}

#[test]
fn the_protection_survives_a_restart_and_a_snapshot() {
    let disk = MemDisk::default();
    let mut original = open(&disk);
    run(&mut original, &Command::Attach(NEW_SESSION));
    support::jobs(&mut original, true);
    let restarted = open(&disk.copy());
    let mut follower = open(&MemDisk::default());
    follower
        .restore(original.applied(), &mut &support::snapshot(&original)[..])
        .unwrap();
    let hash = original.hash();
    for mut kv in [original, restarted, follower] {
        assert_eq!(kv.hash(), hash);
        for command in intrusions() {
            assert_eq!(apply(&mut kv, &command), Err(DENIED), "{command:?}");
        }
        assert_eq!(write(&mut kv, [create("/a", Mode::Persistent)]), Ok(()));
    }
}

#[test]
fn a_wider_deletion_skips_the_tree() {
    let cases = [
        ("\0", "\0", vec!["A", "__quorate", "__quorate0", "z"]),
        ("A", "__quorate/zk/t", vec!["A", "__quorate"]),
        ("__quorate/zk/e", "z", vec!["__quorate0"]),
    ];
    for (key, range_end, expected) in cases {
        let mut kv = with_session();
        // More rows than a deletion lists at once.
        write(
            &mut kv,
            Vec::from_iter((0..600).map(|n| create(&format!("/{n}"), Mode::Persistent))),
        )
        .unwrap();
        for key in ["A", "__quorate", "__quorate0", "z"] {
            apply(&mut kv, &Etcd::Put(put(key, ""))).unwrap();
        }
        let rows = |kv: &Kv| {
            kv.read_view()
                .page_of_rows(&all_keys(), usize::MAX)
                .unwrap()
                .kvs
                .len() as i64
        };
        let before = rows(&kv);
        let applied = apply(&mut kv, &Etcd::DeleteRange(delete_range(key, range_end))).unwrap();
        let Response::DeleteRange(response) = applied.response else {
            panic!("{applied:?}")
        };
        assert_eq!(
            Vec::from_iter(response.prev_kvs.into_iter().map(|kv| kv.key)),
            expected
        );
        assert_eq!(rows(&kv), before - response.deleted);
    }
}

#[test]
fn no_role_but_root_reads_the_tree() {
    let user = |name: &str| {
        Change::UserAdd(pb::AuthUserAddRequest {
            name: name.into(),
            ..Default::default()
        })
    };
    let member = |user: &str, role: &str| {
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: user.into(),
            role: role.into(),
        })
    };
    let everything = Permission {
        perm_type: Type::Readwrite as i32,
        key: text("\0"),
        range_end: text("\0"),
    };
    let changes = [
        user("root"),
        member("root", "root"),
        user("ann"),
        Change::RoleAdd(pb::AuthRoleAddRequest { name: "all".into() }),
        Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: "all".into(),
            perm: Some(everything),
        }),
        member("ann", "all"),
        Change::Enable(pb::AuthEnableRequest {}),
    ];
    for session_comes_first in [true, false] {
        let mut kv = if session_comes_first {
            with_session()
        } else {
            open(&MemDisk::default())
        };
        for change in &changes {
            apply(&mut kv, &Etcd::Auth(AuthChange(change.clone()))).unwrap();
        }
        let may_read = |kv: &Kv, user: &str, key, end| {
            let who = Requester {
                user: user.into(),
                revision: kv.auth().revision(),
            };
            kv.auth()
                .check_keys(Some(&who), Access::Read, &text(key), &text(end))
                .is_ok()
        };
        if !session_comes_first {
            assert!(may_read(&kv, "ann", "\0", "\0"));
            run(&mut kv, &Command::Attach(NEW_SESSION));
        }
        assert!(may_read(&kv, "ann", "\0", "\0") && kv.range(&all_keys()).unwrap().count == 0);
        assert!(may_read(&kv, "ann", "\0", "__quorate/") && may_read(&kv, "ann", "__quorate0", "\0"));
        for (key, end) in [
            ("__quorate/", "__quorate0"),
            ("__quorate/", ""),
            ("__quorate/zk/data/a", ""),
        ] {
            assert!(!may_read(&kv, "ann", key, end), "{key:?} to {end:?}");
        }
    }
}
