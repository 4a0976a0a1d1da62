//! The node and its surroundings, which the driver lends to each of its activities. State that only one activity
//! needs belongs in that activity's type instead.

use std::sync::Arc;

use quorate_base::{NodeId, StateMachine, Term};
use quorate_node::Node;
use quorate_node::event::{Event, Nanos};
use quorate_node::groups::Content;
use quorate_raft::RoleKind;
use tokio::time::Instant;

use super::machine::MachineHost;
use super::members::Members;
use super::observer::{self, Observer, Trigger};
use super::replies::Replies;
use super::status::LocalState;
use super::stop::Stop;
use super::{Attachment, Parts};
use crate::config::nanos;
use crate::group::events::{EventKind, TransferReason};
use crate::group::handle::Shared;

/// See the module.
pub(crate) struct Context<S: StateMachine> {
    pub(super) shared: Arc<Shared<S>>,
    pub(super) node: Node,
    pub(super) machine: MachineHost<S>,
    pub(super) replies: Replies<S>,
    pub(super) attachment: Attachment,
    pub(super) members: Members,
    pub(super) observer: Observer,
    pub(super) local: LocalState,
    pub(super) stop: Stop,
    /// This turn has left work for the next one, which then begins without waiting for an input.
    pub(super) again: bool,
    /// The origin of the node's clock.
    pub(super) began: Instant,
    pub(super) heartbeat: Nanos,
    pub(super) election: Nanos,
    /// The time limit of a request.
    pub(super) timeout: Nanos,
    /// The longest wait for the state machine's flush when the node stops.
    pub(super) flush_timeout: Nanos,
}

impl<S: StateMachine> Context<S> {
    pub(super) fn new(parts: Parts<'_, S>) -> Context<S> {
        let Parts {
            config,
            mut node,
            machine,
            attachment,
            known_addresses,
            shared,
            began,
        } = parts;
        assert_eq!(
            attachment.links().is_none(),
            shared.hosting.is_some(),
            "a group either owns its connections or has a host"
        );
        shared.log.source.get_or_init(|| attachment.log_source());
        node.set_conflict_key(S::conflict_key);
        let raft = node.raft();
        let latest = attachment.membership(raft.config());
        let committed = attachment.membership(raft.log().config_at(raft.commit()));
        Context {
            machine: MachineHost::new(machine, config, shared.clone()),
            replies: Replies::new(shared.metrics.clone()),
            members: Members::new(known_addresses, config.members.clone(), latest),
            observer: Observer::new(config, committed),
            local: LocalState::new(config),
            shared,
            node,
            attachment,
            stop: Stop::No,
            again: false,
            began,
            heartbeat: nanos(config.heartbeat),
            election: nanos(config.election),
            timeout: nanos(config.timeout),
            flush_timeout: nanos(config.shutdown_timeout()),
        }
    }

    pub(super) fn now(&self) -> Nanos {
        nanos(self.began.elapsed())
    }

    /// The term in which this node leads, if it does.
    pub(super) fn leading_term(&self) -> Option<Term> {
        let raft = self.node.raft();
        (raft.role() == RoleKind::Leader).then(|| raft.term())
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leading_term().is_some()
    }

    /// The number of entries that are committed and not applied.
    pub(super) fn unapplied(&self) -> u64 {
        let commit = self.node.raft().commit();
        commit.0.saturating_sub(self.machine.applied().0)
    }

    /// Whether the member with this [public ID](Attachment::public_id) is connected.
    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        self.attachment.is_connected(&self.node, id)
    }

    pub(super) fn step_all(&mut self, now: Nanos, events: Vec<Event>) {
        for event in events {
            self.node.step(now, event);
        }
    }

    /// Runs `step`, and gives `reason` as the cause of any leadership transfer that it starts.
    pub(super) fn with_reason(&mut self, now: Nanos, reason: TransferReason, step: impl FnOnce(&mut Self)) {
        // Earlier notes have other causes.
        observer::take_notes(self, now, Trigger::Other);
        step(self);
        observer::take_notes(self, now, Trigger::Driver(reason));
    }

    /// Tells the node which entries the log must keep for the state machine's readers.
    pub(super) fn update_retention(&mut self) {
        self.node.set_log_retention(self.machine.retention());
    }

    /// Sends something that may be lost.
    pub(super) fn send_content(&self, to: NodeId, content: Content) {
        self.attachment.send_content(&self.node, to, content);
    }

    /// Logs and publishes an event of the current term.
    pub(super) fn publish(&self, kind: EventKind) {
        observer::publish(self, self.node.raft().term(), kind);
    }
}
