//! Proposals from the request to the answer, on the leader and on followers.
//!
//! A proposal goes to the core if this node leads, to the leader if another node does, and waits otherwise.
//! It is sent again only if the first attempt certainly had no effect, since what may have reached a log must
//! not be proposed again. Each proposal gets exactly one answer: its output when it is applied, or a
//! [`Failure`]. The failure is "not done" only where that is certain:
//!
//! | where it is | fails as not done when | fails as unknown when |
//! | --- | --- | --- |
//! | held, or waiting for earlier ones to be committed | too many wait, disk full, deadline | – |
//! | in the core | overwritten before it was sent or written | deadline |
//! | forwarded | refused by the leader as too large, or because it is busy | link down, deadline, perhaps covered by a snapshot |
//! | appended at (term, index) | another term is committed at that index, and it was not forwarded | deadline, covered by a snapshot |
//!
//! A leader appends a forwarded command only in the term that the follower named. Once an entry of a later term
//! is committed, no further entry of that term can be. So a forwarded command that has not been committed by
//! then never will be, and goes to the new leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_base::{Index, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Input, Raft, Refused, RoleKind};

use crate::config::NodeConfig;
use crate::entry::{COMMAND_OVERHEAD, encode_command};
use crate::event::{Failure, Nanos, Reason, Token};
use crate::message::{PeerMessage, RequestId};
use crate::outbox::Outbox;
use crate::seen::Seen;

/// The proposals under way.
#[derive(Debug)]
pub(crate) struct Proposals {
    me: NodeId,
    boot: u64,
    max_proposal: usize,
    max_held: usize,
    max_held_bytes: usize,
    max_uncommitted_bytes: u64,
    retry_after: Nanos,
    /// The last number given to a proposal of this node.
    last: u64,
    live: BTreeMap<u64, Pending>,
    due: BTreeSet<(Nanos, u64)>,
    /// Proposals that wait for a leader, in order of arrival.
    held: BTreeMap<u64, Bytes>,
    held_bytes: usize,
    /// Proposals that a leader holds until more is committed. Until then the core would refuse them as
    /// [`Refused::Busy`]. All later ones wait behind them.
    crowded: VecDeque<Requester>,
    crowded_bytes: usize,
    /// The bytes that may still go to the core. Further proposals join `crowded`.
    allowance: u64,
    /// Proposals of this node by the index of their entry.
    places: BTreeSet<(Index, u64)>,
    /// Who made each proposal that the core has not appended yet, by the core's token.
    in_core: BTreeMap<u64, Requester>,
    last_token: u64,
    /// Requests that other nodes forwarded here.
    seen: Seen,
    /// The term and leader when the held proposals were last tried.
    tried_in: (Term, Option<NodeId>),
    /// The term of the last entry that went to the state machine.
    committed_term: Term,
    /// When the held proposals are tried again with the same leader.
    retry_at: Option<Nanos>,
}

#[derive(Debug)]
struct Pending {
    token: Token,
    deadline: Nanos,
    state: State,
    /// The forwarded command, for another try if it turns out to have had no effect.
    command: Option<Bytes>,
    /// A snapshot has been installed since it was forwarded, and may include it.
    maybe_in_snapshot: bool,
}

/// How far a proposal of this node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Held,
    InCore,
    Crowded,
    Forwarded { to: NodeId, term: Term },
    At(LogId),
}

/// Who made a proposal.
#[derive(Debug)]
enum Requester {
    Own {
        seq: u64,
        command: Bytes,
    },
    Peer {
        from: NodeId,
        request: RequestId,
        command: Bytes,
    },
}

impl Requester {
    fn bytes(&self) -> usize {
        let (Requester::Own { command, .. } | Requester::Peer { command, .. }) = self;
        command.len()
    }
}

