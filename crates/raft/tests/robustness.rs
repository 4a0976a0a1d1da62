//! Ways in which a node could stall, spin or panic that the paper does not speak of: slow disks, slow links,
//! terms that differ, messages that no correct member sends.

use crate::common::{Cluster, append, at, i, members, n};
use quorate_base::{Index, LogId, Term};
use quorate_raft::{
    Body, EntryShape, Input, Limits, Membership, NoteKind, Priority, RoleKind, SnapMeta, Timer, VoteRefusal,
    invariants,
};
use quorate_testkit::Random;
use quorate_testkit::campaign::{Seeds, with_replay};

/// A driver takes the effects only when it is told that there may be some.
#[test]
fn has_effects_is_true_after_every_input_that_may_have_some() {
    let mut c = Cluster::new(3);
    c.restart(n(1));
    let mut raft = c.raft(n(1)).clone();
    assert!(raft.has_effects(), "timers to be set");
    raft.take_effects();
    assert!(!raft.has_effects());
    raft.step(Input::Applied(Index::ZERO));
    raft.step(Input::Compacted(Index::ZERO));
    assert!(!raft.has_effects(), "these are only noted");
    raft.step(Input::Fired(Timer::Election));
    assert!(raft.has_effects());
    raft.step(Input::Applied(Index::ZERO));
    assert!(raft.has_effects(), "what was there before is there still");
    assert!(!raft.take_effects().send.is_empty() && !raft.has_effects());
}

/// A candidate first writes its new term. If the next timeout began another campaign before that write is
/// done, a slow disk would never finish one.
#[test]
fn a_candidate_waits_for_its_disk() {
    for voters in [1, 3] {
        let mut c = Cluster::new(voters);
        c.node(n(1)).slow_disk = true;
        c.fire(n(1), Timer::Election);
        for _ in 0..5 {
            c.run();
            c.fire(n(1), Timer::Election);
        }
        assert_eq!(c.raft(n(1)).term(), Term(1), "one campaign, still being written");
        c.persist(n(1), 1);
        c.run();
        assert_eq!(c.raft(n(1)).role(), RoleKind::Leader);
    }
}

/// Until an install is durable, only the committed prefix of the old log counts as durable.
#[test]
fn an_install_under_way_leaves_the_committed_prefix_durable() {
    let mut c = Cluster::with_logs(&[&[1, 1], &[1, 1, 1], &[1, 1]], 1);
    let raft = c.node(n(2)).raft.as_mut().unwrap();
    let say = |body| Input::Message {
        from: n(1),
        message: quorate_raft::Message { term: Term(2), body },
    };
    raft.step(say(append(at(1, 2), &[], 2)));
    let applying = raft.take_effects().apply.unwrap();
    assert_eq!((applying.last.index, raft.durable()), (i(2), i(3)));
    let meta = SnapMeta {
        last: at(2, 9),
        config: Membership::of([n(1), n(2)]),
    };
    raft.step(Input::SnapshotStaged {
        from: n(1),
        term: Term(2),
        meta: Box::new(meta),
    });
    invariants::check(raft);
    assert_eq!(
        raft.durable(),
        i(2),
        "entry 3 may conflict with what the snapshot covers"
    );
}

/// A batch of forwarded reads keeps its number when it is asked again, so the answer to the first asking is
/// good. With a new number each time, a link slower than the timer would never get a read through.
#[test]
fn reads_over_a_link_slower_than_the_timer_are_answered() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.read(n(2), 7);
    c.drain(n(2));
    c.fire(n(2), Timer::Read);
    c.drain(n(2));
    assert_eq!(c.bodies(2, 1).len(), 2, "asked twice");
    // The first asking arrives; its answer comes after the timer.
    let first = c.network.pop_front().unwrap();
    c.lose_where(|parcel| parcel.from == n(2));
    c.deliver(first);
    c.run();
    assert_eq!(c.node(n(2)).reads.get(&7), Some(&Ok(i(1))));
}

/// The follower's last entry lies where the leader's log starts after compaction, and differs from what was
/// there: nothing that the leader still has can match, so it must send a snapshot instead of trying the same
/// place for ever.
#[test]
fn a_conflict_at_the_very_base_of_the_leaders_log_calls_for_a_snapshot() {
    let mut c = Cluster::with_logs(&[&[2, 2], &[2, 2], &[1, 1]], 2);
    c.isolate(n(3));
    c.elect(n(1));
    c.run();
    c.compact(n(1), i(2));
    c.heal();
    c.run();
    for _ in 0..3 {
        c.heartbeat(n(1));
    }
    assert_eq!((c.nodes[&n(3)].restored, c.raft(n(3)).commit()), (1, i(3)));
}

