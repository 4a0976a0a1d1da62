//! Membership changes from the request to the answer (§4), for clients here and for followers that forward
//! them. This file also raises the feature level when [`Levels`] says so, and reports the configuration and this node's
//! removal to the driver. The core decides what a change does.
//!
//! A change that may have begun is never sent again. If there is no leader, or another change is under way,
//! it has certainly not begun. Then it waits and is tried again until its deadline.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Change, ChangeEnd, ChangeRefused, Input, Membership, Raft, RoleKind};

use crate::config::NodeConfig;
use crate::event::{ChangeError, ChangeRefusal, Nanos, Reason, Token};
use crate::message::{PeerMessage, RequestId};
use crate::outbox::Outbox;
use crate::seen::Seen;
use crate::upgrade::{Levels, MEMBERSHIP_LEVEL};
use crate::witness::WITNESS_LEVEL;

/// The changes under way, and what the driver knows of the membership.
#[derive(Debug)]
pub(crate) struct Changes {
    me: NodeId,
    boot: u64,
    /// The feature level of this node.
    features: u32,
    retry_after: Nanos,
    last: u64,
    live: BTreeMap<u64, Pending>,
    /// Who asked for each change that the core has, by the core's token.
    in_core: BTreeMap<u64, Requester>,
    /// The leader has finished these, but their entries are not committed here yet.
    done: BTreeSet<(Index, u64)>,
    retry_at: Option<Nanos>,
    seen: Seen,
    pub(crate) levels: Levels,
    /// The leader begins no change of its own before this time.
    own_at: Nanos,
    /// The configuration that the driver has.
    reported: Option<Membership>,
    /// The log's epoch and the configuration's index when the driver's copy was last compared.
    compared_at: Option<(u64, Index)>,
    removal_reported: bool,
}

#[derive(Debug)]
struct Pending {
    token: Token,
    changes: Vec<Change>,
    force: bool,
    deadline: Nanos,
    state: State,
    /// Why the last attempt did not begin.
    why: ChangeRefusal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Certainly not begun.
    Waiting,
    InCore,
    Forwarded {
        to: NodeId,
        term: Term,
    },
    Done(Index),
}

#[derive(Clone, Copy, Debug)]
enum Requester {
    Own(u64),
    Peer(NodeId, RequestId),
    /// The leader itself.
    Node,
}

impl Changes {
    pub(crate) fn new(config: &NodeConfig) -> Changes {
        Changes {
            me: config.id,
            boot: config.nonce,
            features: config.features,
            retry_after: config.heartbeat,
            last: 0,
            live: BTreeMap::new(),
            in_core: BTreeMap::new(),
            done: BTreeSet::new(),
            retry_at: None,
            seen: Seen::default(),
            levels: Levels::new(config),
            own_at: 0,
            reported: None,
            compared_at: None,
            removal_reported: false,
        }
    }

    /// A client here asks for a change.
    pub(crate) fn reconfigure(
        &mut self,
        raft: &Raft,
        (token, changes, force, deadline): (Token, Vec<Change>, bool, Nanos),
        out: &mut Outbox,
    ) {
        self.last += 1;
        let pending = Pending {
            token,
            changes,
            force,
            deadline,
            state: State::Waiting,
            why: ChangeRefusal::Request(Reason::NoLeader),
        };
        self.live.insert(self.last, pending);
        self.route(raft, self.last, out);
    }

    /// Gives a change to the core or to the leader. Without a leader it waits.
    fn route(&mut self, raft: &Raft, id: u64, out: &mut Outbox) {
        if raft.config().level < MEMBERSHIP_LEVEL {
            reached!("node.change.level_too_low");
            return self.finish(id, Err(ChangeError::NotDone(ChangeRefusal::Level)), out);
        }
        let pending = self
            .live
            .get_mut(&id)
            .expect("a change is known until it is answered");
        let committed = raft.log().config_at(raft.commit());
        if committed.level < WITNESS_LEVEL && pending.changes.iter().any(Change::is_of_witness) {
            reached!("node.witness.level_too_low");
            return self.finish(id, Err(ChangeError::NotDone(ChangeRefusal::Level)), out);
        }
        if let Some(member) = self.levels.locked_out_by(raft, &pending.changes) {
            reached!("node.level.would_lock_out");
            let why = ChangeRefusal::NotCaughtUp(member);
            return self.finish(id, Err(ChangeError::NotDone(why)), out);
        }
        if raft.role() == RoleKind::Leader {
            pending.state = State::InCore;
            let (changes, force) = (pending.changes.clone(), pending.force);
            self.give_to_core(Requester::Own(id), changes, force, out);
        } else if let Some(to) = raft.leader() {
            reached!("node.change.forwarded");
            let term = raft.term();
            pending.state = State::Forwarded { to, term };
            let (changes, force) = (pending.changes.clone(), pending.force);
            // Each attempt has a new number, since the leader ignores numbers that it has seen.
            let pending = self.live.remove(&id).expect("just seen");
            self.last += 1;
            self.live.insert(self.last, pending);
            let (node, boot, seq) = (self.me.0, self.boot, self.last);
            let request = RequestId { node, boot, seq };
            out.send(
                to,
                PeerMessage::Reconfigure {
                    term,
                    request,
                    changes,
                    force,
                },
            );
        }
    }

