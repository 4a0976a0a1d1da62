//! Member 1 of a cluster whose other members the test plays, so that every message and deadline is exact.

use std::sync::mpsc;

use quorate_base::{Damage, DamageKind, Index, LogId, NodeId, Term};
use quorate_node::event::{Nanos, StreamId};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::history::Provenance;
use quorate_node::repair::{RepairEvent, RepairMessage, RepairOp, RepairProgress, RepairSetup, Report};
use quorate_node::{Event, Node, NodeConfig, PeerMessage, SnapshotOp};
use quorate_raft::{Body, Message, SnapMeta};

use crate::common::{Cluster, Host, append, empty_chunk, noop_after, peer};

/// The election timeout.
pub const T: Nanos = 1_000_000_000;

pub fn entry(index: u64) -> LogId {
    LogId::new(1, index)
}

pub fn ready(index: u64, digest: u64) -> Report {
    let at = entry(index);
    Report::Ready { at, digest }
}

pub fn inspect(target: u64, round: u64, index: u64) -> RepairMessage {
    let (target, index) = (NodeId(target), Index(index));
    RepairMessage::Inspect { round, target, index }
}

pub struct Script {
    pub cluster: Cluster,
    /// Member 2 sends heartbeats while time passes.
    pub has_leader: bool,
    /// The latest round that the member has begun.
    pub round: u64,
    /// What it has last saved about the origin of its state.
    pub provenance: Provenance,
    /// The views that it has asked for.
    pub views: Vec<StreamId>,
    /// The remaining operations.
    pub ops: Vec<RepairOp>,
    /// Its messages of Raft and of snapshot transfers.
    pub frames: mpsc::Receiver<PeerMessage>,
    sent: Vec<(u64, RepairMessage)>,
}

impl Script {
    /// The member follows member 2 in term 1, and has applied two entries. All states are independent.
    pub fn new(voters: u64) -> Script {
        Script::with(voters, Some(super::setup()), |_| {})
    }

    pub fn with(voters: u64, setup: Option<RepairSetup>, settings: fn(&mut NodeConfig)) -> Script {
        let (mut cluster, (sender, frames)) = (Cluster::new(voters, settings), mpsc::channel());
        cluster.hosts.retain(|id, _| id.0 == 1);
        cluster.queue = Box::new(move |_, _, frame| sender.send(frame.clone()).is_ok());
        cluster.host(1).repair = setup;
        cluster.host(1).provenance = Some(Provenance::default());
        cluster.start(1);
        let mut script = Script {
            cluster,
            has_leader: true,
            round: 0,
            provenance: Provenance::default(),
            views: Vec::new(),
            ops: Vec::new(),
            frames,
            sent: Vec::new(),
        };
        for id in 2..=voters {
            script.step(Event::LinkUp(NodeId(id)));
            script.meet(id, FEATURE_LEVEL);
            script.set_source(id, None);
        }
        script.commit(2);
        script
    }

    pub fn host(&mut self) -> &mut Host {
        self.cluster.host(1)
    }

    pub fn node(&mut self) -> &mut Node {
        self.host().node.as_mut().unwrap()
    }

    pub fn progress(&self) -> &RepairProgress {
        self.cluster.node(1).repair().expect("a repair")
    }

    /// Calls the node, and carries out its effects.
    pub fn call(&mut self, call: impl FnOnce(&mut Node, Nanos)) {
        let now = self.cluster.now;
        call(self.node(), now);
        self.cluster.settle();
        self.node().update_history(now);
        for op in self.node().take_repair_ops() {
            match op {
                RepairOp::Send(to, message) => {
                    use RepairMessage::{Audit, Compare, Inspect, Poll};
                    if let Poll(round) | Compare(round) | Audit(round) | Inspect { round, .. } = message {
                        self.round = round;
                    }
                    self.sent.push((to.0, message));
                }
                RepairOp::Inspect(stream) => self.views.push(stream),
                RepairOp::SaveHistory(provenance) => self.provenance = provenance,
                RepairOp::Announce(..) | RepairOp::PublishHistory(..) => {}
                other => self.ops.push(other),
            }
        }
    }

    pub fn step(&mut self, event: Event) {
        self.call(|node, now| node.step(now, event));
    }

    pub fn tell(&mut self, event: RepairEvent) {
        self.call(|node, now| node.step_repair(now, event));
    }

