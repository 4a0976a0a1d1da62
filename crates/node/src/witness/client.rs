//! A node's dealings with one record of the witness: which request is due, and what its reply means. There is one
//! request at a time, so the versions that it sees never go back unless the store has.

use std::collections::BTreeSet;

use quorate_base::{Backoff, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::quorum::{has_quorum, has_quorum_with_witness};
use quorate_raft::witness::{Record, Witness};
use quorate_raft::{Change, Promote, Raft, RoleKind, Timer};

use super::reach::Reach;
use super::{Operation, Problem, Reply, Request, Stored, WitnessStatus};
use crate::config::NodeConfig;
use crate::event::Nanos;

const CHECK_INTERVAL: Nanos = 60 * 1_000_000_000;

// The other periods are in election timeouts.
/// The pause after a check or a creation has failed.
const RECHECK: Nanos = 5;
/// A follower that answers is waited for until it lags by this much.
const MAX_LAG: Nanos = 2;
/// How long a majority must have kept up before a cover ends: at first, and at most if the link keeps failing.
const HOLD: (Nanos, Nanos) = (1, 64);

/// What a decision depends on.
pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub raft: &'a mut Raft,
    /// Whether this node could serve clients. If not, it must not lock the other half out.
    pub is_fit: bool,
    pub history: Option<u64>,
}

/// What a node wants from the witness.
enum Need {
    Vote,
    Cover(BTreeSet<NodeId>),
}

/// What a node knows about the record with one identity.
#[derive(Debug, Default)]
struct Session {
    id: Option<u64>,
    /// The latest version seen.
    latest: Option<Stored>,
    /// The store's name for it, unless it has probably been replaced.
    version: Option<String>,
    /// The store does not have it, or has a version that has forgotten votes.
    is_lost: bool,
    /// Later versions of a record that was rolled back are no better.
    was_rolled_back: bool,
    /// Only a write shows that this member has the permission for it, so the first check includes one.
    has_written: bool,
    /// The last term in which this node has sent a cover, which may have been written whatever the reply was.
    covered_in: Term,
    pending: Option<Pending>,
    /// No urgent request is sent before this time, and no other one before the second.
    retry_at: Nanos,
    check_at: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    number: u64,
    is_urgent: bool,
    is_write: bool,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Client {
    election: Nanos,
    nonce: u64,
    last_number: u64,
    reach: Reach,
    session: Session,
    retries: Backoff<Nanos>,
    hold: Backoff<Nanos>,
    /// When the term is renewed if the majority keeps up, and when that last happened.
    renew_at: Option<Nanos>,
    renewed_at: Nanos,
    pub status: WitnessStatus,
    pub request: Option<Request>,
    /// A membership change to begin at once.
    pub change: Option<Change>,
    pub deadline: Option<Nanos>,
}

impl Client {
    pub fn new(config: &NodeConfig, now: Nanos) -> Client {
        let election = config.election;
        Client {
            election,
            nonce: config.nonce,
            last_number: 0,
            reach: Reach::new(config, now),
            session: Session::default(),
            retries: Backoff::new(election / 100 + 1, election),
            hold: Backoff::new(HOLD.0 * election, HOLD.1 * election),
            renew_at: None,
            renewed_at: 0,
            status: WitnessStatus::default(),
            request: None,
            change: None,
            deadline: None,
        }
    }

    pub fn heard(&mut self, now: Nanos, from: NodeId, raft: &Raft) {
        self.reach.heard(now, from, raft);
    }

    pub fn set_gone(&mut self, peer: NodeId, is_gone: bool) {
        self.reach.set_gone(peer, is_gone);
    }

