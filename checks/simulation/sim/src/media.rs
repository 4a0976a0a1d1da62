//! Disks that corrupt data silently. Bits flip at rest or in use, and confirmed writes are lost or land in
//! another place. S5 is not stated for this, so it does not count on such a disk any more. These faults
//! strike only a voter whose disk the cluster can do without. One promise must still hold: the node never
//! takes the corrupt data for something else. It does not start, or it ends when it reads the damage, and is
//! replaced. Or its log turns out to have all that is needed, and it [drops the damage](crate::log_repair).
//!
//! No checksum shows the loss of the very end of the log, which looks as if it had never been written. A peer
//! may have recorded that there was more, and would refuse the node. The simulator counts how often a peer
//! would. In both cases the run goes on without that node.

use quorate_base::{Index, NodeId};
use quorate_raft::Change;

use crate::checker::log::Recovered;
use crate::coverage::Kind;
use crate::disk::Blow;
use crate::failure::Failure;
use crate::host::{Host, Process};
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::plan::{Fault, When};
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// How long a fault waits until the cluster can do without the disk.
const PATIENCE: Nanos = 30 * SEC;

impl World {
    /// Whether the cluster can do without this voter's disk, and no other disk may be damaged.
    pub(crate) fn is_dispensable(&self, victim: NodeId) -> bool {
        let config = self.checker.commits().config();
        // Other voters may be down, since they come back.
        config.voters.iter().all(|id| self.hosts.contains_key(id))
            && config.voters.len() > 2
            && config.voters.contains(&victim)
            && !config.is_joint()
            // A change in some log would be in force on that node, and might need this disk.
            && !self.hosts.values().any(Host::is_in_change)
            && self.checker.all_configs().all(|acted_on| acted_on == config)
            && self.hosts.values().all(|host| !host.rotten || host.doomed)
            && self.operator.is_idle()
            && self.impostor_plan.is_none()
            && self.checker.last(victim).index > Index::ZERO
    }

    /// Bits flip on the disk of a node that is down.
    pub(crate) fn rot(&mut self, number: usize, victim: NodeId, flips: u64) {
        if !self.is_dispensable(victim) {
            return self.wait_or_give_up(number);
        }
        self.found_in(Kind::BitRotFound, victim);
        self.end(victim, true, 200 * MS);
        self.doubt(victim, number);
        for _ in 0..flips {
            self.hosts[&victim].disk.rot("wal-");
        }
    }

    /// The disk of a running node corrupts data, now or at one of the next writes.
    pub(crate) fn corrupt_disk(&mut self, number: usize, victim: NodeId) {
        let host = &self.hosts[&victim];
        if host.disk.is_armed() || !self.is_dispensable(victim) {
            return self.wait_or_give_up(number);
        }
        let fault = self.params.plan[number].fault.clone();
        if fault.is_of_store() {
            if !self.corrupt_store(number, victim) {
                self.wait_or_give_up(number);
            }
            return;
        }
        self.doubt(victim, number);
        if let Fault::RotInUse { flips } = fault {
            for _ in 0..flips {
                self.hosts[&victim].disk.rot("wal-");
            }
            self.corrupted(Kind::RotInUse, victim);
        } else {
            let blow = fault.blow().expect("a fault of the disk");
            let host = self.host(victim);
            host.armed = Some(number);
            host.disk.arm(fault.delay(), blow);
        }
    }

    /// A fault has no disk that the cluster can do without. It waits some more, or is given up, since some
    /// clusters need all their disks for good.
    fn wait_or_give_up(&mut self, number: usize) {
        let strike = &self.params.plan[number];
        if self.now < strike.at + PATIENCE || matches!(strike.when, When::Only(_)) {
            return self.after(300 * MS, Happening::Fault(number));
        }
        let kind = strike.fault.kind();
        self.trace.mark(
            Topic::Fault,
            self.now,
            None,
            format_args!("given up: {:?}", strike.fault),
        );
        self.wanted.retain(|wanted| *wanted != kind);
    }

