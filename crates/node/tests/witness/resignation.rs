//! A leader that cannot or must not go on leaves the witness to the other half.

use quorate_node::witness::Stored;
use quorate_raft::RoleKind;

use super::sites::Sites;
use super::takeover::covered;

fn leads(sites: &mut Sites, id: u64) -> bool {
    sites.node(id).raft().role() == RoleKind::Leader
}

fn shut_down(sites: &mut Sites, id: u64) {
    assert!(!sites.node(id).leave_witness());
    sites.pass(10);
    assert!(sites.node(id).leave_witness());
    sites.cluster.crash(id);
}

#[test]
fn a_leader_whose_disk_hangs_writes_no_cover() {
    let mut sites = Sites::new(2);
    sites.cluster.isolate(2);
    // A cover would commit this entry, which the other member lacks.
    sites.cluster.propose(1, "a");
    sites.pass(1);
    sites.cluster.host(1).disk_stalled = true;
    sites.expect(1, 4000, "499 read, 3499 steps down");
    assert!(leads(&mut sites, 2));
}

#[test]
fn a_covered_leader_makes_way_if_the_other_half_has_all_committed_entries() {
    for (shuts_down, has_written) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut sites = covered();
        if has_written {
            sites.cluster.propose(1, "a");
            sites.pass(1);
        }
        if shuts_down {
            shut_down(&mut sites, 1);
        } else {
            sites.cluster.host(1).disk_stalled = true;
            sites.cluster.propose(1, "b");
        }
        sites.pass(6000);
        assert_eq!(leads(&mut sites, 2), !has_written);
        assert!(shuts_down || leads(&mut sites, 1) == has_written);
    }
}

#[test]
fn an_open_cover_refuses_a_member_that_has_missed_an_entry() {
    let mut sites = Sites::new(2);
    sites.cluster.isolate(2);
    sites.cluster.propose(1, "a");
    sites.pass(600);
    shut_down(&mut sites, 1);
    assert_eq!(sites.stored.as_ref().unwrap().record.cover.members.len(), 2);
    sites.pass(5000);
    assert_eq!(format!("{:?}", sites.status(2).outdated_by), "Some({1})");
}

#[test]
fn a_shutdown_opens_a_cover_that_is_still_on_its_way() {
    let mut sites = Sites::new(2);
    sites.kill(2);
    sites.expect(1, 1, "0 read, 1 cover");
    shut_down(&mut sites, 1);
    sites.restart(2);
    sites.pass(3000);
    assert!(leads(&mut sites, 2));
}

#[test]
fn a_half_stops_serving_once_the_record_is_of_another_history() {
    for (found, goes_on) in [
        (Some(Stored::new(1, 0)), false),
        (Some(Stored::new(1, 1)), false),
        (None, true),
    ] {
        let mut sites = covered();
        sites.stored = found;
        sites.pass(5000);
        assert_eq!(leads(&mut sites, 1), goes_on);
    }
}

#[test]
fn restarts_do_not_prolong_a_cover() {
    let mut sites = Sites::new(2);
    for _ in 0..3 {
        sites.kill(2);
        sites.pass(100);
        assert!(sites.status(1).copies.is_some());
        sites.restart(2);
        sites.pass(1200);
        assert_eq!(sites.status(1).copies, None);
    }
}
