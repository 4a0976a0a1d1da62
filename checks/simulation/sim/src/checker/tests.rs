//! Each invariant rejects a forged event that breaks it.

use bytes::Bytes;
use quorate_node::entry::{Content, Entry, encode_noop};
use quorate_node::message::{PeerMessage, SnapshotOutcome};
use quorate_node::stored::{LogStart, Origin, state_record};
use quorate_raft::{Body, HardState, Message, Raft, Restored, SnapMeta};

use super::*;

fn ids() -> impl Iterator<Item = NodeId> {
    (1..=3).map(NodeId)
}

fn checker() -> Checker {
    Checker::new(Membership::of(ids()))
}

fn entry(term: u64, index: u64) -> Record {
    let at = LogId::new(term, index);
    Record::Entry {
        index: at.index,
        body: encode_noop(at),
    }
}

fn state(term: u64, vote: Option<u64>, commit: u64) -> Record {
    state_record(&HardState {
        term: Term(term),
        vote: vote.map(NodeId),
        commit: Index(commit),
    })
}

/// Writes `records` durably on `id`.
fn write(checker: &mut Checker, id: u64, number: u64, records: Vec<Record>) -> Result<(), Violation> {
    checker.emitted(NodeId(id), number, &records)?;
    checker.appending(NodeId(id), number);
    checker.appended(NodeId(id))
}

/// A core that starts from such a disk.
fn raft(id: u64, term: u64, entries: &[u64], commit: u64) -> Raft {
    let shape = |term: &u64| quorate_raft::EntryShape {
        term: Term(*term),
        size: 17,
        config: None,
    };
    Raft::new(Restored {
        id: NodeId(id),
        hard: HardState {
            term: Term(term),
            vote: None,
            commit: Index(commit),
        },
        base: SnapMeta {
            last: LogId::ZERO,
            config: Membership::of(ids()),
        },
        entries: entries.iter().map(shape).collect(),
        ..Restored::default()
    })
}

fn rule(result: Result<(), Violation>) -> &'static str {
    result.expect_err("this must be rejected").rule
}

#[test]
fn two_entries_with_one_log_id_are_rejected() {
    let mut checker = checker();
    write(&mut checker, 1, 1, vec![entry(1, 1)]).unwrap();
    let mut other = encode_noop(LogId::new(1, 1)).to_vec();
    other.push(9);
    let forged = Record::Entry {
        index: Index(1),
        body: Bytes::from(other),
    };
    assert_eq!(rule(write(&mut checker, 2, 1, vec![forged])), "S2");
}

#[test]
fn falling_terms_and_gaps_are_rejected() {
    assert_eq!(
        rule(write(&mut checker(), 1, 1, vec![entry(2, 1), entry(1, 2)])),
        "S10"
    );
    assert_eq!(rule(write(&mut checker(), 1, 1, vec![entry(1, 2)])), "records");
}

#[test]
fn a_second_vote_in_a_term_is_rejected() {
    let mut checker = checker();
    write(&mut checker, 1, 1, vec![state(3, Some(2), 0)]).unwrap();
    assert_eq!(rule(write(&mut checker, 1, 2, vec![state(3, Some(3), 0)])), "S8");
}

