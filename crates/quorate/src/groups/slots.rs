//! The replicas on this host as the application finds them, and the callers that wait for one to change.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{DamageKind, GroupId, Index, StateMachine};
use quorate_env::HashMap;
use quorate_node::groups::ReplicaState;
use tokio::sync::oneshot;

use super::error::GroupError;
use crate::error::Fatal;
use crate::group::handle::Handle;

/// The state of a replica.
pub(crate) enum Slot<S: StateMachine> {
    /// It is being opened or deleted.
    Idle,
    /// It is the source of a recovery, and waits for disk space to save its state.
    OutOfSpace,
    /// It runs, but does not have the group's state yet.
    Joining(Handle<S>),
    Running(Handle<S>),
    /// It was shut down, or its group has removed it.
    Stopped,
    Failed(Arc<Fatal>, FailedState),
}

/// What is known about the state of a failed replica.
#[derive(Clone, Copy, Default)]
pub(crate) struct FailedState {
    /// The damage that has kept the replica from starting, or a divergence that was found while it ran.
    pub damage: Option<DamageKind>,
    /// Zero if the replica has not started.
    pub applied: Index,
}

/// See the module.
pub(crate) struct Slots<S: StateMachine>(Mutex<State<S>>);

struct State<S: StateMachine> {
    slots: BTreeMap<GroupId, Slot<S>>,
    waiters: HashMap<GroupId, Vec<oneshot::Sender<()>>>,
    /// The number of slots that are [`Slot::Failed`].
    failed: usize,
    is_closed: bool,
}

impl<S: StateMachine> Slots<S> {
    pub(crate) fn new() -> Slots<S> {
        Slots(Mutex::new(State {
            slots: BTreeMap::new(),
            waiters: HashMap::default(),
            failed: 0,
            is_closed: false,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The running replica, or why it has failed. `None` otherwise.
    pub(crate) fn get(&self, group: GroupId) -> Option<Result<Handle<S>, Arc<Fatal>>> {
        match self.lock().slots.get(&group)? {
            Slot::Idle | Slot::OutOfSpace | Slot::Joining(_) | Slot::Stopped => None,
            Slot::Running(handle) => Some(Ok(handle.clone())),
            Slot::Failed(fatal, _) => Some(Err(fatal.clone())),
        }
    }

    /// Whether the replica has been opened, whatever has become of it.
    pub(crate) fn has_started(&self, group: GroupId) -> bool {
        !matches!(self.lock().slots.get(&group), None | Some(Slot::Idle))
    }

    /// A replica that takes part in Raft and whether it is joining, or else its state.
    pub(crate) fn find(&self, group: GroupId) -> Result<(Handle<S>, bool), ReplicaState> {
        match self.lock().slots.get(&group).ok_or(ReplicaState::Absent)? {
            Slot::Joining(handle) => Ok((handle.clone(), true)),
            Slot::Running(handle) => Ok((handle.clone(), false)),
            Slot::Idle => Err(ReplicaState::Opening),
            Slot::OutOfSpace => Err(ReplicaState::OutOfSpace),
            Slot::Stopped => Err(ReplicaState::Stopped),
            Slot::Failed(fatal, _) => Err(ReplicaState::Failed(fatal.to_string())),
        }
    }

    pub(crate) fn failed_state(&self, group: GroupId) -> Option<FailedState> {
        match self.lock().slots.get(&group)? {
            Slot::Failed(_, state) => Some(*state),
            _ => None,
        }
    }

    /// Whether the host has no replica of the group. After [`close`](Slots::close) that is unknown.
    pub(crate) fn is_vacant(&self, group: GroupId) -> bool {
        let state = self.lock();
        !state.is_closed && !state.slots.contains_key(&group)
    }

    pub(crate) fn failed(&self) -> usize {
        self.lock().failed
    }

    pub(crate) fn running(&self) -> Vec<(GroupId, Handle<S>)> {
        let running = |(group, slot): (&GroupId, &Slot<S>)| match slot {
            Slot::Running(handle) => Some((*group, handle.clone())),
            _ => None,
        };
        self.lock().slots.iter().filter_map(running).collect()
    }

    pub(crate) fn set(&self, group: GroupId, slot: Option<Slot<S>>) {
        let mut state = self.lock();
        let slot = slot.filter(|_| !state.is_closed);
        let is_failed = |slot: &Option<Slot<S>>| usize::from(matches!(slot, Some(Slot::Failed(..))));
        state.failed += is_failed(&slot);
        let before = match slot {
            Some(slot) => state.slots.insert(group, slot),
            None => state.slots.remove(&group),
        };
        state.failed -= is_failed(&before);
        state.waiters.remove(&group);
    }

    /// Makes those that wait for this group, or for any, check again.
    pub(crate) fn wake(&self, group: Option<GroupId>) {
        let waiters = &mut self.lock().waiters;
        match group {
            Some(group) => drop(waiters.remove(&group)),
            None => waiters.clear(),
        }
    }

    /// The host has stopped.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.failed = 0;
        state.slots.clear();
        state.waiters.clear();
    }

    /// Calls `check` now and after each change of the group's slot or placement, until it has a result.
    pub(crate) async fn wait<T>(
        &self,
        group: GroupId,
        mut check: impl FnMut() -> Option<Result<T, GroupError>>,
    ) -> Result<T, GroupError> {
        let mut waiter = Waiter {
            slots: self,
            group,
            changed: None,
        };
        loop {
            if let Some(result) = check() {
                return result;
            }
            // A change between the check and the registration must not be missed, so each registration is
            // followed by another check.
            match waiter.changed.take() {
                Some(changed) => drop(changed.await),
                None => waiter.changed = Some(self.register(group)?),
            }
        }
    }

    fn register(&self, group: GroupId) -> Result<oneshot::Receiver<()>, GroupError> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(GroupError::Stopped);
        }
        let (sender, receiver) = oneshot::channel();
        state.waiters.entry(group).or_default().push(sender);
        Ok(receiver)
    }
}

/// Withdraws its registration when it is dropped. A caller may give up on a group that never changes.
struct Waiter<'a, S: StateMachine> {
    slots: &'a Slots<S>,
    group: GroupId,
    changed: Option<oneshot::Receiver<()>>,
}

impl<S: StateMachine> Drop for Waiter<'_, S> {
    fn drop(&mut self) {
        self.changed = None;
        if let Entry::Occupied(mut waiters) = self.slots.lock().waiters.entry(self.group) {
            waiters.get_mut().retain(|waiter| !waiter.is_closed());
            if waiters.get().is_empty() {
                waiters.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::testing::Idle;

    #[test]
    fn a_caller_that_gives_up_leaves_nothing_behind() {
        let slots = Slots::<Idle>::new();
        let mut wait = Box::pin(slots.wait::<()>(GroupId(1), || None));
        let polled = wait.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending() && slots.lock().waiters.len() == 1);
        drop(wait);
        assert!(slots.lock().waiters.is_empty());
    }
}