impl Proposals {
    pub(crate) fn new(config: &NodeConfig) -> Proposals {
        Proposals {
            me: config.id,
            boot: config.nonce,
            max_proposal: config.max_proposal,
            max_held: config.max_held,
            max_held_bytes: config.max_held_bytes,
            max_uncommitted_bytes: config.limits.max_uncommitted_bytes,
            retry_after: config.heartbeat,
            last: 0,
            live: BTreeMap::new(),
            due: BTreeSet::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            crowded: VecDeque::new(),
            crowded_bytes: 0,
            allowance: u64::MAX,
            places: BTreeSet::new(),
            in_core: BTreeMap::new(),
            last_token: 0,
            seen: Seen::default(),
            tried_in: (Term::ZERO, None),
            committed_term: Term::ZERO,
            retry_at: None,
        }
    }

    /// A client here proposes a command.
    pub(crate) fn propose(
        &mut self,
        raft: &Raft,
        (token, command, deadline): (Token, Bytes, Nanos),
        out: &mut Outbox,
    ) {
        if command.len() > self.max_proposal {
            reached!("node.propose.too_large");
            return out.answer(token, Failure::NotDone(Reason::TooLarge));
        }
        self.last += 1;
        let seq = self.last;
        self.live.insert(
            seq,
            Pending {
                token,
                deadline,
                state: State::Held,
                command: None,
                maybe_in_snapshot: false,
            },
        );
        self.due.insert((deadline, seq));
        self.route(raft, seq, command, out);
    }

    /// Gives a proposal to the core or to the leader. Without a leader it is held.
    fn route(&mut self, raft: &Raft, seq: u64, command: Bytes, out: &mut Outbox) {
        let state = match raft.leader() {
            _ if raft.role() == RoleKind::Leader => {
                self.pending(seq).state = State::InCore;
                return self.give_to_core(Requester::Own { seq, command }, out);
            }
            Some(to) => {
                let (term, request) = (raft.term(), self.request_id(seq));
                self.pending(seq).command = Some(command.clone());
                self.pending(seq).maybe_in_snapshot = false;
                out.send(
                    to,
                    PeerMessage::Forward {
                        term,
                        request,
                        command,
                    },
                );
                State::Forwarded { to, term }
            }
            None => {
                reached!("node.propose.held_without_leader");
                return self.hold(seq, command, out);
            }
        };
        self.pending(seq).state = state;
    }

    fn hold(&mut self, seq: u64, command: Bytes, out: &mut Outbox) {
        if self.held.len() >= self.max_held || self.held_bytes + command.len() > self.max_held_bytes {
            reached!("node.propose.too_many_held");
            return self.fail(seq, Failure::NotDone(Reason::Busy), out);
        }
        self.held_bytes += command.len();
        self.held.insert(seq, command);
        self.pending(seq).state = State::Held;
    }

    fn pending(&mut self, seq: u64) -> &mut Pending {
        self.live
            .get_mut(&seq)
            .expect("a proposal is known until it is answered")
    }

    fn request_id(&self, seq: u64) -> RequestId {
        RequestId {
            node: self.me.0,
            boot: self.boot,
            seq,
        }
    }

    /// The number of a proposal of this run that still waits for its answer.
    fn own(&self, request: RequestId) -> Option<u64> {
        let ours = request.node == self.me.0 && request.boot == self.boot;
        (ours && self.live.contains_key(&request.seq)).then_some(request.seq)
    }

    fn give_to_core(&mut self, requester: Requester, out: &mut Outbox) {
        match self.crowded.is_empty() && self.allowance > 0 {
            true => self.put_in_core(requester, out),
            false => self.wait_for_room(requester, out),
        }
    }

    /// Holds a proposal until more is committed. Refuses it if too many wait.
    fn wait_for_room(&mut self, requester: Requester, out: &mut Outbox) {
        let bytes = self.crowded_bytes + requester.bytes();
        if self.crowded.len() >= self.max_held || bytes > self.max_held_bytes {
            reached!("node.propose.too_many_crowded");
            return self.refuse(requester, Reason::Busy, out);
        }
        if let Requester::Own { seq, .. } = requester {
            self.pending(seq).state = State::Crowded;
        }
        self.crowded_bytes = bytes;
        self.crowded.push_back(requester);
    }