    /// Begins a change that this leader has decided on, unless its last one was refused a moment ago.
    pub(crate) fn begin_own(&mut self, now: Nanos, change: Change, out: &mut Outbox) {
        let is_own = |requester: &Requester| matches!(requester, Requester::Node);
        if now >= self.own_at && !self.in_core.values().any(is_own) {
            self.give_to_core(Requester::Node, vec![change], false, out);
        }
    }

    fn give_to_core(&mut self, requester: Requester, changes: Vec<Change>, force: bool, out: &mut Outbox) {
        self.last += 1;
        self.in_core.insert(self.last, requester);
        let token = self.last;
        out.inputs.push(Input::Reconfigure {
            token,
            changes,
            force,
        });
    }

    fn finish(&mut self, id: u64, result: Result<Index, ChangeError>, out: &mut Outbox) {
        let pending = self.live.remove(&id).expect("a change is answered once");
        if let State::Done(index) = pending.state {
            self.done.remove(&(index, id));
        }
        out.effects.changed.push((pending.token, result));
    }

    /// A follower forwards a change. Repeated frames are ignored.
    pub(crate) fn forwarded(
        &mut self,
        raft: &Raft,
        from: NodeId,
        (term, request, changes, force): (Term, RequestId, Vec<Change>, bool),
        out: &mut Outbox,
    ) {
        if request.node != from.0 || !self.seen.is_new(request) {
            reached!("node.change.seen_before");
            return;
        }
        if raft.role() != RoleKind::Leader || raft.term() != term || raft.config().level < MEMBERSHIP_LEVEL {
            reached!("node.change.to_no_leader");
            let end = ChangeEnd::Refused(ChangeRefused::NotLeader(raft.leader()));
            return out.send(from, PeerMessage::Reconfigured { request, end });
        }
        if let Some(member) = self.levels.locked_out_by(raft, &changes) {
            reached!("node.level.leader_would_lock_out");
            let end = ChangeEnd::Refused(ChangeRefused::NotCaughtUp(member));
            return out.send(from, PeerMessage::Reconfigured { request, end });
        }
        self.give_to_core(Requester::Peer(from, request), changes, force, out);
    }

    /// A change in the core has ended.
    pub(crate) fn ended(&mut self, now: Nanos, raft: &Raft, token: u64, end: ChangeEnd, out: &mut Outbox) {
        let requester = self
            .in_core
            .remove(&token)
            .expect("the core ends what it was given, once");
        match requester {
            Requester::Own(id) => self.settle(now, raft, id, end, out),
            Requester::Peer(from, request) => out.send(from, PeerMessage::Reconfigured { request, end }),
            Requester::Node if matches!(end, ChangeEnd::Done(_)) => {}
            Requester::Node => {
                reached!("node.level.raise_refused");
                self.own_at = now + self.retry_after;
            }
        }
    }

    /// The leader answers a change that this node forwarded.
    pub(crate) fn answered(
        &mut self,
        now: Nanos,
        raft: &Raft,
        (from, request, end): (NodeId, RequestId, ChangeEnd),
        out: &mut Outbox,
    ) {
        let ours = request.node == self.me.0 && request.boot == self.boot;
        let state = self.live.get(&request.seq).map(|pending| pending.state);
        if ours && matches!(state, Some(State::Forwarded { to, .. }) if to == from) {
            self.settle(now, raft, request.seq, end, out);
        }
    }

    fn settle(&mut self, now: Nanos, raft: &Raft, id: u64, end: ChangeEnd, out: &mut Outbox) {
        // The change may have passed its deadline and been answered.
        let Some(pending) = self.live.get_mut(&id) else {
            reached!("node.change.expired_already");
            return;
        };
        match end {
            ChangeEnd::Done(index) if index <= raft.commit() => self.finish(id, Ok(index), out),
            ChangeEnd::Done(index) => {
                reached!("node.change.done_ahead_of_commit");
                pending.state = State::Done(index);
                self.done.insert((index, id));
            }
            ChangeEnd::Unknown => {
                reached!("node.change.unknown");
                self.finish(id, Err(ChangeError::Unknown(Reason::LeaderChanged)), out);
            }
            ChangeEnd::Refused(why) => {
                use ChangeRefused::{Bad, NotCaughtUp, NotLeader, Pending, Transferring, WouldLoseQuorum};
                match why {
                    NotLeader(_) | Transferring | Pending => {
                        reached!("node.change.tried_again_later");
                        pending.state = State::Waiting;
                        pending.why = why.into();
                        self.retry_at.get_or_insert(now + self.retry_after);
                    }
                    Bad(_) | NotCaughtUp(_) | WouldLoseQuorum => {
                        reached!("node.change.refused");
                        self.finish(id, Err(ChangeError::NotDone(why.into())), out);
                    }
                }
            }
        }
    }

