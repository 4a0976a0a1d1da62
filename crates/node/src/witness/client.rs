//! A node's requests to the witness's store: which one is due, and what its reply means.

use std::collections::BTreeSet;

use quorate_base::{Backoff, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::quorum::{has_quorum, has_quorum_with_witness};
use quorate_raft::witness::{Record, Witness};
use quorate_raft::{Change, Promote, Raft, RoleKind, StepDown, Timer, WriteId};

use super::cover::{Covering, Resignation};
use super::reach::Reach;
use super::session::{Kind, Pending, Session, outdated_by};
use super::{COMMITTED_LEVEL, Operation, Problem, Reply, Request, Stored, WitnessStatus};
use crate::config::NodeConfig;
use crate::event::Nanos;
use crate::writes::Writes;

const CHECK_INTERVAL: Nanos = 60 * 1_000_000_000;
/// The election timeouts between reads after a failure, and under a cover, which a recovery may revoke.
const RECHECK: Nanos = 5;
/// Enough for a peer to finish the survey before its start, even if that times out.
const PEER_START: Nanos = 3 * 1_000_000_000;

/// What a decision depends on.
pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub raft: &'a mut Raft,
    pub writes: &'a Writes,
    /// Whether this node could serve clients. If not, it must not lock the other half out.
    pub is_fit: bool,
    pub is_registered: bool,
    pub history: Option<u64>,
}

/// What a node urgently wants to write.
enum Need {
    Vote,
    Cover(BTreeSet<NodeId>),
    Resign(Resignation),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Client {
    election: Nanos,
    nonce: u64,
    last_number: u64,
    /// A caller waits for the result of a request with this number or a higher one, and the last that had a result.
    wanted: u64,
    checked: u64,
    reach: Reach,
    session: Session,
    covering: Covering,
    retries: Backoff<Nanos>,
    conflicts: Backoff<Nanos>,
    /// A new record that gets its vote once the configuration has dropped the lost one.
    replacement: Option<u64>,
    is_leaving: bool,
    /// How long the last successful request took.
    latency: Nanos,
    /// The current term, and when this node entered it.
    term: (Term, Nanos),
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
            wanted: 0,
            checked: 0,
            reach: Reach::new(config, now),
            session: Session::default(),
            covering: Covering::new(election),
            retries: Backoff::new(election / 100 + 1, election),
            conflicts: Backoff::new(election / 100 + 1, election),
            replacement: None,
            is_leaving: false,
            latency: 0,
            term: (Term::ZERO, now),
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
        if is_gone {
            self.covering.peer_has_exited();
        }
    }

    pub fn await_starting_peer(&mut self) {
        self.reach.extend_first_wait(PEER_START);
    }

    /// The log write that a cover waits for. The node makes one if there is no other.
    pub fn disk_probe(&self) -> Option<WriteId> {
        self.covering.probe
    }

    pub fn check(&mut self) -> u64 {
        self.wanted = self.last_number + 1;
        self.wanted
    }

    pub fn has_checked(&self, ticket: u64) -> bool {
        self.checked >= ticket || self.session.id.is_none()
    }

    /// The node shuts down. Returns whether nothing is left to write.
    pub fn leave(&mut self, cx: &mut Context) -> bool {
        self.is_leaving = true;
        if self.covering.may_be_in_force(cx.raft) {
            self.covering.resign(cx.raft, StepDown::QuorumLost);
        }
        self.need(cx).is_none()
    }