    /// A membership change has begun, and the cluster may need every disk. Disks that are armed to corrupt
    /// data do so later.
    pub(crate) fn spare_disks(&mut self) {
        let spared = |host: &&Host| host.rotted_by.is_some() && host.rotted_by == host.armed;
        let spared = self
            .hosts
            .values()
            .filter(spared)
            .filter(|host| host.disk.is_armed());
        let spared: Vec<(NodeId, usize)> = spared.filter_map(|host| Some((host.id, host.armed?))).collect();
        for (id, number) in spared {
            let host = self.host(id);
            host.disk.disarm();
            host.armed = None;
            self.armed_missed(id, number);
        }
    }

    pub(crate) fn doubt(&mut self, id: NodeId, number: usize) {
        let fault = &self.params.plan[number].fault;
        self.trace
            .mark(Topic::Fault, self.now, Some(id), format_args!("{fault:?}"));
        let host = self.host(id);
        host.rotten = true;
        host.rotted_by = Some(number);
    }

    /// Checks whether a disk has corrupted data since the last check.
    pub(crate) fn notice_corruption(&mut self, id: NodeId) {
        let host = &self.hosts[&id];
        if host.rotted_by.is_none() || host.armed.is_none() {
            return;
        }
        let kind = match host.disk.take_struck() {
            Some(Blow::Lose { .. }) => Kind::LostWrite,
            Some(Blow::Misdirect { .. }) => Kind::MisdirectedWrite,
            _ => return,
        };
        self.host(id).armed = None;
        self.corrupted(kind, id);
    }

    /// A process got an I/O error and goes on. It may do so only after a failed read: it reports the error to
    /// the caller, or does without the data (a snapshot that was staged before a restart). After a failed
    /// write or sync the contents of the medium are unknown, so the process must end. A full disk is no such
    /// error, and the process may go on.
    pub(crate) fn check_reported_error(&mut self, id: NodeId) -> Result<(), Failure> {
        let failed = self.hosts[&id].disk.take_failed();
        let Some((blow, kind)) = failed.and_then(|blow| Some((blow, reported_as(blow)?))) else {
            return Ok(());
        };
        if blow != Blow::ReadError {
            let what = format!("S6: n{id} was told of a failed write or sync, {blow:?}, and goes on");
            return Err(Failure::Correctness(what));
        }
        self.struck(kind, &[id]);
        let host = self.host(id);
        // Another fault may be armed by now.
        host.armed = host.armed.filter(|_| host.disk.is_armed());
        self.trace
            .mark(Topic::Fault, self.now, Some(id), format_args!("bears {blow:?}"));
        Ok(())
    }

