//! Lease reads with a witness, under random faults. A node uses its clock only for periods that follow from its
//! heartbeat interval and its election timeout, so shorter settings stand for a faster clock.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::{Event, NodeConfig};
use quorate_raft::RoleKind;
use quorate_testkit::Random;
use quorate_testkit::campaign::{Seeds, short_or_full};

use super::sites::Sites;
use crate::common::Outcome;

/// The milliseconds between the clients' requests.
const TICK: u64 = 50;
const COVERED_LEASE: &str = "a lease under a cover";
const STALE: &str = "a stale read";

type Clock = fn(&mut NodeConfig);

/// A clock that runs at this many eighths of the true rate.
fn clock<const EIGHTHS: u64>(config: &mut NodeConfig) {
    config.leases = true;
    config.heartbeat = config.heartbeat * 8 / EIGHTHS;
    config.election = config.election * 8 / EIGHTHS;
}

struct Run {
    sites: Sites,
    random: Random,
    size: u64,
    fast: Clock,
    /// The open reads, each with the number of commands that some member had applied when it began.
    reads: BTreeMap<u64, usize>,
    applied: usize,
    /// What has happened.
    seen: BTreeSet<&'static str>,
}

impl Run {
    fn running(&self) -> Vec<u64> {
        let running = self
            .sites
            .cluster
            .hosts
            .iter()
            .filter(|(_, it)| it.node.is_some());
        running.map(|(id, _)| id.0).collect()
    }

    fn start(&mut self, id: u64) {
        self.sites.cluster.settings = self.random.pick(&[clock::<8>, self.fast]);
        self.sites.restart(id);
    }

    fn partition(&mut self, apart: BTreeSet<u64>) {
        self.sites.cluster.filter =
            Box::new(move |from, to, _| apart.contains(&from.0) == apart.contains(&to.0));
    }

    /// What a driver does at a clean shutdown.
    fn stop(&mut self, id: u64) {
        self.sites.cluster.step(id, Event::Transfer(None));
        self.serve(2 * TICK, false);
        if let Some(node) = &mut self.sites.cluster.host(id).node {
            node.leave_witness();
        }
        self.serve(2 * TICK, false);
        self.sites.kill(id);
    }

    fn disturb(&mut self) {
        let any = 1 + self.random.below(self.size);
        let id = self
            .random
            .pick(&[any, self.sites.cluster.leader().unwrap_or(any)]);
        let half = BTreeSet::from_iter((0..self.size / 2).map(|at| (id - 1 + at) % self.size + 1));
        match self.random.below(9) {
            0 => self.partition(half),
            1..=3 => {
                self.sites.without_store = half.clone();
                self.partition(half);
            }
            4 => self.partition([id].into()),
            5 => self.start(id),
            6 => self.stop(id),
            7 => self.sites.kill(id),
            _ => self.sites.cluster.host(id).disk_stalled = true,
        }
    }

    fn heal(&mut self) {
        self.partition(BTreeSet::new());
        self.sites.without_store.clear();
        self.sites.latency = self.random.pick(&[1, 1, 20, 300]);
        for id in 1..=self.size {
            self.sites.cluster.unstall(id);
            if !self.running().contains(&id) {
                self.start(id);
            }
        }
    }

    /// Each member that takes itself for the leader gets reads for this long, and perhaps writes.
    fn serve(&mut self, ms: u64, writes: bool) {
        for _ in 0..ms / TICK {
            let mut leaders = self.running();
            leaders.retain(|id| self.sites.cluster.node(*id).raft().role() == RoleKind::Leader);
            self.seen.extend((leaders.len() > 1).then_some("two leaders"));
            let is_covered = |sites: &Sites, id: &u64| sites.cluster.node(*id).raft().cover().is_some();
            let covered = leaders.iter().find(|id| is_covered(&self.sites, id));
            for &id in &leaders {
                // A stale read needs a write of the newer leader.
                if writes || leaders.len() > 1 {
                    self.sites.cluster.propose(id, "write");
                }
            }
            self.sites.pass(1);
            let cluster = &mut self.sites.cluster;
            let applied = cluster.hosts.values().map(|it| it.machine.commands.len());
            self.applied = applied.fold(self.applied, usize::max);
            let counts = leaders.len() == 1 && covered.is_some() && !self.seen.contains(COVERED_LEASE);
            let by_lease = || counts.then(|| quorate_marks::hits("node.read.by_lease"));
            let before = by_lease();
            for id in &leaders {
                let token = cluster.read(*id, true);
                self.reads.insert(token, self.applied);
            }
            self.seen.extend((by_lease() > before).then_some(COVERED_LEASE));
            self.sites.pass(TICK - 1);
            if covered
                .is_some_and(|id| self.sites.cluster.leader() == Some(*id) && !is_covered(&self.sites, id))
            {
                self.seen.insert("the end of a cover");
            }
            for (token, outcome) in std::mem::take(&mut self.sites.cluster.outcomes) {
                if matches!((outcome, self.reads.remove(&token)), (Outcome::Read(got), Some(due)) if got < due)
                {
                    self.seen.insert(STALE);
                }
            }
        }
    }
}

/// Returns what has happened. At each start, a member gets a true clock or the `fast` one.
fn run(size: u64, seed: u64, fast: Clock) -> BTreeSet<&'static str> {
    let mut run = Run {
        sites: Sites::new(size),
        random: Random(seed),
        size,
        fast,
        reads: BTreeMap::new(),
        applied: 0,
        seen: BTreeSet::new(),
    };
    for id in 1..=size {
        // A node's timeouts depend on how often it has started.
        (0..=run.random.below(16)).for_each(|_| run.start(id));
    }
    for _ in 0..6 {
        run.heal();
        let (calm, writes) = (run.random.below(6000), run.random.one_in(2));
        run.serve(calm, false);
        for _ in 0..=run.random.below(3) {
            run.disturb();
            let ms = run.random.pick(&[0, 200, 700, 1500, 2500]);
            run.serve(ms, writes);
        }
    }
    run.seen
}

#[test]
fn no_read_is_stale_while_the_clocks_differ_by_an_eighth() {
    for size in [2, 4] {
        let mut seen = BTreeSet::new();
        for seed in Seeds::new(10, short_or_full(2, 500)).all() {
            seen.extend(run(size, seed, clock::<9>));
            assert!(!seen.contains(STALE), "{size} voters, seed {seed}");
        }
        assert_eq!(
            Vec::from_iter(seen),
            [COVERED_LEASE, "the end of a cover", "two leaders"]
        );
    }
}

#[test]
fn a_clock_that_is_twice_as_fast_causes_stale_reads() {
    for size in [2, 4] {
        assert!((0..100).any(|seed| run(size, seed, clock::<16>).contains(STALE)));
    }
}
