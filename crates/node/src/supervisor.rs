//! The life cycle of a member, without I/O. `docs/internals/life-cycle.md` draws its states.
//!
//! Before each start, the runner in `quorate::rejoin` inspects the data directory and creates a [`Supervisor`]. It then
//! surveys the peers and carries out the resulting [`Action`], until one starts the node or ends the process. While the
//! node runs, [`Running`] judges the surveys. When it has ended, [`Cause::is_retried`] says whether to begin again.

mod cause;
mod fork;
mod remedy;
mod running;
mod wording;

use quorate_base::{LogId, NodeId};

use crate::rejoin::{
    Applicant, Data, Denial, Obstacle, Reply, Step, View, describe, is_successor, newer_log, place_of,
    should_recover,
};

pub use cause::Cause;
pub use remedy::Remedy;
pub use running::{Running, successor_mark};
pub use wording::{Advice, Fault, REPLACED, Wording, describe as describe_cause};

/// An operator's request to recover a cluster from one member, which all members are given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The name of that member.
    pub source: String,
    /// The cluster to recover.
    pub cluster: u64,
}

/// What the log of a recovery's source says.
#[derive(Clone, Debug)]
pub struct Source {
    /// What it would tell its peers.
    pub view: View,
    /// False if its data was rejected.
    pub can_start: bool,
}

/// What the runner does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Start the node as configured.
    Start,
    /// Tell the other initial members that all are empty, and start the node.
    Bootstrap,
    /// Move any data aside, and start with this ID in the cluster of the reply with this index.
    Join(usize, NodeId),
    /// Ask the leader, which gave the reply with this index, for an ID to join with.
    Rejoin(usize),
    /// Make the directory that of a new cluster, and inspect it again.
    Recover,
    /// Report that the requested recovery is unnecessary, and survey again.
    DeclineRecovery,
    /// Add the members that the log lists to the peers, and survey again.
    ReadLog,
    /// Find out whether a recovery would accept the directory. If not, stop announcing its log.
    Verify,
    /// Record that the directory's cluster has a successor, and inspect it again.
    Retire,
    /// Survey again after a pause.
    Wait(Cause),
    /// End the process.
    Refuse(Cause),
}

/// Decides how a member starts.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Supervisor {
    /// The directory and the settings, as the peers are told.
    pub applicant: Applicant,
    /// The members that the settings list.
    pub names: Vec<(NodeId, String)>,
    /// Why the data is unusable.
    pub loss: Option<Cause>,
    /// The operator's request.
    pub request: Option<Request>,
    /// Set while this member may carry out the request.
    pub source: Option<Source>,
    /// [`Action::Verify`] is possible, and has not been carried out.
    pub can_verify: bool,
    has_read_log: bool,
    /// See [`Supervisor::defers_to_rival`].
    deferrals: Option<u32>,
}

impl Supervisor {
    fn is_automatic(&self) -> bool {
        self.applicant.limit.is_some()
    }

    /// Whether the node starts without a survey.
    pub fn starts_at_once(&self, has_peers: bool) -> bool {
        self.applicant.data == Data::Intact && self.source.is_none() && !(self.is_automatic() && has_peers)
    }

    /// Whether a member's reply counts. `visitor` is its address if only its own connection has made that known.
    pub fn heeds(&self, view: &View, visitor: Option<&str>) -> bool {
        if view.cluster == self.applicant.cluster {
            // A cluster that has a successor may still have a leader for a moment.
            return self.loss != Some(Cause::Superseded);
        }
        visitor.is_none_or(|address| !self.is_copy(view, address))
    }

    /// Whether a recovered cluster's only voter runs elsewhere than its original. Such a copy, made for a test, connects to
    /// the real members and has places for them. Only an operator's request says that the member has moved instead.
    fn is_copy(&self, view: &View, address: &str) -> bool {
        let name = describe(&view.config, view.member).name;
        let is_requested = |it: &Request| it.source == name && is_successor(&view.config, it.cluster);
        let is_listed_elsewhere =
            |(id, listed): &(NodeId, String)| *id == view.member || (*listed == name && !name.is_empty());
        let is_displaced = self.names.iter().any(is_listed_elsewhere)
            || place_of(&view.config, &[address.to_owned()]) != Ok(view.member);
        view.config.voters.len() == 1 && is_displaced && !self.request.as_ref().is_some_and(is_requested)
    }