    /// Whether this timer must start again instead of firing. A slow store must not cost a candidate its term, nor a
    /// leader with half of the voters its leadership, or neither would ever finish.
    pub fn postpones(&self, now: Nanos, timer: Timer, raft: &Raft, is_fit: bool) -> bool {
        match (timer, raft.role()) {
            (Timer::Election, RoleKind::Candidate) => self.session.pending.is_some_and(|it| it.is_urgent),
            // After a conflict, the candidate that it has voted for needs three requests.
            (Timer::Election, RoleKind::Follower) if raft.leader().is_none() => {
                let is_running = |id| id != raft.id() && !self.reach.is_gone(id);
                raft.vote().is_some_and(is_running) && now < self.term.1 + 4 * self.latency
            }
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
        if self.term.0 != cx.raft.term() {
            self.term = (cx.raft.term(), cx.now);
        }
        self.reach.update(cx.now, cx.raft);
        self.covering.update(cx, &self.reach);
        if let Some(need) = self.need(cx) {
            self.pursue(cx, need);
        } else if self.session.pending.is_none() && cx.is_registered && !self.keeps_version(cx) {
            self.maintain(cx);
            self.session.version = None;
        }
        self.publish(cx);
        let Session {
            retry_at, check_at, ..
        } = self.session;
        let is_campaigning = matches!(cx.raft.role(), RoleKind::PreCandidate | RoleKind::Candidate);
        let asks_at = is_campaigning.then(|| self.asks_at(cx.raft));
        let deadlines = [Some(retry_at), Some(check_at), asks_at, self.covering.renew_at];
        self.deadline = deadlines.into_iter().flatten().filter(|at| *at > cx.now).min();
    }

    /// A takeover's next write needs no read. A candidate keeps the version of its pre-vote, and a new leader that of
    /// its vote, while its half responds.
    fn keeps_version(&self, cx: &Context) -> bool {
        let raft = &*cx.raft;
        let is_fresh =
            self.session.version.is_some() && cx.now < self.last_number + self.latency + self.election / 2;
        let is_new_leader =
            || raft.role() == RoleKind::Leader && raft.log().term_at(raft.commit()) != Some(raft.term());
        raft.role() == RoleKind::Candidate || (is_fresh && is_new_leader())
    }

    fn follow_config(&mut self, raft: &Raft) {
        let Some(Witness { location, id }) = raft.config().witness() else {
            return;
        };
        if (location, id) != (&self.status.location, self.session.id) {
            // The problem stays until the next record has its vote, or it might never be reported.
            let awaits_record = self.session.is_lost && id.is_none();
            self.replacement
                .take_if(|_| !awaits_record || location != self.status.location);
            self.covering.sent_in = Term::ZERO;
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

    fn publish(&mut self, cx: &Context) {
        let raft = &*cx.raft;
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
        let may_need_vote = voters.len().is_multiple_of(2) && voters.contains(&raft.id());
        let is_accepted = |it: &Stored| !may_need_vote || (cx.is_fit && raft.is_electable_by(&it.record));
        self.status.is_ready = self.session.can_write == Some(true)
            && self.status.problem.is_none()
            && self.status.outdated_by.is_none()
            && self.session.latest.as_ref().is_some_and(is_accepted);
    }

    fn need(&self, cx: &Context) -> Option<Need> {
        if self.session.is_lost || self.session.id.is_none() {
            return None;
        }
        if let Some(resignation) = self.covering.resignation {
            return Some(Need::Resign(resignation));
        }
        if !cx.is_fit || self.is_leaving {
            return None;
        }
        if cx.raft.role() == RoleKind::Leader {
            return self.covering.probe.map(|_| {
                let config = cx.raft.config();
                let voters = config.voters.union(&config.outgoing).copied();
                let members = voters.filter(|id| self.reach.keeps_up(cx.now, *id));
                Need::Cover(members.chain([cx.raft.id()]).collect())
            });
        }
        // A member that has just started must not depose a leader that it has not heard yet.
        let missing = cx.raft.needs_witness_instead_of()?;
        let has_waited = cx.now >= self.asks_at(cx.raft);
        let have_exited = missing.iter().all(|id| self.reach.is_gone(*id));
        (has_waited || have_exited).then_some(Need::Vote)
    }

    /// When a candidate may first ask for the witness's vote. The members of a half have lost their leader at the same
    /// moment, so they take turns, or they would always split the vote.
    fn asks_at(&self, raft: &Raft) -> Nanos {
        let earlier = raft.config().voters.range(..raft.id());
        let turn = raft
            .needs_witness_instead_of()
            .map_or(0, |missing| earlier.filter(|id| !missing.contains(id)).count());
        self.reach.led_at + self.election + turn as Nanos * self.election / 10
    }

    fn pursue(&mut self, cx: &mut Context, need: Need) {
        let session = &self.session;
        if session.pending.is_some_and(|it| it.is_urgent) || cx.now < session.retry_at {
            return;
        }
        let is_usable = |it: &&Stored| match need {
            // A pre-vote always reads. With an outdated version, a member that is cut off would raise its term in vain.
            Need::Vote | Need::Cover(_) => {
                cx.raft.role() != RoleKind::PreCandidate && it.record.term <= cx.raft.term()
            }
            Need::Resign(_) => true,
        };
        let Some((latest, _)) = session
            .latest
            .as_ref()
            .filter(is_usable)
            .zip(session.version.as_ref())
        else {
            return self.send(cx.now, Operation::Read, Kind::Read, true);
        };
        let record = &latest.record;
        match need {
            Need::Vote => {
                if let Some(next) = cx.raft.record_with_vote(record)
                    && outdated_by(cx.raft, latest).is_none()
                {
                    self.write(cx, next, Kind::Replace, true);
                }
            }
            Need::Cover(members) => {
                let has_disk = self.covering.probe.is_some_and(|id| cx.writes.is_durable(id));
                if has_disk && let Some(next) = cx.raft.record_with_cover(record, &members) {
                    self.covering.sent_in = cx.raft.term();
                    self.write(cx, next, Kind::Replace, true);
                }
            }
            // Even an unchanged record is written, so that a cover that is still on its way conflicts.
            Need::Resign(Resignation { opens_cover }) => {
                let opened = cx.raft.record_with_open_cover(record).filter(|_| opens_cover);
                self.write(cx, opened.unwrap_or_else(|| record.clone()), Kind::Resign, true);
            }
        }
    }

    /// Checks the record, or takes the next step in creating one.
    fn maintain(&mut self, cx: &Context) {
        let (now, raft) = (cx.now, &*cx.raft);
        if self.session.id.is_none() {
            if now >= self.session.check_at && self.may_replace(cx) {
                match self.replacement.take() {
                    Some(id) => self.set_record(now, Some(id)),
                    None => self.create(cx),
                }
            }
            return;
        }
        let session = &mut self.session;
        // Without a leader, a takeover may be under way, and a write would make its own conflict.
        if raft.leader().is_none() && !session.is_lost {
            if session.version.take().is_some() {
                self.checked = self.last_number;
            }
            if self.checked >= self.wanted {
                return;
            }
        }
        let is_unreported = raft.role() == RoleKind::Leader
            && session.reported_in < raft.term()
            && committed(raft).is_some_and(|it| it.term == raft.term());
        if is_unreported {
            session.reported_in = raft.term();
        }
        if is_unreported || self.checked < self.wanted {
            (session.check_at, session.write_at) = (now, now);
        }
        if now < session.check_at {
            return;
        }
        match session
            .latest
            .as_ref()
            .filter(|_| session.version.is_some() && now >= session.write_at)
        {
            Some(latest) => {
                let record = latest.record.clone();
                self.write(cx, record, Kind::Replace, false)
            }
            None => self.send(now, Operation::Read, Kind::Read, false),
        }
    }

    fn may_replace(&self, cx: &Context) -> bool {
        self.reach.leads_majority(cx.now, cx.raft) && cx.raft.config_is_settled()
    }

    fn create(&mut self, cx: &Context) {
        if let Some(history) = cx.history {
            self.send(cx.now, Operation::Create(history), Kind::Create, false);
        }
    }

    /// The location stays in the configuration, so the next leader continues an unfinished replacement.
    fn set_record(&mut self, now: Nanos, id: Option<u64>) {
        reached!("node.witness.replaces_record", id.is_none());
        let location = &self.status.location;
        self.change = Some(Change::witness(Some(Witness { location, id })));
        self.session.check_at = now + self.election;
    }

    fn write(&mut self, cx: &Context, record: Record, kind: Kind, is_urgent: bool) {
        // Unless the reply has a new version, the next request is a read.
        if let Some((latest, version)) = self.session.latest.as_ref().zip(self.session.version.take()) {
            let mut next = latest.followed_by(record, self.nonce.wrapping_add(self.last_number));
            // A majority that was restored from copies has gone on from an earlier entry, and must be electable again.
            if self.reach.leads_majority(cx.now, cx.raft) && self.session.reported_in == cx.raft.term() {
                next.committed = None;
            }
            next.committed = next.committed.max(committed(cx.raft));
            self.send(cx.now, Operation::Replace(next, version), kind, is_urgent);
        }
    }

    fn send(&mut self, now: Nanos, operation: Operation, kind: Kind, is_urgent: bool) {
        // The time keeps the numbers apart from those of a witness that was removed.
        self.last_number = now.max(self.last_number + 1);
        let (number, location) = (self.last_number, self.status.location.clone());
        self.session.pending = Some(Pending {
            number,
            is_urgent,
            kind,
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
            Err(problem) => return self.fail(cx, pending, problem),
        };
        if pending.kind == Kind::Create {
            let created = Some(stored.record.id);
            self.replacement = self.session.id.and(created);
            return self.set_record(cx.now, created.filter(|_| self.session.id.is_none()));
        }
        // A majority is elected without the witness. With a copy of a member, that can happen beside this half.
        let is_superseded =
            Some(stored.history) == cx.history && stored.committed.is_some_and(|it| it.term > cx.raft.term());
        if is_superseded && self.reach.leads_half(cx.now, cx.raft) {
            cx.raft.resign(StepDown::NewerTerm);
        }
        let Err(problem) = self.session.verify(&stored, cx.history) else {
            return self.accept(cx, pending, stored, version);
        };
        // A recovery has retired the record, so this half's successor may be serving.
        if problem == Problem::Foreign && self.reach.leads_half(cx.now, cx.raft) {
            cx.raft.resign(StepDown::QuorumLost);
        }
        self.session.was_rolled_back |= problem == Problem::RolledBack;
        self.fail(cx, pending, problem);
        // The other members, and this one after a restart, may not be able to tell.
        if self.session.id == Some(stored.record.id) {
            reached!("node.witness.retires_record");
            let retired = stored.followed_by(Record::default(), self.nonce);
            self.send(cx.now, Operation::Replace(retired, version), Kind::Replace, false);
        }
    }

    fn accept(&mut self, cx: &mut Context, pending: Pending, stored: Stored, version: String) {
        let session = &mut self.session;
        session.is_lost = false;
        self.latency = cx.now.saturating_sub(pending.number);
        if pending.kind != Kind::Read {
            self.retries.reset();
            self.conflicts.reset();
            (session.can_write, session.write_at) = (Some(true), cx.now + CHECK_INTERVAL);
            self.checked = pending.number;
        }
        if session.can_write != Some(false) {
            self.status.problem = None;
        }
        self.covering
            .resignation
            .take_if(|_| pending.kind == Kind::Resign);
        if matches!(self.need(cx), Some(Need::Vote)) {
            self.status.outdated_by = outdated_by(cx.raft, &stored);
            reached!("node.witness.outdated", self.status.outdated_by.is_some());
            if self.status.outdated_by.is_some() {
                self.checked = pending.number;
            }
            if self.status.outdated_by.is_none() || stored.record.term > cx.raft.term() {
                cx.raft.step_witness(&stored.record);
            }
            if cx.raft.role() == RoleKind::PreCandidate {
                self.session.retry_at = cx.now + self.election;
            }
        } else if cx.raft.role() == RoleKind::Leader {
            cx.raft.step_witness(&stored.record);
        }
        let session = &mut self.session;
        session.check_at = session.write_at;
        if self.covering.may_be_in_force(cx.raft) {
            session.check_at = session.check_at.min(cx.now + RECHECK * self.election);
        }
        (session.latest, session.version) = (Some(stored), Some(version));
    }

    fn fail(&mut self, cx: &Context, pending: Pending, problem: Problem) {
        let (now, session) = (cx.now, &mut self.session);
        session.version = None;
        let is_conflict = problem == Problem::Conflict;
        let backoff = if is_conflict {
            &mut self.conflicts
        } else {
            &mut self.retries
        };
        session.retry_at = now + backoff.advance();
        (session.check_at, session.write_at) = (now + RECHECK * self.election, now);
        // Another member has written the record. It is only a problem if that continues.
        if is_conflict && self.conflicts.peek() < self.election {
            session.check_at = session.retry_at;
            // When all members check at once, one write shows that the store takes writes.
            if session.can_write == Some(true) {
                self.checked = pending.number;
                if !pending.is_urgent && cx.raft.role() != RoleKind::Leader {
                    (session.check_at, session.write_at) = (now + CHECK_INTERVAL, now + CHECK_INTERVAL);
                }
            }
            return;
        }
        self.checked = pending.number;
        if matches!(pending.kind, Kind::Replace | Kind::Resign) {
            session.can_write = Some(false);
        }
        let is_loss = matches!(problem, Problem::Missing | Problem::Foreign | Problem::RolledBack);
        self.status.problem = Some(problem);
        if is_loss && pending.kind != Kind::Create {
            session.is_lost = true;
            match (self.may_replace(cx), self.session.was_rolled_back) {
                (true, true) => self.set_record(now, None),
                // The record may only seem lost, so it keeps its vote until the store has taken another.
                (true, false) => self.create(cx),
                (false, _) => {}
            }
        }
    }
}

/// The entry that this node reports as committed, once no release that could still run would misread that.
fn committed(raft: &Raft) -> Option<LogId> {
    let (log, commit) = (raft.log(), raft.commit());
    log.id_at(commit)
        .filter(|_| log.config_at(commit).level >= COMMITTED_LEVEL)
}
