//! Connects the [witness](crate::witness) to the rest of a node. None of this runs while the cluster has none.

use quorate_base::NodeId;
use quorate_raft::quorum::has_quorum;
use quorate_raft::witness::Witness;
use quorate_raft::{Body, Change, Message, Raft, RoleKind, Timer};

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

    /// Whether this process runs at its address in the membership. If not, it may be a copy beside its original, and
    /// takes part in no quorum that needs the witness.
    pub fn set_registered(&mut self, is_registered: bool) {
        self.is_registered = is_registered;
    }

    /// A peer's process runs, but accepts no connection yet. Only it could tell that this node has started on a recent copy,
    /// so the first takeover waits a little longer.
    pub fn await_starting_peer(&mut self) {
        if let Some(client) = &mut self.witness {
            client.await_starting_peer();
        }
    }

    /// Has the record read and written now. Returns a ticket for [`has_checked_witness`](Node::has_checked_witness).
    pub fn check_witness(&mut self) -> u64 {
        self.witness.as_mut().map_or(0, |client| client.check())
    }

    /// Whether the status reflects the check with this ticket, or no check is possible.
    pub fn has_checked_witness(&self, ticket: u64) -> bool {
        !self.is_registered
            || self
                .witness
                .as_ref()
                .is_none_or(|client| client.has_checked(ticket))
    }

    /// Prepares a shutdown, so that any half with all committed entries can continue later. Returns false for as long as
    /// that needs more steps.
    pub fn leave_witness(&mut self) -> bool {
        let mut has_left = true;
        self.with_witness(|client, cx| has_left = client.leave(cx));
        has_left
    }

    /// Whether this voter reaches no majority, so that only a quorum with the witness could count it. A peer that it does not know as a
    /// voter may have a later configuration.
    pub(super) fn would_complete_half(&self, peer: NodeId) -> bool {
        let config = self.raft.config();
        let has_vote =
            config.witness_id().is_some() && (config.is_joint() || config.voters.len().is_multiple_of(2));
        has_vote
            && config.is_voter(self.raft.id())
            && config.is_voter(peer)
            && !has_quorum(config, |id| self.changes.levels.is_connected(id))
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
            is_registered: self.is_registered,
            writes: &self.writes,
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
        let probe = client.disk_probe();
        if let Some(change) = client
            .change
            .take()
            .filter(|_| self.raft.role() == RoleKind::Leader)
        {
            self.changes.begin_own(self.now, change, &mut self.out);
        }
        self.drain_core();
        // A leader that has just resigned must not campaign with that disk.
        self.report_hung_disk();
        if probe == Some(self.writes.next_id()) {
            let op = self.writes.of_probe(self.now, &self.hard_state());
            self.out.effects.log.push(op);
        }
    }

    fn is_fit_to_serve(&self) -> bool {
        self.is_registered && !self.repairs.refuses_requests && !self.full_disk.is_out()
    }

    pub(super) fn witness_postpones(&self, timer: Timer) -> bool {
        let client = self.witness.as_ref();
        client.is_some_and(|it| it.postpones(self.now, timer, &self.raft, self.is_fit_to_serve()))
    }

    /// A message arrives.
    pub(super) fn note_reach(&mut self, from: NodeId, message: &PeerMessage) {
        let campaigns = |it: &Message| matches!(it.body, Body::PreVote { .. } | Body::Vote { .. });
        // A leader counts only what its quorum check counts. A follower whose disk hangs cannot enter a new term, but
        // still forwards requests.
        let follows = |raft: &Raft| match message {
            PeerMessage::Raft(it) if campaigns(it) => false,
            PeerMessage::Raft(it) if it.term == raft.term() => true,
            _ => raft.role() != RoleKind::Leader,
        };
        if let Some(client) = &mut self.witness
            && follows(&self.raft)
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
