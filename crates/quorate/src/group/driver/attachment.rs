//! How a driver reaches the log and its peers: as their owner, or as one of many groups that share them. This module
//! hides the difference from the rest of the driver. [`root`] and [`hosted`] have the operations that concern only one
//! kind of group, and do nothing for the other.
//!
//! For a hosted group, this also translates between replica IDs, which the node uses, and host IDs, which the
//! application sees.

mod batching;
mod commits;
mod hosted;
mod root;
mod timer;
mod watchdog;

use std::time::Duration;

use quorate_base::{NodeId, StateMachine};
use quorate_node::event::{Event, LogOp, Nanos, StageOp};
use quorate_node::groups::{Content, Envelope, Replica};
use quorate_node::rollback::Rollback;
use quorate_node::{Node, PeerMessage, Upgrade};
use quorate_raft as raft;

use super::Context;
use crate::host::disk_thread::LogSource;
use crate::host::peer::Inbound;
use crate::membership::{Member, Membership};
pub(crate) use hosted::HostedReplica;
pub(super) use hosted::{defer_completions, end_turn, observe_host, yield_leadership};
pub(crate) use root::Root;
pub(super) use root::{maintain, send_held};

/// See the module.
pub(crate) enum Attachment {
    /// Group 0.
    Root(Box<Root>),
    /// Any other group.
    Hosted(Box<HostedReplica>),
}

impl Attachment {
    fn replica(&self) -> Option<&HostedReplica> {
        match self {
            Attachment::Root(_) => None,
            Attachment::Hosted(replica) => Some(replica),
        }
    }

    /// Whether this driver takes membership changes and comparisons of states. A hosted group is placed by the
    /// catalog, and compares only state hashes.
    pub(super) fn manages_cluster(&self) -> bool {
        self.replica().is_none()
    }

    /// Whether the host counts this group's repairs, and names the remedy for damage that is beyond repair.
    pub(super) fn host_reports_damage(&self) -> bool {
        self.replica().is_some()
    }

    /// Whether this group may stop together with thousands of others, and so only hands over its leadership.
    pub(super) fn stops_with_host(&self) -> bool {
        self.replica().is_some()
    }

    /// Whether to log elections and the like. For hosted groups, the loss of a host would log thousands.
    pub(super) fn logs_routine_events(&self) -> bool {
        self.replica().is_none()
    }

    /// Whether to log a warning that thousands of groups might log at once.
    pub(super) fn may_warn(&self) -> bool {
        self.replica().is_none_or(|replica| replica.router.may_warn())
    }

    /// The ID by which the application knows a member of the node's group. It is 0 for a replica that was removed
    /// long ago.
    pub(super) fn public_id(&self, id: NodeId) -> NodeId {
        self.replica()
            .map_or(id, |replica| replica.hosted.host_of(id).unwrap_or(NodeId::ZERO))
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
        if self.replica().is_none() {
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

    pub(super) fn is_connected(&self, node: &Node, public: NodeId) -> bool {
        match self {
            Attachment::Root(root) => root.connected.contains(&public),
            Attachment::Hosted(replica) => self
                .member_id(node.raft().config(), public)
                .is_some_and(|id| replica.hosted.is_present(id)),
        }
    }

    pub(super) fn upgrade(&self, node: &Node, now: Nanos) -> Upgrade {
        let mut upgrade = node.upgrade(now);
        // Only group 0 sees handshakes.
        if self.replica().is_some() {
            upgrade.unreachable.clear();
        }
        upgrade
    }

    /// Refuses a member that has lost acknowledged entries. A host's groups share one log, so the loss in one of
    /// them means that the host may have forgotten votes in any.
    pub(super) fn refuse(&self, rollback: Rollback) {
        let links = match self {
            Attachment::Root(root) => &root.links,
            Attachment::Hosted(replica) => &replica.router.links,
        };
        links.refuse(self.public_id(rollback.member), rollback);
    }

    pub(super) fn transfer(&mut self, now: Nanos, node: &mut Node, to: Option<NodeId>) {
        match self {
            Attachment::Root(_) => node.step(now, Event::Transfer(to)),
            Attachment::Hosted(replica) => replica.hosted.transfer(now, node, to),
        }
    }

    pub(super) fn log_source(&self) -> LogSource {
        match self {
            Attachment::Root(root) => root.log.source(),
            Attachment::Hosted(replica) => replica.log.source(),
        }
    }

    /// Queues work for the disk.
    pub(super) fn submit(&mut self, now: Nanos, log: Vec<LogOp>, stage: Vec<StageOp>) {
        match self {
            _ if log.is_empty() && stage.is_empty() => {}
            Attachment::Root(root) => root.submit(now, log, stage),
            Attachment::Hosted(replica) => replica.log.submit(log, stage),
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
            Attachment::Root(root) => Some((host, root.receive(host, envelope.content)?)),
            Attachment::Hosted(replica) => replica.hosted.receive(now, node, host, envelope),
        }
    }

    /// Sends something that may be lost.
    pub(super) fn send_content(&self, node: &Node, to: NodeId, content: Content) {
        match self {
            Attachment::Root(root) => root.send_content(node, to, content),
            Attachment::Hosted(replica) => {
                if let Some(host) = replica.hosted.host_of(to) {
                    let _ = replica.router.send(host, replica.hosted.envelope(to, content));
                }
            }
        }
    }

    /// Lets the tasks run that read the sockets.
    pub(super) async fn poll_sockets(&self) {
        match self {
            Attachment::Root(root) => root.network.runtimes.poll_sockets().await,
            Attachment::Hosted(_) => tokio::task::yield_now().await,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        match self {
            Attachment::Root(root) => Some(root.next_deadline()),
            Attachment::Hosted(replica) => replica.hosted.next_deadline(),
        }
    }
}

/// Sends the node's messages. Those that find no room go to `events`.
pub(super) fn send<S: StateMachine>(
    cx: &mut Context<S>,
    now: Nanos,
    mut messages: Vec<(NodeId, PeerMessage)>,
    events: &mut Vec<Event>,
) {
    match &mut cx.attachment {
        Attachment::Root(root) => {
            root.batch(now, &cx.node, cx.local.stopping, &mut messages);
            root.send(messages, &cx.shared.metrics, events);
        }
        Attachment::Hosted(replica) => replica.send(now, &cx.node, messages, events),
    }
}

/// Waits for an input, at most until `deadline`, and returns it if it is a peer's frames. The last turn began at
/// `turned_at`.
pub(super) async fn wait<S: StateMachine>(
    cx: &mut Context<S>,
    turned_at: Nanos,
    deadline: Nanos,
) -> Option<Inbound> {
    match &mut cx.attachment {
        Attachment::Root(root) => tokio::select! {
            biased;
            inbound = root.frames.recv() => inbound,
            () = cx.shared.inbox.ready() => None,
            // The held commit index and the answers of finished reads must not wait for a long command.
            () = cx.machine.taken_over(), if cx.machine.applies_inline() => None,
            () = root.timer.until(cx.began, turned_at, deadline) => None,
        },
        Attachment::Hosted(_) => {
            let until = cx.began + Duration::from_nanos(deadline);
            let _ = tokio::time::timeout_at(until, cx.shared.inbox.ready()).await;
            None
        }
    }
}
