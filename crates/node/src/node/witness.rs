//! Connects the [witness](crate::witness) to the rest of a node. None of this runs while the cluster has none.

use quorate_base::NodeId;
use quorate_raft::witness::Witness;
use quorate_raft::{Body, Change, Message, RoleKind, Timer};

use super::Node;
use crate::event::Nanos;
use crate::message::PeerMessage;
use crate::witness::client::{Client, Context};
use crate::witness::{Reply, Request, WITNESS_LEVEL, WitnessStatus};

impl Node {
    /// Makes this node, if it leads, add a witness to a cluster that has never had one. Call this before the first step.
    pub fn set_initial_witness(&mut self, location: String) {
        self.initial_witness = Some(location);
    }

    /// `None` if the cluster has no witness. It is current after [`take_effects`](Node::take_effects).
    pub fn witness_status(&self) -> Option<&WitnessStatus> {
        self.witness.as_ref().map(|client| &client.status)
    }

    /// The next request to the witness's store. Take it after the effects.
    pub fn take_witness_request(&mut self) -> Option<Request> {
        self.witness.as_mut()?.request.take()
    }

    /// Takes the reply to the request with this number.
    pub fn step_witness(&mut self, now: Nanos, number: u64, reply: Reply) {
        self.now = self.now.max(now);
        self.drain_core();
        self.with_witness(|client, cx| client.step(cx, number, reply));
    }

    pub(super) fn update_witness(&mut self) {
        self.add_initial_witness();
        if self.raft.config().witness().is_none() {
            self.witness = None;
        } else if self.witness.is_none() {
            self.witness = Some(Box::new(Client::new(&self.config, self.now)));
        }
        self.with_witness(Client::update);
    }

    fn add_initial_witness(&mut self) {
        let Some(location) = &self.initial_witness else {
            return;
        };
        let raft = &self.raft;
        if raft.log().config_at(raft.commit()).has_had_witness() {
            self.initial_witness = None;
        } else if raft.role() == RoleKind::Leader
            && raft.config_is_settled()
            && raft.config().level >= WITNESS_LEVEL
        {
            let change = Change::witness(Some(Witness { location, id: None }));
            self.changes.begin_own(self.now, change, &mut self.out);
            self.drain_core();
        }
    }

    fn with_witness(&mut self, run: impl FnOnce(&mut Client, &mut Context)) {
        let mut cx = Context {
            now: self.now,
            is_fit: self.is_fit_to_serve(),
            history: self.history().and_then(|history| history.id()),
            raft: &mut self.raft,
        };
        let Some(client) = self
            .witness
            .as_mut()
            .filter(|_| cx.raft.config().witness().is_some())
        else {
            return;
        };
        run(client, &mut cx);
        if let Some(change) = client
            .change
            .take()
            .filter(|_| self.raft.role() == RoleKind::Leader)
        {
            self.changes.begin_own(self.now, change, &mut self.out);
        }
        self.drain_core();
    }

    fn is_fit_to_serve(&self) -> bool {
        !self.repairs.refuses_requests && !self.full_disk.is_out()
    }

    pub(super) fn witness_postpones(&self, timer: Timer) -> bool {
        let client = self.witness.as_ref();
        client.is_some_and(|it| it.postpones(self.now, timer, &self.raft, self.is_fit_to_serve()))
    }

    /// A message arrives.
    pub(super) fn note_reach(&mut self, from: NodeId, message: &PeerMessage) {
        let campaigns = |it: &Message| matches!(it.body, Body::PreVote { .. } | Body::Vote { .. });
        if let Some(client) = &mut self.witness
            && !matches!(message, PeerMessage::Raft(it) if campaigns(it))
        {
            client.heard(self.now, from, &self.raft);
        }
    }

    pub(super) fn note_gone(&mut self, peer: NodeId, is_gone: bool) {
        if let Some(client) = &mut self.witness {
            client.set_gone(peer, is_gone);
        }
    }
}