    /// Answers a proposal that was not taken. Peers hear only that this node is busy, since the protocol has
    /// no code for a full disk.
    fn refuse(&mut self, requester: Requester, why: Reason, out: &mut Outbox) {
        match requester {
            Requester::Own { seq, .. } => self.fail(seq, Failure::NotDone(why), out),
            Requester::Peer { from, request, .. } => {
                let why = Reason::Busy;
                out.send(from, PeerMessage::Refuse { request, why });
            }
        }
    }

    /// The log's reserve on the full disk is nearly used up. Proposals that wait here fail, since their
    /// entries would need more space.
    pub(crate) fn disk_is_full(&mut self, out: &mut Outbox) {
        reached!("node.full.refuses_crowded", !self.crowded.is_empty());
        self.crowded_bytes = 0;
        for requester in std::mem::take(&mut self.crowded) {
            self.refuse(requester, Reason::NoSpace, out);
        }
        let held: Vec<u64> = self.held.keys().copied().collect();
        for seq in held {
            self.fail(seq, Failure::NotDone(Reason::NoSpace), out);
        }
    }

    /// Gives the core as many of the proposals that wait for room as it takes now. If this node no longer
    /// leads, the core gets and refuses them all.
    fn try_crowded(&mut self, raft: &Raft, out: &mut Outbox) {
        let mut uncommitted = raft.log().bytes_between(raft.commit(), raft.log().last_index());
        while let Some(first) = self.crowded.front() {
            let after = uncommitted + size(first) as u64;
            let is_full = self.allowance == 0 || (uncommitted > 0 && after > self.max_uncommitted_bytes);
            if is_full && raft.role() == RoleKind::Leader {
                return;
            }
            let first = self.crowded.pop_front().expect("seen above");
            self.crowded_bytes -= first.bytes();
            if let Requester::Own { seq, .. } = &first {
                self.pending(*seq).state = State::InCore;
            }
            uncommitted = after;
            reached!("node.propose.room_again");
            self.put_in_core(first, out);
        }
    }

    /// Returns whether waiting proposals have gone to the core.
    pub(crate) fn set_allowance(&mut self, bytes: u64, raft: &Raft, out: &mut Outbox) -> bool {
        self.allowance = bytes;
        if !self.crowded.is_empty() {
            self.try_crowded(raft, out);
        }
        !out.inputs.is_empty()
    }

    fn put_in_core(&mut self, requester: Requester, out: &mut Outbox) {
        let size = size(&requester);
        self.allowance = self.allowance.saturating_sub(size.into());
        self.last_token += 1;
        self.in_core.insert(self.last_token, requester);
        out.inputs.push(Input::Propose {
            token: self.last_token,
            size,
        });
    }

    /// The command of a proposal that the core has.
    pub(crate) fn command(&self, token: u64) -> &Bytes {
        let (Requester::Own { command, .. } | Requester::Peer { command, .. }) = &self.in_core[&token];
        command
    }

    /// The core appended a proposal at `at`. Returns the entry's body if the log still has it. If not, the
    /// entry was overwritten before it was sent or written.
    pub(crate) fn placed(&mut self, raft: &Raft, token: u64, at: LogId, out: &mut Outbox) -> Option<Bytes> {
        let requester = self
            .in_core
            .remove(&token)
            .expect("the core places what it was given, once");
        let held = raft.log().contains(at);
        let (request, command) = match requester {
            Requester::Own { seq, command } => {
                if !held {
                    reached!("node.placed.lost_before_write");
                    self.fail(seq, Failure::NotDone(Reason::LeaderChanged), out);
                    return None;
                }
                // The proposal may have passed its deadline and been answered.
                if let Some(pending) = self.live.get_mut(&seq) {
                    pending.state = State::At(at);
                    self.places.insert((at.index, seq));
                }
                (self.request_id(seq), command)
            }
            Requester::Peer {
                from,
                request,
                command,
            } => {
                reached!("node.placed.forwarded_lost_before_write", !held);
                let why = Reason::LeaderChanged;
                out.send(
                    from,
                    if held {
                        PeerMessage::Accept { request, at }
                    } else {
                        PeerMessage::Refuse { request, why }
                    },
                );
                (request, command)
            }
        };
        held.then(|| encode_command(at, request, &command))
    }

