//! Leadership transfers that the driver starts, and the members that could take over.

use quorate_base::{NodeId, StateMachine};
use quorate_node::event::Nanos;
use quorate_node::groups::Content;

use super::Context;
use crate::group::events::TransferReason;

/// Transfers leadership to this member of the node's group, or to the most suitable one.
pub(super) fn start<S: StateMachine>(
    cx: &mut Context<S>,
    now: Nanos,
    to: Option<NodeId>,
    reason: TransferReason,
) {
    cx.with_reason(now, reason, |cx| cx.attachment.transfer(now, &mut cx.node, to));
}

/// Transfers leadership, or asks the leader to. `to` is a public ID. The caller watches the status for the result.
pub(super) fn request<S: StateMachine>(cx: &mut Context<S>, now: Nanos, to: Option<NodeId>) {
    let raft = cx.node.raft();
    let to = match to.map(|to| cx.attachment.member_id(raft.config(), to)) {
        Some(None) => return,
        to => to.flatten(),
    };
    let term = raft.term();
    match raft.leader().filter(|leader| *leader != raft.id()) {
        Some(leader) => cx.send_content(leader, Content::Transfer { term, to }),
        None => start(cx, now, to, TransferReason::Requested),
    }
}

/// Whether any member could take over the leadership.
pub(super) fn has_successor<S: StateMachine>(cx: &Context<S>) -> bool {
    cx.members.membership.voters.iter().any(|id| can_succeed(cx, *id))
}

/// Whether this member could take over the leadership: another voter that is connected.
pub(super) fn can_succeed<S: StateMachine>(cx: &Context<S>, id: NodeId) -> bool {
    id != cx.local.id && cx.members.membership.voters.contains(&id) && cx.is_connected(id)
}
