//! Members compare the hashes of their states: a diverged member stops if repair is off, and equal states raise
//! no alarm.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use quorate::{
    Checkpointed, EventKind, Fatal, Handle, Index, LogId, Member, MemberChange, NodeId, Promote, Running,
    State,
};

use crate::common::{Nodes, breathe, commit, compact_past, fate, stop, until, within};

/// Adds 1.
const ADD: &[u8] = &[0];
/// Adds the ID of the member that applies it.
const ADD_OWN_ID: &[u8] = &[u8::MAX];

/// A counter. The command `[n]` makes member `n` miscount.
#[derive(Default)]
struct Counter {
    member: u64,
    value: u64,
    has_lossy_load: bool,
    /// The value that was last hashed.
    hashed: Arc<AtomicU64>,
}

impl State for Counter {
    type Output = Index;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Index {
        self.value += match &command[..] {
            ADD_OWN_ID => self.member,
            [member] if u64::from(*member) == self.member => 1000,
            _ => 1,
        };
        at.index
    }

    fn save(&self) -> Vec<u8> {
        self.value.to_le_bytes().to_vec()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        let value = u64::from_le_bytes(saved.try_into().map_err(io::Error::other)?);
        self.value = if self.has_lossy_load { 0 } else { value };
        Ok(())
    }

    fn state_hash(&self) -> Option<u64> {
        self.hashed.store(self.value, SeqCst);
        Some(self.value)
    }
}

type Node = Handle<Checkpointed<Counter>>;

struct Cluster {
    nodes: Nodes,
    /// The entries that the logs retain.
    retention: u64,
    members: BTreeMap<u64, (Node, Running)>,
}

impl Cluster {
    /// Three members that are connected and have a leader.
    async fn start(retention: u64) -> Cluster {
        let mut cluster = Cluster {
            nodes: Nodes::new(),
            retention,
            members: BTreeMap::new(),
        };
        for id in 1..=3 {
            cluster.start_member(id, Counter::default()).await;
        }
        cluster.connected().await;
        cluster
    }

    async fn start_member(&mut self, member: u64, counter: Counter) {
        let builder = self.nodes.builder(member).log_retention(self.retention, u64::MAX);
        let builder = builder.repair_limit(0, std::time::Duration::ZERO);
        let started = builder.start(|disk| Checkpointed::open(disk, Counter { member, ..counter }));
        self.members.insert(member, within(started).await.unwrap());
    }

    fn node(&self, id: u64) -> &Node {
        &self.members[&id].0
    }

    async fn connected(&self) {
        for (node, _) in self.members.values() {
            let all = |now: &quorate::Status| {
                let connected = now.peers.values().filter(|peer| peer.connected);
                now.leader.is_some() && connected.count() + 1 == self.members.len()
            };
            assert!(!within(node.wait_for(all)).await.stopping);
        }
    }

    async fn add_learner(&self, promote: Promote) {
        let (id, member) = (NodeId(4), Member::new("n4", Nodes::address(4)));
        let add = MemberChange::AddLearner { id, promote, member };
        self.change(add, |now| now.members.contains_key(&id)).await;
    }

    async fn change(&self, change: MemberChange, is_done: impl Fn(&quorate::Membership) -> bool) {
        within(async {
            while !is_done(&self.node(1).status().membership) {
                // The status shows the outcome.
                let _ = self.node(1).change_membership(vec![change.clone()], false).await;
                // A change that is not committed could still be undone.
                commit(self.node(1), ADD).await.unwrap();
            }
        })
        .await;
    }

    /// Changes the state, and waits until every member has hashed the result.
    async fn hash_everywhere(&self) {
        let (first, _) = self.members.values().next().unwrap();
        let index = commit(first, ADD).await.unwrap();
        for (node, _) in self.members.values() {
            within(node.wait_for(|now| now.applied >= index)).await;
            let state = node.local(|counter| (counter.value, counter.hashed.clone()));
            let (value, hashed) = within(state).await.unwrap();
            until(|| hashed.load(SeqCst) >= value).await;
        }
    }

    /// Waits until this member has stopped because of its state. Returns the error's text.
    async fn diverged(&mut self, id: u64) -> String {
        let (_, running) = self.members.remove(&id).unwrap();
        let Fatal::Machine(why) = fate(running).await else {
            panic!("member {id} stopped for another reason");
        };
        let subject = format!("the state of member {id} has diverged");
        assert!(why.starts_with(&subject), "{why}");
        why.evidence
    }

    /// Checks that the remaining members work, and stops them.
    async fn finish(self) {
        for (node, _) in self.members.values() {
            commit(node, ADD).await.expect("the member runs");
        }
        for member in self.members.into_values() {
            stop(member).await;
        }
    }
}

async fn first_divergence(node: &Node) -> (NodeId, Index) {
    let mut events = node.events();
    loop {
        if let EventKind::Diverged { member, index, .. } = within(events.recv()).await.unwrap().kind {
            return (member, index);
        }
    }
}

