//! Repairs of the state machine on whole nodes, one step at a time.

mod audit;
mod limit;
mod samples;
mod script;
mod source;
mod stopped;
mod target;

use quorate_base::{Damage, DamageKind, LogId, NodeId};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::repair::{Ledger, RepairEvent, RepairLimit, RepairOp, RepairPhase, RepairSetup};
use quorate_node::{Boot, Event, MachineOp, Node, NodeConfig, SnapshotOp};

use crate::common::snapshots::{one_behind, small};
use crate::common::{Cluster, Machine};

const TICK: u64 = 100_000_000;

fn setup() -> RepairSetup {
    RepairSetup::new(Ledger::default(), RepairLimit::new(3, 60), 0)
}

/// A cluster whose drivers leave rebuilding to the test.
struct Members {
    cluster: Cluster,
    /// The number of commands that a machine had applied when its damaged copy was deleted.
    deletions: Vec<usize>,
}

impl Members {
    fn new(size: u64) -> Members {
        let mut cluster = Cluster::new(size, |_| {});
        for id in 1..=size {
            cluster.crash(id);
            cluster.host(id).repair = Some(setup());
            cluster.start(id);
        }
        for id in 1..=size {
            for peer in (1..=size).filter(|peer| *peer != id).map(NodeId) {
                let features = FEATURE_LEVEL;
                cluster.step(id, Event::Met { peer, features });
            }
        }
        cluster.elect();
        let deletions = Vec::new();
        Members { cluster, deletions }
    }

    fn node(&mut self, id: u64) -> Option<&mut Node> {
        self.cluster.host(id).node.as_mut()
    }

    fn tell(&mut self, id: u64, event: RepairEvent) {
        let now = self.cluster.now;
        if let Some(node) = self.node(id) {
            node.step_repair(now, event);
        }
    }

    fn damage(&mut self, id: u64, kind: DamageKind) {
        let now = self.cluster.now;
        self.node(id)
            .unwrap()
            .machine_damaged(now, Damage::new(kind, "injected"));
    }

    /// Carries out the operations of all members. Returns whether there were any.
    fn turn(&mut self) -> bool {
        let mut has_worked = false;
        for id in 1..=self.cluster.hosts.len() as u64 {
            for op in self.node(id).map(Node::take_repair_ops).unwrap_or_default() {
                has_worked = true;
                match op {
                    RepairOp::Send(to, message) => self.tell(to.0, RepairEvent::Message(NodeId(id), message)),
                    RepairOp::Save(_) => self.tell(id, RepairEvent::Saved(true)),
                    RepairOp::Inspect(stream) => {
                        self.cluster.snapshot_op(id, SnapshotOp::Open { stream });
                        self.tell(id, RepairEvent::Digest(stream, Some(0)));
                    }
                    RepairOp::DeleteCopy => self.deletions.push(self.cluster.host(id).machine.commands.len()),
                    RepairOp::Rebuild { .. } | RepairOp::End(_) => {}
                    other => panic!("{other:?}"),
                }
            }
        }
        has_worked
    }

    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            while self.turn() | self.cluster.advance() {}
            self.cluster.pass(TICK);
        }
    }

    fn phase(&self, id: u64) -> Option<RepairPhase> {
        self.cluster.node(id).repair().map(|repair| repair.phase)
    }

    fn rebuild(&mut self, id: u64) {
        let host = self.cluster.host(id);
        host.machine = Machine::decode(&host.staging.as_ref().unwrap().bytes);
        self.tell(id, RepairEvent::Rebuilt(Some(0)));
    }
}

#[test]
fn a_repair_lasts_until_the_writes_during_the_rebuild_are_applied() {
    let mut members = Members::new(3);
    let (leader, damaged) = (members.cluster.elect(), members.cluster.follower());
    members.damage(damaged, DamageKind::Missing);
    members.pass(5);
    assert_eq!(members.phase(damaged), Some(RepairPhase::Rebuilding));
    members.cluster.write(leader, "during the rebuild");
    members.pass(2);
    members.rebuild(damaged);
    while members.turn() {}
    assert_eq!(members.phase(damaged), Some(RepairPhase::CatchingUp));
    members.pass(2);
    assert_eq!((members.phase(damaged), members.deletions), (None, vec![1]));
}

/// A repair would replace the state, but could not bring back the entries that the member has acknowledged.
#[test]
fn a_log_that_ends_before_the_state_is_not_taken_for_a_damaged_state() {
    let (mut cluster, member, _) = one_behind(small);
    cluster.heal();
    cluster.converge();
    let (last, mut boot) = (cluster.node(member).raft().log().last(), Boot::new());
    for record in cluster.host(member).log.records() {
        boot.record(record);
    }
    boot.enable_repair(setup());
    let ahead = LogId::new(last.term.0, last.index.0 + 1);
    let started = boot.finish(NodeConfig::new(NodeId(member), 1, 1), None, ahead, ahead.index);
    assert!(matches!(
        started,
        Err(quorate_node::BootError::MachineAhead { .. })
    ));
}

#[test]
fn a_start_restores_only_the_installed_snapshot_and_only_into_an_undamaged_machine() {
    let (mut cluster, behind, _) = one_behind(small);
    cluster.heal();
    cluster.converge();
    let base = cluster.node(behind).raft().log().base().last;
    let (term, index) = (base.term.0, base.index.0);
    let others = [(term, index - 1), (term, index + 1), (term + 1, index)];
    let others = others.map(|(term, index)| Some(LogId::new(term, index)));
    for staged in [Some(base), None].into_iter().chain(others) {
        for damage in [None, Some(Damage::new(DamageKind::Diverged, "injected"))] {
            let is_usable = staged == Some(base) && damage.is_none();
            let (mut boot, mut setup) = (Boot::new(), setup());
            for record in cluster.host(behind).log.records() {
                boot.record(record);
            }
            (setup.staged, setup.damage) = (staged, damage);
            boot.enable_repair(setup);
            let config = NodeConfig::new(NodeId(behind), 1, 1);
            let (node, ops) = boot.finish(config, None, LogId::ZERO, LogId::ZERO.index).unwrap();
            let restores = ops.iter().any(|op| matches!(op, MachineOp::Restore(_)));
            assert_eq!(
                (restores, node.repair().is_none()),
                (is_usable, is_usable),
                "{staged:?}"
            );
        }
    }
}
