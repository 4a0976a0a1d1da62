//! Leading: replication (§3.5), commitment (§3.6.2), check-quorum (§6.2) and confirmation rounds for reads
//! (§6.4). Membership changes are in [`membership`](super::membership), handing over is in
//! [`transfer`](super::transfer).

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, LogId, NodeId};
use quorate_marks::reached;

use crate::config::Membership;
use crate::core::Core;
use crate::effects::{Arm, Outgoing, Placed, Refused, Timer};
use crate::fast_election;
use crate::message::{Body, Round};
use crate::note::{NoteKind, StepDown};
use crate::progress::{Pace, Progress};
use crate::quorum;
use crate::read::{ReadQueue, Reader};
use crate::role::Next;
use crate::role::membership::Changing;
use crate::role::transfer::Handover;

/// The size of a no-op for flow control: about that of an encoded entry without payload.
pub const NOOP_SIZE: u32 = 17;

/// The leader of the current term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// Every other member, and those that left lately.
    pub peers: BTreeMap<NodeId, Progress>,
    /// The last confirmation round that has begun.
    round: Round,
    /// The last round that was reported as confirmed.
    reported: Round,
    reads: ReadQueue,
    pub(super) handover: Handover,
    pub(super) change: Changing,
    /// The members of this term's [cover](crate::witness::Cover), once it is known to be in the record.
    pub(crate) cover: Option<BTreeSet<NodeId>>,
}

impl Leader {
    /// Takes over and appends a no-op. Entries of earlier terms are never committed by counting replicas,
    /// only along with an entry of this term (§3.6.2, Figure 3.7). The no-op makes that possible at once.
    ///
    /// The members that granted their `votes` count as alive, so that there is a successor for a transfer that is
    /// requested before anyone has responded to the no-op.
    pub fn enter(core: &mut Core, votes: &BTreeMap<NodeId, bool>) -> Leader {
        let next = core.log.last_index().next();
        let members = core.log.config().members();
        let peers = members
            .into_iter()
            .filter(|id| *id != core.id)
            .map(|id| {
                let mut peer = Progress::new(next);
                peer.was_active = votes.get(&id) == Some(&true);
                (id, peer)
            })
            .collect();
        fast_election::stop(core);
        core.arm(Timer::Election, Arm::Off);
        core.arm(Timer::Fresh, Arm::Off);
        core.arm(Timer::Heartbeat, Arm::Set);
        core.arm(Timer::Quorum, Arm::Set);
        core.note(None, NoteKind::Elected);
        let at = core.append(core.term, NOOP_SIZE, None);
        core.out.placed.push(Placed::Noop { at });
        Leader {
            peers,
            round: 0,
            reported: 0,
            reads: ReadQueue::default(),
            handover: Handover::default(),
            change: Changing::new(at.index),
            cover: None,
        }
    }

    /// The role ends. Reads are refused; the next leader may be asked again.
    pub fn leave(mut self, core: &mut Core) {
        for timer in [Timer::Heartbeat, Timer::Quorum, Timer::Transfer] {
            core.arm(timer, Arm::Off);
        }
        self.change.abandon(core);
        for reader in self.reads.drain() {
            reached!("raft.read.dropped_with_leadership");
            if let Reader::Local(token) = reader {
                core.out.reads.push((token, Err(Refused::NotLeader(None))));
            }
        }
    }

    /// A client's command.
    pub fn on_propose(&mut self, core: &mut Core, token: u64, size: u32) {
        let waiting = core.log.bytes_between(core.commit, core.log.last_index());
        let refused = if self.handover.is_under_way() {
            Some(Refused::Transferring)
        } else if waiting > 0 && waiting + u64::from(size) > core.limits.max_uncommitted_bytes {
            Some(Refused::Busy)
        } else {
            None
        };
        reached!(
            "raft.propose.transferring",
            matches!(refused, Some(Refused::Transferring))
        );
        reached!("raft.propose.busy", matches!(refused, Some(Refused::Busy)));
        match refused {
            Some(why) => core.out.refused.push((token, why)),
            None => {
                let at = core.append(core.term, size, None);
                core.out.placed.push(Placed::Proposal { token, at });
            }
        }
    }

