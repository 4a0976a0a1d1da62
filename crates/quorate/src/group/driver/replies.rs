//! The callers that wait for an answer. The node knows their requests only by token. Answers are sent at the
//! end of a turn, after the status: a caller on another thread must not find a status older than its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::{StateMachine, Term};
use quorate_env::HashMap;
use quorate_node::event::{Failure, Nanos, ToApply, Token};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::{ChangeError, ProposeError, ReadError, Reason};
use crate::group::inbox::{ChangeReply, ReadFn};
use crate::group::mailbox::{Outcome, Reply};
use crate::membership::Membership;
use crate::metrics::Metrics;

/// The callers that wait for one read of the node. All reads of a turn share one, since they succeed or fail
/// together.
pub(crate) enum Readers<S> {
    /// Linearizable reads, and until when they may wait.
    Reads(Vec<ReadFn<S>>, Nanos),
    /// Callers that ask whether this node leads.
    Confirmations(Vec<Confirmation>),
}

/// A caller that asks whether this node leads.
type Confirmation = oneshot::Sender<Result<Term, ReadError>>;

impl<S> Readers<S> {
    /// Answers all of them with the error.
    pub(crate) fn fail(self, error: ReadError) {
        match self {
            Readers::Reads(reads, _) => reads.into_iter().for_each(|read| read(Err(error))),
            Readers::Confirmations(replies) => {
                for reply in replies {
                    let _ = reply.send(Err(error));
                }
            }
        }
    }
}

/// A proposal that has not ended.
struct Proposal<S: StateMachine> {
    arrived: Instant,
    deadline: Nanos,
    /// `None` once the deadline has passed while the command waited for the state machine.
    reply: Option<Reply<S>>,
}

/// See the module.
pub(crate) struct Replies<S: StateMachine> {
    last: Token,
    proposals: HashMap<Token, Proposal<S>>,
    /// The proposals whose commands are committed and wait for the state machine. The node no longer checks
    /// their deadlines.
    delayed: BTreeSet<(Nanos, Token)>,
    /// The number of proposals whose deadline has passed.
    expired: usize,
    reads: BTreeMap<Token, Readers<S>>,
    changes: BTreeMap<Token, ChangeReply>,
    /// The answers of this turn.
    outcomes: Vec<(Reply<S>, Outcome<S>)>,
    confirmed: Vec<(Confirmation, Result<Term, ReadError>)>,
    changed: Vec<(ChangeReply, Result<Membership, ChangeError>)>,
    metrics: Arc<Metrics>,
    /// This group's part of the gauge of pending proposals.
    published: u64,
}

impl<S: StateMachine> Replies<S> {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Replies<S> {
        Replies {
            last: 0,
            proposals: HashMap::default(),
            delayed: BTreeSet::new(),
            expired: 0,
            reads: BTreeMap::new(),
            changes: BTreeMap::new(),
            outcomes: Vec::new(),
            confirmed: Vec::new(),
            changed: Vec::new(),
            metrics,
            published: 0,
        }
    }

    fn token(&mut self) -> Token {
        self.last += 1;
        self.last
    }

    /// Registers a proposal and returns its token.
    pub(crate) fn add_proposal(&mut self, arrived: Instant, deadline: Nanos, reply: Reply<S>) -> Token {
        let token = self.token();
        let reply = Some(reply);
        self.proposals.insert(
            token,
            Proposal {
                arrived,
                deadline,
                reply,
            },
        );
        token
    }