#[test]
fn a_commit_that_is_not_on_a_quorum_of_disks_is_rejected() {
    let mut checker = checker();
    write(&mut checker, 1, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
    assert_eq!(rule(checker.stepped(NodeId(1), &raft(1, 1, &[1], 1))), "S5");
    let mut checker = self::checker();
    write(&mut checker, 1, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
    write(&mut checker, 2, 1, vec![entry(1, 1)]).unwrap();
    assert_eq!(checker.stepped(NodeId(1), &raft(1, 1, &[1], 1)), Ok(()));
    assert_eq!(checker.commits().last(), Index(1));
}

#[test]
fn committing_another_entry_than_others_did_is_rejected() {
    let mut checker = checker();
    for id in 1..=2 {
        write(&mut checker, id, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
    }
    checker.stepped(NodeId(1), &raft(1, 1, &[1], 1)).unwrap();
    write(&mut checker, 3, 1, vec![state(2, None, 0), entry(2, 1)]).unwrap();
    assert_eq!(rule(checker.stepped(NodeId(3), &raft(3, 2, &[2], 1))), "S3");
}

#[test]
fn losing_what_a_quorum_had_is_rejected() {
    let mut checker = checker();
    for id in 1..=2 {
        write(&mut checker, id, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
    }
    checker.stepped(NodeId(1), &raft(1, 1, &[1], 1)).unwrap();
    assert_eq!(
        rule(write(
            &mut checker,
            2,
            2,
            vec![Record::Truncate { after: Index(0) }]
        )),
        "S5"
    );
}

#[test]
fn a_believed_log_that_was_never_written_is_rejected() {
    assert_eq!(rule(checker().stepped(NodeId(1), &raft(1, 1, &[1], 0))), "S2");
}

#[test]
fn votes_that_are_not_durable_are_rejected() {
    let mut checker = checker();
    let core = raft(1, 3, &[], 0);
    let say = |body| PeerMessage::Raft(Message { term: Term(3), body });
    let granted = say(Body::VoteResponse { granted: true });
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(2), &granted)),
        "S6",
        "the term is not durable"
    );
    write(&mut checker, 1, 1, vec![state(3, None, 0)]).unwrap();
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(2), &granted)),
        "S6",
        "the vote is not durable"
    );
    write(&mut checker, 1, 2, vec![state(3, Some(2), 0)]).unwrap();
    assert_eq!(checker.sent(NodeId(1), &core, NodeId(2), &granted), Ok(()));
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(3), &granted)),
        "S6",
        "it was for another"
    );
    let later = PeerMessage::Raft(Message {
        term: Term(4),
        body: Body::NewerTerm,
    });
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(3), &later)),
        "S6",
        "a term that it has not reached"
    );
}

#[test]
fn acknowledging_what_is_not_durable_is_rejected() {
    let mut checker = checker();
    write(&mut checker, 2, 1, vec![state(1, None, 0)]).unwrap();
    checker.leaders.insert(Term(1), NodeId(1));
    checker.emitted(NodeId(2), 2, &[entry(1, 1)]).unwrap();
    let appended = PeerMessage::Raft(Message {
        term: Term(1),
        body: Body::Appended { upto: Index(1) },
    });
    let core = raft(2, 1, &[1], 0);
    assert_eq!(rule(checker.sent(NodeId(2), &core, NodeId(1), &appended)), "S6");
    checker.appending(NodeId(2), 2);
    checker.appended(NodeId(2)).unwrap();
    assert_eq!(checker.sent(NodeId(2), &core, NodeId(1), &appended), Ok(()));
}

/// One batch of inputs elects and deposes the node. Only its messages show that it led.
#[test]
fn a_leader_is_known_by_what_it_sends() {
    let mut checker = checker();
    for id in [1, 2] {
        write(&mut checker, id, 1, vec![state(2, None, 0)]).unwrap();
    }
    let append = PeerMessage::Append {
        term: Term(1),
        prev: LogId::default(),
        entries: Vec::new(),
        commit: Index::ZERO,
    };
    assert_eq!(
        checker.sent(NodeId(1), &raft(1, 2, &[], 0), NodeId(3), &append),
        Ok(())
    );
    let appended = PeerMessage::Raft(Message {
        term: Term(1),
        body: Body::Appended { upto: Index::ZERO },
    });
    let core = raft(2, 2, &[], 0);
    assert_eq!(checker.sent(NodeId(2), &core, NodeId(1), &appended), Ok(()));
    assert_eq!(rule(checker.sent(NodeId(2), &core, NodeId(3), &append)), "S1");
}

