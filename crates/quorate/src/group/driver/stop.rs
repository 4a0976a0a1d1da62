//! A clean shutdown: refuse new proposals, transfer leadership, wait for the pending proposals, flush the
//! state machine. Dropping the driver then closes connections and threads.

use quorate_base::{Index, StateMachine};
use quorate_node::event::Nanos;
use quorate_raft::quorum::has_quorum;

use super::{Context, transfer};
use crate::group::events::TransferReason;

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

/// Begins the shutdown, unless it has begun.
pub(super) fn begin<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    if cx.stop != Stop::No {
        return;
    }
    cx.local.stopping = true;
    cx.stop = Stop::HandOver {
        until: now + cx.election,
    };
    // A hosted group hands over in `attachment::yield_leadership`.
    if cx.attachment.stops_with_host() {
        return;
    }
    tracing::info!("stopping");
    if can_hand_over(cx) {
        transfer::start(cx, now, None, TransferReason::Shutdown);
    }
}

/// Takes the shutdown through all the steps that need no further waiting.
pub(super) fn advance<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    if let Stop::HandOver { until } = cx.stop {
        // Without a connected successor there is nobody to hand over to.
        let handed_over = !can_hand_over(cx);
        let is_over = (handed_over && cx.replies.waiting() == 0) || now >= until;
        if is_over && cx.attachment.stops_with_host() {
            // Thousands of checkpoints would take longer than applying the shared log again.
            cx.stop = Stop::Done;
        } else if is_over {
            cx.stop = Stop::Witness {
                until: now + 2 * cx.election,
            };
            // Leaving may have effects, and this turn has already carried out its own.
            cx.again |= cx.node.witness_status().is_some();
        }
    }
    if let Stop::Witness { until } = cx.stop
        && ((cx.node.leave_witness() && !awaits_new_term(cx)) || now >= until)
    {
        cx.stop = Stop::Flush {
            upto: cx.machine.applied(),
            until: now.saturating_add(cx.flush_timeout),
        };
        cx.machine.make_urgent();
    }
    if let Stop::Flush { upto, until } = cx.stop {
        let flushed = cx.machine.is_flushed(upto);
        if !flushed && now >= until {
            tracing::warn!("timed out waiting for the state machine to flush");
        }
        if flushed || now >= until {
            // The disk thread finishes this write after the driver has ended.
            cx.node.record_checkpoint(now);
            cx.attachment.submit_last_writes(&mut cx.node);
            cx.stop = Stop::Done;
        }
    }
}

/// A leader that commits with the witness's help (a *cover*) stays, unless it reaches a majority of the voters again.
/// Its successor would have no quorum, and that successor's first entry would lock the other half out.
fn can_hand_over<S: StateMachine>(cx: &Context<S>) -> bool {
    let raft = cx.node.raft();
    let is_stranded =
        raft.cover().is_some() && !has_quorum(raft.config(), |id| id == raft.id() || cx.is_connected(id));
    cx.is_leader() && transfer::has_successor(cx) && !is_stranded
}

/// Whether a leader is just being elected. The witness would refuse this member without that leader's first entry.
fn awaits_new_term<S: StateMachine>(cx: &Context<S>) -> bool {
    let raft = cx.node.raft();
    let has_entry = raft.log().term_at(raft.durable()) == Some(raft.term());
    cx.node.witness_status().is_some() && !has_entry && transfer::has_successor(cx)
}

/// This member has been removed from its group, and is about to end.
pub(super) struct Removal {
    /// Until then a leader may still transfer its leadership to a remaining member.
    pub deadline: Nanos,
    pub was_leader: bool,
}

impl Removal {
    pub(super) fn begin<S: StateMachine>(cx: &mut Context<S>, now: Nanos) -> Removal {
        if cx.attachment.logs_routine_events() {
            tracing::warn!("this member has been removed from the cluster");
        }
        cx.local.stopping = true;
        Removal {
            deadline: now + cx.election,
            was_leader: cx.is_leader(),
        }
    }

    pub(super) fn is_complete<S: StateMachine>(&self, cx: &Context<S>, now: Nanos) -> bool {
        now >= self.deadline || !cx.is_leader()
    }
}
