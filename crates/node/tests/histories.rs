//! Histories and comparisons on whole nodes. The connections here check nothing, like those that were made before two
//! histories forked.

use std::collections::BTreeMap;

use quorate_base::NodeId;
use quorate_node::displaced::Disposal;
use quorate_node::history::{HISTORY_LEVEL, HistoryFile, HistoryStatus, Provenance, Relation};
use quorate_node::repair::{
    Absence, Audit, Ledger, RepairEvent, RepairLimit, RepairOp, RepairSetup, Verdict,
};
use quorate_node::{Event, Failure, Node, NodeConfig, Reason};

use crate::common::{Cluster, Outcome, append, noop_after, peer};

const SECOND: u64 = 1_000_000_000;

/// A cluster, and what its drivers keep for histories and comparisons.
struct Members {
    cluster: Cluster,
    saved: BTreeMap<u64, Provenance>,
    status: BTreeMap<u64, HistoryStatus>,
    contradicted: BTreeMap<u64, String>,
    /// The digests that differ from 0.
    digests: BTreeMap<u64, u64>,
    outvoted: Vec<u64>,
    audit: Option<Option<Audit>>,
    delivers_announcements: bool,
}

impl Members {
    fn new(size: u64, settings: fn(&mut NodeConfig)) -> Members {
        let mut cluster = Cluster::new(size, settings);
        (1..=size).for_each(|id| cluster.crash(id));
        let mut members = Members {
            cluster,
            saved: BTreeMap::new(),
            status: BTreeMap::new(),
            contradicted: BTreeMap::new(),
            digests: BTreeMap::new(),
            outvoted: Vec::new(),
            audit: None,
            delivers_announcements: true,
        };
        (1..=size).for_each(|id| members.start(id));
        members.elect();
        members
    }

    fn running(&self) -> Vec<u64> {
        let hosts = self.cluster.hosts.iter();
        hosts
            .filter(|(_, host)| host.node.is_some())
            .map(|(id, _)| id.0)
            .collect()
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.cluster.host(id).node.as_mut().unwrap()
    }

    fn start(&mut self, id: u64) {
        let host = self.cluster.host(id);
        host.provenance = Some(self.saved.get(&id).cloned().unwrap_or_default());
        host.repair = Some(RepairSetup::new(Ledger::default(), RepairLimit::new(3, 60), 0));
        self.cluster.start(id);
        for other in self
            .cluster
            .hosts
            .keys()
            .map(|id| id.0)
            .filter(|other| *other != id)
            .collect::<Vec<_>>()
        {
            if !self.running().contains(&other) {
                self.cluster.step(id, Event::LinkDown(NodeId(other)));
                continue;
            }
            for (at, peer) in [(id, NodeId(other)), (other, NodeId(id))] {
                let features = self.node(peer.0).upgrade(0).supported;
                self.cluster.step(at, Event::Met { peer, features });
            }
        }
    }

    fn tell(&mut self, id: u64, event: RepairEvent) {
        let now = self.cluster.now;
        if let Some(node) = &mut self.cluster.host(id).node {
            node.step_repair(now, event);
        }
    }