    /// Takes the repair messages that the member has sent, with their receivers.
    pub fn sent(&mut self) -> Vec<(u64, RepairMessage)> {
        std::mem::take(&mut self.sent)
    }

    /// Returns the messages that this one causes.
    pub fn receive(&mut self, from: u64, message: RepairMessage) -> Vec<(u64, RepairMessage)> {
        self.sent.clear();
        self.tell(RepairEvent::Message(NodeId(from), message));
        self.sent()
    }

    /// Members 2, 3, ... report in turn, one character each: the initial of a [`Report`], a digit for that digest
    /// after entry 2, `e` for digest 7 after entry 3, or `-` for silence. Returns the messages that this causes.
    pub fn reports(&mut self, reports: &str) -> Vec<(u64, RepairMessage)> {
        let (round, mut sent) = (self.round, Vec::new());
        for (from, code) in (2..).zip(reports.chars()) {
            let report = match code {
                '-' => continue,
                'i' => Report::Idle,
                'w' => Report::Working,
                'd' => Report::Damaged,
                'u' => Report::Unreadable,
                'e' => ready(3, 7),
                digit => ready(2, digit.to_digit(10).unwrap().into()),
            };
            sent.extend(self.receive(from, RepairMessage::Report(round, report)));
        }
        sent
    }

    pub fn meet(&mut self, id: u64, features: u32) {
        let peer = NodeId(id);
        self.step(Event::Met { peer, features });
    }

    pub fn set_source(&mut self, id: u64, source: Option<u64>) {
        let mut provenance = Provenance::default();
        provenance.source = source.map(NodeId);
        self.tell(RepairEvent::Announced(NodeId(id), provenance));
    }

    /// The leader sends and commits the entries up to `index`.
    pub fn commit(&mut self, index: u64) {
        let prev = self.node().raft().last();
        let entries = (prev.index.0..index).map(entry).map(noop_after).collect();
        self.step(peer(2, append(Term(1), prev, entries, Index(index))));
    }

    pub fn raft(&mut self, from: u64, body: Body) {
        let term = self.node().raft().term();
        self.step(peer(from, PeerMessage::Raft(Message { term, body })));
    }

    /// Makes the member the leader of three voters, which commits entry 3.
    pub fn lead(&mut self) {
        self.has_leader = false;
        self.raft(2, Body::TimeoutNow);
        self.raft(2, Body::VoteResponse { granted: true });
        self.raft(2, Body::Appended { upto: Index(3) });
        assert_eq!(self.cluster.leader(), Some(1));
    }

    /// Returns the messages that the member sends meanwhile.
    pub fn pass(&mut self, duration: Nanos) -> Vec<(u64, RepairMessage)> {
        self.sent.clear();
        let end = self.cluster.now + duration;
        while self.cluster.now < end {
            if self.has_leader {
                self.commit(0);
            }
            let deadline = self.node().next_deadline().unwrap();
            assert!(deadline > self.cluster.now, "a deadline was not handled");
            self.cluster.now = deadline.min(end).min(self.cluster.now + T / 2);
            self.step(Event::Wake);
        }
        self.sent()
    }

    pub fn damage(&mut self, kind: DamageKind) {
        self.call(|node, now| node.machine_damaged(now, Damage::new(kind, "injected")));
    }

    /// Reports and records damage, after which the member polls the voters.
    pub fn damaged(mut self, kind: DamageKind) -> Script {
        self.damage(kind);
        assert!(matches!(self.ops.pop(), Some(RepairOp::Save(_))));
        self.tell(RepairEvent::Saved(true));
        self
    }

    /// Opens the oldest requested view, and reports its digest.
    pub fn digest(&mut self, digest: Option<u64>) {
        let stream = self.views.remove(0);
        self.cluster.snapshot_op(1, SnapshotOp::Open { stream });
        self.tell(RepairEvent::Digest(stream, digest));
    }

    /// A peer begins to send an empty snapshot. The term of a repair's transfer is 0.
    pub fn begin_snapshot(&mut self, from: u64, term: u64, last: LogId) {
        let config = self.node().raft().config().clone();
        let (stream, term, meta) = (1, Term(term), SnapMeta { last, config });
        self.step(peer(from, PeerMessage::SnapshotBegin { stream, term, meta }));
    }

    pub fn snapshot(&mut self, from: u64, term: u64, last: LogId) {
        self.begin_snapshot(from, term, last);
        self.step(peer(from, empty_chunk(1, Term(term))));
    }
}
