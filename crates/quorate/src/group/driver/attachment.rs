//! How a driver reaches the log and its peers: as their owner, or as one of many groups that share them. For the
//! latter, this also translates between replica IDs, which the node uses, and host IDs, which the application sees.

use quorate_base::NodeId;
use quorate_node::Node;
use quorate_node::event::{LogOp, Nanos, StageOp};
use quorate_node::groups::{Content, Envelope, HOST, Replica};
use quorate_raft as raft;

use super::watchdog::Watchdog;
use super::{ENVELOPE_LEVEL, HostedReplica, Root};
use crate::group::membership::{Member, Membership};
use crate::host::disk_thread::LogSource;

/// See the module.
pub(crate) enum Attachment {
    /// Group 0.
    Root(Box<Root>),
    /// Any other group.
    Hosted(Box<HostedReplica>),
}

impl Attachment {
    pub(super) fn seat(&self) -> Option<&HostedReplica> {
        match self {
            Attachment::Root(_) => None,
            Attachment::Hosted(seat) => Some(seat),
        }
    }

    pub(super) fn seat_mut(&mut self) -> Option<&mut HostedReplica> {
        match self {
            Attachment::Root(_) => None,
            Attachment::Hosted(seat) => Some(seat),
        }
    }

    /// The ID by which the application knows a member of the node's group. It is 0 for a replica that was removed
    /// long ago.
    pub(super) fn public_id(&self, id: NodeId) -> NodeId {
        self.seat()
            .map_or(id, |seat| seat.hosted.host_of(id).unwrap_or(NodeId::ZERO))
    }

    /// The inverse of [`public_id`](Attachment::public_id), among the members of `config`.
    pub(super) fn member_id(&self, config: &raft::Membership, public: NodeId) -> Option<NodeId> {
        let members = config
            .voters
            .iter()
            .chain(&config.outgoing)
            .chain(config.learners.keys());
        members.copied().find(|id| self.public_id(*id) == public)
    }

    /// A configuration as the application sees it.
    pub(super) fn membership(&self, config: &raft::Membership) -> Membership {
        if self.seat().is_none() {
            return Membership::of(config);
        }
        let host = |id: &NodeId| Some(Replica::described(*id, config.about.get(id)?)?.host);
        let learners = config.learners.iter();
        Membership {
            voters: config.voters.iter().filter_map(host).collect(),
            outgoing: config.outgoing.iter().filter_map(host).collect(),
            learners: learners
                .filter_map(|(id, promote)| Some((host(id)?, *promote)))
                .collect(),
            // A group may return to a host that it has left.
            removed: Default::default(),
            members: config
                .members()
                .iter()
                .filter_map(host)
                .map(|id| (id, Member::default()))
                .collect(),
            level: config.level,
        }
    }

    pub(super) fn log_source(&self) -> LogSource {
        match self {
            Attachment::Root(root) => root.log.source(),
            Attachment::Hosted(seat) => seat.log.source(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        match self {
            Attachment::Root(root) => Some(root.next_deadline()),
            Attachment::Hosted(seat) => seat.hosted.next_deadline(),
        }
    }

    /// Queues work for the disk. The host watches that of the other groups.
    pub(super) fn submit(&self, now: Nanos, log: Vec<LogOp>, stage: Vec<StageOp>, watchdog: &mut Watchdog) {
        match self {
            _ if log.is_empty() && stage.is_empty() => {}
            Attachment::Root(root) => {
                watchdog.submitted(now, &log);
                root.submit(log, stage);
            }
            Attachment::Hosted(seat) => seat.log.submit(log, stage),
        }
    }

    /// Returns the sender and the content of an envelope, if the driver has to handle it.
    pub(super) fn receive(
        &mut self,
        now: Nanos,
        node: &mut Node,
        host: NodeId,
        envelope: Envelope,
    ) -> Option<(NodeId, Content)> {
        match self {
            Attachment::Root(_) if matches!(envelope.content, Content::Message(_)) => None,
            Attachment::Root(_) => Some((host, envelope.content)),
            Attachment::Hosted(seat) => seat.hosted.receive(now, node, host, envelope),
        }
    }

    /// Sends something that may be lost.
    pub(super) fn send_content(&self, node: &Node, to: NodeId, content: Content) {
        match self {
            Attachment::Root(_) if node.raft().config().level < ENVELOPE_LEVEL => {}
            Attachment::Root(root) => {
                let _ = root
                    .links
                    .send_envelope(to, Envelope::new(HOST, node.raft().id(), to, content));
            }
            Attachment::Hosted(seat) => {
                if let Some(host) = seat.hosted.host_of(to) {
                    let _ = seat.router.send(host, seat.hosted.envelope(to, content));
                }
            }
        }
    }

    /// Whether to log a warning that thousands of groups might log at once.
    pub(super) fn may_warn(&self) -> bool {
        self.seat().is_none_or(|seat| seat.router.may_warn())
    }
}
