//! A small cluster for tests. The nodes are real. Each has a simple driver, with a log, a state machine and a
//! staging file in memory. Messages go through the wire encoding, one at a time and in order. The clock moves
//! only when nothing else can happen. The tests choose the faults; the simulator draws them at random.
#![allow(dead_code, reason = "each test file uses a part")]

mod disk;
mod effects;
mod host;
mod machine;
pub mod snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_base::{Index, LogId, NodeId, Term};
use quorate_node::event::{Nanos, StreamId};
use quorate_node::{
    Boot, BootError, ChangeError, Effects, Event, Failure, Node, NodeConfig, PeerMessage, SnapshotOutcome,
    entry,
};
use quorate_raft::{Change, Membership, RoleKind};

pub use disk::LogDisk;
pub use host::Host;
pub use machine::Machine;

/// How long a request may take.
pub const REQUEST_TIMEOUT: Nanos = 10_000_000_000;

/// Decides about a message by its sender, its receiver and its content.
pub type MessageFilter = Box<dyn FnMut(NodeId, NodeId, &PeerMessage) -> bool>;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied here, as the entry of this index.
    Applied(Index),
    /// A read was served when this many commands were applied.
    Read(usize),
    /// It failed.
    Failed(Failure),
    /// A membership change ended.
    Changed(Result<Index, ChangeError>),
}

/// A message from a peer.
pub fn peer(from: u64, message: PeerMessage) -> Event {
    let from = NodeId(from);
    Event::Peer { from, message }
}

pub fn append(term: Term, prev: LogId, entries: Vec<Bytes>, commit: Index) -> PeerMessage {
    PeerMessage::Append {
        term,
        prev,
        entries,
        commit,
    }
}

/// The only piece of an empty snapshot.
pub fn empty_chunk(stream: StreamId, term: Term) -> PeerMessage {
    PeerMessage::SnapshotChunk {
        stream,
        term,
        offset: 0,
        bytes: Bytes::new(),
        crc: 0,
        done: true,
    }
}

/// What is answered about snapshots.
pub fn acks(effects: Effects) -> Vec<SnapshotOutcome> {
    let outcome = |(_, message): (NodeId, PeerMessage)| match message {
        PeerMessage::SnapshotAck { outcome, .. } => Some(outcome),
        _ => None,
    };
    effects.send.into_iter().filter_map(outcome).collect()
}

/// An empty snapshot is staged whole.
pub fn staged(stream: StreamId) -> Event {
    let (len, finished) = (0, true);
    Event::Staged {
        stream,
        len,
        finished,
    }
}

/// A no-op after `prev`.
pub fn noop_after(prev: LogId) -> Bytes {
    let (term, index) = (prev.term, prev.index.next());
    entry::encode_noop(LogId { term, index })
}

pub fn reached(mark: &str) {
    assert!(quorate_marks::hits(mark) > 0, "{mark} was not reached");
}

/// Three members: their leader, and one of its followers.
pub fn three() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.converge();
    let follower = cluster.follower();
    (cluster, leader, follower)
}

/// The members, the network between them, and all answers.
pub struct Cluster {
    pub hosts: BTreeMap<NodeId, Host>,
    pub now: Nanos,
    config: Membership,
    pub settings: fn(&mut NodeConfig),
    net: VecDeque<(NodeId, NodeId, PeerMessage)>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Called for each message; `false` loses it in the network.
    pub filter: MessageFilter,
    /// Called for each message; `false` means that the sender's queue is full.
    pub queue: MessageFilter,
    pub outcomes: BTreeMap<u64, Outcome>,
    last_token: u64,
}

impl Cluster {
    /// `n` voters with ids from 1. They run and have no leader yet.
    pub fn new(n: u64, settings: fn(&mut NodeConfig)) -> Cluster {
        let config = Membership::of((1..=n).map(NodeId));
        let mut cluster = Cluster {
            hosts: BTreeMap::new(),
            now: 1,
            config,
            settings,
            net: VecDeque::new(),
            cut: BTreeSet::new(),
            filter: Box::new(|_, _, _| true),
            queue: Box::new(|_, _, _| true),
            outcomes: BTreeMap::new(),
            last_token: 0,
        };
        for id in 1..=n {
            cluster.hosts.insert(NodeId(id), Host::empty());
            cluster.start(id);
        }
        cluster
    }

    /// Starts member `id` with the data on its disk.
    pub fn start(&mut self, id: u64) {
        self.try_start(id).expect("the disk is sound");
    }

