//! The replicas on this host as the application finds them, and the callers that wait for one to change.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{GroupId, StateMachine};
use tokio::sync::oneshot;

use super::error::GroupError;
use crate::error::Fatal;
use crate::group::handle::Handle;

/// The state of a replica.
pub(super) enum Slot<S: StateMachine> {
    /// It is being opened, or has stopped without an error.
    Idle,
    Running(Handle<S>),
    Failed(Arc<Fatal>),
}

/// See the module.
pub(super) struct Slots<S: StateMachine>(Mutex<State<S>>);

struct State<S: StateMachine> {
    slots: BTreeMap<GroupId, Slot<S>>,
    waiters: HashMap<GroupId, Vec<oneshot::Sender<()>>>,
    is_closed: bool,
}

impl<S: StateMachine> Slots<S> {
    pub(super) fn new() -> Slots<S> {
        Slots(Mutex::new(State {
            slots: BTreeMap::new(),
            waiters: HashMap::new(),
            is_closed: false,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The running replica, or why it has failed. `None` if it is idle or absent.
    pub(super) fn get(&self, group: GroupId) -> Option<Result<Handle<S>, Arc<Fatal>>> {
        match self.lock().slots.get(&group)? {
            Slot::Idle => None,
            Slot::Running(handle) => Some(Ok(handle.clone())),
            Slot::Failed(fatal) => Some(Err(fatal.clone())),
        }
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.lock().slots.contains_key(&group)
    }

    pub(super) fn running(&self) -> Vec<(GroupId, Handle<S>)> {
        let running = |(group, slot): (&GroupId, &Slot<S>)| match slot {
            Slot::Running(handle) => Some((*group, handle.clone())),
            _ => None,
        };
        self.lock().slots.iter().filter_map(running).collect()
    }

    pub(super) fn set(&self, group: GroupId, slot: Option<Slot<S>>) {
        let mut state = self.lock();
        match slot {
            Some(slot) if !state.is_closed => state.slots.insert(group, slot),
            _ => state.slots.remove(&group),
        };
        state.waiters.remove(&group);
    }

    /// Makes those that wait for this group, or for any, check again.
    pub(super) fn wake(&self, group: Option<GroupId>) {
        let waiters = &mut self.lock().waiters;
        match group {
            Some(group) => drop(waiters.remove(&group)),
            None => waiters.clear(),
        }
    }

    /// The host has stopped.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.slots.clear();
        state.waiters.clear();
    }

    /// Calls `check` now and after each change of the group's slot or placement, until it has a result.
    pub(super) async fn wait<T>(
        &self,
        group: GroupId,
        mut check: impl FnMut() -> Option<Result<T, GroupError>>,
    ) -> Result<T, GroupError> {
        let mut changed: Option<oneshot::Receiver<()>> = None;
        loop {
            if let Some(result) = check() {
                return result;
            }
            // A change between the check and the registration must not be missed, so each registration is
            // followed by another check.
            match changed.take() {
                Some(changed) => drop(changed.await),
                None => changed = Some(self.register(group)?),
            }
        }
    }

    fn register(&self, group: GroupId) -> Result<oneshot::Receiver<()>, GroupError> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(GroupError::Stopped);
        }
        let (sender, receiver) = oneshot::channel();
        let waiters = state.waiters.entry(group).or_default();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        Ok(receiver)
    }
}
