//! A client that competes for locks, one request at a time. As Patroni does, it believes in its locks until twice the
//! TTL after it sent the last acknowledged renewal, even if it has stalled meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::consul::{self, Behavior, Command, Delay, Failure, Op, Session, SessionId, TxnResult, Verb};
use quorate_node::event::Token;

use crate::history::Outcome;
use crate::params::{MS, SEC};
use crate::rng::Rng;
use crate::trace::Nanos;
use crate::zookeeper::Counts;

const LOCKS: [&str; 2] = ["lock/a", "lock/b"];
pub(super) const DATA: [&str; 2] = ["data/a", "data/b"];

#[derive(Clone)]
pub(super) enum Request {
    Propose(Command),
    Renew(SessionId),
}

pub(super) struct Client {
    rng: Rng,
    session: Option<Belief>,
    pending: Option<Pending>,
    /// The last index that it saw, for conditional writes.
    index: u64,
    /// The last delay that kept it from a lock.
    delay: Option<(Bytes, Delay)>,
}

/// What a client believes about its session.
struct Belief {
    id: SessionId,
    ttl: Nanos,
    /// When it sent the last acknowledged renewal, or the creation.
    renewed: Nanos,
    locks: BTreeSet<Bytes>,
}

struct Pending {
    token: Token,
    sent: Nanos,
    request: Request,
    /// What the members made of the command. The client uses it only if it gets a response.
    outcome: Option<consul::Outcome>,
}

impl Client {
    pub fn new(rng: Rng) -> Client {
        Client {
            rng,
            session: None,
            pending: None,
            index: 0,
            delay: None,
        }
    }