#[test]
fn acknowledging_more_of_a_snapshot_than_is_durable_is_rejected() {
    let mut checker = checker();
    let entries: Vec<Record> = (1..=3).map(|index| entry(1, index)).collect();
    for id in [1, 3] {
        write(
            &mut checker,
            id,
            1,
            [vec![state(1, None, 0)], entries.clone()].concat(),
        )
        .unwrap();
    }
    checker.leaders.insert(Term(1), NodeId(1));
    checker.stepped(NodeId(1), &raft(1, 1, &[1, 1, 1], 3)).unwrap();
    let meta = SnapMeta {
        last: LogId::new(1, 3),
        config: Membership::of(ids()),
    };
    let offer = PeerMessage::SnapshotBegin {
        stream: 7,
        term: Term(1),
        meta: meta.clone(),
    };
    let core = raft(1, 1, &[1, 1, 1], 3);
    checker.sent(NodeId(1), &core, NodeId(2), &offer).unwrap();
    let transfer = (NodeId(1), 7);
    let says = |checker: &Checker, core: &Raft, what, staged| {
        checker.acknowledged(NodeId(2), core, transfer, what, staged)
    };
    let behind = raft(2, 1, &[], 0);
    assert_eq!(says(&checker, &behind, (100, SnapshotOutcome::More), 100), Ok(()));
    assert_eq!(
        rule(says(&checker, &behind, (100, SnapshotOutcome::More), 99)),
        "S6"
    );
    assert_eq!(
        says(&checker, &behind, (100, SnapshotOutcome::Checking), 0),
        Ok(())
    );
    assert_eq!(says(&checker, &behind, (0, SnapshotOutcome::Refused), 0), Ok(()));
    // The core has logged the install, but the disk does not have it yet.
    let installing = Raft::new(Restored {
        id: NodeId(2),
        hard: HardState {
            term: Term(1),
            vote: None,
            commit: Index(3),
        },
        base: meta.clone(),
        ..Restored::default()
    });
    let done = (100, SnapshotOutcome::Done);
    assert_eq!(rule(says(&checker, &installing, done, 100)), "S6");
    let origin = Origin::Installed;
    let mark = LogStart { origin, meta }.record();
    write(&mut checker, 2, 1, vec![state(1, None, 3), mark]).unwrap();
    assert_eq!(says(&checker, &installing, done, 100), Ok(()));
    let unknown = checker.acknowledged(NodeId(2), &installing, (NodeId(1), 8), done, 100);
    assert_eq!(rule(unknown), "S6", "nobody has sent that");
    let request = (NodeId(1), crate::checker::sending::ROOM_AGAIN);
    let asks = |what| checker.acknowledged(NodeId(2), &behind, request, what, 0);
    assert_eq!(asks((0, SnapshotOutcome::More)), Ok(()));
    assert_eq!(rule(asks((1, SnapshotOutcome::More))), "S6");
    assert_eq!(rule(asks((0, SnapshotOutcome::Done))), "S6");
}

#[test]
fn sending_other_bytes_than_the_entrys_is_rejected() {
    let mut checker = checker();
    write(
        &mut checker,
        1,
        1,
        vec![state(2, None, 0), entry(1, 1), entry(2, 2)],
    )
    .unwrap();
    let core = raft(1, 2, &[1, 2], 0);
    let append = |prev: u64, body: Bytes| PeerMessage::Append {
        term: Term(2),
        prev: LogId::new(1, prev),
        entries: vec![body],
        commit: Index(0),
    };
    let right = append(1, encode_noop(LogId::new(2, 2)));
    assert_eq!(checker.sent(NodeId(1), &core, NodeId(2), &right), Ok(()));
    let old_bytes_new_place = append(1, encode_noop(LogId::new(1, 1)));
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(2), &old_bytes_new_place)),
        "S2"
    );
    let never_written = append(1, encode_noop(LogId::new(1, 2)));
    assert_eq!(
        rule(checker.sent(NodeId(1), &core, NodeId(2), &never_written)),
        "S2"
    );
}

