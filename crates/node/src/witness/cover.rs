//! The life of a leader's cover: when it may be written, and when it ends by a new term or by a resignation.

use quorate_base::{Backoff, Index, Term};
use quorate_marks::reached;
use quorate_raft::quorum::has_quorum;
use quorate_raft::{Raft, RoleKind, StepDown, WriteId};

use super::client::Context;
use super::reach::Reach;
use crate::event::Nanos;

// These periods are in election timeouts.
/// How long a majority must have kept up before a cover ends: at first, and at most if the link keeps failing. Meanwhile
/// the loss of the leader would stop the cluster.
const HOLD: (Nanos, Nanos) = (1, 4);
/// The hold starts over once a term has lasted this long.
const STABLE: Nanos = 128;
/// A disk hangs if it has not answered for this long, and for this many times its usual latency.
const HUNG: Nanos = 3;

/// See the module.
#[derive(Debug)]
pub(super) struct Covering {
    election: Nanos,
    /// The first log write since this leader has only half of the voters. The cover waits for it, so that a leader
    /// without a disk does not lock the other half out.
    pub probe: Option<WriteId>,
    /// The end of the log at that time. The other half has nothing beyond it, unless it has returned.
    sent_through: Index,
    /// The last term in which this node has sent a cover, which may have been written whatever the reply was.
    pub sent_in: Term,
    hold: Backoff<Nanos>,
    /// When the term is renewed if the majority keeps up, and when that last happened.
    pub renew_at: Option<Nanos>,
    renewed_at: Nanos,
    /// Set from a resignation until the next write has succeeded.
    pub resignation: Option<Resignation>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Resignation {
    /// The other half may have all committed entries. Otherwise the cover stays, and tells where those are.
    pub opens_cover: bool,
}

impl Covering {
    pub fn new(election: Nanos) -> Covering {
        Covering {
            election,
            probe: None,
            sent_through: Index::ZERO,
            sent_in: Term::ZERO,
            hold: Backoff::new(HOLD.0 * election, HOLD.1 * election),
            renew_at: None,
            renewed_at: 0,
            resignation: None,
        }
    }

    /// Whether this node leads, and the record may have its cover. With an odd number of voters that has no effect.
    pub fn may_be_in_force(&self, raft: &Raft) -> bool {
        let may_be_written = self.sent_in == raft.term() || raft.cover().is_some();
        raft.role() == RoleKind::Leader && may_be_written && raft.config().voters.len().is_multiple_of(2)
    }

    /// A restart says nothing about the link.
    pub fn peer_has_exited(&mut self) {
        self.hold.reset();
    }

    pub fn update(&mut self, cx: &mut Context, reach: &Reach) {
        if cx.raft.leader().is_some() {
            self.resignation = None;
        }
        // A copy may find its original only after it has taken over.
        if !cx.is_registered && self.may_be_in_force(cx.raft) {
            self.resign(cx.raft, StepDown::QuorumLost);
        }
        self.renew(cx, reach);
        let leads_half = reach.leads_half(cx.now, cx.raft);
        // Another member of the cover has failed, perhaps before the cover was written.
        if self.may_be_in_force(cx.raft)
            && !leads_half
            && !reach.leads_majority(cx.now, cx.raft)
            && self.may_open(cx.raft)
        {
            self.resign(cx.raft, StepDown::QuorumLost);
        }
        let limit = HUNG * self.election.max(cx.writes.usual());
        let hangs = cx
            .writes
            .unanswered()
            .is_some_and(|(_, since)| cx.now >= since + limit);
        // The only member with all committed entries would need the store to lead again.
        let has_successor = || cx.raft.cover().is_none_or(|it| it.len() > 1) || self.may_open(cx.raft);
        if leads_half && hangs && has_successor() {
            self.resign(cx.raft, StepDown::DiskStalled);
            self.probe = None;
        } else if !leads_half || !cx.is_fit || cx.raft.cover().is_some() {
            self.probe = None;
        } else if self.probe.is_none() {
            (self.probe, self.sent_through) = (Some(cx.writes.next_id()), cx.raft.last().index);
        }
    }

    fn may_open(&self, raft: &Raft) -> bool {
        let is_outside =
            |id| raft.config().is_voter(id) && raft.cover().is_none_or(|cover| !cover.contains(&id));
        self.sent_through >= raft.commit()
            || raft
                .peers()
                .any(|(id, peer)| is_outside(id) && peer.matched >= raft.commit())
    }

    pub fn resign(&mut self, raft: &mut Raft, why: StepDown) {
        if self.may_be_in_force(raft) {
            let opens_cover = self.may_open(raft);
            self.resignation = Some(Resignation { opens_cover });
        }
        raft.resign(why);
    }

    /// Begins a new term once this term's cover is no longer needed, or no longer helps.
    fn renew(&mut self, cx: &mut Context, reach: &Reach) {
        let (now, raft) = (cx.now, &*cx.raft);
        if !self.may_be_in_force(raft) {
            self.renew_at = None;
            return;
        }
        let is_whole = has_quorum(raft.config(), |id| reach.is_within(now, id, self.election));
        if now >= self.renewed_at + STABLE * self.election {
            self.hold.reset();
        }
        self.renew_at = is_whole.then(|| self.renew_at.unwrap_or(now + self.hold.peek()));
        // A term has only one cover, so another half needs another term.
        let has_other_half = raft.cover().is_some_and(|cover| {
            cover.iter().any(|id| !reach.keeps_up(now, *id)) && reach.leads_half(now, raft)
        });
        if has_other_half || self.renew_at.is_some_and(|at| at <= now) {
            reached!("node.witness.another_half", has_other_half);
            cx.raft.renew_term();
            if cx.raft.role() != RoleKind::Leader {
                self.hold.advance();
                (self.renew_at, self.renewed_at) = (None, now);
            }
        }
    }
}