#[tokio::test]
async fn all_members_stop_if_each_has_another_state() {
    let mut cluster = Cluster::start(u64::MAX).await;
    // The members may stop before the response.
    commit(cluster.node(1), ADD_OWN_ID).await;
    for id in 1..=3 {
        let why = cluster.diverged(id).await;
        for other in (1..=3).filter(|other| *other != id) {
            assert!(why.contains(&format!("member {other} after entry ")), "{why}");
        }
    }
}

#[tokio::test]
async fn a_single_wrong_member_of_an_idle_cluster_stops_and_the_others_report_it() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let before = commit(cluster.node(1), ADD).await.unwrap();
    commit(cluster.node(1), &[3]).await.unwrap();
    let why = cluster.diverged(3).await;
    for id in [1, 2] {
        let (member, index) = first_divergence(cluster.node(id)).await;
        assert_eq!(member, NodeId(3));
        assert!(index > before);
        assert!(why.contains(&format!("member {id} after entry {index}")), "{why}");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_wrong_member_is_found_under_continuous_load() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let node = cluster.node(1).clone();
    // After these, the members hash only a few of the entries.
    for _ in 0..70 {
        commit(&node, ADD).await.unwrap();
    }
    commit(&node, &[2]).await.unwrap();
    let load = async {
        while commit(&node, ADD).await.is_some() {
            breathe().await;
        }
    };
    tokio::select! {
        _ = cluster.diverged(2) => {}
        () = load => panic!("a correct member has stopped"),
    }
    for id in [1, 3] {
        assert_eq!(first_divergence(cluster.node(id)).await.0, NodeId(2));
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_joiner_with_another_initial_state_stops() {
    let mut cluster = Cluster::start(u64::MAX).await;
    commit(cluster.node(1), ADD).await.unwrap();
    cluster.add_learner(Promote::Never).await;
    let other = Counter {
        value: 7,
        ..Counter::default()
    };
    cluster.start_member(4, other).await;
    cluster.diverged(4).await;
    cluster.finish().await;
}

/// The member is cut off when it hashes its state, and no entry follows.
#[tokio::test]
async fn a_member_that_loses_state_at_a_restart_stops_when_it_is_connected() {
    let mut cluster = Cluster::start(u64::MAX).await;
    cluster.hash_everywhere().await;
    let id = if cluster.node(3).status().is_leader() {
        2
    } else {
        3
    };
    stop(cluster.members.remove(&id).unwrap()).await;
    let others = [1, 5 - id].map(Nodes::address);
    for other in &others {
        cluster.nodes.network.cut(&Nodes::address(id), other);
    }
    let hashed = Arc::new(AtomicU64::new(u64::MAX));
    let lossy = Counter {
        has_lossy_load: true,
        hashed: hashed.clone(),
        ..Counter::default()
    };
    cluster.start_member(id, lossy).await;
    until(|| hashed.load(SeqCst) == 0).await;
    for other in &others {
        cluster.nodes.network.mend(&Nodes::address(id), other);
    }
    cluster.diverged(id).await;
    cluster.finish().await;
}

#[tokio::test]
async fn snapshots_restarts_and_membership_changes_raise_no_alarm() {
    let mut cluster = Cluster::start(0).await;
    commit(cluster.node(1), ADD).await.unwrap();
    stop(cluster.members.remove(&2).unwrap()).await;
    cluster.start_member(2, Counter::default()).await;
    cluster.add_learner(Promote::WhenCaughtUp).await;
    compact_past(&[1, 2, 3].map(|id| cluster.node(id)), Index(1), ADD).await;
    cluster.start_member(4, Counter::default()).await;
    let mut events = cluster.node(4).events();
    while !matches!(
        within(events.recv()).await.unwrap().kind,
        EventKind::SnapshotInstalled(_)
    ) {}
    cluster.hash_everywhere().await;

    let votes = |now: &quorate::Status| now.membership.voters.contains(&NodeId(4));
    within(cluster.node(1).wait_for(votes)).await;
    let remove = MemberChange::Remove(NodeId(3));
    cluster
        .change(remove, |now| now.removed.contains(&NodeId(3)))
        .await;
    let (_, removed) = cluster.members.remove(&3).unwrap();
    assert!(matches!(fate(removed).await, Fatal::Removed));
    cluster.connected().await;
    cluster.hash_everywhere().await;

    // The first alarm is the true one, which also shows that the hashes were being compared.
    let before = commit(cluster.node(1), ADD).await.unwrap();
    commit(cluster.node(1), &[4]).await.unwrap();
    cluster.diverged(4).await;
    for id in [1, 2] {
        let (member, index) = first_divergence(cluster.node(id)).await;
        assert!(member == NodeId(4) && index > before, "{member} at {index}");
    }
    cluster.finish().await;
}