    /// Carries out the operations of all members. Returns whether there were any.
    fn turn(&mut self) -> bool {
        let (now, mut has_worked) = (self.cluster.now, false);
        for id in self.running() {
            self.node(id).update_history(now);
            for op in self.node(id).take_repair_ops() {
                has_worked = true;
                match op {
                    RepairOp::Send(to, message) => self.tell(to.0, RepairEvent::Message(NodeId(id), message)),
                    RepairOp::Announce(to, own) if self.delivers_announcements => {
                        self.tell(to.0, RepairEvent::Announced(NodeId(id), own));
                    }
                    RepairOp::Announce(..) => {}
                    RepairOp::SaveHistory(own) => drop(self.saved.insert(id, own)),
                    RepairOp::PublishHistory(_, status) => drop(self.status.insert(id, status)),
                    RepairOp::Contradicted(why) => drop(self.contradicted.insert(id, why)),
                    RepairOp::Inspect(stream) => {
                        let at = Some(self.cluster.host(id).machine.applied);
                        self.cluster.step(id, Event::SnapshotOpened { stream, at });
                        let digest = self.digests.get(&id).copied().unwrap_or(0);
                        self.tell(id, RepairEvent::Digest(stream, Some(digest)));
                    }
                    RepairOp::Outvoted(_) => self.outvoted.push(id),
                    RepairOp::Audited(audit) => self.audit = Some(audit),
                    other => panic!("{other:?}"),
                }
            }
        }
        has_worked
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            while self.cluster.advance() | self.turn() {}
            self.cluster.pass(SECOND / 10);
        }
    }

    fn elect(&mut self) -> u64 {
        let leader = self.cluster.elect();
        self.pass(2);
        leader
    }

    /// The leader and the two followers.
    fn roles(&self) -> [u64; 3] {
        let leader = self.cluster.leader().unwrap();
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    fn relation(&self, one: u64, other: u64) -> Relation {
        let history = |id| self.cluster.node(id).history().unwrap();
        history(one).relation_to(history(other))
    }

    fn compare(&mut self, id: u64) -> Option<Audit> {
        let now = self.cluster.now;
        self.node(id).compare_states(now);
        self.pass(7);
        self.audit.take().expect("the comparison has ended")
    }

    /// Two members commit a write. One of them is then restored from an older copy, and continues with the third.
    /// Returns the member that has the write, which is down. With `in_new_term`, both forks have the same terms.
    fn fork(&mut self, in_new_term: bool) -> u64 {
        let [leader, restored, absent] = self.roles();
        self.cluster.crash(absent);
        let copy = (
            self.cluster.host(restored).log.copy(),
            self.saved[&restored].clone(),
        );
        if in_new_term {
            self.cluster.crash(leader);
            self.start(leader);
            self.elect();
        }
        self.cluster.write(leader, "lost");
        // The commit index becomes durable with the next entry.
        self.cluster.write(leader, "lost too");
        self.pass(2);
        self.cluster.crash(leader);
        self.cluster.crash(restored);
        self.cluster.host(restored).log = copy.0;
        self.saved.insert(restored, copy.1);
        self.start(restored);
        self.start(absent);
        let successor = self.elect();
        (0..4).for_each(|_| self.cluster.write(successor, "other"));
        self.pass(2);
        leader
    }

    /// Makes a follower fetch a snapshot from the leader.
    fn copy_to(&mut self, follower: u64) {
        let leader = self.cluster.leader().unwrap();
        self.cluster.crash(follower);
        self.pass(3);
        (0..20).for_each(|_| self.cluster.write(leader, "x"));
        self.cluster.flush(leader);
        self.start(follower);
        self.pass(3);
        assert!(self.cluster.host(follower).restores > 0, "it got a snapshot");
    }
}

fn short_log(config: &mut NodeConfig) {
    (config.keep_entries, config.keep_bytes) = (0, 0);
}

fn unfinalized(config: &mut NodeConfig) {
    config.features = HISTORY_LEVEL - 1;
}

#[test]
fn all_members_share_one_history_across_elections_restarts_and_snapshots() {
    let mut members = Members::new(3, short_log);
    let id = members.status[&1].id.expect("a new cluster has an ID");
    for _ in 0..3 {
        let [leader, ..] = members.roles();
        members.cluster.crash(leader);
        members.cluster.successor(leader);
        members.start(leader);
        members.elect();
        members.copy_to(leader);
    }
    for (one, other) in [(1, 2), (2, 3), (3, 1)] {
        assert_eq!(members.relation(one, other), Relation::Ancestor);
        assert_eq!(members.saved[&one].history.id(), Some(id));
        assert_eq!(members.status[&one].conflicts, BTreeMap::new());
    }
    assert_eq!(members.contradicted, BTreeMap::new());
}

#[test]
fn a_cluster_has_no_history_id_before_it_is_finalized() {
    let members = Members::new(3, unfinalized);
    assert_eq!(members.status[&1].id, None);
    assert_eq!(members.relation(1, 2), Relation::Unknown);
}

#[test]
fn a_member_does_not_follow_a_log_that_contradicts_its_committed_entries() {
    let mut members = Members::new(3, unfinalized);
    let survivor = members.fork(false);
    members.start(survivor);
    let last = members.node(survivor).raft().last();
    members.pass(3);
    assert!(members.contradicted.contains_key(&survivor), "it goes on");
    assert_eq!(members.contradicted.len(), 1);
    assert_eq!(members.node(survivor).raft().last(), last);
}

