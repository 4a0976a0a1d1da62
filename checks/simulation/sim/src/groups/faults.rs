//! The faults: random ones while clients are active, and the three that each run ends with.

use std::collections::BTreeSet;

use quorate_base::{GroupId, NodeId};
use quorate_raft::RoleKind;

use super::lifecycle::Stage;
use super::world::{Happening, World};
use crate::disk::Blow;
use crate::failure::Failure;
use crate::net::Pair;
use crate::params::{MS, SEC};
use crate::trace::Nanos;

const ALWAYS: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    PowerLoss,
    /// Power fails during one of the next disk operations.
    PowerLossInDisk,
    /// All hosts lose power at once.
    Blackout,
    SyncError,
    Isolation,
    /// Random links lose everything, each direction on its own.
    PartialPartition,
    /// A host can only send, or only receive.
    OneWayPartition,
    BrokenConnection,
    FullQueue,
    Pause,
    HangingDisk,
    FailedReplica,
    /// The state machines on a host make no progress, except for the catalog.
    BlockedMachines,
}

impl Fault {
    pub const ALL: [Fault; 14] = [
        Fault::Kill,
        Fault::PowerLoss,
        Fault::PowerLossInDisk,
        Fault::Blackout,
        Fault::SyncError,
        Fault::Isolation,
        Fault::PartialPartition,
        Fault::OneWayPartition,
        Fault::BrokenConnection,
        Fault::FullQueue,
        Fault::Pause,
        Fault::HangingDisk,
        Fault::FailedReplica,
        Fault::BlockedMachines,
    ];
}

impl World {
    pub fn run_with_faults(&mut self) -> Result<(), Failure> {
        let duration = self.rng.within(3 * SEC..20 * SEC);
        self.active_until = self.now + duration;
        for first in [Happening::Fault, Happening::Request, Happening::Operation] {
            let delay = self.rng.within(0..SEC);
            self.after(delay, first);
        }
        self.run_for(duration)?;
        let running = Vec::from_iter(
            self.hosts
                .iter()
                .filter(|(_, host)| host.process.is_some())
                .map(|(id, _)| *id),
        );
        running.into_iter().try_for_each(|host| self.follow_catalog(host))
    }

    pub fn inject_fault(&mut self) {
        let gap = self.rng.within(0..self.params.fault_gap);
        self.after(gap, Happening::Fault);
        let (fault, host) = (self.rng.pick(&self.params.faults), self.random_host());
        let lasts = self.rng.log_within(50 * MS..8 * SEC);
        if self.hosts[&host].process.is_none() {
            // Recovery can be interrupted too.
            return self.maybe_lose_power_soon(host);
        }
        self.trace(host, format_args!("FAULT {fault:?} for {} ms", lasts / MS));
        self.count("faults");
        match fault {
            Fault::Kill => self.crash(host, false),
            Fault::PowerLoss => self.crash(host, true),
            Fault::PowerLossInDisk => self.arm(host, 40, Blow::PowerLoss),
            Fault::Blackout => self
                .host_ids()
                .into_iter()
                .for_each(|host| self.crash(host, true)),
            Fault::SyncError => self.arm(host, 40, Blow::SyncError),
            Fault::Isolation => self.partition(lasts, |_, (from, to)| from == host || to == host),
            Fault::PartialPartition => self.partition(lasts, |world, _| world.rng.below(4) == 0),
            Fault::OneWayPartition => {
                let is_mute = self.rng.coin();
                self.partition(lasts, |_, (from, to)| host == if is_mute { from } else { to });
            }
            Fault::BrokenConnection => {
                let pairs = self.net.pairs();
                self.net.reset(self.rng.pick(&pairs));
            }
            Fault::FullQueue => {
                let share = self.rng.pick(&[100_000, 500_000, ALWAYS]);
                self.congest(host, lasts, share);
            }
            Fault::Pause => {
                self.process(host).paused.get_or_insert_default();
                self.after(lasts, Happening::Resume(host));
            }
            Fault::HangingDisk => self.host(host).hangs_until = self.now + lasts,
            Fault::BlockedMachines => self.host(host).blocked_until = self.now + lasts,
            Fault::FailedReplica => {
                let group = self.random_group();
                self.fail_replica(host, group);
            }
        }
    }

