//! Keeps leadership from returning again and again to a member of high priority that cannot keep it.
//!
//! Such a member may look healthy as a follower, for example if only its large packets are lost. Every member
//! therefore notes who has led only briefly, and does not prefer that member during a pause. The pause doubles until
//! the member has led for a while. All members see the same leaders, so this needs no message.

use std::collections::BTreeMap;

use quorate_base::{Backoff, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::Raft;

use crate::event::Nanos;

// All in election timeouts.
/// A member that has led for this long is stable.
const STABLE: Nanos = 300;
/// The first pause and the longest.
const PAUSES: (Nanos, Nanos) = (8, 1024);

/// See the module.
#[derive(Debug)]
pub(crate) struct UnstableLeaders {
    election: Nanos,
    /// The last leader that this member has seen, until its term is known to have ended.
    tenure: Option<Tenure>,
    /// For each voter whose last tenure was short: the end of its pause, and the next pauses.
    pauses: BTreeMap<NodeId, (Nanos, Backoff<Nanos>)>,
}

#[derive(Clone, Copy, Debug)]
struct Tenure {
    leader: NodeId,
    term: Term,
    since: Nanos,
}

impl UnstableLeaders {
    pub(crate) fn new(election: Nanos) -> UnstableLeaders {
        UnstableLeaders {
            election,
            tenure: None,
            pauses: BTreeMap::new(),
        }
    }

    /// Notes who leads now.
    pub(crate) fn update(&mut self, now: Nanos, raft: &Raft) {
        let (leader, term) = (raft.leader(), raft.term());
        // A follower that knows no leader may only have lost contact. A leader knows when it has stepped down.
        let has_ended = |it: &mut Tenure| it.term != term || (it.leader == raft.id() && leader.is_none());
        if let Some(ended) = self.tenure.take_if(has_ended) {
            self.end(now, ended);
            self.pauses.retain(|id, _| raft.config().is_voter(*id));
        }
        if let (None, Some(leader)) = (self.tenure, leader) {
            self.tenure = Some(Tenure {
                leader,
                term,
                since: now,
            });
        }
    }

    fn end(&mut self, now: Nanos, Tenure { leader, since, .. }: Tenure) {
        let time = |timeouts: Nanos| self.election.saturating_mul(timeouts).min(Nanos::MAX / 2);
        if now - since >= time(STABLE) {
            reached!(
                "node.unstable_leader.has_led_for_a_while",
                self.pauses.contains_key(&leader)
            );
            self.pauses.remove(&leader);
            return;
        }
        let first = (0, Backoff::new(time(PAUSES.0), time(PAUSES.1)));
        let (until, backoff) = self.pauses.entry(leader).or_insert(first);
        *until = now.saturating_add(backoff.advance());
    }

    /// Whether this member is not to be preferred now.
    pub(crate) fn is_paused(&self, now: Nanos, id: NodeId) -> bool {
        self.pauses.get(&id).is_some_and(|(until, _)| now < *until)
    }
}