#[test]
fn a_fork_with_equal_terms_is_recognized_by_their_numbers() {
    let mut members = Members::new(3, |_| {});
    let survivor = members.fork(true);
    let successor = members.cluster.leader().unwrap();
    members.start(survivor);
    let last = members.node(survivor).raft().last();
    assert!(
        members.node(successor).raft().log().contains(last),
        "Raft sees no difference"
    );
    while members.turn() {}
    members.pass(3);
    assert_eq!(members.contradicted.keys().collect::<Vec<_>>(), [&survivor]);
    assert_eq!(members.node(survivor).raft().last(), last);
    // The others still report it after it has stopped.
    members.cluster.crash(survivor);
    members.pass(2);
    assert_eq!(
        members.status[&successor].conflicts,
        [(NodeId(survivor), Relation::Forked)].into()
    );
}

#[test]
fn a_member_takes_no_entries_from_a_second_leader_of_its_term() {
    for has_led in [false, true] {
        let mut members = Members::new(3, |_| {});
        let (leader, follower) = (members.cluster.leader().unwrap(), members.cluster.follower());
        let (id, rival) = (if has_led { leader } else { follower }, 6 - leader - follower);
        members.cluster.isolate(id);
        members.pass(5);
        let last = members.node(id).raft().last();
        let message = append(last.term, last, vec![noop_after(last)], last.index);
        members.cluster.step(id, peer(rival, message));
        members.turn();
        assert_eq!(members.node(id).raft().last(), last);
        assert!(members.contradicted[&id].contains("have both led"));
    }
}

#[test]
fn a_member_stops_when_its_leader_announces_a_fork() {
    let mut members = Members::new(3, |_| {});
    let survivor = members.fork(true);
    let successor = members.cluster.leader().unwrap();
    members.delivers_announcements = false;
    members.start(survivor);
    members.pass(1);
    let announced = members.saved[&successor].clone();
    members.tell(survivor, RepairEvent::Announced(NodeId(successor), announced));
    members.turn();
    assert!(members.contradicted.contains_key(&survivor), "it goes on");
}

#[test]
fn strangers_are_only_reported_but_a_forked_majority_stops_a_member() {
    let mut members = Members::new(3, |_| {});
    // These may be clones at other addresses.
    members.tell(1, RepairEvent::ForkedCaller(NodeId(2)));
    members.tell(1, RepairEvent::ForkedCaller(NodeId(3)));
    members.turn();
    assert!(members.contradicted.is_empty() && members.status[&1].conflicts.len() == 2);
    for (peer, relation, stops) in [
        (2, Relation::Unrelated, false),
        (3, Relation::Unrelated, false),
        (2, Relation::Forked, false),
        (3, Relation::Forked, true),
    ] {
        members.tell(1, RepairEvent::Conflict(NodeId(peer), relation));
        members.turn();
        assert_eq!(members.status[&1].conflicts[&NodeId(peer)], relation);
        assert_eq!(members.contradicted.contains_key(&1), stops);
    }
    members.cluster.link_up(1, 2);
    members.turn();
    assert_eq!(members.status[&1].conflicts.len(), 1);
}

#[test]
fn only_a_member_that_never_had_a_peer_is_suspended_by_another_cluster() {
    let mut three = Members::new(3, |_| {});
    three.tell(1, RepairEvent::Claimed(NodeId(9)));
    three.turn();
    assert!(!three.status[&1].is_suspended);

    let mut alone = Members::new(1, |_| {});
    alone.tell(1, RepairEvent::Claimed(NodeId(9)));
    alone.turn();
    let token = alone.cluster.propose(1, "x");
    assert_eq!(
        alone.cluster.outcome(token),
        Outcome::Failed(Failure::NotDone(Reason::Busy))
    );
    alone.pass(12);
    alone.cluster.write(1, "x");
}

#[test]
fn a_comparison_outvotes_a_member_whoever_asks() {
    let mut members = Members::new(3, |_| {});
    members.digests.insert(2, 7);
    for asker in 1..=3 {
        let audit = members.compare(asker).unwrap();
        assert_eq!(audit.verdict, Verdict::Outliers([NodeId(2)].into()));
        assert_eq!(std::mem::take(&mut members.outvoted), [2]);
    }
    let [leader, follower, other] = members.roles();
    members.digests = [(follower, 7)].into();
    members.cluster.crash(other);
    let audit = members.compare(leader).unwrap();
    assert_eq!(audit.missing, [(NodeId(other), Absence::Silent)].into());
    assert_eq!(
        (audit.verdict, &members.outvoted[..]),
        (Verdict::Undecided, &[][..])
    );
    // Its leader no longer names an entry.
    members.cluster.crash(leader);
    assert_eq!(members.compare(follower), None);
}