    /// A read of a client of this node, or a follower's batch of reads.
    ///
    /// A follower's request shows that the follower was in this term after its reads began, and this node still
    /// is. If the two are a quorum, no later leader can have committed anything before those reads began. That
    /// is all that a round would show.
    pub fn on_read(&mut self, core: &mut Core, reader: Reader) {
        if let (Reader::Peer(from, id), Some(index)) = (reader, core.own_term_commit())
            && quorum::has_quorum(core.log.config(), |voter| voter == core.id || voter == from)
        {
            reached!("raft.read.confirmed_by_request");
            return core.send_now(from, Body::ReadIndexResponse { id, index });
        }
        self.reads.push(reader, core.own_term_commit(), self.round);
    }

    /// A peer holds everything up to `upto` durably.
    pub fn on_appended(&mut self, core: &mut Core, from: NodeId, upto: Index) {
        let Some(peer) = self.peers.get_mut(&from) else {
            reached!("raft.ack.of_stranger");
            return;
        };
        if upto > core.log.last_index() {
            reached!("raft.ack.beyond_log");
            return; // No correct peer says so.
        }
        let news = peer.acknowledge(upto);
        if matches!(peer.pace, Pace::Snapshot) && peer.matched >= core.log.base().last.index {
            reached!("raft.ack.ends_snapshot");
            peer.probe(peer.matched.next(), false);
        }
        if news {
            self.advance_commit(core);
        }
    }

    /// A peer's log does not match at `prev`; `hint` is the last place where it may (§3.5).
    pub fn on_conflict(&mut self, core: &Core, from: NodeId, prev: Index, hint: LogId) {
        let Some(peer) = self.peers.get_mut(&from) else {
            reached!("raft.conflict.of_stranger");
            return;
        };
        let current = match &peer.pace {
            Pace::Probe { .. } => prev == peer.next.prev(),
            Pace::Replicate { .. } => prev > peer.matched,
            Pace::Snapshot => false,
        };
        reached!("raft.conflict.outdated", !current);
        if current {
            // If no entry that the log still has may agree, the logs part before the base, and the peer needs
            // a snapshot.
            let before_base = core.log.base().last.index.prev();
            let agrees = core
                .log
                .last_at_or_below(hint.index, hint.term)
                .map_or(hint.index.min(before_base), |id| id.index);
            // Below its match the peer has lost entries that it had acknowledged, which no correct disk does.
            // Then the leader asks again at each heartbeat, not as fast as the network allows.
            reached!("raft.conflict.below_match", agrees < peer.matched);
            reached!("raft.conflict.before_base", agrees <= before_base);
            reached!("raft.conflict.skips_a_term", agrees < hint.index);
            peer.probe(agrees.next(), agrees < peer.matched);
        }
    }

    /// A peer confirms that this node still led when `round` began. It also says how far its log is verified
    /// and durable.
    pub fn on_heartbeat_response(
        &mut self,
        core: &mut Core,
        from: NodeId,
        round: Round,
        verified: Index,
        matched: Index,
    ) {
        let begun = self.round;
        reached!("raft.round.not_begun", round > begun);
        let Some(peer) = self.peers.get_mut(&from).filter(|_| round <= begun) else {
            return;
        };
        peer.round = peer.round.max(round);
        let replicating = matches!(peer.pace, Pace::Replicate { .. });
        reached!(
            "raft.round.before_last_append",
            round <= peer.sent_in && replicating
        );
        if round > peer.sent_in {
            // The heartbeat left after the last Append, so the answer tells whether that Append arrived.
            match &mut peer.pace {
                Pace::Probe { waiting } => *waiting = false,
                Pace::Replicate { .. } if verified < peer.next.prev() => {
                    reached!("raft.round.shows_loss");
                    peer.probe(verified.next(), false);
                }
                Pace::Replicate { .. } | Pace::Snapshot => {}
            }
        }
        if replicating && matched > peer.matched {
            reached!("raft.round.carries_lost_ack");
            self.on_appended(core, from, matched);
        }
    }