    /// The core did not take a proposal.
    pub(crate) fn refused(&mut self, now: Nanos, token: u64, why: Refused, out: &mut Outbox) {
        let requester = self
            .in_core
            .remove(&token)
            .expect("the core refuses what it was given, once");
        match (requester, why) {
            (requester, Refused::Busy) => {
                reached!("node.refused.busy");
                self.wait_for_room(requester, out);
            }
            (Requester::Own { seq, command }, Refused::NotLeader(_) | Refused::Transferring) => {
                reached!("node.refused.held_anew");
                self.hold_again(now, seq, command, out);
            }
            (Requester::Peer { from, request, .. }, Refused::NotLeader(_) | Refused::Transferring) => {
                reached!("node.refused.forwarded");
                let why = Reason::LeaderChanged;
                out.send(from, PeerMessage::Refuse { request, why });
            }
        }
    }

    fn retry_later(&mut self, now: Nanos) {
        self.retry_at.get_or_insert(now + self.retry_after);
    }

    /// A follower forwards a command to this node as the leader. A repeated request is ignored, since a
    /// network may duplicate frames, and this node does not know what became of the first.
    pub(crate) fn forwarded(
        &mut self,
        raft: &Raft,
        from: NodeId,
        (term, request, command): (Term, RequestId, Bytes),
        out: &mut Outbox,
    ) {
        if request.node != from.0 || !self.seen.is_new(request) {
            reached!("node.forward.impostor", request.node != from.0);
            reached!("node.forward.seen_before", request.node == from.0);
            return;
        }
        let why = if raft.role() != RoleKind::Leader || raft.term() != term {
            Reason::LeaderChanged
        } else if command.len() > self.max_proposal {
            Reason::TooLarge
        } else {
            let requester = Requester::Peer {
                from,
                request,
                command,
            };
            return self.give_to_core(requester, out);
        };
        reached!("node.forward.to_no_leader", why == Reason::LeaderChanged);
        reached!("node.forward.too_large", why == Reason::TooLarge);
        out.send(from, PeerMessage::Refuse { request, why });
    }

    /// The leader appended a command of this node at `at`.
    pub(crate) fn accepted(
        &mut self,
        raft: &Raft,
        from: NodeId,
        request: RequestId,
        at: LogId,
        handed: Index,
        out: &mut Outbox,
    ) {
        let Some(seq) = self.own(request) else {
            reached!("node.accept.of_nothing_pending");
            return;
        };
        if !matches!(self.pending(seq).state, State::Forwarded { to, .. } if to == from) {
            reached!("node.accept.of_nothing_forwarded");
            return;
        }
        if at.index > handed {
            let pending = self.pending(seq);
            pending.state = State::At(at);
            self.places.insert((at.index, seq));
            return;
        }
        // An entry at that index has been applied, and the proposal was not answered then. So another entry
        // is there, or a snapshot covers it.
        let failure = match raft.log().term_at(at.index) {
            Some(term) if term != at.term => Failure::NotDone(Reason::LeaderChanged),
            _ => Failure::Unknown(Reason::LeaderChanged),
        };
        reached!("node.accept.overwritten", matches!(failure, Failure::NotDone(_)));
        reached!("node.accept.too_late", matches!(failure, Failure::Unknown(_)));
        self.fail(seq, failure, out);
    }

    /// A peer refused a command that this node forwarded. If the peer does not lead, the command is tried
    /// again under a new number, since the peer ignores the old one.
    pub(crate) fn refused_by(
        &mut self,
        now: Nanos,
        from: NodeId,
        request: RequestId,
        why: Reason,
        out: &mut Outbox,
    ) {
        let Some(seq) = self.own(request) else { return };
        let pending = self.pending(seq);
        if !matches!(pending.state, State::Forwarded { to, .. } if to == from) {
            reached!("node.refuse.of_nothing_forwarded");
            return;
        }
        match pending.command.take() {
            Some(command) if matches!(why, Reason::LeaderChanged | Reason::NoLeader) => {
                reached!("node.refuse.held_anew");
                self.hold_again(now, seq, command, out);
            }
            _ => {
                reached!("node.refuse.final");
                self.fail(seq, Failure::NotDone(why), out);
            }
        }
    }

