//! A cluster with a witness in memory, and a transcript of what each member requests and reports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;
use quorate_node::event::Nanos;
use quorate_node::history::Provenance;
use quorate_node::repair::{Ledger, RepairLimit, RepairSetup};
use quorate_node::witness::{Operation, Problem, Reply, Request, Stored, WitnessStatus};
use quorate_node::{Event, Node, NodeConfig, PeerMessage};
use quorate_raft::{Body, Change, RoleKind};

use crate::common::Cluster;

pub const MS: Nanos = 1_000_000;

pub struct Sites {
    pub cluster: Cluster,
    pub stored: Option<Stored>,
    /// Every request fails with this.
    pub fault: Option<Problem>,
    pub is_read_only: bool,
    /// The requests of these members fail.
    pub without_store: BTreeSet<u64>,
    /// The milliseconds after which a request takes effect and is answered.
    pub latency: u64,
    in_flight: Vec<(Nanos, u64, Request)>,
    states: BTreeMap<u64, [String; 4]>,
    transcript: Vec<(Nanos, u64, String)>,
}

impl Sites {
    /// Member 1 has just been elected, and is about to add the witness.
    pub fn bootstrap(size: u64, settings: fn(&mut NodeConfig)) -> Sites {
        let mut sites = Sites {
            cluster: Cluster::new(size, settings),
            stored: None,
            fault: None,
            is_read_only: false,
            without_store: BTreeSet::new(),
            latency: 1,
            in_flight: Vec::new(),
            states: BTreeMap::new(),
            transcript: Vec::new(),
        };
        (1..=size).for_each(|id| sites.restart(id));
        assert_eq!(sites.cluster.elect(), 1);
        sites.settle();
        sites
    }

    /// All members are ready. Member 1 leads, and has just sent a heartbeat.
    pub fn new(size: u64) -> Sites {
        let mut sites = Sites::bootstrap(size, |_| {});
        sites.pass(1000);
        assert!((1..=size).all(|id| sites.status(id).is_ready));
        sites
    }

    pub fn restart(&mut self, id: u64) {
        self.cluster.crash(id);
        let host = self.cluster.host(id);
        host.provenance = Some(Provenance::default());
        host.repair = Some(RepairSetup::new(Ledger::default(), RepairLimit::new(3, 60), 0));
        self.cluster.start(id);
        self.node(id).set_initial_witness("bucket".into());
    }

    /// A member's process exits, and the others notice.
    pub fn kill(&mut self, id: u64) {
        self.cluster.crash(id);
        for other in self.running() {
            self.cluster.step(other, Event::Gone(NodeId(id)));
        }
    }

    pub fn lose(&mut self, is_lost: fn(&Body) -> bool) {
        self.cluster.filter =
            Box::new(move |_, _, sent| !matches!(sent, PeerMessage::Raft(it) if is_lost(&it.body)));
    }

    pub fn transfer(&mut self, from: u64, to: u64) {
        self.cluster.step(from, Event::Transfer(Some(NodeId(to))));
    }

    pub fn change(&mut self, change: Change) {
        self.cluster.change(1, &[change], false);
    }

    pub fn node(&mut self, id: u64) -> &mut Node {
        self.cluster.host(id).node.as_mut().unwrap()
    }

    pub fn status(&self, id: u64) -> &WitnessStatus {
        self.cluster.node(id).witness_status().unwrap()
    }

    /// Lets `ms` pass, and checks the member's transcript. Its times are milliseconds since this call.
    #[track_caller]
    pub fn expect(&mut self, id: u64, ms: u64, expected: &str) {
        let start = self.cluster.now;
        self.transcript.clear();
        self.pass(ms);
        let own = self.transcript.iter().filter(|line| line.1 == id);
        let lines: Vec<_> = own
            .map(|(at, _, what)| format!("{} {what}", (at - start) / MS))
            .collect();
        assert_eq!(lines.join(", "), expected);
    }