    /// The checker stops counting on this disk. Power fails some time later, and shows what is on the medium.
    pub(crate) fn corrupted(&mut self, kind: Kind, id: NodeId) {
        self.struck(kind, &[id]);
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(id),
            format_args!("{kind:?}, and its disk does not say so"),
        );
        self.checker.distrust(id);
        // Flipped bits stay for longer, so that the node may read them.
        let delay = match kind {
            Kind::RotInUse | Kind::StoreRot | Kind::StoreLostWrite => self.rng.log_within(MS..12 * SEC),
            _ => self.rng.log_within(MS..6 * SEC),
        };
        self.after(delay, Happening::Suspect(id));
    }

    /// Examines a disk that may be damaged, after a power failure.
    pub(crate) fn suspect(&mut self, id: NodeId) -> Result<(), Failure> {
        let Some(host) = self.hosts.get(&id).filter(|host| host.rotted_by.is_some()) else {
            return Ok(());
        };
        let (runs, in_store) = (host.process.is_some(), host.in_store);
        if runs {
            self.end(id, true, 100 * MS);
        }
        if in_store {
            // A process that finds the damage when it starts never runs for long. So its store is examined as
            // it is on the medium.
            if !runs {
                let host = self.host(id);
                host.disk.crash();
                host.unpowered = true;
            }
            return self.examine_store(id);
        }
        // The process may not start at once. The next examination needs no second power failure.
        let again = if runs { 2 * SEC } else { 300 * MS };
        self.after(again, Happening::Suspect(id));
        Ok(())
    }

    /// Examines all disks that may be damaged, before the cluster must meet any demand.
    pub(crate) fn settle_doubts(&mut self) -> Result<(), Failure> {
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        for id in ids {
            if self.hosts[&id].rotted_by.is_some() {
                self.heal_machine(id, false);
                self.suspect(id)?;
            }
        }
        self.until(60 * SEC, "word of the disks in doubt", |world| {
            world.hosts.values().all(|host| host.rotted_by.is_none())
        })
    }

    /// A fault was armed for a later operation of a disk, and the process ended first. It is planned again
    /// for an earlier operation.
    pub(crate) fn armed_missed(&mut self, id: NodeId, number: usize) {
        self.params.plan[number].fault.hasten();
        let host = self.host(id);
        if host.rotted_by == Some(number) {
            (host.rotted_by, host.rotten) = (None, false);
        }
        self.after(100 * MS, Happening::Fault(number));
    }

    /// A node starts on a disk that may be damaged, and its log was read without an error. Returns whether
    /// the node may go on.
    pub(crate) fn examine(
        &mut self,
        id: NodeId,
        process: &mut Process,
        found: &Recovered,
    ) -> Result<bool, Failure> {
        let number = self.hosts[&id].rotted_by.expect("a disk in doubt");
        let fault = &self.params.plan[number].fault;
        let at_rest = matches!(fault, Fault::BitRot { .. });
        let may_lose = matches!(fault, Fault::LostWrite { .. } | Fault::MisdirectedWrite { .. });
        if may_lose && !self.checker.is_whole(id, found) {
            self.checker.recovered_less(id, found)?;
            self.keep_out(id, process)?;
            return Ok(false);
        }
        self.checker.recovered(id, found)?;
        // While the machine had power, reads may have shown data that the medium does not have.
        if self.hosts[&id].unpowered {
            let host = self.host(id);
            (host.rotten, host.rotted_by) = (false, None);
            self.checker.trust(id)?;
        }
        if process.wal.is_repairing() {
            self.coverage.hit(Kind::LogDamageSkipped);
            if at_rest {
                self.coverage.hit(Kind::BitRotFound);
                // An earlier start has failed, and only another power failure can end the doubt.
                if self.hosts[&id].rotted_by.is_some() {
                    self.after(2 * SEC, Happening::Suspect(id));
                }
            }
        } else if at_rest {
            // The node did not read the flipped bits, and may never do so. So other bits flip later.
            self.after(300 * MS, Happening::Fault(number));
        }
        Ok(true)
    }

    /// The end of a log is lost, and the log does not show it. The node stays out, whether or not its peers
    /// know of the loss.
    fn keep_out(&mut self, id: NodeId, process: &mut Process) -> Result<(), Failure> {
        let (member, features) = (self.hosts[&id].member, self.hosts[&id].features);
        let leases = self.params.lease_timeout();
        let mut refused = false;
        for peer in self.hosts.values().filter(|host| host.id != id && !host.impostor) {
            let hello = process.identity.greeting(member, peer.member, features, leases);
            if let Some(listener) = &peer.process {
                refused |= listener.known_peers.clone().admit(member, &hello).is_err();
            }
        }
        self.coverage.hit(match refused {
            true => Kind::ShortLogRefused,
            false => Kind::ShortLogUnseen,
        });
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(id),
            format_args!("has lost the end of its log"),
        );
        self.give_up_disk(id)
    }

    /// A disk is damaged, and its node never starts again.
    pub(crate) fn give_up_disk(&mut self, id: NodeId) -> Result<(), Failure> {
        let host = self.host(id);
        host.rotted_by = None;
        host.broken = true;
        host.disk.kill();
        self.checker.lost(id)?;
        self.after(200 * MS, Happening::Replace(id));
        Ok(())
    }

    /// Replaces a damaged member while the run goes on.
    pub(crate) fn see_replaced(&mut self, broken: NodeId) {
        if !self.healing && self.broken_member().is_some() {
            if !self.silent {
                self.replace_broken(broken);
            }
            self.after(500 * MS, Happening::Replace(broken));
        }
    }

    /// A member whose disk was found damaged.
    pub(crate) fn broken_member(&self) -> Option<NodeId> {
        let config = self.checker.commits().config();
        let mut broken = self.hosts.values().filter(|host| host.broken);
        broken.find(|host| config.is_member(host.id)).map(|host| host.id)
    }

    /// Asks for a change that replaces a damaged member.
    pub(crate) fn replace_broken(&mut self, broken: NodeId) {
        let running = self.running();
        if running.is_empty() || !self.operator.is_idle() {
            return;
        }
        let at = self.leader().unwrap_or(running[0]);
        let changes = vec![Change::Remove(broken), self.operator.add_by_itself()];
        self.reconfigure(at, changes, false);
    }
}