    /// The driver did not send a forwarded command. It is tried again later under a new number, since the
    /// leader may ignore the old one once it has seen later ones.
    pub(crate) fn not_sent(&mut self, now: Nanos, request: RequestId, command: Bytes, out: &mut Outbox) {
        let Some(seq) = self.own(request) else { return };
        let pending = self.pending(seq);
        if matches!(pending.state, State::Forwarded { .. }) {
            pending.command = None;
            self.hold_again(now, seq, command, out);
        }
    }

    /// Holds a proposal that is certainly in no log. It gets a new number and is tried again later.
    fn hold_again(&mut self, now: Nanos, seq: u64, command: Bytes, out: &mut Outbox) {
        self.retry_later(now);
        self.renumber(seq, command, out);
    }

    fn renumber(&mut self, seq: u64, command: Bytes, out: &mut Outbox) {
        let pending = self.forget(seq);
        self.last += 1;
        self.due.insert((pending.deadline, self.last));
        self.live.insert(self.last, pending);
        self.hold(self.last, command, out);
    }

    /// The first entry of `term` goes to the state machine. Settles the proposals of earlier terms, which can
    /// no longer be committed.
    fn begin_committed_term(&mut self, term: Term, out: &mut Outbox) {
        self.committed_term = term;
        let is_stale = |pending: &Pending| match pending.state {
            State::Forwarded { term: of, .. } | State::At(LogId { term: of, .. }) => of < term,
            State::Held | State::InCore | State::Crowded => false,
        };
        let stale = self.live.iter().filter(|(_, pending)| is_stale(pending));
        for seq in stale.map(|(seq, _)| *seq).collect::<Vec<_>>() {
            let pending = self.pending(seq);
            match (pending.maybe_in_snapshot, pending.command.take()) {
                (true, _) => {
                    reached!("node.forwarded.unknown_by_snapshot");
                    self.fail(seq, Failure::Unknown(Reason::LeaderChanged), out);
                }
                (false, Some(command)) => {
                    reached!("node.forwarded.sent_to_successor");
                    self.retry_at = Some(0);
                    self.renumber(seq, command, out);
                }
                (false, None) => {
                    reached!("node.committed.term_is_over");
                    self.fail(seq, Failure::NotDone(Reason::LeaderChanged), out);
                }
            }
        }
    }

    /// The entry `at` goes to the state machine. Returns who waits for its output. Proposals that had this
    /// index in another term fail as not done.
    pub(crate) fn committed(
        &mut self,
        at: LogId,
        request: Option<RequestId>,
        out: &mut Outbox,
    ) -> Option<Token> {
        let waiting = request
            .and_then(|request| self.own(request))
            .map(|seq| self.forget(seq).token);
        if at.term > self.committed_term {
            self.begin_committed_term(at.term, out);
        }
        while let Some((index, seq)) = self.places.first().copied().filter(|first| first.0 <= at.index) {
            let State::At(place) = self.pending(seq).state else {
                panic!("a proposal listed at {index} is placed there")
            };
            // Another term at the same index is another entry: the proposal is not in the log. Otherwise the
            // leader that accepted it gave a wrong index, and the outcome is unknown.
            let overtaken = place.index == at.index && place.term != at.term;
            reached!("node.committed.another_in_its_place", overtaken);
            reached!("node.committed.passed_by", !overtaken);
            let why = Reason::LeaderChanged;
            self.fail(
                seq,
                if overtaken {
                    Failure::NotDone(why)
                } else {
                    Failure::Unknown(why)
                },
                out,
            );
        }
        waiting
    }

