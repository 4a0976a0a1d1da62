//! When full scans run, and what they cover: every disk that is not known to be damaged, every running core,
//! and every store. The checks are in [`checker::scan`](crate::checker::scan), except that stores are
//! compared here.

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId, StateMachine};
use quorate_node::event::{Event, StageOp, StreamId};
use quorate_node::staging::{STAGING, Staging};
use quorate_node::transfer_in;

use crate::checker::scan::Scanned;
use crate::disk::SimDisk;
use crate::failure::{Failure, catch};
use crate::host::{Process, read_log};
use crate::turn::is_disk_error;
use crate::world::World;

/// The number of events between two scans.
const EVERY: u64 = 1_000;

/// How much of an incoming snapshot would be in the staging file after a crash now. `transfer` is its sender
/// with the sender's number for it. A process that starts after the crash would find the same.
pub(crate) fn staged_durably(disk: &SimDisk, transfer: (NodeId, StreamId)) -> u64 {
    let mut staging = Staging::new(disk.durable_view(STAGING).mount());
    loop {
        match staging.carry_out(StageOp::Check) {
            Ok(Some(Event::StageChecked { end: false, .. })) => {}
            Ok(Some(Event::StageChecked {
                about: Some(about),
                len,
                ..
            })) if transfer_in(about.clone()) == Some(transfer) => return len,
            _ => return 0,
        }
    }
}

impl World {
    /// Runs a scan if it is time.
    pub(crate) fn scan_sometimes(&mut self) -> Result<(), Failure> {
        self.steps += 1;
        if self.steps.is_multiple_of(EVERY) {
            return self.scan(false);
        }
        Ok(())
    }

    /// Computes the checker's state again. The beginnings of all logs, which no node has any more, are
    /// included only for `all`.
    pub(crate) fn scan(&mut self, all: bool) -> Result<(), Failure> {
        if self.params.lying_disks {
            // These disks may lose everything that they report as durable.
            return Ok(());
        }
        let nodes = self.scanned()?;
        self.checker.scan(&nodes, all)?;
        for host in self.hosts.values() {
            // A planned read error, or damage in the store, must meet the node and not the checker.
            let honest = !host.disk.is_read_to_fail() && !host.in_store;
            if let Some(process) = host.process.as_ref().filter(|_| honest) {
                self.scan_store(host.id, process)?;
            }
        }
        // The hash of C covers all bytes of all commands, and these decide the contents of the stores. So two
        // runs with equal traces are equal to the last byte.
        let last = self.checker.commits().last();
        let hash = self.checker.commits().hash_at(last).expect("C has a last entry");
        self.trace.event(
            self.now,
            None,
            format_args!("scanned: committed {last}, hash {hash:016x}"),
        );
        Ok(())
    }

    /// Every node whose disk is not known to be damaged, in its current state.
    pub(crate) fn scanned(&self) -> Result<BTreeMap<NodeId, Scanned<'_>>, Failure> {
        let mut nodes = BTreeMap::new();
        let whole = self
            .hosts
            .values()
            .filter(|host| !host.broken && !host.has_log_in_doubt());
        for host in whole {
            let copy = host.disk.durable_view("wal-");
            let found = catch(|| read_log(&copy, &self.params, host.member)).and_then(|found| found);
            let found =
                found.map_err(|why| Failure::Correctness(format!("S20: image of n{}: {why}", host.id)))?;
            let process = host.process.as_ref();
            let drained = process.filter(|process| !process.undrained);
            let scanned = Scanned {
                found,
                raft: drained.map(|process| process.node.raft()),
                applied: process.map(|process| (process.kv.applied().index, Index(process.reported_durable))),
            };
            nodes.insert(host.id, scanned);
        }
        Ok(nodes)
    }

    /// A store must hold what the model holds. After one failed read, the storage engine fails all later
    /// ones.
    fn scan_store(&self, id: NodeId, process: &Process) -> Result<(), Failure> {
        let failed = self.hosts[&id].disk.has_faulted();
        match self.compare_store(id, &process.kv, 0)? {
            Err(why) if !(failed && is_disk_error(&why)) => Err(Failure::Correctness(format!(
                "S14: the store of n{id} cannot be read: {why}"
            ))),
            _ => Ok(()),
        }
    }
}