impl Host {
    /// Whether its process acts on a joint configuration.
    fn is_in_change(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.node.raft().config().is_joint())
    }
}

impl Fault {
    /// Whether it strikes only disks that the cluster can do without.
    pub(crate) fn wants_dispensable(&self) -> bool {
        matches!(
            self,
            Fault::BitRot { .. }
                | Fault::RotInUse { .. }
                | Fault::LostWrite { .. }
                | Fault::MisdirectedWrite { .. }
        ) || self.is_of_store()
    }

    /// Whether it corrupts a store, and not a log.
    fn is_of_store(&self) -> bool {
        matches!(self, Fault::StoreRot { .. } | Fault::StoreLostWrite { .. })
    }

    /// The fault to arm in the disk.
    pub(crate) fn blow(&self) -> Option<Blow> {
        Some(match *self {
            Fault::CrashInDisk { .. } => Blow::PowerLoss,
            Fault::SyncError => Blow::SyncError,
            Fault::WriteError { .. } => Blow::WriteError,
            Fault::ShortWrite { .. } => Blow::ShortWrite,
            Fault::DirSyncError => Blow::DirSyncError,
            Fault::ReadError { .. } => Blow::ReadError,
            Fault::LostWrite { cached, .. } => Blow::Lose { cached },
            Fault::MisdirectedWrite { cached, .. } => Blow::Misdirect { cached },
            _ => return None,
        })
    }

    /// The number of disk operations before it strikes.
    pub(crate) fn delay(&self) -> u64 {
        match *self {
            Fault::CrashInDisk { operations, .. }
            | Fault::WriteError { operations }
            | Fault::ShortWrite { operations }
            | Fault::LostWrite { operations, .. }
            | Fault::MisdirectedWrite { operations, .. } => operations,
            Fault::ReadError { reads } => reads,
            _ => 0,
        }
    }

    /// Lets it strike the next possible operation.
    pub(crate) fn at_next_operation(&mut self) {
        match self {
            Fault::CrashInDisk { operations, .. }
            | Fault::WriteError { operations }
            | Fault::ShortWrite { operations }
            | Fault::LostWrite { operations, .. }
            | Fault::MisdirectedWrite { operations, .. } => *operations = 0,
            Fault::ReadError { reads } => *reads = 0,
            _ => {}
        }
    }

    /// The process had fewer operations than this, so the fault comes earlier the next time.
    fn hasten(&mut self) {
        match self {
            Fault::CrashInDisk { operations, .. }
            | Fault::WriteError { operations }
            | Fault::ShortWrite { operations }
            | Fault::LostWrite { operations, .. }
            | Fault::MisdirectedWrite { operations, .. } => *operations /= 2,
            Fault::ReadError { reads } => *reads /= 2,
            _ => {}
        }
    }
}

/// The kind of fault to count once a process got the error; `None` for faults without an error.
pub(crate) fn reported_as(blow: Blow) -> Option<Kind> {
    Some(match blow {
        Blow::SyncError => Kind::SyncError,
        Blow::WriteError => Kind::WriteError,
        Blow::ShortWrite => Kind::ShortWrite,
        Blow::DirSyncError => Kind::DirSyncError,
        Blow::ReadError => Kind::ReadError,
        Blow::PowerLoss | Blow::Lose { .. } | Blow::Misdirect { .. } => return None,
    })
}