#[test]
fn a_recovery_gives_what_was_durable_and_whole_batches_after_it() {
    let mut checker = checker();
    let (first, second, third) = (state(1, None, 0), entry(1, 1), entry(1, 2));
    write(&mut checker, 1, 1, vec![first.clone(), second.clone()]).unwrap();
    checker
        .emitted(NodeId(1), 2, std::slice::from_ref(&third))
        .unwrap();
    checker.appending(NodeId(1), 2);
    checker.crashed(NodeId(1));
    let found = |records: &[&Record]| {
        let mut found = Recovered::default();
        records.iter().for_each(|record| found.record(record).unwrap());
        found
    };
    let recover = |records: &[&Record]| checker.clone().recovered(NodeId(1), &found(records));
    assert_eq!(recover(&[&first, &second]), Ok(()));
    assert_eq!(recover(&[&first, &second, &third]), Ok(()), "it may have arrived");
    assert_eq!(rule(recover(&[&first])), "S20", "a durable entry is lost");
    assert_eq!(rule(recover(&[&second])), "S20", "the durable hard state is lost");
    assert_eq!(
        rule(recover(&[&first, &second, &third, &entry(1, 3)])),
        "S20",
        "never written"
    );
    assert_eq!(rule(checker.check_image(NodeId(1), &found(&[&first]))), "S6");
    assert_eq!(checker.check_image(NodeId(1), &found(&[&first, &second])), Ok(()));
}

#[test]
fn different_states_and_stale_reads_are_rejected() {
    let mut checker = checker();
    checker.machines.check_hash(NodeId(1), Index(5), 7).unwrap();
    checker.machines.check_hash(NodeId(2), Index(5), 7).unwrap();
    assert_eq!(rule(checker.machines.check_hash(NodeId(3), Index(5), 8)), "S14");
    assert_eq!(rule(checker.check_read(NodeId(1), Index(9), Index(8))), "S13");
    assert_eq!(checker.check_read(NodeId(1), Index(9), Index(9)), Ok(()));
}