    /// Like [`Cluster::start`], for data that the node may refuse.
    pub fn try_start(&mut self, id: u64) -> Result<(), BootError> {
        let (initial, settings) = (self.config.clone(), self.settings);
        let host = self.hosts.get_mut(&NodeId(id)).expect("a member");
        host.boots += 1;
        let mut config = NodeConfig::new(NodeId(id), id * 1_000_000 + host.boots, id * 77 + host.boots);
        // A follower whose messages are lost gets a snapshot, and need not be found inactive first.
        config.lag_bytes = 0;
        settings(&mut config);
        let mut boot = Boot::new();
        host.log
            .records()
            .into_iter()
            .for_each(|record| boot.record(record));
        host.machine = host.saved.clone();
        host.repair
            .take()
            .into_iter()
            .for_each(|setup| boot.enable_repair(setup));
        let (mut node, ops) = boot.finish(
            config,
            (!host.joins).then_some(initial),
            host.machine.applied,
            host.machine.applied.index,
        )?;
        host.provenance
            .take()
            .into_iter()
            .for_each(|saved| node.enable_history(saved));
        host.node = Some(node);
        self.step(id, Event::Wake);
        self.machine_ops(id, ops);
        for peer in self.others(id) {
            self.link_up(id, peer.0);
        }
        Ok(())
    }

    /// Two members are connected, and both notice.
    pub fn link_up(&mut self, one: u64, other: u64) {
        self.step(one, Event::LinkUp(NodeId(other)));
        self.step(other, Event::LinkUp(NodeId(one)));
    }

    /// Ends member `id`. Everything that was not durable is lost.
    pub fn crash(&mut self, id: u64) {
        let me = NodeId(id);
        let host = self.hosts.get_mut(&me).expect("a member");
        host.node = None;
        host.stalled.clear();
        host.views.clear();
        host.waiting_restore = None;
        host.open_stalled = false;
        host.waiting_open.clear();
        host.waiting_stage.clear();
        (host.staging_stalled, host.staging_ops) = (false, usize::MAX);
        host.machine = host.saved.clone();
        if let Some(staging) = &mut host.staging {
            staging.bytes.truncate(staging.synced);
            (staging.stream, staging.checked) = (None, 0);
        }
        (host.disk_stalled, host.reads_stalled, host.restore_stalled) = (false, false, false);
        self.break_link(id);
    }

    fn others(&self, id: u64) -> Vec<NodeId> {
        self.hosts
            .keys()
            .copied()
            .filter(|peer| *peer != NodeId(id))
            .collect()
    }

    /// Breaks all connections of `id`. Messages in flight are lost, and both sides notice.
    pub fn break_link(&mut self, id: u64) {
        let me = NodeId(id);
        self.net.retain(|(from, to, _)| *from != me && *to != me);
        for peer in self.others(id) {
            self.step(peer.0, Event::LinkDown(me));
            self.step(id, Event::LinkDown(peer));
        }
    }

    /// Loses all messages to and from `id`. Nobody notices.
    pub fn isolate(&mut self, id: u64) {
        for peer in self.others(id) {
            self.cut.insert((NodeId(id), peer));
            self.cut.insert((peer, NodeId(id)));
        }
    }

    /// Ends all isolation.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Steps a node, if it runs.
    pub fn step(&mut self, id: u64, event: Event) {
        let now = self.now;
        if let Some(node) = &mut self.host(id).node {
            node.step(now, event);
        }
    }