    /// The link to `peer` is down. The peer may or may not have got what was forwarded.
    pub(crate) fn link_down(&mut self, peer: NodeId, out: &mut Outbox) {
        self.fail_forwarded(Reason::LinkDown, out, |to, _| to == peer);
    }

    /// The driver did not send a forwarded change.
    pub(crate) fn not_sent(&mut self, now: Nanos, request: RequestId) {
        if let Some(pending) = self.live.get_mut(&request.seq)
            && matches!(pending.state, State::Forwarded { .. })
        {
            reached!("node.change.not_sent");
            pending.state = State::Waiting;
            self.retry_at.get_or_insert(now + self.retry_after);
        }
    }

    fn fail_forwarded(&mut self, why: Reason, out: &mut Outbox, lost: impl Fn(NodeId, Term) -> bool) {
        let hit =
            |pending: &Pending| matches!(pending.state, State::Forwarded { to, term } if lost(to, term));
        let ids: Vec<u64> = self
            .live
            .iter()
            .filter(|(_, p)| hit(p))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            reached!(
                "node.change.forwarded_unknown_by_broken_link",
                why == Reason::LinkDown
            );
            reached!(
                "node.change.forwarded_unknown_by_new_term",
                why == Reason::LeaderChanged
            );
            self.finish(id, Err(ChangeError::Unknown(why)), out);
        }
    }

    /// Called after the core's effects were taken: term, leader, commit index and configuration may have
    /// changed.
    pub(crate) fn update(&mut self, now: Nanos, raft: &Raft, out: &mut Outbox) {
        if !self.live.is_empty() {
            let current = raft.term();
            self.fail_forwarded(Reason::LeaderChanged, out, |_, term| term != current);
            while let Some((index, id)) = self
                .done
                .first()
                .copied()
                .filter(|first| first.0 <= raft.commit())
            {
                self.finish(id, Ok(index), out);
            }
        }
        if self.retry_at.is_none() && raft.leader().is_some() {
            self.route_waiting(raft, out);
        }
        self.report(now, raft, out);
        self.raise_level(now, raft, out);
    }

    fn route_waiting(&mut self, raft: &Raft, out: &mut Outbox) {
        let waiting = |(_, p): &(&u64, &Pending)| p.state == State::Waiting;
        let ids: Vec<u64> = self.live.iter().filter(waiting).map(|(id, _)| *id).collect();
        for id in ids {
            self.route(raft, id, out);
        }
    }

    fn raise_level(&mut self, now: Nanos, raft: &Raft, out: &mut Outbox) {
        if raft.role() != RoleKind::Leader || self.features <= raft.config().level {
            return;
        }
        if let Some(level) = self.levels.due(now, raft) {
            reached!("node.level.raises");
            self.begin_own(now, Change::RaiseLevel(level), out);
        }
    }

    fn report(&mut self, now: Nanos, raft: &Raft, out: &mut Outbox) {
        let config = raft.config();
        // With the same index and epoch it is still the same configuration.
        let at = (raft.log().epoch(), raft.log().config_index());
        let moved = self.compared_at.replace(at) != Some(at);
        if moved && self.reported.as_ref() != Some(config) {
            if config.level > self.features {
                reached!("node.level.beyond_this_release");
                out.effects.fatal = Some(format!(
                    "the cluster's feature level is {}, but this release supports only level {}: upgrade \
                     this member",
                    config.level, self.features
                ));
            }
            self.levels.review(now, config);
            self.reported = Some(config.clone());
            out.effects.membership = Some(config.clone());
        }
        if !self.removal_reported && raft.is_removed() {
            reached!("node.removed.told");
            self.removal_reported = true;
            out.effects.removed = true;
        }
    }

    /// Tries waiting changes again, and answers those past their deadline.
    pub(crate) fn expire(&mut self, now: Nanos, raft: &Raft, out: &mut Outbox) {
        let due: Vec<u64> = self
            .live
            .iter()
            .filter(|(_, pending)| pending.deadline <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let pending = &self.live[&id];
            let why = match pending.state {
                State::Waiting => ChangeError::NotDone(pending.why),
                State::InCore | State::Forwarded { .. } | State::Done(_) => {
                    ChangeError::Unknown(Reason::Timeout)
                }
            };
            reached!("node.change.expired", matches!(why, ChangeError::Unknown(_)));
            reached!(
                "node.change.expired_waiting",
                !matches!(why, ChangeError::Unknown(_))
            );
            self.finish(id, Err(why), out);
        }
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.route_waiting(raft, out);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let deadlines = self.live.values().map(|pending| pending.deadline);
        deadlines.chain(self.retry_at).min()
    }
}
