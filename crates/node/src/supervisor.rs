//! The life cycle of a member, without I/O. `docs/internals/life-cycle.md` draws its states.
//!
//! Before each start, the runner in `quorate::rejoin` inspects the data directory and creates a [`Supervisor`]. It then
//! surveys the peers and carries out the resulting [`Action`], until one starts the node or ends the process. While the
//! node runs, [`Running`] judges the surveys. When it has ended, [`Cause::is_retried`] says whether to begin again.
//!
//! | Rule | Where |
//! | --- | --- |
//! | Data of another history is never displaced | `find_place` |
//! | A cluster is bootstrapped only if every initial member is empty | `bootstrap` |
//! | A cluster that has had data does not begin again empty | [`Supervisor::may_start_empty`] |
//! | The loss of a majority is reported, and never repaired | [`Outage`], [`should_recover`] |

mod cause;
mod fork;
mod outage;
mod place;
mod remedy;
mod running;
mod wording;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::{LogId, NodeId};

use crate::rejoin::{Applicant, Data, Denial, Reply, View, describe, is_successor, place_of};

pub use cause::Cause;
pub use outage::{Outage, newer_log, should_recover};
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

/// How long a process waits for members that it does not know to connect. Members retry within 1.5 s.
pub const LISTEN: Duration = Duration::from_secs(2);

/// What a process knows about members that connect to it, which its settings need not list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Visitors {
    /// It has listened for less than [`LISTEN`].
    pub may_still_connect: bool,
    /// One has connected since the survey began.
    pub has_unsurveyed: bool,
    /// One has had a leader, but its certificate does not show that it belongs to this cluster.
    pub has_unverified: bool,
}

/// What the runner does next.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// Wait until a member connects or [`LISTEN`] has passed, and survey again.
    Listen,
    /// Survey again at once.
    SurveyAgain,
    /// Survey again after a pause.
    Pause,
    /// Report the cause, and survey again after a pause.
    Wait(Cause),
    /// End the process.
    Refuse(Cause),
}

/// Decides how a member starts.
#[derive(Clone, Debug, Default)]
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
    /// The runner updates this before each decision.
    pub visitors: Visitors,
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
                || (view.cluster == self.applicant.cluster && self.conflict_with(view).is_none()))
    }

    /// The replies without those of a cluster that has the same IDs and another history.
    fn related(&self, replies: &[Reply]) -> Vec<Reply> {
        let is_related = |reply: &&Reply| reply.view().is_none_or(|view| self.conflict_with(view).is_none());
        replies.iter().filter(is_related).cloned().collect()
    }

    /// Whether an initial member without data may start although the cluster has had data before, as a backup shows. It
    /// may if a majority runs and lists it: it is then late, or its peers will reject it. Fewer members prove nothing,
    /// since they may be empty too, and wait for this one to bootstrap the cluster.
    pub fn may_start_empty(&self, replies: &[Reply]) -> bool {
        let own = &self.applicant;
        let lists_it = |view: &&View| {
            view.config.is_voter(own.id) && place_of(&view.config, &own.addresses) == Ok(own.id)
        };
        let running = replies.iter().filter_map(Reply::view).filter(lists_it);
        // The others may have replaced their IDs since the bootstrap.
        let others = BTreeSet::from_iter(running.map(|view| view.member).filter(|id| *id != own.id));
        others.len() > own.founders.len() / 2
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
        self.blocked(Cause::Denied(denial))
    }

    fn choose(&mut self, replies: &[Reply]) -> Action {
        // This comes first, since the others give up the recovery once its source runs.
        if let Some(source) = &self.source {
            // A cluster of another history must not make the recovery seem unnecessary.
            let mut related = self.related(replies);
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
        if self.applicant.data == Data::Intact && !self.applicant.is_superseded(replies) {
            self.start(replies)
        } else {
            self.find_place(replies)
        }
    }

    /// Whether to wait for a rival. After an operator has recovered one cluster twice, from two members, both have a cluster
    /// of their own. The one that starts second joins the first, but if both start at once, they reject each other. So this
    /// member lets the one that the request names go first. Their requests may name each other, so the wait ends after a
    /// number of surveys, which differs between the two.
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

    /// Nothing in the replies keeps the member from starting, but a recovery may.
    fn start(&mut self, replies: &[Reply]) -> Action {
        if self.defers_to_rival(replies) {
            return Action::Wait(Cause::AwaitsSource);
        }
        let (own, replies) = (&self.applicant, &self.related(replies));
        // The cluster may have been recovered from a member that was added later, and that only the log knows.
        // Reading it takes time, and is not needed while the cluster has a leader.
        let is_own_leader = |view: &View| view.leads && view.cluster == own.cluster;
        if !self.has_read_log && !replies.iter().filter_map(Reply::view).any(is_own_leader) {
            self.has_read_log = true;
            return Action::ReadLog;
        }
        let Some(request) = self
            .request
            .as_ref()
            .filter(|it| self.holds_back_for(it, replies))
        else {
            return Action::Start;
        };
        match waiting(replies).find(|other| other.name == request.source) {
            // The source has nothing to recover from.
            Some(source) if source.last == LogId::ZERO && source.data != Data::Intact => {
                self.blocked(self.outage(replies))
            }
            // The source waits because this member's log is newer. If this member's state is damaged, nobody can recover
            // from that log, and both would wait forever.
            Some(source) if source.last < own.last && self.can_verify => {
                self.can_verify = false;
                Action::Verify
            }
            _ => Action::Wait(Cause::AwaitsSource),
        }
    }

    /// Whether this member must hold back for the requested recovery. The request has lapsed if its source or a quorum runs
    /// in the cluster that it names.
    fn holds_back_for(&self, request: &Request, replies: &[Reply]) -> bool {
        let own = &self.applicant;
        let is_source = |view: &View| {
            view.cluster == request.cluster && describe(&view.config, view.member).name == request.source
        };
        let is_declined = replies.iter().filter_map(Reply::view).any(is_source);
        own.awaits_recovery && own.cluster == request.cluster && !is_declined && Outage::of(replies).is_some()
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
