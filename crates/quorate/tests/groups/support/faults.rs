//! The faults of one host: of its disk, and of the state machines of single groups.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use quorate::{Disk, GroupId};
use quorate_testkit::{Call, hooked};

/// What is wrong with a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    CannotOpen,
    PanicsInOpen,
    BlocksInOpen,
    Panics,
    ReportsFailure,
    Blocks,
    IsSlow,
    Diverges,
    /// The disk refuses to write this group's files.
    CannotSave,
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    Broken,
    Stalled,
    Full,
    /// The log has space, but the groups' own files have none.
    FullForStates,
}

#[derive(Debug, Default)]
pub struct State {
    machines: BTreeMap<GroupId, Fault>,
    disk: Option<DiskFault>,
    /// The disk completes this many more syncs. Every call after the last one fails, so nothing more becomes durable.
    pub syncs_left: Option<usize>,
    /// The groups that a fault holds up now.
    pub blocked: BTreeSet<GroupId>,
    /// The groups whose state machines were opened, in that order.
    pub opened: Vec<GroupId>,
    /// The number of state machines that exist.
    pub alive: usize,
}

#[derive(Debug, Default)]
pub struct Faults {
    state: Mutex<State>,
    changed: Condvar,
}

impl Faults {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn set(&self, group: GroupId, fault: Fault) {
        self.state().machines.insert(group, fault);
    }

    pub fn set_disk(&self, fault: DiskFault) {
        self.state().disk = Some(fault);
    }

    pub fn clear_machines(&self) {
        self.state().machines.clear();
        self.changed.notify_all();
    }

    pub fn clear(&self) {
        let mut state = self.state();
        state.machines.clear();
        state.disk = None;
        state.syncs_left = None;
        self.changed.notify_all();
    }

    /// Blocks while the group's fault is `blocking`. Returns its fault after that.
    pub(super) fn pass(&self, group: GroupId, blocking: Fault) -> Option<Fault> {
        let mut state = self.state();
        state.blocked.insert(group);
        let blocks = |state: &mut State| state.machines.get(&group) == Some(&blocking);
        let mut state = self.changed.wait_while(state, blocks).unwrap();
        state.blocked.remove(&group);
        state.machines.get(&group).copied()
    }

    pub(super) fn over(self: &Arc<Self>, disk: impl Disk) -> Arc<dyn Disk> {
        let faults = self.clone();
        hooked(disk, move |name, call| {
            let stalls = |state: &mut State| state.disk == Some(DiskFault::Stalled) && call == Call::Sync;
            let mut state = faults.changed.wait_while(faults.state(), stalls).unwrap();
            match &mut state.syncs_left {
                Some(0) => return Err(io::Error::other("injected")),
                Some(left) if matches!(call, Call::Sync | Call::SyncDir) => *left -= 1,
                _ => {}
            }
            let cannot_save = |(group, fault): (&GroupId, &Fault)| {
                *fault == Fault::CannotSave && name.starts_with(&format!("group-{}.", group.0))
            };
            let is_broken = state.disk == Some(DiskFault::Broken) && name.starts_with("wal-");
            let is_data = name.starts_with("wal-") || name.starts_with("group-");
            match call {
                Call::Write { .. } if is_broken || state.machines.iter().any(cannot_save) => {
                    Err(io::Error::other("injected"))
                }
                Call::Create if state.disk == Some(DiskFault::Full) && is_data => {
                    Err(io::ErrorKind::StorageFull.into())
                }
                Call::Create
                    if state.disk == Some(DiskFault::FullForStates) && name.starts_with("group-") =>
                {
                    Err(io::ErrorKind::StorageFull.into())
                }
                _ => Ok(()),
            }
        })
    }
}