/// A follower whose disk was emptied behind its back is a breach of the contract; it must not set off a storm
/// of messages.
#[test]
fn a_follower_that_lost_its_disk_is_asked_no_more_than_once_a_heartbeat() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.propose(n(1));
    c.run();
    c.crash(n(3), 0);
    let config = c.raft(n(1)).config().clone();
    c.nodes.remove(&n(3));
    c.add(n(3), &config, &[], 1);
    c.propose(n(1));
    c.run(); // Fails if it never comes to rest.
    c.heartbeat(n(1));
    assert_eq!(c.raft(n(1)).role(), RoleKind::Leader);
    assert_eq!(
        c.raft(n(3)).commit(),
        i(0),
        "and what it no longer holds it does not commit"
    );
}

/// The committed part of an Append is skipped. The terms after it must still not be lower.
#[test]
fn an_append_whose_terms_fall_below_what_is_committed_is_ignored() {
    let mut c = Cluster::with_logs(&[&[2, 2], &[2, 2]], 2);
    c.elect(n(1));
    let raft = c.node(n(2)).raft.as_mut().unwrap();
    let before = raft.log().clone();
    let (term, body) = (Term(3), append(at(0, 0), &[1, 1, 1, 1], 0));
    let message = quorate_raft::Message { term, body };
    raft.step(Input::Message { from: n(1), message });
    assert_eq!(*raft.log(), before);
}

/// Any message of anyone, at any time: numbers from a small range, so that they often mean something, and
/// from the ends.
#[test]
fn no_message_makes_a_node_panic() {
    for seed in Seeds::new(1500, 1500).all() {
        with_replay(seed, "-p quorate-raft --test all no_message_makes", || {
            hear_anything(seed)
        });
    }
}

fn hear_anything(seed: u64) {
    let chance = &mut Random(seed);
    let mut c = Cluster::with_logs(&[&[1, 1, 2], &[1, 1], &[1, 3]], 0);
    c.limits = Limits {
        max_append_bytes: 20,
        ..Limits::default()
    };
    if chance.one_in(2) {
        c.elect(n(3));
    }
    let mut raft = c.node(chance.pick(&[n(3), n(2)])).raft.take().unwrap();
    for _ in 0..60 {
        let from = n(chance.below(5));
        let message = any_message(chance);
        raft.step(Input::Message {
            from,
            message: message.clone(),
        });
        if let (Body::InstallSnapshot { last }, true) = (&message.body, chance.one_in(2)) {
            let meta = SnapMeta {
                last: *last,
                config: any_config(chance),
            };
            raft.step(Input::SnapshotStaged {
                from,
                term: message.term,
                meta: Box::new(meta),
            });
        }
        match chance.below(10) {
            0 => raft.step(Input::Fired(Timer::Election)),
            1 => raft.step(Input::Fired(Timer::Fresh)),
            2 => raft.step(Input::Fired(Timer::Heartbeat)),
            3 => raft.step(Input::Propose { token: 1, size: 7 }),
            4 => raft.step(Input::Read {
                token: 1,
                forward: true,
            }),
            5..8 => {
                let effects = raft.take_effects();
                if let Some(write) = effects.write {
                    raft.step(Input::Persisted(write.id));
                }
                if let Some(range) = effects.apply {
                    raft.step(Input::Applied(range.last.index));
                }
                if let Some(meta) = effects.restore {
                    raft.step(Input::Applied(meta.last.index));
                }
            }
            _ => {}
        }
    }
}

fn any_number(chance: &mut Random) -> u64 {
    match chance.below(30) {
        0 => u64::MAX,
        1 => u64::MAX - chance.below(3),
        2 => u64::MAX / 2 - chance.below(3),
        _ => chance.below(6),
    }
}

fn any_id(chance: &mut Random) -> LogId {
    LogId {
        term: Term(any_number(chance)),
        index: Index(any_number(chance)),
    }
}

fn any_config(chance: &mut Random) -> Membership {
    let voters = (0..5).filter(|_| chance.one_in(2)).map(n).collect();
    let outgoing = if chance.one_in(4) {
        [n(2), n(4)].into()
    } else {
        [].into()
    };
    Membership {
        voters,
        outgoing,
        ..Membership::default()
    }
}

fn any_message(chance: &mut Random) -> quorate_raft::Message {
    let index = Index(any_number(chance));
    let term = Term(any_number(chance));
    let round = any_number(chance);
    let granted = chance.one_in(2);
    let body = match chance.below(17) {
        0 => Body::PreVote {
            next: term,
            last: any_id(chance),
        },
        1 => Body::PreVoteResponse { next: term, granted },
        2 => Body::Vote {
            last: any_id(chance),
            transfer: granted,
        },
        3 => Body::VoteResponse { granted },
        4..7 => {
            let prev = any_id(chance);
            let entries = (0..chance.below(4)).map(|_| {
                let config = chance.one_in(4).then(|| Box::new(any_config(chance)));
                EntryShape {
                    term: Term(any_number(chance)),
                    size: any_number(chance) as u32,
                    config,
                }
            });
            let mut entries: Vec<_> = entries.collect();
            if chance.one_in(2) {
                entries.sort_by_key(|entry| entry.term);
            }
            Body::Append {
                prev,
                entries,
                commit: index,
            }
        }
        7 => Body::Appended { upto: index },
        8 => Body::Conflict {
            prev: index,
            hint: any_id(chance),
        },
        9 => Body::Heartbeat { commit: index, round },
        10 => Body::HeartbeatResponse {
            round,
            verified: index,
            matched: Index(any_number(chance)),
            priority: [Priority::Low, Priority::Normal, Priority::High][chance.below(3) as usize],
        },
        11 => Body::Commit { index },
        12 => Body::InstallSnapshot { last: any_id(chance) },
        13 => Body::TimeoutNow,
        14 => Body::ReadIndex { id: round },
        15 => Body::ReadIndexResponse { id: round, index },
        _ => Body::NewerTerm,
    };
    quorate_raft::Message {
        term: Term(any_number(chance)),
        body,
    }
}