    /// Lets a power failure interrupt a step that is rare, such as the deletion of a replica.
    pub fn maybe_lose_power_soon(&mut self, host: NodeId) {
        let is_allowed = self.now < self.active_until && self.params.faults.contains(&Fault::PowerLossInDisk);
        if is_allowed && self.rng.below(4) == 0 {
            self.arm(host, 8, Blow::PowerLoss);
        }
    }

    fn arm(&mut self, host: NodeId, within: u64, blow: Blow) {
        self.hosts[&host].disk.arm(self.rng.within(0..within), blow);
    }

    fn partition(&mut self, lasts: Nanos, is_cut: impl Fn(&mut World, Pair) -> bool) {
        let pairs = self.net.pairs().into_iter();
        let cut: BTreeSet<Pair> = pairs.filter(|pair| is_cut(self, *pair)).collect();
        self.trace(NodeId::ZERO, format_args!("cut: {cut:?}"));
        let name = self.rng.word();
        self.net.sever(name, cut);
        self.after(lasts, Happening::Mend(name));
    }

    pub fn fill_queues_briefly(&mut self) {
        let host = self.random_host();
        self.congest(host, 20 * MS, ALWAYS);
    }

    fn congest(&mut self, host: NodeId, lasts: Nanos, share: u32) {
        let until = self.now + lasts;
        for peer in self.host_ids() {
            if self.rng.below(4) != 0 {
                self.host(host).congested.insert(peer, (until, share));
            }
        }
    }

    pub fn fail_replica(&mut self, host: NodeId, group: GroupId) {
        let process = self.process(host);
        if process.paused.is_none() && process.replicas.contains_key(&group) {
            self.count("replicas failed");
            self.stop_replica(host, group, Stage::Failed);
        }
    }

    /// Ends all faults. Failed replicas stay stopped.
    pub fn heal(&mut self) {
        self.trace(NodeId::ZERO, format_args!("HEALED"));
        self.net.heal();
        self.cancel_faults();
        for id in self.host_ids() {
            let host = self.host(id);
            host.disk.disarm();
            host.congested.clear();
            (host.hangs_until, host.blocked_until) = (0, 0);
            self.after(0, Happening::Resume(id));
            self.after(0, Happening::Start(id));
        }
    }

    pub fn restart_hosts_of_failed_replicas(&mut self) -> Result<(), Failure> {
        for id in self.host_ids() {
            let mut slots = self.hosts[&id]
                .process
                .iter()
                .flat_map(|process| process.slots.values());
            if slots.any(|slot| slot.stage == Stage::Failed) {
                self.end(id, false);
                self.start(id)?;
            }
        }
        Ok(())
    }

    /// The sleeping leaders on one host fail. In half of the runs their farewells do not fit the queues.
    pub fn fail_leaders(&mut self) {
        let host = self.random_host();
        self.trace(host, format_args!("FAULT its leaders fail"));
        if self.rng.coin() {
            self.congest(host, 1, ALWAYS);
        }
        let replicas = self.process(host).replicas.range(GroupId(1)..);
        let leaders = replicas.filter(|(_, replica)| replica.node.raft().role() == RoleKind::Leader);
        for group in leaders.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.fail_replica(host, group);
        }
    }

    /// One host pauses until it is [resumed](World::resume).
    pub fn pause_host(&mut self) -> NodeId {
        let host = self.random_host();
        self.trace(host, format_args!("FAULT it pauses"));
        self.process(host).paused = Some(Vec::new());
        host
    }

    /// One host ends, and does not start again before [`heal`](World::heal).
    pub fn lose_host(&mut self) {
        let (host, loses_power) = (self.random_host(), self.rng.coin());
        self.end(host, loses_power);
    }
}
