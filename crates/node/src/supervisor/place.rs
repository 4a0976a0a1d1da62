//! Finds a place for a member that cannot simply start on its data: in a new cluster, or in a running one.

use std::collections::BTreeSet;

use quorate_base::NodeId;
use quorate_marks::reached;

use super::{Action, Cause, Supervisor, fork, successor_mark};
use crate::history::Relation;
use crate::rejoin::{Applicant, Data, Denial, Reply, View, is_successor, place_of};

/// The members that have had a leader, with the indexes of their replies. Members of a cluster that another one
/// was recovered from are left out.
fn established(replies: &[Reply]) -> Vec<(usize, &View)> {
    let views = || {
        let all = replies.iter().enumerate();
        all.filter_map(|(at, reply)| Some((at, reply.view().filter(|view| view.has_served)?)))
    };
    let is_superseded = |view: &View| views().any(|(_, other)| is_successor(&other.config, view.cluster));
    views().filter(|(_, view)| !is_superseded(view)).collect()
}

impl Supervisor {
    /// Decides for a member that has no usable data, or whose cluster has a successor.
    pub(super) fn find_place(&mut self, replies: &[Reply]) -> Action {
        let mut views = established(replies);
        // Members of another history must not cause this member's data to be displaced.
        let conflict = views.iter().find_map(|(_, view)| self.conflict_with(view));
        views.retain(|(_, view)| self.conflict_with(view).is_none());
        if let Some(relation) = conflict.filter(|_| !views.iter().any(|(_, view)| view.leads)) {
            reached!("node.rejoin.other_history");
            return self.blocked_or_retired(Cause::OtherHistory(relation), replies);
        }
        if !self.is_automatic() {
            return self.without_replacement(&views, replies);
        }
        if views.is_empty() {
            return self.bootstrap(replies);
        }
        let leaders = views.iter().filter(|(_, view)| view.leads);
        match leaders.max_by_key(|(_, view)| view.last) {
            Some((at, _)) => Action::Rejoin(*at),
            None => self.blocked_or_retired(self.outage(replies), replies),
        }
    }

    /// A cluster with another ID has another history anyway, and only an operator connects the two.
    pub(super) fn conflict_with(&self, view: &View) -> Option<Relation> {
        let relation = self.applicant.history.relation_to(&view.history);
        (view.cluster == self.applicant.cluster && relation.is_conflict()).then_some(relation)
    }

    /// No member with data has replied. A cluster is bootstrapped only if every initial member is empty.
    fn bootstrap(&self, replies: &[Reply]) -> Action {
        let own = &self.applicant;
        let has_data = |reply: &Reply| matches!(reply, Reply::Waiting(other) if other.data != Data::Empty);
        if own.data != Data::Empty || own.founders.is_empty() || replies.iter().any(has_data) {
            return self.blocked_or_retired(self.outage(replies), replies);
        }
        let missing = own.unconfirmed(replies);
        if !missing.is_empty() {
            reached!("node.rejoin.bootstrap_unconfirmed");
        }
        if self.request.is_some() {
            // The data may be at a member that is not an initial one.
            Action::Wait(Cause::AwaitsSource)
        } else if !missing.is_empty() {
            self.blocked(self.explain_unconfirmed(missing, replies))
        } else if self.visitors.may_still_connect {
            // Members that the settings do not list may have data, and are about to connect.
            Action::Listen
        } else if self.visitors.has_unsurveyed {
            Action::SurveyAgain
        } else if self.visitors.has_unverified {
            Action::Pause
        } else {
            Action::Bootstrap
        }
    }

    fn explain_unconfirmed(&self, missing: BTreeSet<NodeId>, replies: &[Reply]) -> Cause {
        let own = &self.applicant;
        // Only a cluster can have given such a member its ID, so there is none to bootstrap.
        let has_joined = |view: &View| view.config.voters.is_empty() && !own.founders.contains(&view.member);
        let differs = |reply: &Reply| match reply {
            Reply::Waiting(other) => (other.cluster, &other.founders) != (own.cluster, &own.founders),
            Reply::Member(view) => (view.cluster, &view.config.voters) != (own.cluster, &own.founders),
            _ => false,
        };
        if replies.iter().filter_map(Reply::view).any(has_joined) {
            self.outage(replies)
        } else if replies.iter().any(differs) {
            Cause::SettingsDiffer
        } else {
            Cause::Unconfirmed(missing)
        }
    }