    /// A message of the current term. The peer is alive and follows.
    pub fn on_contact(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.active = true;
        }
    }

    /// A peer can be reached (again). The leader contacts it without waiting for the next heartbeat, so that
    /// the peer learns who leads and says what it lacks.
    pub fn on_reachable(&mut self, core: &mut Core, to: NodeId) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        if let Pace::Probe { waiting } = &mut peer.pace {
            reached!("raft.reachable.probed_at_once");
            *waiting = false;
            return;
        }
        let (commit, round) = (core.commit.min(peer.matched), self.round);
        peer.told_commit = peer.told_commit.max(commit);
        core.send_now(to, Body::Heartbeat { commit, round });
    }

    /// The driver did not send an Append from `first` on.
    pub fn on_not_sent(&mut self, to: NodeId, first: Index) {
        if let Some(peer) = self
            .peers
            .get_mut(&to)
            .filter(|peer| !matches!(peer.pace, Pace::Snapshot))
        {
            reached!("raft.not_sent.goes_back", first < peer.next);
            peer.probe(first.min(peer.next), true);
        } else {
            reached!("raft.not_sent.to_nobody");
        }
    }

    /// A snapshot to `to` is installed up to `last`, or was given up.
    pub fn on_snapshot_sent(&mut self, core: &mut Core, to: NodeId, last: Option<LogId>) {
        if let Some(peer) = self
            .peers
            .get_mut(&to)
            .filter(|peer| matches!(peer.pace, Pace::Snapshot))
        {
            match last {
                Some(last) => peer.probe(last.index.next(), false),
                None => {
                    peer.probe(peer.matched.next(), true);
                    core.note(Some(to), NoteKind::SnapshotFailed);
                }
            }
            reached!("raft.snapshot.given_up", last.is_none());
            peer.sent_in = self.round;
        } else {
            reached!("raft.snapshot.sent_to_nobody");
        }
    }

    /// The heartbeat, check-quorum or transfer timer ran out.
    pub fn on_timer(&mut self, core: &mut Core, timer: Timer) -> Option<Next> {
        match timer {
            Timer::Heartbeat => {
                self.begin_round(core);
                core.arm(Timer::Heartbeat, Arm::Set);
            }
            Timer::Quorum => {
                let alive = |id| id == core.id || self.peers.get(&id).is_some_and(|peer| peer.active);
                if self.reached(core.log.config(), |id| u64::from(alive(id))) == 0 {
                    reached!("raft.quorum.lost");
                    core.note(None, NoteKind::SteppedDown(StepDown::QuorumLost));
                    return Some(Next::Follower {
                        term: core.term,
                        leader: None,
                    });
                }
                for peer in self.peers.values_mut() {
                    peer.was_active = std::mem::take(&mut peer.active);
                }
                self.tick_membership(core);
                self.prefer_others(core);
                core.arm(Timer::Quorum, Arm::Set);
            }
            Timer::Transfer => return self.give_up_transfer(core),
            Timer::Election | Timer::Fresh | Timer::Read | Timer::FastElection => {}
        }
        None
    }

    /// The largest value that a quorum has reached. Under a cover, the witness has what all members of the cover have.
    pub(super) fn reached(&self, config: &Membership, value: impl Fn(NodeId) -> u64) -> u64 {
        let witness = self.cover.iter().flatten().map(|id| value(*id)).min();
        quorum::reached_with_witness(config, value, witness.unwrap_or(0))
    }

    /// A member durably has this leader's log up to here. The leader counts itself like the others, only for what its
    /// own disk has.
    pub fn held(&self, core: &Core, id: NodeId) -> Index {
        if id == core.id {
            core.durability.durable()
        } else {
            self.peers.get(&id).map_or(Index::ZERO, |p| p.matched)
        }
    }

    /// Commits what a quorum holds durably, if it is of this term (§3.6.2).
    pub fn advance_commit(&mut self, core: &mut Core) {
        let index = Index(self.reached(core.log.config(), |id| self.held(core, id).0));
        reached!(
            "raft.commit.not_of_own_term",
            index > core.commit && core.log.term_at(index) != Some(core.term)
        );
        if index > core.commit && core.log.term_at(index) == Some(core.term) {
            reached!("raft.commit.without_own_disk", core.durability.durable() < index);
            core.commit_to(index);
            self.reads.commit_known(index, self.round);
        }
    }

    fn begin_round(&mut self, core: &mut Core) {
        self.round += 1;
        core.out.round_begun = Some(self.round);
        for (id, peer) in &mut self.peers {
            let commit = core.commit.min(peer.matched);
            peer.told_commit = peer.told_commit.max(commit);
            core.send_now(
                *id,
                Body::Heartbeat {
                    commit,
                    round: self.round,
                },
            );
        }
    }

    /// The last round that a quorum has answered.
    fn confirmed(&self, core: &Core) -> Round {
        let answered = |id| {
            if id == core.id {
                self.round
            } else {
                self.peers.get(&id).map_or(0, |p| p.round)
            }
        };
        self.reached(core.log.config(), answered)
    }

    /// Sends what has gathered since the effects were last taken, in batches.
    pub fn flush(&mut self, core: &mut Core) -> Option<Next> {
        self.flush_membership(core);
        self.flush_reads(core);
        for (id, peer) in &mut self.peers {
            // A former member gets no snapshot. It would only learn that it left.
            let compacted = core.log.term_at(peer.next.prev()).is_none();
            reached!(
                "raft.leaving.not_worth_a_snapshot",
                compacted && self.change.is_leaving(*id)
            );
            if !(compacted && self.change.is_leaving(*id)) {
                send_entries(core, *id, peer, self.round);
            }
            let commit = core.commit.min(peer.matched);
            if commit > peer.told_commit {
                peer.told_commit = commit;
                core.send_now(*id, Body::Commit { index: commit });
            }
        }
        self.flush_transfer(core)
    }

    fn flush_reads(&mut self, core: &mut Core) {
        if self.reads.is_empty() && self.reported == self.round {
            return; // Nobody asks, and what was asked has been answered.
        }
        let mut confirmed = self.confirmed(core);
        if self.reads.wants_round(self.round, confirmed) {
            self.begin_round(core);
            self.reads.round_begun(self.round);
            confirmed = self.confirmed(core); // One that needs nobody else is confirmed already.
        }
        if confirmed > self.reported {
            self.reported = confirmed;
            core.out.round_confirmed = Some(confirmed);
        }
        while let Some((reader, index)) = self.reads.pop(confirmed) {
            match reader {
                Reader::Local(token) => core.out.reads.push((token, Ok(index))),
                Reader::Peer(to, id) => core.send_now(to, Body::ReadIndexResponse { id, index }),
            }
        }
    }

    /// See [`Raft::rename`](crate::Raft::rename).
    #[cfg(feature = "check")]
    pub fn rename(&mut self, names: crate::Names) {
        crate::rename::keys(&mut self.peers, names);
        self.reads.rename(names);
        self.handover.rename(names);
        // Members that are leaving were removed, and removed members keep their names.
    }

    /// See [`Raft::forget_repetitions`](crate::Raft::forget_repetitions).
    #[cfg(feature = "check")]
    pub fn forget_repetitions(&mut self) {
        self.reads.forget_repetitions();
    }

    /// The leader's part of the invariants S7 and S9 (`docs/internals/verification.md` lists them).
    pub fn check(&self, core: &Core) {
        let members = core.log.config().members();
        assert!(
            self.peers
                .keys()
                .all(|id| *id != core.id && (members.contains(id) || self.change.is_leaving(*id))),
            "peers are members, or were until lately"
        );
        assert!(
            members
                .iter()
                .all(|id| *id == core.id || self.peers.contains_key(id)),
            "every member is replicated to"
        );
        self.check_membership(core);
        assert!(
            self.cover.is_none() || core.log.config().witness_id().is_some(),
            "only a witness has a cover"
        );
        assert!(
            core.log.last().term == core.term,
            "a leader's log ends in its own term"
        );
        for peer in self.peers.values() {
            peer.check();
            assert!(
                peer.matched <= core.log.last_index(),
                "nobody matches beyond the leader's log"
            );
            assert!(
                peer.next <= core.log.last_index().next(),
                "nothing beyond the log is sent"
            );
            assert!(peer.round <= self.round, "no round is answered before it began");
        }
    }
}