    /// Whether this timer must start again instead of firing. A slow store must not cost a candidate its term, nor a
    /// leader with half of the voters its leadership, or neither would ever finish.
    pub fn postpones(&self, now: Nanos, timer: Timer, raft: &Raft, is_fit: bool) -> bool {
        match (timer, raft.role()) {
            (Timer::Election, RoleKind::Candidate) => self.session.pending.is_some_and(|it| it.is_urgent),
            (Timer::Quorum, _) if is_fit && raft.cover().is_none() && self.status.problem.is_none() => {
                let answers = |id| self.reach.answers(now, id);
                !has_quorum(raft.config(), answers) && has_quorum_with_witness(raft.config(), answers)
            }
            _ => false,
        }
    }

    /// Called whenever the node may have changed. Its configuration has a witness.
    pub fn update(&mut self, cx: &mut Context) {
        self.follow_config(cx.raft);
        self.reach.update(cx.now, cx.raft);
        self.end_cover(cx);
        if let Some(need) = self.need(cx) {
            self.pursue(cx, need);
        } else if self.session.pending.is_none() && cx.now >= self.session.check_at {
            self.maintain(cx);
        }
        self.publish(cx.raft);
        let Session {
            retry_at, check_at, ..
        } = self.session;
        let is_campaigning = matches!(cx.raft.role(), RoleKind::PreCandidate | RoleKind::Candidate);
        let asks_at = is_campaigning.then_some(self.reach.led_at + self.election);
        let deadlines = [Some(retry_at), Some(check_at), asks_at, self.renew_at];
        self.deadline = deadlines.into_iter().flatten().filter(|at| *at > cx.now).min();
    }

    fn follow_config(&mut self, raft: &Raft) {
        let Some(Witness { location, id }) = raft.config().witness() else {
            return;
        };
        if (location, id) != (&self.status.location, self.session.id) {
            // A leader drops a lost record in the step that finds the loss. The problem stays until the next record
            // exists, or it would never be reported.
            let awaits_record = self.session.is_lost && id.is_none();
            self.session = Session {
                id,
                ..Session::default()
            };
            self.status = WitnessStatus {
                location: location.to_owned(),
                problem: self.status.problem.take().filter(|_| awaits_record),
                ..WitnessStatus::default()
            };
        }
    }

    fn publish(&mut self, raft: &Raft) {
        let voters = &raft.config().voters;
        let awaits_voter = || {
            raft.config()
                .learners
                .values()
                .any(|it| *it == Promote::WhenCaughtUp)
        };
        let copies = match voters.len() {
            1 if raft.role() == RoleKind::Leader && awaits_voter() => Some(voters),
            count => raft.cover().filter(|_| count % 2 == 0),
        };
        if self.status.copies.as_ref() != copies {
            self.status.copies = copies.cloned();
        }
        if raft.leader().is_some() {
            self.status.outdated_by = None;
        }
    }

    fn keeps_up(&self, now: Nanos, id: NodeId) -> bool {
        self.reach.keeps_up(now, id, MAX_LAG * self.election)
    }

    /// Whether the members that keep up with this leader are a quorum only with the witness.
    fn has_half(&self, cx: &Context) -> bool {
        let (config, keeps_up) = (cx.raft.config(), |id| self.keeps_up(cx.now, id));
        !has_quorum(config, keeps_up) && has_quorum_with_witness(config, keeps_up)
    }

    fn need(&self, cx: &Context) -> Option<Need> {
        if self.session.is_lost || !cx.is_fit {
            return None;
        }
        if cx.raft.role() == RoleKind::Leader {
            return (cx.raft.cover().is_none() && self.has_half(cx)).then(|| {
                let config = cx.raft.config();
                let voters = config.voters.union(&config.outgoing).copied();
                let members = voters.filter(|id| self.keeps_up(cx.now, *id));
                Need::Cover(members.chain([cx.raft.id()]).collect())
            });
        }
        // A member that has just started must not depose a leader that it has not heard yet.
        let missing = cx.raft.needs_witness_instead_of()?;
        let has_waited = cx.now >= self.reach.led_at + self.election;
        let have_exited = missing.iter().all(|id| self.reach.is_gone(*id));
        (self.session.id.is_some() && (has_waited || have_exited)).then_some(Need::Vote)
    }

