//! Stopping in order: refuse new proposals, transfer leadership, wait for the pending proposals, flush the
//! state machine. Dropping the driver then closes connections and threads.

use quorate_base::{Index, StateMachine};
use quorate_node::event::{Event, Nanos};
use quorate_raft::quorum::has_quorum;

use super::{Attachment, Driver};
use crate::group::events::TransferReason;
use crate::host::disk_thread::DiskOp;

/// How far stopping has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The node does not stop.
    No,
    /// Waits until another member leads and the pending proposals have ended, at most until then.
    HandOver { until: Nanos },
    /// Waits until the witness would vote for any half that has all committed entries, at most until then.
    Witness { until: Nanos },
    /// Waits until the state machine is durable up to `upto`, at most until then. Otherwise the next start
    /// has to apply more of the log again.
    Flush { upto: Index, until: Nanos },
    /// The driver can end.
    Done,
}

impl Stop {
    /// When to check again, even if nothing else happens.
    pub(crate) fn deadline(self) -> Option<Nanos> {
        match self {
            Stop::HandOver { until } | Stop::Witness { until } | Stop::Flush { until, .. } => Some(until),
            Stop::No | Stop::Done => None,
        }
    }
}

impl<S: StateMachine> Driver<S> {
    pub(super) fn begin_stopping(&mut self, now: Nanos) {
        if self.stop != Stop::No {
            return;
        }
        self.local.stopping = true;
        self.stop = Stop::HandOver {
            until: now + self.election,
        };
        // One of many groups hands over in `yield_leadership`.
        if self.attachment.seat().is_some() {
            return;
        }
        tracing::info!("stopping");
        if self.can_hand_over() {
            self.step_transfer(now, Event::Transfer(None), TransferReason::Shutdown);
        }
    }

    pub(super) fn continue_stopping(&mut self, now: Nanos) {
        if let Stop::HandOver { until } = self.stop {
            // Without a connected successor there is nobody to hand over to.
            let handed_over = !self.can_hand_over();
            let is_over = (handed_over && self.replies.waiting() == 0) || now >= until;
            if is_over && self.attachment.seat().is_some() {
                // Thousands of checkpoints would take longer than applying the shared log again.
                self.stop = Stop::Done;
            } else if is_over {
                self.stop = Stop::Witness {
                    until: now + 2 * self.election,
                };
                // Leaving may have effects, and this turn has already carried out its own.
                self.again |= self.node.witness_status().is_some();
            }
        }
        if let Stop::Witness { until } = self.stop
            && ((self.node.leave_witness() && !self.awaits_new_term()) || now >= until)
        {
            self.stop = Stop::Flush {
                upto: self.machine.applied(),
                until: now.saturating_add(self.flush_timeout),
            };
            self.machine.make_urgent();
        }
        if let Stop::Flush { upto, until } = self.stop {
            let flushed = self.machine.is_flushed(upto);
            if !flushed && now >= until {
                tracing::warn!("timed out waiting for the state machine to flush");
            }
            if flushed || now >= until {
                self.record_last_checkpoint(now);
                self.stop = Stop::Done;
            }
        }
    }

    /// A successor within a cover would have no quorum, and its first entry would lock the other half out.
    fn can_hand_over(&self) -> bool {
        let raft = self.node.raft();
        let is_stranded = raft.cover().is_some()
            && !has_quorum(raft.config(), |id| id == raft.id() || self.is_connected(id));
        self.node_leads() && self.successor_is_connected() && !is_stranded
    }

    /// Whether a leader is just being elected. The witness would refuse this member without that leader's first entry.
    fn awaits_new_term(&self) -> bool {
        let raft = self.node.raft();
        let has_entry = raft.log().term_at(raft.durable()) == Some(raft.term());
        self.node.witness_status().is_some() && !has_entry && self.successor_is_connected()
    }

    /// The disk thread finishes this write after the driver has ended. No other effect matters any more.
    fn record_last_checkpoint(&mut self, now: Nanos) {
        self.node.record_checkpoint(now);
        if let Attachment::Root(root) = &self.attachment {
            root.log
                .put(self.node.take_effects().log.into_iter().map(DiskOp::Log));
        }
    }
}