    /// A manual member takes a place that an operator has added. Otherwise it starts as configured, unless that would
    /// bootstrap a second cluster beside its own.
    fn without_replacement(&mut self, views: &[(usize, &View)], replies: &[Reply]) -> Action {
        let cause = match self.take_vacancy(views, replies) {
            Ok(join) => return join,
            Err(cause) => cause,
        };
        let own = &self.applicant;
        let lists_it = |view: &View| view.cluster == own.cluster && view.config.is_member(own.id);
        let is_related = |view: &View| {
            let mut founders = own.founders.iter();
            founders.any(|id| view.config.is_member(*id) || view.config.removed.contains(id))
        };
        let any = |holds: &dyn Fn(&View) -> bool| views.iter().any(|(_, view)| holds(view));
        // An initial member may start late. If it has run before, its peers reject it.
        if own.data == Data::Empty && (any(&lists_it) || !any(&is_related)) {
            return self.start(replies);
        }
        self.blocked_or_retired(cause, replies)
    }

    /// Joins as a member that was added and has not started.
    fn take_vacancy(&self, views: &[(usize, &View)], replies: &[Reply]) -> Result<Action, Cause> {
        let own = &self.applicant;
        let is_removed = |id: &NodeId| views.iter().any(|(_, view)| view.config.removed.contains(id));
        let mut cause = match views {
            [] => self.outage(replies),
            _ if is_removed(&own.former.unwrap_or(own.id)) => Cause::Removed,
            _ => Cause::Denied(Denial::NotMember),
        };
        // A member that lags may not list the place yet, may still list its former member, or may not know that
        // it has started.
        let mut vacancy = None;
        for (at, view) in views {
            match place_of(&view.config, &own.addresses) {
                Ok(id) if is_removed(&id) => {}
                Ok(id) if view.config.is_voter(id) || view.knows_asker || own.former == Some(id) => {
                    return Err(Cause::NotReplaced);
                }
                Ok(id) => vacancy = vacancy.or(Some(Action::Join(*at, id))),
                Err(Denial::NotMember) => {}
                Err(denial) => cause = Cause::Denied(denial),
            }
        }
        vacancy.ok_or(cause)
    }

    /// Why the members that have replied, together with this one, have no leader.
    pub(super) fn outage(&self, replies: &[Reply]) -> Cause {
        fork::explain_outage(&[replies, &[Reply::Waiting(self.applicant.clone())]].concat())
    }

    /// A member that has met its cluster's successor records that. If it only waited, a restart while the successor is
    /// down would resume the former cluster.
    fn blocked_or_retired(&self, cause: Cause, replies: &[Reply]) -> Action {
        let own = &self.applicant;
        let mark = successor_mark(own.cluster, own.history.id());
        let is_successor = |view: &View| view.config.removed.contains(&mark);
        if own.data == Data::Intact && replies.iter().filter_map(Reply::view).any(is_successor) {
            Action::Retire
        } else {
            self.blocked(cause)
        }
    }

    /// An automatic member waits, unless only an operator can help. A manual one never waits.
    pub(super) fn blocked(&self, cause: Cause) -> Action {
        if self.is_automatic() && !matches!(cause, Cause::Denied(Denial::Limit | Denial::Features)) {
            Action::Wait(cause)
        } else {
            Action::Refuse(cause)
        }
    }
}

impl Applicant {
    /// Whether an operator has recovered another cluster from the one in this applicant's data, or has added the
    /// applicant to another. A cluster that still has a leader is not abandoned, since it acknowledges writes.
    pub fn is_superseded(&self, replies: &[Reply]) -> bool {
        let views = || replies.iter().filter_map(Reply::view);
        let expects_it = |view: &View| {
            let place = place_of(&view.config, &self.addresses);
            let is_vacant = place.is_ok_and(|id| !view.config.is_voter(id)) && !view.knows_asker;
            view.cluster != self.cluster && is_vacant
        };
        views().any(|view| is_successor(&view.config, self.cluster) || expects_it(view))
            && !views().any(|view| view.cluster == self.cluster && view.leads)
    }

    /// The other initial members whose replies do not show that they are empty.
    fn unconfirmed(&self, replies: &[Reply]) -> BTreeSet<NodeId> {
        let mut missing = self.founders.clone();
        missing.remove(&self.id);
        for reply in replies {
            match reply {
                Reply::Waiting(other)
                    if (other.cluster, &other.founders) == (self.cluster, &self.founders) =>
                {
                    missing.remove(&other.id);
                }
                // The other member has started, and its log is empty. If it knows another directory of this member, then
                // that one may have voted.
                Reply::Member(view)
                    if (view.cluster, &view.config.voters) == (self.cluster, &self.founders)
                        && (!view.knows_asker || self.former.is_some()) =>
                {
                    missing.remove(&view.member);
                }
                _ => {}
            }
        }
        missing
    }
}
