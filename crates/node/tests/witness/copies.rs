//! Copies of a member's disk get no help from the witness.

use quorate_base::{Index, LogId};

use super::sites::Sites;

/// Makes all logs look like older copies.
fn ahead_of_logs(size: u64) -> Sites {
    let mut sites = Sites::new(size);
    sites.stored.as_mut().unwrap().sequence += 1;
    sites.stored.as_mut().unwrap().committed.as_mut().unwrap().index = Index(99);
    sites
}

#[test]
fn each_term_is_reported_at_once() {
    let mut sites = Sites::new(2);
    sites.transfer(1, 2);
    sites.pass(10);
    let last = sites.node(2).raft().last();
    assert_eq!(sites.stored.unwrap().committed, Some(last));
}

#[test]
fn a_candidate_without_the_reported_entry_gets_no_vote() {
    let mut sites = ahead_of_logs(2);
    sites.kill(1);
    sites.expect(2, 1500, "0 read, 1 unchecked, 1 outdated by {2}, 1001 read");
    assert_eq!(sites.node(2).raft().term().0, 1);

    // A transfer has no pre-vote.
    let mut sites = ahead_of_logs(2);
    sites.lose(|body| matches!(body, quorate_raft::Body::Vote { .. }));
    sites.transfer(1, 2);
    sites.pass(1);
    sites.kill(1);
    sites.pass(5000);
    assert_eq!(sites.stored.unwrap().record.vote, None);
}

#[test]
fn only_a_majority_lowers_the_reported_entry() {
    let mut sites = ahead_of_logs(2);
    for (id, index) in [(2, Index(99)), (1, sites.node(1).raft().commit())] {
        sites.node(id).check_witness();
        sites.pass(10);
        assert_eq!(sites.stored.as_ref().unwrap().committed.unwrap().index, index);
    }
}

#[test]
fn a_member_at_another_address_never_asks_the_witness() {
    let mut sites = Sites::new(2);
    sites.node(2).set_registered(false);
    sites.kill(1);
    sites.expect(2, 61_000, "0 unchecked");
}

#[test]
fn a_member_at_another_address_completes_no_half() {
    for survivors in [[1, 2], [3, 2]] {
        let mut sites = Sites::new(4);
        sites.node(2).set_registered(false);
        (1..=4)
            .filter(|id| !survivors.contains(id))
            .for_each(|id| sites.kill(id));
        sites.pass(5000);
        assert_eq!(sites.node(survivors[0]).raft().leader(), None);
    }
}

#[test]
fn a_half_stops_when_the_record_has_a_commit_of_a_later_term() {
    for is_replaced in [false, true] {
        let mut sites = Sites::new(2);
        sites.kill(2);
        sites.pass(100);
        assert!(sites.status(1).copies.is_some());
        let stored = sites.stored.as_mut().unwrap();
        stored.sequence += 1;
        stored.record.id += u64::from(is_replaced);
        stored.committed = Some(LogId::new(2, 1));
        for _ in 0..3 {
            sites.pass(5000);
            assert_eq!(sites.node(1).raft().leader(), None);
        }
    }
}

#[test]
fn a_leader_that_turns_out_to_be_a_copy_gives_up_its_cover() {
    let mut sites = Sites::new(2);
    sites.kill(2);
    sites.pass(100);
    sites.node(1).set_registered(false);
    sites.pass(100);
    assert_eq!(sites.node(1).raft().leader(), None);
}
