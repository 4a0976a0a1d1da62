//! Carries out the node's decisions about its [history](quorate_node::history): saves it, hands it to the
//! connections, and publishes its status.

use std::io;

use quorate_base::StateMachine;
use quorate_node::event::Nanos;
use quorate_node::history::{FILE, History, HistoryFile, HistoryStatus, Provenance};
use quorate_node::repair::RepairEvent;
use quorate_node::supervisor::Cause;

use super::{Attachment, Driver};
use crate::error::Fatal;

impl<S: StateMachine> Driver<S> {
    /// The flusher also restores snapshots, so it writes the record of a copy before the copy itself.
    pub(super) fn save_history(&self, provenance: Provenance) {
        let Attachment::Root(root) = &self.attachment else {
            unreachable!("only group 0 has a history");
        };
        let (cluster, incarnation) = root.network.directory();
        let file = HistoryFile::new(cluster, incarnation, provenance);
        self.machine.save_history(file, self.node.disposal());
    }

    /// An outdated file only makes comparisons less certain, so a failure does not stop the node.
    pub(super) fn history_saved(&mut self, now: Nanos, result: io::Result<()>) {
        let was_failing = std::mem::replace(&mut self.repairing.cannot_save_history, result.is_err());
        if let Err(error) = result {
            if !was_failing {
                tracing::warn!(%error, file = FILE, "cannot save the history of the log: retrying");
            }
            self.node.step_repair(now, RepairEvent::HistoryNotSaved);
        }
    }

    /// Fails once the node has found its committed entries contradicted.
    pub(super) fn check_history(&mut self) -> Result<(), Fatal> {
        self.repairing
            .contradiction
            .take()
            .map_or(Ok(()), |why| Err(self.shared.refuse(Cause::Contradicted, why)))
    }

    pub(super) fn publish_history(&mut self, history: History, status: HistoryStatus) {
        if let Attachment::Root(root) = &self.attachment {
            self.shared.repair.history.send_replace(history.clone());
            root.links.set_history(history);
        }
        let before = self.shared.repair.status.borrow().history.clone();
        if before == status {
            return;
        }
        match (before.is_suspended, status.is_suspended) {
            (false, true) => tracing::error!(
                "not serving: this member has bootstrapped a cluster alone, but another cluster with the same ID lists \
                 its peer address. It has probably lost its data directory, and must rejoin that cluster"
            ),
            (true, false) => tracing::warn!("serving again: the other cluster has stopped connecting"),
            _ => {}
        }
        self.update_refusal();
        self.shared.repair.status.send_modify(|now| now.history = status);
    }
}
