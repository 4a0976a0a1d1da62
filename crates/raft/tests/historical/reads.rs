//! Linearizable reads.

use super::*;

/// etcd #7331; and RP #5090, "elected" taken for "caught up": the new leader does not know yet what is
/// committed.
#[test]
fn a_read_is_served_before_an_entry_of_the_own_term_is_committed() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.propose(n(1));
    c.drain(n(1));
    for follower in [2, 3] {
        c.deliver_first(|parcel| parcel.to == n(follower));
    }
    c.settle(n(1));
    let parcel = c.take_first(|parcel| parcel.to == n(1));
    c.deliver(parcel);
    assert_eq!(
        (c.raft(n(1)).commit(), c.raft(n(2)).commit()),
        (i(2), i(1)),
        "n1 alone knows"
    );
    c.crash(n(1), 0);
    c.network.clear();
    c.message(n(1), n(2), 1, Body::TimeoutNow);
    while c.raft(n(2)).role() != RoleKind::Leader {
        c.settle(n(2));
        c.deliver_first(|_| true);
    }
    c.read(n(2), 1);
    c.drain(n(2));
    assert!(c.nodes[&n(2)].reads.is_empty());
    c.lose_where(Parcel::is_append);
    c.heartbeat(n(2)); // Confirms leadership, and sends the no-op again.
    c.heartbeat(n(2));
    assert_eq!(
        c.nodes[&n(2)].reads[&1],
        Ok(i(3)),
        "with the no-op, behind the entry that was committed"
    );
}

/// etcd #20418, ER #397: the answers to an earlier round let a later read through.
#[test]
fn late_answers_to_an_earlier_round_confirm_a_later_read() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.read(n(1), 1);
    c.drain(n(1));
    for _ in [2, 3] {
        c.deliver_first(|_| true);
    }
    assert_eq!(c.network.len(), 2, "two answers to round 1 are on their way");
    c.read(n(1), 2);
    while let Some(parcel) = c.network.pop_front() {
        c.deliver(parcel);
    }
    c.drain(n(1));
    let reads = &c.nodes[&n(1)].reads;
    assert_eq!(
        (reads.get(&1), reads.get(&2)),
        (Some(&Ok(i(1))), None),
        "read 2 came after that round began"
    );
    c.run();
    assert!(c.nodes[&n(1)].reads.contains_key(&2));
}

/// The same at a follower, over its restart: the answer to a former run's question is not taken for one to
/// this run's.
#[test]
fn a_read_context_is_used_again_after_a_restart() {
    let mut c = Cluster::new(3);
    c.elect(n(1));
    c.read(n(2), 1);
    c.settle(n(2));
    c.deliver_first(|_| true);
    // The answer stays on the way.
    let late = c.take_first(|parcel| matches!(parcel.body(), Some(Body::ReadIndexResponse { .. })));
    c.restart(n(2));
    c.settle(n(2));
    c.heartbeat(n(1));
    c.read(n(2), 2);
    c.drain(n(2));
    c.deliver(late);
    c.drain(n(2));
    assert!(c.nodes[&n(2)].reads.is_empty());
    c.run();
    assert!(c.nodes[&n(2)].reads[&2].is_ok());
}
