//! Saves the state before a snapshot from the leader is installed.
//!
//! The replaced state is kept in case the leader's is wrong. But the install makes the log drop its entries, and the
//! restore follows only afterward. A crash between the two would lose the entries that the state has only in memory.

use quorate_base::StateMachine;
use quorate_node::event::{Event, Nanos, StageOp};

use super::Driver;

/// The report of a complete snapshot, which the node has yet to hear.
pub(super) struct PendingInstall {
    staged: Event,
    pub(super) deadline: Nanos,
}

impl<S: StateMachine> Driver<S> {
    /// Starts to save the state when a transfer begins, so that the install rarely waits.
    pub(super) fn prepare_install(&mut self, stage: &[StageOp]) {
        if stage.iter().any(|op| matches!(op, StageOp::Begin { .. })) {
            self.machine.save_through(self.node.raft().commit());
        }
    }

    /// Takes the report of a complete snapshot out of `events` if the state is not saved yet.
    pub(super) fn delay_install(&mut self, now: Nanos, events: &mut Vec<Event>) {
        let is_complete = |event: &Event| matches!(event, Event::Staged { finished: true, .. });
        let Some(at) = events.iter().rposition(is_complete) else {
            return;
        };
        self.machine.save_through(self.node.raft().commit());
        if self.machine.is_saving() {
            // The leader gives up after an election timeout, and may need this member for a quorum.
            let (staged, deadline) = (events.remove(at), now + self.election / 2);
            // An earlier report is obsolete, since the node receives one snapshot at a time.
            self.install = Some(PendingInstall { staged, deadline });
        }
    }

    /// Lets the node install the snapshot once the state is saved, or cannot be.
    pub(super) fn continue_install(&mut self, now: Nanos) {
        let is_saving = self.machine.is_saving();
        if let Some(pending) = self.install.take_if(|it| !is_saving || now >= it.deadline) {
            if is_saving {
                tracing::info!("installing a snapshot before the state that it replaces is flushed");
            }
            self.node.step(now, pending.staged);
        }
    }
}