    /// Registers that these commands have to wait for the state machine.
    pub(crate) fn delayed<'a>(&mut self, entries: impl IntoIterator<Item = &'a ToApply>) {
        for token in entries.into_iter().filter_map(|entry| entry.token) {
            if let Some(proposal) = self.proposals.get(&token) {
                self.delayed.insert((proposal.deadline, token));
            }
        }
    }

    /// When to [`expire`](Replies::expire).
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.delayed.first().map(|first| first.0)
    }

    /// Answers the proposals whose deadline has passed while they waited for the state machine. Their
    /// commands are applied all the same.
    pub(crate) fn expire(&mut self, now: Nanos) {
        while let Some(first) = self.delayed.first().copied().filter(|first| first.0 <= now) {
            self.delayed.remove(&first);
            let token = first.1;
            let proposal = self.proposals.get_mut(&token);
            if let Some(reply) = proposal.and_then(|proposal| proposal.reply.take()) {
                self.expired += 1;
                reply.send(Err(ProposeError::Unknown(Reason::Timeout)));
            }
        }
    }

    /// Registers a read and returns its token.
    pub(crate) fn add_read(&mut self, readers: Readers<S>) -> Token {
        let token = self.token();
        self.reads.insert(token, readers);
        token
    }

    /// Registers a membership change and returns its token.
    pub(crate) fn add_change(&mut self, reply: ChangeReply) -> Token {
        let token = self.token();
        self.changes.insert(token, reply);
        token
    }

    /// Answers a membership change, with the new membership if it succeeded.
    pub(crate) fn answer_change(&mut self, token: Token, end: Result<Membership, ChangeError>) {
        let reply = self
            .changes
            .remove(&token)
            .expect("a membership change is answered once");
        self.changed.push((reply, end));
    }

    /// Answers callers that asked whether this node leads.
    pub(crate) fn confirm(&mut self, callers: Vec<Confirmation>, answer: Result<Term, ReadError>) {
        self.confirmed
            .extend(callers.into_iter().map(|caller| (caller, answer)));
    }

    /// Sends the answers of this turn. Their callers may be gone, which is no error.
    pub(crate) fn send(&mut self) {
        for (reply, outcome) in self.outcomes.drain(..) {
            reply.send(outcome);
        }
        for (reply, answer) in self.confirmed.drain(..) {
            let _ = reply.send(answer);
        }
        for (reply, end) in self.changed.drain(..) {
            let _ = reply.send(end);
        }
    }

    /// Answers a proposal that was applied here.
    pub(crate) fn applied(&mut self, token: Token, output: S::Output) {
        let proposal = self.end(token);
        let Some(reply) = proposal.reply else { return };
        self.metrics.commit_latency.observe(proposal.arrived.elapsed());
        self.outcomes.push((reply, Ok(output)));
    }

    /// Answers a proposal that failed.
    pub(crate) fn failed(&mut self, token: Token, failure: Failure) {
        let Some(reply) = self.end(token).reply else {
            return;
        };
        let error = match failure {
            Failure::NotDone(why) => ProposeError::NotDone(why),
            Failure::Unknown(why) => ProposeError::Unknown(why),
        };
        self.outcomes.push((reply, Err(error)));
    }

    fn end(&mut self, token: Token) -> Proposal<S> {
        let proposal = self.proposals.remove(&token).expect("a proposal ends once");
        self.delayed.remove(&(proposal.deadline, token));
        self.expired -= usize::from(proposal.reply.is_none());
        proposal
    }

    /// Removes and returns the callers of this read.
    pub(crate) fn take_readers(&mut self, token: Token) -> Readers<S> {
        self.reads.remove(&token).expect("a read is answered once")
    }

    pub(crate) fn publish_pending(&mut self) {
        let pending = self.waiting() as u64;
        let before = std::mem::replace(&mut self.published, pending);
        if before != pending {
            self.metrics.proposals_pending.replace_part(before, pending);
        }
    }

    /// Whether no proposal and no read waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.reads.is_empty()
    }

    /// Frees the room that a burst of proposals has left.
    pub(crate) fn shrink(&mut self) {
        self.proposals.shrink_to_fit();
        self.outcomes.shrink_to_fit();
    }

    /// The number of proposals that wait for their answer.
    pub(crate) fn waiting(&self) -> usize {
        self.proposals.len() - self.expired
    }
}

impl<S: StateMachine> Drop for Replies<S> {
    /// A fatal error ends the driver in the middle of a turn.
    fn drop(&mut self) {
        self.send();
        self.metrics.proposals_pending.replace_part(self.published, 0);
    }
}
