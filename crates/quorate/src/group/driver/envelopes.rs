//! Sends and receives envelopes. A group on a shared host gets all its messages that way. Group 0 uses them for
//! what earlier releases do not know and skip: forwarded transfers, state hashes, repairs, histories, and the
//! leader's durable index.

use quorate_base::{NodeId, StateMachine, Term};
use quorate_node::event::{Event, Nanos};
use quorate_node::groups::{Content, Envelope};
use quorate_node::repair::RepairEvent;

use super::observer::Trigger;
use super::{Attachment, Driver};
use crate::group::events::TransferReason;

/// Below this feature level a peer may run release 0.1.0, which closes the connection on an envelope.
pub(crate) const ENVELOPE_LEVEL: u32 = 2;

impl<S: StateMachine> Driver<S> {
    pub(super) fn take_envelope(&mut self, now: Nanos, host: NodeId, envelope: Envelope) {
        let Some((from, content)) = self.attachment.receive(now, &mut self.node, host, envelope) else {
            return;
        };
        match content {
            Content::Message(message) => {
                self.observe_message(now, from, &message);
                self.node.step(now, Event::Peer { from, message });
                self.take_notes(now, Trigger::Messages);
            }
            Content::Transfer { term, to } if self.leading_term() == Some(term) => {
                self.transfer(now, to, TransferReason::Requested);
            }
            Content::Repair(message) => {
                self.node.step_repair(now, RepairEvent::Message(from, message));
            }
            Content::Provenance(provenance) => self
                .node
                .step_repair(now, RepairEvent::Announced(from, provenance)),
            Content::StateHash { index, hash, asks } => self.take_state_hash(from, (index, hash), asks),
            Content::Durable { member, nonce, index } => {
                // A handshake shows the log as of its start. A late one would seem to lack what was acknowledged since.
                if let Attachment::Root(root) = &self.attachment
                    && (member == from || root.links.nonce_of(member) == Some(nonce))
                {
                    root.links.note(member, Term::ZERO, index);
                }
            }
            _ => {}
        }
    }

    /// Sends something that may be lost.
    pub(super) fn send_content(&self, to: NodeId, content: Content) {
        self.attachment.send_content(&self.node, to, content);
    }

    /// Transfers leadership, or asks the leader to. The caller watches the status for the result.
    pub(super) fn request_transfer(&mut self, now: Nanos, to: Option<NodeId>) {
        let raft = self.node.raft();
        let to = match to.map(|to| self.attachment.member_id(raft.config(), to)) {
            Some(None) => return,
            to => to.flatten(),
        };
        match raft.leader().filter(|leader| *leader != raft.id()) {
            Some(leader) => self.send_content(
                leader,
                Content::Transfer {
                    term: raft.term(),
                    to,
                },
            ),
            None => self.transfer(now, to, TransferReason::Requested),
        }
    }

    pub(super) fn transfer(&mut self, now: Nanos, to: Option<NodeId>, reason: TransferReason) {
        self.take_notes(now, Trigger::Other);
        match self.attachment.seat_mut() {
            Some(seat) => seat.hosted.transfer(now, &mut self.node, to),
            None => self.node.step(now, Event::Transfer(to)),
        }
        self.take_notes(now, Trigger::Driver(reason));
    }
}
