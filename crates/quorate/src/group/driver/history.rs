//! Carries out the node's decisions about its [history](quorate_node::history). Only group 0 has one.

use std::io;

use quorate_base::StateMachine;
use quorate_node::Node;
use quorate_node::event::Nanos;
use quorate_node::history::{FILE, History, HistoryStatus, Provenance};
use quorate_node::repair::RepairEvent;
use quorate_node::supervisor::{Cause, Fault};

use super::Context;
use crate::error::Fatal;
use crate::host::flusher::FlushOp;

/// See the module.
#[derive(Default)]
pub(super) struct HistoryDriver {
    /// Why the node must stop at the end of this turn.
    pub contradiction: Option<String>,
    /// The last attempt to save the history has failed, and that has been logged.
    is_failing: bool,
}

impl HistoryDriver {
    /// An outdated file only makes comparisons less certain, so a failure does not stop the node.
    pub(super) fn saved(&mut self, node: &mut Node, now: Nanos, result: io::Result<()>) {
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        if let Err(error) = result {
            if !was_failing {
                tracing::warn!(%error, file = FILE, "cannot save the history of the log: retrying");
            }
            node.step_repair(now, RepairEvent::HistoryNotSaved);
        }
    }

    /// Fails once the node has found its committed entries contradicted.
    pub(super) fn check(&mut self) -> Result<(), Fatal> {
        match self.contradiction.take() {
            Some(why) => Err(Fatal::Refused(Fault::new(Cause::Contradicted, why))),
            None => Ok(()),
        }
    }
}

/// The flusher also restores snapshots, so it writes the record of a copy before the copy itself.
pub(super) fn save<S: StateMachine>(cx: &Context<S>, provenance: Provenance) {
    let file = cx.attachment.history_file(provenance);
    cx.machine.flusher.put(FlushOp::History(file, cx.node.disposal()));
}

/// Gives the history to the connections, and to the host's other groups.
pub(super) fn share<S: StateMachine>(cx: &Context<S>, history: History) {
    if let Some(links) = cx.attachment.links() {
        cx.shared.repair.history.send_replace(history.clone());
        links.set_history(history);
    }
}

/// Logs that the node has stopped serving, or serves again.
pub(super) fn log_suspension(before: &HistoryStatus, now: &HistoryStatus) {
    match (before.is_suspended, now.is_suspended) {
        (false, true) => tracing::error!(
            "not serving: this member has bootstrapped a cluster alone, but another cluster with the same ID lists \
             its peer address. It has probably lost its data directory, and must rejoin that cluster"
        ),
        (true, false) => tracing::warn!("serving again: the other cluster has stopped connecting"),
        _ => {}
    }
}