    /// A snapshot up to `last` replaced the log. The outcome of the proposals that it covers is unknown.
    pub(crate) fn installed(&mut self, last: LogId, out: &mut Outbox) {
        for pending in self.live.values_mut() {
            pending.maybe_in_snapshot |= matches!(pending.state, State::Forwarded { .. });
        }
        while let Some((_, seq)) = self.places.first().copied().filter(|first| first.0 <= last.index) {
            reached!("node.installed.over_proposal");
            self.fail(seq, Failure::Unknown(Reason::LeaderChanged), out);
        }
    }

    /// Called after the core's effects were taken. Proposals that wait for earlier ones to be committed are
    /// tried. With a new leader, held ones are tried again.
    pub(crate) fn update(&mut self, raft: &Raft, out: &mut Outbox) {
        if !self.crowded.is_empty() {
            self.try_crowded(raft, out);
        }
        let now = (raft.term(), raft.leader());
        if self.tried_in == now && (self.held.is_empty() || self.retry_at.is_some()) {
            return;
        }
        self.tried_in = now;
        self.try_held(raft, out);
    }

    fn try_held(&mut self, raft: &Raft, out: &mut Outbox) {
        if raft.leader().is_none() {
            return;
        }
        self.retry_at = None;
        self.held_bytes = 0;
        for (seq, command) in std::mem::take(&mut self.held) {
            self.route(raft, seq, command, out);
        }
    }

    /// The link to `peer` broke. What was forwarded there may or may not have arrived.
    pub(crate) fn link_down(&mut self, peer: NodeId, out: &mut Outbox) {
        let is_lost = |pending: &Pending| matches!(pending.state, State::Forwarded { to, .. } if to == peer);
        let lost = self.live.iter().filter(|(_, pending)| is_lost(pending));
        for seq in lost.map(|(seq, _)| *seq).collect::<Vec<_>>() {
            reached!("node.forwarded.unknown_by_broken_link");
            self.fail(seq, Failure::Unknown(Reason::LinkDown), out);
        }
    }

    /// Fails proposals past their deadline, and tries held ones again when it is time.
    pub(crate) fn expire(&mut self, raft: &Raft, now: Nanos, out: &mut Outbox) {
        let mut any_crowded = false;
        while let Some((_, seq)) = self.due.first().copied().filter(|first| first.0 <= now) {
            let state = self.pending(seq).state;
            any_crowded |= state == State::Crowded;
            let failure = match state {
                State::Held => Failure::NotDone(Reason::NoLeader),
                State::Crowded => Failure::NotDone(Reason::Timeout),
                // The core may be appending it at this moment.
                State::InCore | State::Forwarded { .. } | State::At(_) => Failure::Unknown(Reason::Timeout),
            };
            reached!(
                "node.expired.never_proposed",
                matches!(failure, Failure::NotDone(_))
            );
            reached!("node.expired.unknown", matches!(failure, Failure::Unknown(_)));
            self.fail(seq, failure, out);
        }
        if any_crowded {
            let live = &self.live;
            self.crowded
                .retain(|waits| !matches!(waits, Requester::Own { seq, .. } if !live.contains_key(seq)));
            self.crowded_bytes = self.crowded.iter().map(Requester::bytes).sum();
        }
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.try_held(raft, out);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.due
            .first()
            .map(|first| first.0)
            .into_iter()
            .chain(self.retry_at)
            .min()
    }

    fn fail(&mut self, seq: u64, failure: Failure, out: &mut Outbox) {
        let token = self.forget(seq).token;
        out.answer(token, failure);
    }

    /// Removes a proposal that is being answered or renumbered.
    fn forget(&mut self, seq: u64) -> Pending {
        let pending = self.live.remove(&seq).expect("a proposal is answered once");
        self.due.remove(&(pending.deadline, seq));
        if let State::At(at) = pending.state {
            self.places.remove(&(at.index, seq));
        }
        if let Some(command) = self.held.remove(&seq) {
            self.held_bytes -= command.len();
        }
        pending
    }
}

/// The size of the entry that a proposal becomes.
fn size(requester: &Requester) -> u32 {
    u32::try_from(requester.bytes() + COMMAND_OVERHEAD).expect("commands are limited long before 4 GiB")
}
