//! A group in which one replica steers, with a transcript of its steps. The test speaks for the other replicas'
//! companions. The election timeout is 1000 ms, and the founders' IDs are those of their hosts.

use quorate_base::{Index, NodeId};
use quorate_node::groups::{Catalog, Command, Content, Envelope, Hosted, Presence, ReplicaSet};
use quorate_node::repair::{Ledger, RepairLimit, RepairSetup};
use quorate_node::{Event, Node, PeerMessage};
use quorate_raft::{Body, NoteKind};

use super::GROUP;
use crate::common::{Cluster, Outcome};

const TICK: u64 = 100_000_000;
/// The bytes of entries that may wait for a state machine.
pub const LIMIT: usize = 1000;

pub struct Group {
    pub cluster: Cluster,
    pub catalog: Catalog,
    pub presence: Presence,
    pub hosted: Hosted,
    me: u64,
}

impl Group {
    /// The replicas 1, 2 and 3, preferred in that order, on stable hosts. `me` leads, and its own transfers fail.
    pub fn led_by(me: u64) -> Group {
        let mut cluster = Cluster::new(3, |config| config.lag_bytes = LIMIT as u64);
        cluster.crash(me);
        cluster.host(me).repair = Some(RepairSetup::new(Ledger::default(), RepairLimit::new(3, 60), 0));
        cluster.start(me);
        cluster.elect();
        let mut presence = Presence::new(0, TICK, 10 * TICK);
        for host in (1..=4).filter(|host| *host != me).map(NodeId) {
            let beat = presence.link_up(host);
            presence.heard(host, Some(beat));
        }
        (0..20).for_each(|_| tick(&mut presence));
        let node = cluster.host(me).node.as_mut().unwrap();
        let hosted = Hosted::new(GROUP, NodeId(me), node, presence.view().clone());
        let catalog = Catalog::default();
        let mut group = Group {
            cluster,
            catalog,
            presence,
            hosted,
            me,
        };
        let hosts = [1, 2, 3].map(NodeId).into();
        group.apply(Command::Create { group: GROUP, hosts });
        (1..=3).for_each(|id| group.receive(id, Content::Wake));
        group.elect(me);
        group
    }

    /// Changes the leader without involving the companion.
    pub fn elect(&mut self, id: u64) {
        let leader = self.cluster.leader().unwrap();
        self.cluster.filter = Box::new(|_, _, _| true);
        self.cluster.step(leader, Event::Transfer(Some(NodeId(id))));
        assert_eq!(self.cluster.elect(), id);
        self.cluster.filter =
            Box::new(|_, _, sent| !matches!(sent, PeerMessage::Raft(it) if it.body == Body::TimeoutNow));
    }

    pub fn node(&mut self) -> &mut Node {
        self.cluster.host(self.me).node.as_mut().unwrap()
    }

    pub fn apply(&mut self, command: Command) {
        self.catalog.apply(&command).unwrap();
        self.hosted
            .set_placement(self.catalog.placement(GROUP).unwrap().clone());
    }

    pub fn relocate(&mut self, from: u64) {
        let (group, from, to) = (GROUP, NodeId(from), NodeId(4));
        self.apply(Command::Move { group, from, to });
    }

    pub fn place(&mut self, voters: &[u64], learners: &[u64]) {
        let [voters, learners] = [voters, learners].map(|hosts| hosts.iter().copied().map(NodeId));
        self.apply(Command::Place(
            GROUP,
            ReplicaSet::new(voters).with_learners(learners),
        ));
    }

    pub fn join(&mut self, id: u64) {
        self.cluster.join(id);
        self.receive(id, Content::Wake);
    }

    /// All new replicas are on host 4.
    pub fn receive(&mut self, from: u64, content: Content) {
        let envelope = Envelope::new(GROUP, NodeId(from), NodeId(self.me), content);
        let (now, node) = (
            self.cluster.now,
            self.cluster.host(self.me).node.as_mut().unwrap(),
        );
        self.hosted.receive(now, node, NodeId(from.min(4)), envelope);
    }