    pub fn waits_for(&self, token: Token) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|pending| pending.token == token)
    }

    /// The locks that it believes to hold. `elapsed` is its clock.
    pub fn locks(&self, elapsed: impl Fn(Nanos) -> Nanos) -> BTreeSet<Bytes> {
        let session = self.session.as_ref();
        let valid = session.filter(|session| elapsed(session.renewed) < 2 * session.ttl);
        valid.map(|session| session.locks.clone()).unwrap_or_default()
    }

    pub fn send(&mut self, token: Token, now: Nanos) -> Request {
        let request = self.choose(token);
        self.pending = Some(Pending {
            token,
            sent: now,
            request: request.clone(),
            outcome: None,
        });
        request
    }

    fn choose(&mut self, token: Token) -> Request {
        let rng = &mut self.rng;
        let Some(session) = &mut self.session else {
            return Request::Propose(Command::CreateSession(Session {
                id: SessionId(u128::from(token) << 72),
                name: String::new(),
                node: String::new(),
                has_node_check: false,
                behavior: rng.pick(&[Behavior::Release, Behavior::Delete]),
                ttl: Duration::from_secs(rng.within(1..3)),
                ttl_text: String::new(),
                lock_delay: rng.pick(&[0, 50 * MS]) as i64,
                index: 0,
            }));
        };
        let (id, lock, data) = (session.id, rng.pick(&LOCKS), rng.pick(&DATA));
        let (flags, index) = (rng.within(0..2), rng.pick(&[0, self.index]));
        let op = |verb, key: &'static str| Op {
            // Some writes change nothing.
            value: (token % 3).to_string().into(),
            flags,
            index,
            session: id.to_string().into(),
            ..Op::new(verb, key.into())
        };
        let mut elapsed_delay = 0;
        let ops = match rng.below(20) {
            0..6 => return Request::Renew(id),
            6..12 => {
                // The pause after the refusal was as long as the delay.
                match self.delay.take() {
                    Some((key, delay)) if rng.coin() => {
                        return Request::Propose(Command::EndDelays(vec![(key, delay.revision)]));
                    }
                    delay => elapsed_delay = delay.map_or(0, |(_, delay)| delay.revision),
                }
                vec![op(Verb::Lock, lock)]
            }
            12 | 13 => {
                session.locks.remove(lock.as_bytes());
                if rng.coin() {
                    vec![op(Verb::Unlock, lock)]
                } else {
                    vec![op(Verb::CheckSession, lock), op(Verb::Delete, lock)]
                }
            }
            14 => vec![op(Verb::CheckSession, lock), op(Verb::Set, data)],
            15 => vec![op(Verb::Set, lock)],
            16 | 17 => vec![op(Verb::Cas, data)],
            18 => vec![op(Verb::Delete, data)],
            _ => {
                self.session = None;
                return Request::Propose(Command::DestroySession(id));
            }
        };
        Request::Propose(Command::Txn { ops, elapsed_delay })
    }

    /// A member has applied the pending command.
    pub fn applied(&mut self, outcome: consul::Outcome) {
        self.pending.as_mut().expect("it waits").outcome = Some(outcome);
    }

    /// Ends the pending request. Returns the pause before the next one.
    pub fn receive(&mut self, response: &Outcome, counts: &mut Counts) -> Nanos {
        let pending = self.pending.take().expect("it waits");
        if let Some(path) = self.learn(pending, response) {
            *counts.entry(path).or_default() += 1;
        }
        let holds_lock = self
            .session
            .as_ref()
            .is_some_and(|session| !session.locks.is_empty());
        let stalls = holds_lock && self.rng.below(6) == 0;
        let delay = self.delay.as_ref().map_or(0, |(_, delay)| delay.millis * MS);
        delay + self.rng.within(0..if stalls { 8 * SEC } else { 300 * MS })
    }

    /// Returns the path that was taken, if it is one to count.
    fn learn(&mut self, pending: Pending, response: &Outcome) -> Option<&'static str> {
        match (pending.request, response) {
            (Request::Renew(_), Outcome::Renewed { ttl: Some(_), .. }) => {
                self.session.as_mut()?.renewed = pending.sent;
                Some("Consul sessions renewed")
            }
            (Request::Renew(_), Outcome::Renewed { ttl: None, .. }) => {
                let had_locks = !self.session.take()?.locks.is_empty();
                had_locks.then_some("Consul sessions expired with locks")
            }
            (Request::Propose(Command::CreateSession(session)), Outcome::Written(Ok(_))) => {
                self.session = Some(Belief {
                    id: session.id,
                    ttl: session.ttl.as_secs() * SEC,
                    renewed: pending.sent,
                    locks: BTreeSet::new(),
                });
                None
            }
            (Request::Propose(Command::Txn { ops, .. }), Outcome::Written(Ok(_))) => match pending.outcome {
                Some(consul::Outcome::Txn(result)) => self.learn_result(&ops[0], &result),
                other => panic!("a transaction is acknowledged with {other:?}"),
            },
            // A release that is still on its way could undo a later acquisition by this session.
            (Request::Propose(Command::Txn { ops, .. }), Outcome::Unknown) if ops[0].verb != Verb::Lock => {
                self.session = None;
                None
            }
            _ => None,
        }
    }

    fn learn_result(&mut self, op: &Op, result: &TxnResult) -> Option<&'static str> {
        match (op.verb, result.as_ref().map_err(|failures| failures[0].1)) {
            (Verb::Lock, Ok(_)) => {
                self.session.as_mut()?.locks.insert(op.key.clone());
                Some("Consul locks acquired")
            }
            (Verb::Lock, Err(Failure::Holder(_))) => Some("Consul locks contended"),
            (Verb::Unlock, Ok(_)) => Some("Consul locks released"),
            (_, Err(Failure::Delayed(delay))) => {
                self.delay = Some((op.key.clone(), delay));
                Some("Consul locks delayed")
            }
            (_, Err(Failure::Index(index))) => {
                self.index = index.cast_unsigned();
                Some("Consul writes with a stale index")
            }
            _ => None,
        }
    }
}
