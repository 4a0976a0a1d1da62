//! Creating, checking and replacing the record.

use quorate_base::NodeId;
use quorate_node::witness::{Problem, Stored, WITNESS_LEVEL};
use quorate_raft::Change;
use quorate_raft::witness::Witness;

use super::outage;
use super::sites::Sites;

fn elsewhere() -> Change {
    let (location, id) = ("elsewhere", None);
    Change::witness(Some(Witness { location, id }))
}

/// The check of this member has failed, and it reads the record again in 1 ms. It has seen the latest version.
fn before_check(size: u64, id: u64) -> Sites {
    let mut sites = Sites::new(size);
    sites.restart(id);
    assert_eq!(sites.cluster.elect(), 1);
    sites.pass(1);
    sites.fault = outage();
    sites.expect(id, 5000, "1 unreachable");
    sites.fault = None;
    sites
}

#[test]
fn the_initial_witness_is_added_once_and_only_at_its_feature_level() {
    let mut sites = Sites::bootstrap(1, |_| {});
    sites.expect(
        1,
        1000,
        "100 unchecked, 100 create, 101 read, 102 touch, 103 ready",
    );
    sites.change(Change::witness(None));
    sites.expect(1, 1000, "0 no witness");
    sites.restart(1);
    sites.expect(1, 1000, "0 leads term 2");

    let mut sites = Sites::bootstrap(1, |config| config.features = WITNESS_LEVEL - 1);
    sites.pass(1000);
    assert_eq!(sites.node(1).witness_status(), None);
}

#[test]
fn the_initial_witness_is_added_as_soon_as_an_earlier_change_is_committed() {
    let mut sites = Sites::bootstrap(2, |_| {});
    sites.cluster.host(2).disk_stalled = true;
    sites.change(Change::Remove(NodeId(2)));
    sites.expect(1, 150, "");
    sites.cluster.unstall(2);
    sites.expect(1, 0, "0 unchecked, 0 create");
}

#[test]
fn a_member_proves_that_it_may_write_once_a_minute() {
    before_check(2, 2).expect(2, 61_000, "1 read, 2 touch, 3 ready, 60003 read, 60004 touch");
}

#[test]
fn conflicts_are_reported_once_the_retries_are_a_timeout_apart() {
    let mut sites = Sites::new(2);
    sites.restart(2);
    sites.pass(1);
    sites.fault = Some(Problem::Conflict);
    sites.expect(
        2,
        6000,
        "11 read, 32 read, 73 read, 154 read, 315 read, 636 read, 637 Conflict, 5637 read",
    );
}

#[test]
fn a_leader_replaces_a_lost_record_and_reports_the_loss_until_then() {
    for (found, problem) in [(None, "Missing"), (Some(1), "Missing"), (Some(0), "RolledBack")] {
        let mut sites = before_check(1, 1);
        let history = sites.node(1).history().unwrap().id().unwrap();
        sites.stored = found.map(|id| Stored::new(history, id));
        sites.expect(
            1,
            100,
            &format!("1 read, 2 {problem}, 2 create, 3 unchecked, 3 read, 4 touch, 5 ready"),
        );
    }
}

#[test]
fn a_follower_keeps_checking_a_record_that_may_only_seem_lost() {
    for (found, problem) in [(None, "Missing"), (Some(Stored::new(1, 1)), "Foreign")] {
        let mut sites = before_check(2, 2);
        let original = std::mem::replace(&mut sites.stored, found);
        sites.expect(2, 5000, &format!("1 read, 2 {problem}"));
        sites.stored = original;
        sites.expect(2, 100, "2 read, 3 touch, 4 ready");
    }
}

#[test]
fn a_record_that_was_rolled_back_is_retired_and_never_trusted_again() {
    let rollbacks: [fn(&mut Stored); 2] = [|it| it.sequence -= 1, |it| it.nonce += 1];
    for roll_back in rollbacks {
        let mut sites = before_check(2, 2);
        let mut later = sites.stored.clone().unwrap();
        later.sequence += 9;
        roll_back(sites.stored.as_mut().unwrap());
        sites.expect(2, 5000, "1 read, 2 RolledBack, 2 retire");
        sites.stored = Some(later);
        sites.expect(2, 100, "3 read, 4 retire");
    }
}