    fn pursue(&mut self, cx: &mut Context, need: Need) {
        let session = &mut self.session;
        if session.pending.is_some_and(|it| it.is_urgent) || cx.now < session.retry_at {
            return;
        }
        // A pre-vote always reads. With an outdated version, a member that is cut off would raise its term in vain.
        let is_known = session.version.is_some() && cx.raft.role() != RoleKind::PreCandidate;
        let Some(latest) = session
            .latest
            .as_ref()
            .filter(|it| is_known && it.record.term <= cx.raft.term())
        else {
            return self.send(cx.now, Operation::Read, true);
        };
        let next = match &need {
            Need::Vote => cx.raft.record_with_vote(&latest.record),
            Need::Cover(members) => cx.raft.record_with_cover(&latest.record, members),
        };
        if let Some(next) = next {
            if matches!(need, Need::Cover(_)) {
                session.covered_in = cx.raft.term();
            }
            self.write(cx.now, next, true);
        }
    }

    /// Begins a new term once this term's cover is no longer needed, or no longer helps.
    fn end_cover(&mut self, cx: &mut Context) {
        let (now, raft) = (cx.now, &*cx.raft);
        // With an odd number of voters the cover has no effect, and an election would interrupt a learner's snapshot.
        let is_even = raft.config().voters.len() % 2 == 0;
        let may_be_covered = self.session.covered_in == raft.term() || raft.cover().is_some();
        if raft.role() != RoleKind::Leader || !may_be_covered || !is_even {
            self.renew_at = None;
            return;
        }
        let is_whole = has_quorum(raft.config(), |id| self.reach.keeps_up(now, id, self.election));
        if now >= self.renewed_at + 2 * HOLD.1 * self.election {
            self.hold.reset();
        }
        self.renew_at = is_whole.then(|| self.renew_at.unwrap_or(now + self.hold.peek()));
        // A term has only one cover, so another half needs another term.
        let has_other_half = raft
            .cover()
            .is_some_and(|cover| cover.iter().any(|id| !self.keeps_up(now, *id)) && self.has_half(cx));
        if has_other_half || self.renew_at.is_some_and(|at| at <= now) {
            reached!("node.witness.another_half", has_other_half);
            cx.raft.renew_term();
            if cx.raft.role() != RoleKind::Leader {
                self.hold.advance();
                (self.renew_at, self.renewed_at) = (None, now);
            }
        }
    }

    /// Checks the record, or takes the next step in replacing it.
    fn maintain(&mut self, cx: &Context) {
        let (now, session) = (cx.now, &self.session);
        if session.id.is_some() && !session.is_lost {
            return match session
                .latest
                .as_ref()
                .filter(|_| session.version.is_some() && !session.has_written)
            {
                Some(latest) => self.write(now, latest.record.clone(), false),
                None => self.send(now, Operation::Read, false),
            };
        }
        let has_majority = || has_quorum(cx.raft.config(), |id| self.keeps_up(now, id));
        if cx.raft.role() != RoleKind::Leader || !cx.raft.config_is_settled() || !has_majority() {
            // The record may only have seemed lost, and then the leader would never replace it.
            if session.is_lost {
                self.send(now, Operation::Read, false);
            }
            return;
        }
        if session.is_lost {
            reached!("node.witness.replaces_record");
            self.set_record(now, None);
        } else if let Some(history) = cx.history {
            self.send(now, Operation::Create(history), false);
        }
    }

    /// The location stays in the configuration, so the next leader continues an unfinished replacement.
    fn set_record(&mut self, now: Nanos, id: Option<u64>) {
        let location = &self.status.location;
        self.change = Some(Change::witness(Some(Witness { location, id })));
        self.session.check_at = now + self.election;
    }