    /// Where the original would run if this source of a recovery were a clone: at those of its addresses in the log
    /// that are not `configured`.
    pub fn former_addresses(&self, configured: &[String]) -> Vec<String> {
        let logged = self
            .source
            .iter()
            .flat_map(|it| describe(&it.view.config, it.view.member).addresses);
        logged.filter(|address| !configured.contains(address)).collect()
    }

    /// Whether a reply from such an address shows another process that can carry out the recovery, or has done so.
    pub fn is_original(&self, reply: &Reply) -> bool {
        let own = &self.applicant;
        match reply {
            Reply::Waiting(other) => {
                (other.cluster, other.former) == (own.cluster, own.former)
                    && other.nonce != own.nonce
                    && other.last >= own.last
            }
            Reply::Member(view) => is_successor(&view.config, own.cluster),
            _ => false,
        }
    }

    /// Whether a survey need not wait for further replies after this one.
    pub fn ends_survey(&self, view: &View) -> bool {
        view.leads
            && (self.applicant.data != Data::Intact
                || (view.cluster == self.applicant.cluster && !self.is_stranger(view)))
    }

    fn is_stranger(&self, view: &View) -> bool {
        view.cluster == self.applicant.cluster
            && self.applicant.history.relation_to(&view.history).is_conflict()
    }

    /// Decides from the replies to one survey.
    pub fn decide(&mut self, replies: &[Reply]) -> Action {
        let data = self.applicant.data;
        assert_eq!(
            self.loss.is_some(),
            data == Data::Unusable,
            "unusable data has a cause"
        );
        let action = self.choose(replies);
        match action {
            Action::Start => assert_ne!(
                data,
                Data::Unusable,
                "a member that may have forgotten a vote never starts"
            ),
            Action::Bootstrap => assert_eq!(data, Data::Empty, "only empty members bootstrap"),
            Action::Join(_, id) => {
                assert_ne!(Some(id), self.applicant.former, "an ID never outlives its data")
            }
            Action::Recover => assert!(self.request.is_some(), "only an operator asks for a recovery"),
            Action::Rejoin(_) | Action::Wait(_) => {
                assert!(self.is_automatic(), "a manual member leaves that to the operator")
            }
            _ => {}
        }
        action
    }

    /// Decides after the leader has denied a request for an ID.
    pub fn denied(&self, denial: Denial) -> Action {
        self.blocked(Obstacle::Denied(denial), &[])
    }

    fn choose(&mut self, replies: &[Reply]) -> Action {
        // A cluster with the same IDs and another history must not make a recovery seem unnecessary.
        let mut related = replies.to_vec();
        related.retain(|reply| !reply.view().is_some_and(|view| self.is_stranger(view)));
        // This comes first, since the others give up the recovery once its source runs.
        if let Some(source) = &self.source {
            let action = source.decide(&related);
            self.source.take_if(|_| action == Action::DeclineRecovery);
            if let Action::Wait(cause @ Cause::NewerLog { .. }) = action {
                related.push(Reply::Waiting(self.applicant.clone()));
                return Action::Wait(fork::find(&related).unwrap_or(cause));
            }
            return action;
        }
        if self.loss == Some(Cause::Superseded) && !self.is_automatic() {
            return Action::Refuse(Cause::Superseded);
        }
        match self.applicant.next_step(replies) {
            Step::Start if self.defers_to_rival(replies) => Action::Wait(Cause::AwaitsSource),
            Step::Start => self.start(&related),
            // The data may be at a member that is not an initial one.
            Step::Bootstrap | Step::Wait(Obstacle::Unconfirmed(_)) if self.request.is_some() => {
                Action::Wait(Cause::AwaitsSource)
            }
            Step::Bootstrap => Action::Bootstrap,
            Step::Join(at, id) => Action::Join(at, id),
            Step::Ask(at) => Action::Rejoin(at),
            // If it only waited, a restart while the successor is down would resume the former cluster.
            Step::Wait(_) if self.meets_successor(replies) => Action::Retire,
            Step::Wait(obstacle) => self.blocked(obstacle, replies),
        }
    }

