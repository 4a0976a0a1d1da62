//! Saves the state before a snapshot from the leader is installed.
//!
//! The replaced state is kept in case the leader's is wrong. But the install makes the log drop its entries, and the
//! restore follows only afterward. A crash between the two would lose the entries that the state has only in memory.

use quorate_base::StateMachine;
use quorate_node::event::{Event, Nanos, StageOp};

use super::Context;

/// Starts to save the state when a transfer begins, so that the install rarely waits.
pub(super) fn prepare<S: StateMachine>(cx: &mut Context<S>, stage: &[StageOp]) {
    if stage.iter().any(|op| matches!(op, StageOp::Begin { .. })) {
        cx.machine.save_through(cx.node.raft().commit());
    }
}

/// The report of a complete snapshot, which the node has yet to hear, and the latest time for that.
#[derive(Default)]
pub(super) struct Install(Option<(Event, Nanos)>);

impl Install {
    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.0.as_ref().map(|(_, deadline)| *deadline)
    }

    /// Takes the report of a complete snapshot out of `events` if the state is not saved yet.
    pub(super) fn hold<S: StateMachine>(&mut self, cx: &mut Context<S>, now: Nanos, events: &mut Vec<Event>) {
        let is_complete = |event: &Event| matches!(event, Event::Staged { finished: true, .. });
        let Some(at) = events.iter().rposition(is_complete) else {
            return;
        };
        cx.machine.save_through(cx.node.raft().commit());
        if cx.machine.is_saving() {
            // The leader gives up after an election timeout, and may need this member for a quorum.
            let deadline = now + cx.election / 2;
            // An earlier report is obsolete, since the node receives one snapshot at a time.
            self.0 = Some((events.remove(at), deadline));
        }
    }

    /// Lets the node install the snapshot once the state is saved, or cannot be.
    pub(super) fn release<S: StateMachine>(&mut self, cx: &mut Context<S>, now: Nanos) {
        let is_saving = cx.machine.is_saving();
        if let Some((staged, _)) = self.0.take_if(|(_, deadline)| !is_saving || now >= *deadline) {
            if is_saving {
                tracing::info!("installing a snapshot before the state that it replaces is flushed");
            }
            cx.node.step(now, staged);
        }
    }
}