    /// The clock stops only at the nodes' deadlines and at the store's replies.
    pub fn pass(&mut self, ms: u64) {
        let end = self.cluster.now + ms * MS;
        let mut turns_without_time = 0;
        self.settle();
        while self.cluster.now < end {
            let deadlines = self
                .running()
                .into_iter()
                .filter_map(|id| self.cluster.node(id).next_deadline());
            let now = deadlines
                .chain(self.in_flight.iter().map(|it| it.0))
                .fold(end, Nanos::min);
            // A deadline can be due at once: the retry of a command that an earlier leader lost, or the report
            // of a stalled disk. Waking the node must clear it.
            let now = now.max(self.cluster.now);
            turns_without_time = if now == self.cluster.now {
                turns_without_time + 1
            } else {
                0
            };
            assert!(turns_without_time <= 3, "the driver would spin");
            self.cluster.now = now;
            // The highest ID wins a race, so member 1 writes last.
            self.in_flight.sort_by_key(|it| it.1);
            while let Some(due) = self.in_flight.iter().rposition(|it| it.0 == now) {
                let (_, id, request) = self.in_flight.remove(due);
                let outage = super::outage().filter(|_| self.without_store.contains(&id));
                let reply = outage.map_or_else(|| self.serve(request.operation), Err);
                if let Some(node) = &mut self.cluster.host(id).node {
                    node.step_witness(now, request.number, reply);
                }
            }
            for id in self.running() {
                self.cluster.step(id, Event::Wake);
            }
            self.settle();
        }
    }

    fn running(&self) -> Vec<u64> {
        let running = self.cluster.hosts.iter().filter(|(_, host)| host.node.is_some());
        running.map(|(id, _)| id.0).collect()
    }

    fn serve(&mut self, operation: Operation) -> Reply {
        self.fault.clone().map_or(Ok(()), Err)?;
        let version = self.stored.as_ref().map(Stored::to_string);
        match operation {
            Operation::Read => {}
            _ if self.is_read_only => return Err(super::outage().unwrap()),
            Operation::Create(history) => self.stored = Some(Stored::new(history, self.cluster.now)),
            Operation::Replace(next, expected) if version.as_ref() == Some(&expected) => {
                self.stored = Some(next)
            }
            Operation::Replace(..) => return Err(Problem::Conflict),
        }
        let stored = self.stored.as_ref().ok_or(Problem::Missing)?;
        Ok((stored.clone(), stored.to_string()))
    }

    fn settle(&mut self) {
        let now = self.cluster.now;
        self.cluster.settle();
        for id in self.running() {
            self.node(id).update_history(now);
        }
        self.cluster.settle();
        for id in self.running() {
            let state = describe(self.node(id));
            let before = self.states.insert(id, state.clone()).unwrap_or_default();
            let changed = state.into_iter().filter(|part| !before.contains(part));
            self.transcript.extend(changed.map(|part| (now, id, part)));
            if let Some(request) = self.node(id).take_witness_request() {
                self.transcript.push((now, id, name(&request.operation).into()));
                self.in_flight.push((now + self.latency * MS, id, request));
            }
        }
    }
}

/// A "touch" rewrites the record unchanged.
fn name(operation: &Operation) -> &'static str {
    let (old, new) = match operation {
        Operation::Read => return "read",
        Operation::Create(_) => return "create",
        Operation::Replace(new, version) => (Stored::decode(version.as_bytes()).unwrap().record, &new.record),
    };
    match new {
        _ if new.id == 0 => "retire",
        _ if new.cover != old.cover => "cover",
        _ if *new != old => "vote",
        _ => "touch",
    }
}

/// The parts of a node's state whose changes appear in the transcript.
fn describe(node: &Node) -> [String; 4] {
    let role = match node.raft().role() {
        RoleKind::Leader => format!("leads term {}", node.raft().term()),
        _ => "steps down".into(),
    };
    let status = node.witness_status().cloned().unwrap_or_default();
    let health = match (status.is_ready, status.problem) {
        _ if node.witness_status().is_none() => "no witness".into(),
        (true, None) => "ready".into(),
        (false, None) => "unchecked".into(),
        (false, Some(Problem::Unreachable(why))) => why,
        (false, Some(problem)) => format!("{problem:?}"),
        (true, Some(problem)) => panic!("ready, although {problem}"),
    };
    let copies = status
        .copies
        .map_or("all copies".into(), |ids| format!("copies {ids:?}"));
    let outdated = status
        .outdated_by
        .map_or("current".into(), |ids| format!("outdated by {ids:?}"));
    [role, health, copies, outdated]
}