    /// Whether to wait for the named source, which is about to start with another recovery of the same cluster. Whichever
    /// starts second joins the first, but two that both run are strangers. They may name each other, so the wait is
    /// limited to a number of surveys, which differs between them.
    fn defers_to_rival(&mut self, replies: &[Reply]) -> bool {
        let own = &self.applicant;
        if let Some(request) = self.request.as_ref().filter(|it| it.cluster != own.cluster)
            && let Some(rival) = waiting(replies).find(|it| it.name == request.source)
            && ![own.cluster, request.cluster].contains(&rival.cluster)
            && (own.data, rival.data) == (Data::Intact, Data::Intact)
            && self.is_automatic()
        {
            self.deferrals
                .get_or_insert(if own.cluster < rival.cluster { 4 } else { 12 });
        }
        let left = self.deferrals;
        self.deferrals = left.map(|it| it.saturating_sub(1));
        left > Some(0)
    }

    fn meets_successor(&self, replies: &[Reply]) -> bool {
        let own = &self.applicant;
        let mark = successor_mark(own.cluster, own.history.id());
        own.data == Data::Intact
            && replies
                .iter()
                .filter_map(Reply::view)
                .any(|view| view.config.removed.contains(&mark))
    }

    /// Nothing in the replies keeps the member from starting, but a recovery may.
    fn start(&mut self, replies: &[Reply]) -> Action {
        let own = &self.applicant;
        // The cluster may have been recovered from a member that was added later, and that only the log knows.
        // Reading it takes time, and is not needed while the cluster has a leader.
        let is_own_leader = |view: &View| view.leads && view.cluster == own.cluster;
        if !self.has_read_log && !replies.iter().filter_map(Reply::view).any(is_own_leader) {
            self.has_read_log = true;
            return Action::ReadLog;
        }
        let holds_back =
            |it: &&Request| own.awaits_recovery && own.holds_back_for(&it.source, it.cluster, replies);
        let Some(request) = self.request.as_ref().filter(holds_back) else {
            return Action::Start;
        };
        match waiting(replies).find(|other| other.name == request.source) {
            // It has nothing to recover from.
            Some(source) if source.last == LogId::ZERO && source.data != Data::Intact => {
                self.blocked(Obstacle::NoLeader, replies)
            }
            // It defers to a newer log, which is of no use beside a damaged state.
            Some(source) if source.last < own.last && self.can_verify => {
                self.can_verify = false;
                Action::Verify
            }
            _ => Action::Wait(Cause::AwaitsSource),
        }
    }

    fn blocked(&self, obstacle: Obstacle, replies: &[Reply]) -> Action {
        let waits = self.applicant.waits_out(&obstacle);
        let own = &self.applicant;
        let differs = |reply: &Reply| match reply {
            Reply::Waiting(other) => (other.cluster, &other.founders) != (own.cluster, &own.founders),
            Reply::Member(view) => (view.cluster, &view.config.voters) != (own.cluster, &own.founders),
            _ => false,
        };
        // Only a cluster can have given that member its ID, so there is none to bootstrap.
        let has_joined = |view: &View| view.config.voters.is_empty() && !own.founders.contains(&view.member);
        let outage = || fork::explain_outage(&[replies, &[Reply::Waiting(own.clone())]].concat());
        let cause = match obstacle {
            Obstacle::Unconfirmed(_) if replies.iter().filter_map(Reply::view).any(has_joined) => outage(),
            Obstacle::Unconfirmed(_) if replies.iter().any(differs) => Cause::SettingsDiffer,
            Obstacle::Unconfirmed(missing) => Cause::Unconfirmed(missing),
            Obstacle::NoLeader => outage(),
            Obstacle::NotReplaced => Cause::NotReplaced,
            Obstacle::Removed => Cause::Removed,
            Obstacle::Denied(denial) => Cause::Denied(denial),
            Obstacle::OtherHistory(relation) => Cause::OtherHistory(relation),
        };
        if waits {
            Action::Wait(cause)
        } else {
            Action::Refuse(cause)
        }
    }
}

impl Source {
    /// Whether to recover, to decline or to wait.
    pub fn decide(&self, replies: &[Reply]) -> Action {
        match should_recover(&self.view, self.can_start, replies) {
            Some(true) => Action::Recover,
            Some(false) => Action::DeclineRecovery,
            None => Action::Wait(match newer_log(&self.view, replies) {
                Some(other) => Cause::NewerLog {
                    name: other.name.clone(),
                    cluster: other.cluster,
                },
                None => Cause::AwaitsOthers,
            }),
        }
    }
}

fn waiting(replies: &[Reply]) -> impl Iterator<Item = &Applicant> {
    replies.iter().filter_map(|reply| match reply {
        Reply::Waiting(applicant) => Some(applicant),
        _ => None,
    })
}