    fn write(&mut self, now: Nanos, record: Record, is_urgent: bool) {
        // Unless the reply has a new version, the next request is a read.
        if let Some((latest, version)) = self.session.latest.as_ref().zip(self.session.version.take()) {
            let next = latest.followed_by(record, self.nonce.wrapping_add(self.last_number));
            self.send(now, Operation::Replace(next, version), is_urgent);
        }
    }

    fn send(&mut self, now: Nanos, operation: Operation, is_urgent: bool) {
        // The time keeps the numbers apart from those of a witness that was removed.
        self.last_number = now.max(self.last_number + 1);
        let (number, location) = (self.last_number, self.status.location.clone());
        let is_write = operation != Operation::Read;
        self.session.pending = Some(Pending {
            number,
            is_urgent,
            is_write,
        });
        self.request = Some(Request {
            number,
            location,
            operation,
        });
    }

    /// Takes the reply to a request. Its configuration has a witness.
    pub fn step(&mut self, cx: &mut Context, number: u64, reply: Reply) {
        self.follow_config(cx.raft);
        let Some(pending) = self.session.pending.take_if(|it| it.number == number) else {
            return;
        };
        let (stored, version) = match reply {
            Ok(found) => found,
            Err(problem) => return self.fail(cx.now, problem),
        };
        if let Err(problem) = self.verify(&stored) {
            self.session.was_rolled_back |= problem == Problem::RolledBack;
            self.fail(cx.now, problem);
            // The other members, and this one after a restart, may not be able to tell.
            if self.session.id == Some(stored.record.id) {
                reached!("node.witness.retires_record");
                let retired = stored.followed_by(Record::default(), self.nonce);
                self.send(cx.now, Operation::Replace(retired, version), false);
            }
            return;
        }
        self.session.is_lost = false;
        if self.session.id.is_none() {
            return self.set_record(cx.now, Some(stored.record.id));
        }
        if pending.is_write {
            self.retries.reset();
            self.session.has_written = true;
        }
        if self.session.has_written {
            (self.status.is_ready, self.status.problem) = (true, None);
            self.session.check_at = cx.now + CHECK_INTERVAL;
        }
        if matches!(self.need(cx), Some(Need::Vote)) {
            let is_outdated = cx.raft.is_outdated_by(&stored.record);
            reached!("node.witness.outdated", is_outdated);
            self.status.outdated_by = is_outdated.then(|| stored.record.cover.members.clone());
            cx.raft.step_witness(&stored.record);
            if cx.raft.role() == RoleKind::PreCandidate {
                self.session.retry_at = cx.now + self.election;
            }
        } else if cx.raft.role() == RoleKind::Leader {
            cx.raft.step_witness(&stored.record);
        }
        (self.session.latest, self.session.version) = (Some(stored), Some(version));
    }

    fn verify(&self, stored: &Stored) -> Result<(), Problem> {
        // A retired record has the identity 0.
        if stored.record.id == 0 || self.session.was_rolled_back {
            return Err(Problem::RolledBack);
        }
        if self.session.id.is_some_and(|id| id != stored.record.id) {
            return Err(Problem::Foreign);
        }
        match &self.session.latest {
            Some(latest) if stored.sequence <= latest.sequence && stored != latest => {
                Err(Problem::RolledBack)
            }
            _ => Ok(()),
        }
    }

    fn fail(&mut self, now: Nanos, problem: Problem) {
        let session = &mut self.session;
        session.version = None;
        session.retry_at = now + self.retries.advance();
        session.check_at = now + RECHECK * self.election;
        match problem {
            // Another member has written the record. It is only a problem if that continues.
            Problem::Conflict if self.retries.peek() < self.election => {
                session.check_at = session.retry_at;
                return;
            }
            Problem::Missing | Problem::Foreign | Problem::RolledBack
                if session.id.is_some() && !session.is_lost =>
            {
                (session.is_lost, session.check_at) = (true, now);
            }
            _ => {}
        }
        (self.status.is_ready, self.status.problem) = (false, Some(problem));
    }
}