    /// These replicas report that they are healthy, and what they have applied.
    pub fn answer(&mut self, ids: &[u64]) {
        for &id in ids {
            let (applied, is_healthy) = (self.cluster.node(id).applied(), true);
            self.receive(id, Content::Health { applied, is_healthy });
        }
    }

    pub fn report_unhealthy(&mut self, id: u64) {
        let (applied, is_healthy) = (Index::ZERO, false);
        self.receive(id, Content::Health { applied, is_healthy });
    }

    pub fn request_transfer(&mut self, to: u64) {
        let (now, node) = (
            self.cluster.now,
            self.cluster.host(self.me).node.as_mut().unwrap(),
        );
        self.hosted.transfer(now, node, Some(NodeId(to)));
    }

    /// Commits a command of this size, which the leader's state machine reports only with the next entry.
    pub fn block_on(&mut self, bytes: usize) {
        let commit = self.node().raft().commit();
        self.cluster.propose(self.me, vec![0; bytes]);
        while self.node().raft().commit() == commit {
            assert!(self.cluster.advance());
        }
        assert!(!self.node().take_effects().machine.is_empty());
        self.cluster.host(self.me).machine.applied = self.node().raft().last();
    }

    /// Takes turns now and every 100 ms, and checks their transcript. Its times are milliseconds since this call.
    #[track_caller]
    pub fn expect(&mut self, ms: u64, expected: &str) {
        let mut lines = Vec::new();
        for at in (0..=ms).step_by(100) {
            if at > 0 {
                self.cluster.pass(TICK);
                tick(&mut self.presence);
            }
            while let steps @ [_, ..] = &self.turn()[..] {
                lines.extend(steps.iter().map(|step| format!("{at} {step}")));
                assert!(lines.len() < 50, "the driver would spin: {lines:?}");
            }
        }
        assert_eq!(lines.join(", "), expected);
    }

    fn turn(&mut self) -> Vec<String> {
        let (now, mut steps) = (self.cluster.now, Vec::new());
        self.cluster.settle();
        if let Some(outcome) = self.cluster.outcomes.remove(&Hosted::TOKEN) {
            assert!(matches!(outcome, Outcome::Changed(Ok(_))), "{outcome:?}");
            self.hosted.change_ended(now, true);
            let config = self.node().raft().config();
            steps.push(format!("{:?}+{:?}", config.voters, config.learners.keys()).replace("+[]", ""));
        }
        // The followers would not know that their leader sleeps.
        self.receive(self.me % 3 + 1, Content::Wake);
        // A host repeats the placement whether or not it has changed.
        self.apply(Command::Tick);
        let node = self.cluster.host(self.me).node.as_mut().unwrap();
        self.hosted.observe(now, node, self.presence.view());
        node.take_notes();
        if self.hosted.end_turn(now, node) {
            let transfer = node
                .take_notes()
                .into_iter()
                .find(|note| note.kind == NoteKind::TransferBegun);
            steps.push(transfer.map_or("change".into(), |note| {
                format!("transfer to {}", note.peer.unwrap())
            }));
        }
        let mut probed = Vec::new();
        for (_, notice) in self.hosted.take_notices() {
            match notice.content {
                Content::Probe(Index(1..)) => probed.push(notice.to),
                Content::Pin { .. } => steps.push(format!("pin {}", notice.to)),
                _ => {}
            }
        }
        steps.extend((!probed.is_empty()).then(|| format!("probe {probed:?}")));
        steps.extend(self.hosted.take_command().map(|command| match command {
            Command::Renew { replicas, .. } => format!("renew {replicas:?}"),
            Command::Settle { version, .. } => format!("settle {version}"),
            other => panic!("{other:?}"),
        }));
        steps
    }
}

fn tick(presence: &mut Presence) {
    for (host, beat) in presence.tick(true, 0) {
        presence.heard(host, Some(beat));
    }
}