    pub fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.get_mut(&NodeId(id)).expect("a member")
    }

    pub fn node(&self, id: u64) -> &Node {
        self.hosts[&NodeId(id)].node.as_ref().expect("the member runs")
    }

    /// The leader of the highest term, if there is one.
    pub fn leader(&self) -> Option<u64> {
        let leading = |host: &&Host| {
            host.node
                .as_ref()
                .is_some_and(|node| node.raft().role() == RoleKind::Leader)
        };
        let nodes = self
            .hosts
            .values()
            .filter(leading)
            .filter_map(|host| host.node.as_ref());
        nodes
            .max_by_key(|node| node.raft().term())
            .map(|node| node.raft().id().0)
    }

    /// Waits until all running members follow one leader.
    pub fn elect(&mut self) -> u64 {
        self.run_until("a leader that all follow", |cluster| {
            let leader = cluster.leader().map(NodeId);
            let mut nodes = cluster.hosts.values().filter_map(|host| host.node.as_ref());
            leader.is_some() && nodes.all(|node| node.raft().leader() == leader)
        });
        self.leader().expect("just seen")
    }

    /// Waits until another than `old` leads, and returns it.
    pub fn successor(&mut self, old: u64) -> u64 {
        self.run_until("another leader", |cluster| {
            cluster.leader().is_some_and(|now| now != old)
        });
        self.leader().expect("just seen")
    }

    /// Takes the effects of a node, which are then not carried out.
    pub fn take_effects(&mut self, id: u64) -> Effects {
        self.host(id).node.as_mut().expect("it runs").take_effects()
    }

    /// Some member that does not lead.
    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        let running = |id: &u64| self.hosts[&NodeId(*id)].node.is_some();
        self.hosts
            .keys()
            .map(|id| id.0)
            .find(|id| Some(*id) != leader && running(id))
            .expect("a follower runs")
    }

    /// Proposes a membership change at `id`. Returns its token.
    pub fn change(&mut self, id: u64, changes: &[Change], force: bool) -> u64 {
        self.last_token += 1;
        let (token, deadline) = (self.last_token, self.now + REQUEST_TIMEOUT);
        let changes = changes.to_vec();
        self.step(
            id,
            Event::Reconfigure {
                token,
                changes,
                force,
                deadline,
            },
        );
        token
    }

    /// Starts a new member with an empty disk and without a configuration.
    pub fn join(&mut self, id: u64) {
        let host = Host {
            joins: true,
            ..Host::empty()
        };
        self.hosts.insert(NodeId(id), host);
        self.start(id);
    }

    pub fn propose(&mut self, id: u64, command: impl Into<Bytes>) -> u64 {
        self.last_token += 1;
        let (token, deadline) = (self.last_token, self.now + REQUEST_TIMEOUT);
        self.step(
            id,
            Event::Propose {
                token,
                command: command.into(),
                deadline,
            },
        );
        token
    }

    /// Proposes a command, and waits until it is applied there.
    pub fn write(&mut self, id: u64, command: impl Into<Bytes>) {
        let token = self.propose(id, command);
        assert!(
            matches!(self.outcome(token), Outcome::Applied(_)),
            "{:?}",
            self.outcomes.get(&token)
        );
    }

    /// Reads at `id`. Returns the token.
    pub fn read(&mut self, id: u64, forward: bool) -> u64 {
        self.last_token += 1;
        let (token, deadline) = (self.last_token, self.now + REQUEST_TIMEOUT);
        self.step(
            id,
            Event::Read {
                token,
                forward,
                deadline,
            },
        );
        token
    }

    /// Waits for a request's outcome.
    pub fn outcome(&mut self, token: u64) -> Outcome {
        self.run_until("the request's outcome", |cluster| {
            cluster.outcomes.contains_key(&token)
        });
        self.outcomes[&token].clone()
    }

    /// Waits until all running machines have applied the last entry, and compares them.
    pub fn converge(&mut self) {
        self.run_until("equal machines", |cluster| {
            let nodes: Vec<_> = cluster
                .hosts
                .values()
                .filter(|host| host.node.is_some())
                .collect();
            let last = nodes
                .iter()
                .map(|host| host.node.as_ref().unwrap().raft().last())
                .max()
                .unwrap();
            nodes.iter().all(|host| host.machine.applied == last)
        });
        let mut machines = self
            .hosts
            .values()
            .filter(|host| host.node.is_some())
            .map(|host| &host.machine);
        let first = machines.next().expect("one runs");
        assert!(
            machines.all(|machine| machine == first),
            "the same commands give the same state"
        );
    }

    /// Makes the current state of the machine of `id` durable.
    pub fn flush(&mut self, id: u64) {
        let host = self.host(id);
        host.saved = host.machine.clone();
        let index = host.saved.applied.index;
        self.step(id, Event::MachineDurable(index));
    }

    /// Runs the cluster until `wanted`. The clock moves when nothing else happens.
    pub fn run_until(&mut self, what: &str, wanted: impl Fn(&Cluster) -> bool) {
        let end = self.now + 4 * REQUEST_TIMEOUT;
        loop {
            self.settle();
            if wanted(self) {
                return;
            }
            let nodes = self.hosts.values().filter_map(|host| host.node.as_ref());
            let next = nodes
                .filter_map(Node::next_deadline)
                .min()
                .expect("some timer is always armed");
            assert!(next < end, "{what} never came");
            self.now = self.now.max(next);
            self.wake();
        }
    }

    /// Lets `duration` pass.
    pub fn pass(&mut self, duration: Nanos) {
        let end = self.now + duration;
        self.run_until("the end of a pause", |cluster| {
            let nodes = cluster.hosts.values().filter_map(|host| host.node.as_ref());
            nodes
                .filter_map(Node::next_deadline)
                .min()
                .is_none_or(|next| next > end)
        });
        self.now = end;
    }

    fn wake(&mut self) {
        let ids: Vec<_> = self.hosts.keys().copied().collect();
        for id in ids {
            let due = |node: &Node| node.next_deadline().is_some_and(|at| at <= self.now);
            if self.hosts[&id].node.as_ref().is_some_and(due) {
                self.step(id.0, Event::Wake);
            }
        }
    }

    /// Carries out effects and delivers messages until none are left.
    pub fn settle(&mut self) {
        while self.advance() {}
    }

    /// Carries out all effects and delivers one message. Returns whether there was anything to do.
    pub fn advance(&mut self) -> bool {
        let mut quiet = true;
        let ids: Vec<_> = self.hosts.keys().copied().collect();
        for id in ids {
            quiet &= !self.carry_out(id.0);
        }
        match self.net.pop_front() {
            Some((from, to, message)) => {
                self.step(to.0, Event::Peer { from, message });
                true
            }
            None => !quiet,
        }
    }

    /// The number of open views of state machines.
    pub fn open_views(&self) -> usize {
        self.hosts.values().map(|host| host.views.len()).sum()
    }
}
