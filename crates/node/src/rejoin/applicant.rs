//! The applicant's decision after a survey.

use std::collections::BTreeSet;

use quorate_base::NodeId;
use quorate_marks::reached;

use super::ids::describe;
use super::{Applicant, Data, Denial, Outage, Reply, View, is_successor, place_of};
use crate::history::Relation;

/// What an applicant does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Start the node as configured.
    Start,
    /// Every initial member is empty. Tell those that wait, and start the node as configured.
    Bootstrap,
    /// Ask the leader, which gave the reply with this index, for an ID.
    Ask(usize),
    /// Join with this ID, in the cluster of the reply with this index.
    Join(usize, NodeId),
    /// The applicant must not start.
    Wait(Obstacle),
}

/// Why an applicant must not start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// These initial members have not confirmed that they are empty.
    Unconfirmed(BTreeSet<NodeId>),
    /// No leader has replied.
    NoLeader,
    /// The member has run before, and neither the applicant's settings nor the leader's release replace it.
    NotReplaced,
    /// An operator has removed the member.
    Removed,
    /// The leader refuses, or would.
    Denied(Denial),
    /// The members in reach have the applicant's cluster ID, but a history that conflicts with its data's.
    OtherHistory(Relation),
}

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

impl Applicant {
    /// Decides from the replies to one survey.
    pub fn next_step(&self, replies: &[Reply]) -> Step {
        if self.data == Data::Intact && !self.is_superseded(replies) {
            return Step::Start;
        }
        let mut views = established(replies);
        // A stranger must not cause this data to be displaced.
        let conflict = views.iter().find_map(|(_, view)| self.conflict_with(view));
        views.retain(|(_, view)| self.conflict_with(view).is_none());
        if let Some(relation) = conflict.filter(|_| !views.iter().any(|(_, view)| view.leads)) {
            reached!("node.rejoin.other_history");
            return Step::Wait(Obstacle::OtherHistory(relation));
        }
        if self.limit.is_none() {
            return self.without_replacement(&views);
        }
        if views.is_empty() {
            return self.bootstrap(replies);
        }
        let leaders = views.iter().filter(|(_, view)| view.leads);
        if let Some((at, _)) = leaders.max_by_key(|(_, view)| view.last) {
            return Step::Ask(*at);
        }
        // A member of an earlier release does not say whether it leads, and replaces nobody.
        if views.iter().any(|(_, view)| view.is_legacy) {
            return self.take_vacancy(&views).unwrap_or_else(Step::Wait);
        }
        Step::Wait(Obstacle::NoLeader)
    }

    /// Whether to try again after this obstacle. Otherwise the process ends, since it needs an operator or was not asked
    /// to rejoin by itself.
    pub fn waits_out(&self, obstacle: &Obstacle) -> bool {
        self.limit.is_some() && !matches!(obstacle, Obstacle::Denied(Denial::Limit | Denial::Features))
    }

    /// Whether an applicant that could [start](Step::Start) must hold back, because an operator recovers `cluster` from
    /// the member `name`. The request has lapsed if that member or a quorum is running there.
    pub fn holds_back_for(&self, name: &str, cluster: u64, replies: &[Reply]) -> bool {
        let is_named =
            |view: &View| view.cluster == cluster && describe(&view.config, view.member).name == name;
        let is_declined = replies.iter().filter_map(Reply::view).any(is_named);
        self.cluster == cluster && !is_declined && Outage::of(replies).is_some()
    }

    /// A cluster with another ID has another history anyway, and only an operator connects the two.
    fn conflict_with(&self, view: &View) -> Option<Relation> {
        let relation = self.history.relation_to(&view.history);
        (view.cluster == self.cluster && relation.is_conflict()).then_some(relation)
    }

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

    /// The cluster has no member with data in reach.
    fn bootstrap(&self, replies: &[Reply]) -> Step {
        let has_data = |reply: &Reply| matches!(reply, Reply::Waiting(other) if other.data != Data::Empty);
        if self.data != Data::Empty || self.founders.is_empty() || replies.iter().any(has_data) {
            return Step::Wait(Obstacle::NoLeader);
        }
        let mut missing = self.founders.clone();
        missing.remove(&self.id);
        for reply in replies {
            match reply {
                Reply::Waiting(other)
                    if (other.cluster, &other.founders) == (self.cluster, &self.founders) =>
                {
                    missing.remove(&other.id);
                }
                // It has started, and its log is empty. If it knows another directory of this member, then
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
        if missing.is_empty() {
            return Step::Bootstrap;
        }
        reached!("node.rejoin.bootstrap_unconfirmed");
        Step::Wait(Obstacle::Unconfirmed(missing))
    }

    /// The applicant takes a place that an operator has added, and otherwise starts as configured unless that
    /// would bootstrap a second cluster beside its own.
    fn without_replacement(&self, views: &[(usize, &View)]) -> Step {
        let obstacle = match self.take_vacancy(views) {
            Ok(join) => return join,
            Err(obstacle) => obstacle,
        };
        let lists_it = |view: &View| view.cluster == self.cluster && view.config.is_member(self.id);
        let is_related = |view: &View| {
            let mut founders = self.founders.iter();
            founders.any(|id| view.config.is_member(*id) || view.config.removed.contains(id))
        };
        let any = |holds: &dyn Fn(&View) -> bool| views.iter().any(|(_, view)| holds(view));
        // An initial member may start late. If it has run before, its peers reject it.
        if self.data == Data::Empty && (any(&lists_it) || !any(&is_related)) {
            return Step::Start;
        }
        Step::Wait(obstacle)
    }

    /// Joins as a member that was added and has not started.
    fn take_vacancy(&self, views: &[(usize, &View)]) -> Result<Step, Obstacle> {
        let is_removed = |id: &NodeId| views.iter().any(|(_, view)| view.config.removed.contains(id));
        let mut obstacle = match views {
            [] => Obstacle::NoLeader,
            _ if is_removed(&self.former.unwrap_or(self.id)) => Obstacle::Removed,
            _ => Obstacle::Denied(Denial::NotMember),
        };
        // A member that lags may not list the place yet, may still list its former member, or may not know that
        // it has started.
        let mut vacancy = None;
        for (at, view) in views {
            match place_of(&view.config, &self.addresses) {
                Ok(id) if is_removed(&id) => {}
                Ok(id) if view.config.is_voter(id) || view.knows_asker || self.former == Some(id) => {
                    return Err(Obstacle::NotReplaced);
                }
                Ok(id) => vacancy = vacancy.or(Some(Step::Join(*at, id))),
                Err(Denial::NotMember) => {}
                Err(denial) => obstacle = Obstacle::Denied(denial),
            }
        }
        vacancy.ok_or(obstacle)
    }
}