/// What the driver could not send is sent again from there on, but not before the peer gives a sign of life:
/// the link may be down.
#[test]
fn what_was_not_sent_is_sent_again_after_a_sign_of_life() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.propose(n(1));
    c.propose(n(1));
    c.drain(n(1));
    c.network.retain(|parcel| parcel.to != n(3));
    c.step(
        n(1),
        Input::NotSent {
            to: n(3),
            first: i(2),
        },
    );
    let peer = |c: &Cluster| c.raft(n(1)).peers().find(|peer| peer.0 == n(3)).unwrap().1;
    assert_eq!((peer(&c).next, peer(&c).pace), (i(2), "probe"));
    c.propose(n(1));
    c.drain(n(1));
    assert_eq!(c.bodies(1, 3), [], "the link may be down");
    c.heartbeat(n(1));
    assert_eq!((peer(&c).matched, peer(&c).pace), (i(4), "replicate"));
}

/// A peer that says it has all that the snapshot covers needs it no more, whatever became of the transfer.
#[test]
fn an_acknowledgement_ends_the_wait_for_a_snapshot() {
    let mut c = Cluster::new(3);
    c.isolate(n(3));
    c.elect(n(1));
    c.propose(n(1));
    c.run();
    c.compact(n(1), i(2));
    c.heal();
    c.fire(n(1), Timer::Heartbeat);
    let pace = |c: &Cluster| c.raft(n(1)).peers().find(|peer| peer.0 == n(3)).unwrap().1.pace;
    while pace(&c) != "snapshot" {
        c.settle(n(1));
        c.deliver_first(|_| true);
    }
    c.message(n(3), n(1), 1, Body::Appended { upto: i(1) });
    assert_eq!(pace(&c), "snapshot", "not enough");
    c.message(n(3), n(1), 1, Body::Appended { upto: i(2) });
    assert_ne!(pace(&c), "snapshot");
}

/// A peer that does not answer gets so many Appends, or so many bytes of them, and no more; its answers make
/// room for the rest.
#[test]
fn what_is_in_flight_is_bounded() {
    let numbers = Limits {
        max_inflight: 2,
        ..Limits::default()
    };
    let bytes = Limits {
        max_inflight_bytes: 20,
        ..Limits::default()
    };
    for limits in [numbers, bytes] {
        let mut c = Cluster::of(Membership::of([1, 2, 3].map(n)), limits);
        c.elect(n(1));
        for _ in 0..5 {
            c.propose(n(1));
            c.drain(n(1));
        }
        assert_eq!(c.bodies(1, 2).len(), 2);
        c.run();
        assert_eq!(c.raft(n(2)).commit(), i(6));
    }
}

/// Only a voter may be told to campaign. A learner that is told ignores it.
#[test]
fn a_learner_does_not_campaign_when_told_to() {
    let mut c = Cluster::of(members(&[1, 2], &[3]), Limits::default());
    c.elect(n(1));
    c.message(n(1), n(3), 1, Body::TimeoutNow);
    assert_eq!(c.role_and_term(3), (RoleKind::Follower, Term(1)));
}

/// A peer may cause any number of notes, and a driver need not take them.
#[test]
fn notes_that_nobody_takes_are_bounded() {
    let c = Cluster::with_logs(&[&[1, 1], &[1], &[1]], 0);
    let mut raft = c.raft(n(1)).clone();
    raft.take_notes();
    for _ in 0..1_000 {
        let (next, last) = (Term(2), at(1, 1));
        let message = quorate_raft::Message {
            term: Term(1),
            body: Body::PreVote { next, last },
        };
        raft.step(Input::Message { from: n(2), message });
    }
    let notes = raft.take_notes();
    let why = VoteRefusal::LogBehind {
        theirs: at(1, 1),
        ours: at(1, 2),
    };
    assert_eq!(
        (notes[0].peer, notes[0].kind),
        (Some(n(2)), NoteKind::PreVoteRefused(why))
    );
    assert!(notes.len() < 100, "{} notes", notes.len());
    assert!(raft.take_notes().is_empty());
}