#[test]
fn applying_what_is_not_committed_or_not_durable_is_rejected() {
    let mut checker = checker();
    for id in 1..=2 {
        write(&mut checker, id, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
    }
    let apply = |index| quorate_node::ToApply {
        at: LogId::new(1, index),
        command: None,
        token: None,
        level: None,
    };
    assert_eq!(rule(checker.check_apply(NodeId(1), &apply(1))), "S3");
    checker.stepped(NodeId(1), &raft(1, 1, &[1], 1)).unwrap();
    assert_eq!(checker.check_apply(NodeId(1), &apply(1)), Ok(()));
    assert_eq!(rule(checker.check_apply(NodeId(3), &apply(1))), "S9");
    let mut other = apply(1);
    other.command = Some(Bytes::from_static(b"something"));
    assert_eq!(rule(checker.check_apply(NodeId(1), &other)), "S2");
    assert_eq!(
        rule(checker.applied(0, NodeId(1), &apply(2), None).map(drop)),
        "S9",
        "one was left out"
    );
}

fn config_entry(term: u64, index: u64, voters: &[u64], outgoing: &[u64]) -> Record {
    let content = Content::Config(quorum::config_of(voters, outgoing));
    let at = LogId::new(term, index);
    Record::Entry {
        index: at.index,
        body: Entry { at, content }.encode(),
    }
}

/// A core whose log holds these records. Nothing is committed.
fn raft_of(id: u64, term: u64, records: &[Record]) -> Raft {
    let shape = |record: &Record| match record {
        Record::Entry { body, .. } => Some(quorate_node::entry::shape(body).unwrap().1),
        _ => None,
    };
    Raft::new(Restored {
        id: NodeId(id),
        hard: HardState {
            term: Term(term),
            ..HardState::default()
        },
        base: SnapMeta {
            last: LogId::ZERO,
            config: Membership::of(ids()),
        },
        entries: records.iter().filter_map(shape).collect(),
        ..Restored::default()
    })
}

fn holds(records: Vec<Record>) -> Result<(), Violation> {
    let mut checker = checker();
    let core = raft_of(1, 1, &records);
    write(&mut checker, 1, 1, records)?;
    checker.stepped(NodeId(1), &core)
}

#[test]
fn configurations_out_of_order_are_rejected() {
    let joint = || config_entry(1, 2, &[1, 2, 4], &[1, 2, 3]);
    let all = |more: Vec<Record>| [vec![state(1, None, 0), entry(1, 1)], more].concat();
    assert_eq!(holds(all(vec![joint()])), Ok(()));
    let both = vec![joint(), config_entry(1, 3, &[1, 2, 4], &[])];
    assert_eq!(rule(holds(all(both))), "S11", "the first is not committed");
    let leap = vec![config_entry(1, 2, &[3, 4, 5], &[])];
    assert_eq!(rule(holds(all(leap))), "S11", "no joint configuration");
    let mut checker = checker();
    let core = raft(1, 1, &[1, 1], 0);
    write(&mut checker, 1, 1, all(vec![joint()])).unwrap();
    assert_eq!(
        rule(checker.stepped(NodeId(1), &core)),
        "S11",
        "acts on another configuration than the latest in its log"
    );
}

#[test]
fn a_commit_must_be_on_both_halves_of_a_joint_configuration() {
    let records = || {
        vec![
            state(1, None, 0),
            entry(1, 1),
            config_entry(1, 2, &[3, 4, 5], &[1, 2, 3]),
        ]
    };
    let committed = |on: &[u64]| {
        let mut checker = checker();
        (4..=5).for_each(|id| checker.join(NodeId(id), Membership::default()));
        for id in 1..=2 {
            write(&mut checker, id, 1, vec![state(1, None, 0), entry(1, 1)]).unwrap();
        }
        checker.stepped(NodeId(1), &raft(1, 1, &[1], 1)).unwrap();
        let rest = |id: u64| {
            if id < 3 {
                records()[2..].to_vec()
            } else {
                records()
            }
        };
        on.iter()
            .for_each(|id| write(&mut checker, *id, 2, rest(*id)).unwrap());
        checker.commits.push(
            Term(1),
            checker.members[&NodeId(1)].durable.hash_at(Index(2)).unwrap(),
            Term(1),
        );
        checker.counted_by = checker.members[&NodeId(1)].volatile.config().clone();
        checker.check_durable_quorum()
    };
    assert_eq!(rule(committed(&[1, 2, 3])), "S5", "one of the new half");
    assert_eq!(committed(&[1, 2, 3, 4]), Ok(()));
}

/// A leader that leaves a joint configuration counts by the new one as soon as its own log has it. Its disk
/// may not have it yet, and may lose it.
#[test]
fn the_configuration_that_counted_a_commit_may_be_lost() {
    let committed = |on: &[u64]| {
        let mut checker = Checker::new(Membership::of([NodeId(1), NodeId(2)]));
        checker.join(NodeId(3), Membership::default());
        let joint = || vec![state(1, None, 0), config_entry(1, 1, &[1, 2, 3], &[1, 2])];
        (1..=3).for_each(|id| write(&mut checker, id, 1, joint()).unwrap());
        on.iter()
            .for_each(|id| write(&mut checker, *id, 2, vec![entry(1, 2)]).unwrap());
        for index in [1, 2] {
            let hash = checker.members[&NodeId(1)].durable.hash_at(Index(index)).unwrap();
            checker.commits.push(Term(1), hash, Term(1));
        }
        checker
    };
    let mut checker = committed(&[1, 3]);
    assert_eq!(
        rule(checker.check_durable_quorum()),
        "S5",
        "the joint one needs both of 1 and 2"
    );
    checker.counted_by = Membership::of([1, 2, 3].map(NodeId));
    assert_eq!(checker.check_durable_quorum(), Ok(()));
    let mut checker = committed(&[1]);
    checker.counted_by = Membership::of([1, 2, 3].map(NodeId));
    assert_eq!(rule(checker.check_durable_quorum()), "S5");
}

#[test]
fn a_leader_needs_the_votes_of_a_quorum() {
    let mut checker = checker();
    write(&mut checker, 1, 1, vec![state(1, Some(1), 0), entry(1, 1)]).unwrap();
    let core = raft(1, 1, &[1], 0);
    assert_eq!(rule(checker.check_election(NodeId(1), &core)), "S11");
    checker.votes.insert((NodeId(2), Term(1)), NodeId(1));
    assert_eq!(checker.check_election(NodeId(1), &core), Ok(()));
}