#[test]
fn a_snapshot_is_no_second_opinion_until_it_is_confirmed_even_after_a_restart() {
    let mut members = Members::new(3, short_log);
    let [leader, copy, other] = members.roles();
    members.copy_to(copy);
    members.cluster.crash(copy);
    members.start(copy);
    members.pass(2);
    members.digests = [(leader, 7), (copy, 7)].into();
    assert_eq!(members.compare(other).unwrap().verdict, Verdict::Undecided);
    assert!(members.outvoted.is_empty() && members.status[&copy].is_copy);
    assert!(members.saved.values().all(|saved| saved.is_disputed));

    members.digests.clear();
    assert_eq!(members.compare(other).unwrap().confirmed.len(), 3);
    assert_eq!(
        (members.saved[&copy].source, members.saved[&copy].is_disputed),
        (None, false)
    );
    members.digests.insert(other, 7);
    assert_eq!(
        members.compare(leader).unwrap().verdict,
        Verdict::Outliers([NodeId(other)].into())
    );
}

#[test]
fn an_idle_cluster_is_compared_under_a_leader_of_the_previous_release() {
    let mut members = Members::new(3, unfinalized);
    let [_, follower, _] = members.roles();
    assert_eq!(members.compare(follower).unwrap().digests.len(), 3);
}

#[test]
fn a_rejoining_member_waits_beside_a_cluster_of_another_history() {
    use quorate_node::rejoin::{Data, Reply, View};
    use quorate_node::supervisor::{Action, Cause, Supervisor};
    let mut members = Members::new(3, |_| {});
    let survivor = members.fork(true);
    let successor = members.cluster.leader().unwrap();
    let (mut supervisor, mut view) = (Supervisor::default(), View::default());
    supervisor.loss = Some(Cause::Damaged);
    (supervisor.applicant.data, supervisor.applicant.limit) = (Data::Unusable, Some(3));
    (view.has_served, view.leads) = (true, true);
    view.history = members.saved[&successor].history.clone();
    let replies = [Reply::Member(view)];
    supervisor.applicant.history = members.saved[&survivor].history.clone();
    assert_eq!(
        supervisor.decide(&replies),
        Action::Wait(Cause::OtherHistory(Relation::Forked))
    );
    supervisor.applicant.history = members.saved[&successor].history.clone();
    assert_eq!(supervisor.decide(&replies), Action::Rejoin(0));
}

#[test]
fn a_copy_that_is_confirmed_first_is_no_second_origin_for_another_copy_of_that_state() {
    for (is_sibling, restarts, expected) in [
        (false, false, Disposal::Delete),
        (true, false, Disposal::Spare),
        (true, true, Disposal::Spare),
    ] {
        let mut members = Members::new(3, short_log);
        let [leader, copy, other] = members.roles();
        if is_sibling {
            members.copy_to(other);
        }
        members.copy_to(copy);
        if restarts {
            members.cluster.crash(copy);
            members.delivers_announcements = false;
            members.start(copy);
            members.pass(2);
        }
        // What the others announce after the comparison arrives before its result.
        members.delivers_announcements = false;
        for peer in [leader, other] {
            let mut confirmed = members.saved[&peer].clone();
            confirmed.source = None;
            members.tell(copy, RepairEvent::Announced(NodeId(peer), confirmed));
        }
        assert_eq!(members.compare(leader).unwrap().confirmed.len(), 3);
        assert_eq!(
            members.node(copy).disposal(),
            expected,
            "{is_sibling}, {restarts}"
        );
    }
}

#[test]
fn the_copy_that_replaces_a_disputed_state_is_kept_only_if_it_is_disputed_itself() {
    let mut members = Members::new(3, short_log);
    let [leader, copy, other] = members.roles();
    members.digests = [(copy, 7), (other, 8)].into();
    for _ in 0..2 {
        assert_eq!(members.compare(leader).unwrap().verdict, Verdict::Undecided);
        assert_eq!(members.node(copy).disposal(), Disposal::Keep);
        members.copy_to(copy);
        members.cluster.crash(copy);
        let file = HistoryFile::new(1, 1, members.saved[&copy].clone());
        assert_eq!(HistoryFile::decode(&file.encode()), Some(file));
        members.start(copy);
        members.pass(2);
        assert_eq!(members.node(copy).disposal(), Disposal::Spare);
        assert!(
            members.status[&copy].is_disputed,
            "only a confirmation ends the dispute"
        );
    }
}