#[test]
fn half_of_the_voters_neither_use_nor_replace_a_lost_record() {
    let mut sites = Sites::new(2);
    sites.stored = None;
    sites.kill(2);
    sites.expect(1, 5000, "0 read, 1 Missing, 2000 steps down");
}

#[test]
fn a_problem_does_not_carry_over_to_another_record() {
    let mut sites = before_check(2, 2);
    sites.change(elsewhere());
    sites.expect(2, 0, "0 unchecked");

    // This member learns of both steps of the replacement at once.
    let mut sites = before_check(3, 2);
    sites.stored = None;
    sites.cluster.isolate(2);
    sites.expect(2, 100, "1 read, 2 Missing");
    sites.change(elsewhere());
    sites.pass(100);
    sites.cluster.heal();
    sites.expect(2, 100, "99 unchecked, 99 read, 100 touch");
}

#[test]
fn only_the_leader_creates_a_record_once_the_old_one_has_lost_its_vote() {
    let mut sites = Sites::new(2);
    sites.fault = Some(Problem::Foreign);
    sites.cluster.host(2).disk_stalled = true;
    sites.change(elsewhere());
    sites.expect(1, 200, "0 unchecked");
    sites.cluster.unstall(2);
    sites.expect(1, 10_000, "0 create, 1 Foreign, 5001 create");
    sites.transfer(1, 2);
    sites.expect(1, 1000, "0 steps down");
    assert_eq!(sites.status(2).problem, Some(Problem::Foreign));
}

#[test]
fn a_record_that_seems_lost_keeps_its_vote_until_another_is_created() {
    for problem in [Problem::Missing, Problem::Foreign] {
        let mut sites = Sites::new(2);
        sites.fault = Some(problem);
        sites.pass(70_000);
        assert!(!sites.status(1).is_ready);
        sites.kill(2);
        sites.fault = None;
        sites.pass(8000);
        assert!(sites.status(1).copies.is_some());
    }
}

#[test]
fn a_store_that_only_reads_is_not_ready_until_a_write_succeeds() {
    let mut sites = Sites::new(2);
    sites.is_read_only = true;
    let ticket = sites.node(2).check_witness();
    sites.expect(2, 1, "0 read, 1 touch");
    assert!(!sites.node(2).has_checked_witness(ticket));
    sites.expect(2, 6000, "1 unreachable, 5001 read, 5002 touch");
    assert!(sites.node(2).has_checked_witness(ticket));
    sites.is_read_only = false;
    sites.expect(2, 5000, "4003 read, 4004 touch, 4005 ready");
}

#[test]
fn simultaneous_checks_take_two_requests() {
    let mut sites = Sites::new(4);
    let tickets = [1, 2, 3, 4].map(|id| (id, sites.node(id).check_witness()));
    sites.pass(2);
    for (id, ticket) in tickets {
        assert!(sites.node(id).has_checked_witness(ticket) && sites.status(id).is_ready);
    }
}

#[test]
fn a_member_is_not_ready_while_the_record_would_refuse_it() {
    let mut sites = super::takeover::covered();
    sites.cluster.heal();
    sites.node(2).check_witness();
    sites.expect(2, 2000, "0 read, 1 unchecked, 1 touch, 1100 ready");
}

#[test]
fn the_record_keeps_its_first_format_until_the_upgrade_is_finalized() {
    let mut sites = Sites::bootstrap(2, |config| config.features = WITNESS_LEVEL);
    sites.pass(1000);
    sites.kill(1);
    sites.pass(61_000);
    assert!(sites.status(2).copies.is_some());
    assert_eq!(sites.stored.unwrap().committed, None);
}

#[test]
fn a_rollback_is_noticed_although_others_have_written_since() {
    let rollbacks: [fn(&mut Stored); 4] = [
        |it| it.record.term.0 -= 1,
        |it| it.record.vote = None,
        |it| it.record.cover.term.0 -= 1,
        |it| it.record.cover.commit.0 -= 1,
    ];
    for roll_back in rollbacks {
        let mut sites = Sites::new(2);
        sites.kill(1);
        sites.pass(100);
        sites.stored.as_mut().unwrap().sequence += 9;
        roll_back(sites.stored.as_mut().unwrap());
        sites.pass(5000);
        assert_eq!(sites.status(2).problem, Some(Problem::RolledBack));
    }
}