/// Sends one peer what its pace allows: entries in messages of bounded size, or a snapshot if the entries are
/// gone.
fn send_entries(core: &mut Core, to: NodeId, peer: &mut Progress, round: Round) {
    loop {
        match &peer.pace {
            Pace::Probe { waiting: true } | Pace::Snapshot => return,
            Pace::Probe { waiting: false } => {}
            Pace::Replicate { in_flight, bytes } => {
                let full =
                    in_flight.len() >= core.limits.max_inflight || *bytes >= core.limits.max_inflight_bytes;
                reached!("raft.append.window_full", full);
                if full || peer.next > core.log.last_index() {
                    return;
                }
            }
        }
        let prev = peer.next.prev();
        if core.log.term_at(prev).is_none() {
            reached!("raft.append.needs_snapshot");
            peer.pace = Pace::Snapshot;
            core.note(Some(to), NoteKind::SnapshotBegun { next: peer.next });
            core.out.send.push(Outgoing::Snapshot { to, term: core.term });
            return;
        }
        let last = core.log.last_within(prev, core.limits.max_append_bytes);
        let range = core.log.range(prev, last);
        peer.sent(last, core.log.bytes_between(prev, last), round);
        peer.told_commit = peer.told_commit.max(core.commit.min(last));
        core.out.send.push(Outgoing::Append {
            to,
            term: core.term,
            range,
            commit: core.commit,
        });
    }
}
