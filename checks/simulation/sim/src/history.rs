//! Checks the clients' history against the committed changes, in one pass over time. A search for a
//! linearization would be exponential. Revisions make the check linear: etcd's `header.revision` names the
//! state that an answer is about. So it is enough that each answer is right for its revision, and that
//! revisions respect real time.
//!
//! The check knows nothing of nodes, terms or logs. The tests also search for a linearization, on the history
//! of single keys and without revisions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::Term;
use quorate_kv::{Applied, Command, Error, RangeRequest, RangeResponse, RequestOp, Response};
use quorate_node::session::{Answer, SessionCommand};
use thiserror::Error;

use crate::model::{Change, Model};

/// A point in the simulator's total order of events.
pub type Moment = u64;

/// A client's request.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A command for the log.
    Write(Command),
    /// A read.
    Read {
        /// The request.
        request: RangeRequest,
        /// Whether the node may answer from its own state.
        serializable: bool,
    },
    /// A command of a client session. It is checked when it is answered, see
    /// [`checker::sessions`](crate::checker::sessions).
    Session(SessionCommand),
    /// A renewal of a lease. It is checked when it is answered, see
    /// [`checker::leases`](crate::checker::leases).
    Renew {
        /// The lease.
        lease: i64,
    },
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The result of an executed write.
    Written(Result<Applied, Error>),
    /// The answer to a read. It names the revision of the state that was read.
    Read(Result<RangeResponse, Error>),
    /// The answer to a renewal from the leader of a term: the TTL in seconds, or `None` if there is no such
    /// lease.
    Renewed {
        /// The TTL.
        ttl: Option<i64>,
        /// The term.
        term: Term,
    },
    /// A command of a session was answered.
    Session(Answer),
    /// It has no effect, and never will. (For a renewal: the leader refused to answer, and the client does
    /// not learn what became of it.)
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

/// One request of one client.
#[derive(Clone, Debug)]
pub struct Call {
    /// The client.
    pub client: u64,
    /// The request.
    pub action: Action,
    /// The moment of the request.
    pub invoked: Moment,
    /// The moment of the answer.
    pub returned: Moment,
    /// The outcome.
    pub outcome: Outcome,
}

/// A history that no correct store can produce.
#[derive(Clone, Debug, Error, PartialEq)]
#[error("history: {what}: {call}")]
pub struct Violation {
    /// The broken rule.
    pub what: String,
    /// The call that breaks it.
    pub call: String,
}

/// Checks the whole history against the committed changes in `model`.
pub fn check(calls: &[Call], model: &Model) -> Result<(), Violation> {
    check_effects(calls, model)?;
    check_reads(calls, model)?;
    check_real_time(calls)
}

fn broken<T>(call: &Call, what: impl Into<String>) -> Result<T, Violation> {
    Err(Violation {
        what: what.into(),
        call: format!("{call:?}"),
    })
}

/// The changes that an acknowledged write must have made.
fn claimed(command: &Command, response: &Response) -> Option<Change> {
    match (command, response) {
        (Command::Put(put), Response::Put(_)) => Some(vec![(put.key.clone(), Some(put.value.clone()))]),
        (Command::DeleteRange(delete), Response::DeleteRange(response)) => {
            (response.deleted > 0).then(|| vec![(delete.key.clone(), None)])
        }
        (Command::Txn(txn), Response::Txn(response)) => {
            let branch = if response.succeeded {
                &txn.success
            } else {
                &txn.failure
            };
            let puts: Change = branch.iter().filter_map(put_of).collect();
            (!puts.is_empty()).then_some(puts)
        }
        _ => None,
    }
}

fn put_of(op: &RequestOp) -> Option<(Bytes, Option<Bytes>)> {
    match op {
        RequestOp::Put(put) => Some((put.key.clone(), Some(put.value.clone()))),
        _ => None,
    }
}

/// The values that a command may write. Simulated clients never write a value twice.
fn values(command: &Command) -> Vec<Bytes> {
    match command {
        Command::Put(put) => vec![put.value.clone()],
        Command::Txn(txn) => txn
            .success
            .iter()
            .chain(&txn.failure)
            .filter_map(put_of)
            .filter_map(|put| put.1)
            .collect(),
        _ => Vec::new(),
    }
}

/// Acknowledged writes took effect exactly once, as they say. Refused writes had no effect.
fn check_effects(calls: &[Call], model: &Model) -> Result<(), Violation> {
    let mut written: BTreeMap<&Bytes, i64> = BTreeMap::new();
    let mut twice: BTreeSet<&Bytes> = BTreeSet::new();
    for (revision, change) in model.changes() {
        for value in change.iter().filter_map(|(_, value)| value.as_ref()) {
            if written
                .insert(value, *revision)
                .is_some_and(|before| before != *revision)
            {
                twice.insert(value);
            }
        }
    }
    let mut taken: BTreeSet<i64> = BTreeSet::new();
    for call in calls {
        let Action::Write(command) = &call.action else {
            continue;
        };
        let values = values(command);
        if values.iter().any(|value| twice.contains(value)) {
            return broken(call, "was carried out twice");
        }
        match &call.outcome {
            Outcome::NotDone if values.iter().any(|value| written.contains_key(value)) => {
                return broken(call, "said not to be done, and was done");
            }
            Outcome::Written(Ok(applied)) => {
                let Some(claim) = claimed(command, &applied.response) else {
                    continue;
                };
                if model.changes().get(&applied.revision) != Some(&claim) {
                    return broken(call, "its revision holds something else");
                }
                if !taken.insert(applied.revision) {
                    return broken(call, "its revision was given to another call");
                }
            }
            Outcome::Written(Err(_)) if values.iter().any(|value| written.contains_key(value)) => {
                return broken(call, "answered with an error, and was done");
            }
            Outcome::Read(_) | Outcome::Renewed { .. } | Outcome::Session(_) => {
                return broken(call, "a write was answered like something else");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reads show exactly the state of their revision.
fn check_reads(calls: &[Call], model: &Model) -> Result<(), Violation> {
    for call in calls {
        let Action::Read { request, .. } = &call.action else {
            continue;
        };
        match &call.outcome {
            Outcome::Read(Ok(response)) => {
                let asked = request.revision;
                let at = if asked > 0 { asked } else { response.revision };
                if response.revision > model.revision() || at > response.revision {
                    return broken(call, "read a revision that does not exist");
                }
                if !response.kvs.iter().eq(model.read(request, at)) {
                    let right: Vec<_> = model.read(request, at).collect();
                    return broken(call, format!("at revision {at} there was {right:?}"));
                }
            }
            Outcome::Read(Err(Error::Compacted)) if request.revision < model.compacted() => {}
            Outcome::Read(Err(Error::FutureRevision)) if request.revision > 0 => {}
            Outcome::Read(Err(_)) => return broken(call, "an answer without reason"),
            Outcome::Written(_) | Outcome::Renewed { .. } | Outcome::Session(_) => {
                return broken(call, "a read was answered like something else");
            }
            Outcome::NotDone | Outcome::Unknown => {}
        }
    }
    Ok(())
}

/// The largest answers up to some moment. Later calls must respect them.
#[derive(Clone, Copy, Default)]
struct Floor {
    revision: i64,
    compacted: i64,
}

/// Revisions respect real time. A call that starts after an answer sees at least its revision, and a write
/// gets a later one.
fn check_real_time(calls: &[Call]) -> Result<(), Violation> {
    let mut moments: Vec<(Moment, bool, usize)> = Vec::with_capacity(2 * calls.len());
    for (number, call) in calls.iter().enumerate() {
        moments.push((call.invoked, false, number));
        moments.push((call.returned, true, number));
    }
    moments.sort_unstable();
    let mut floors = vec![Floor::default(); calls.len()];
    let mut floor = Floor::default();
    for (_, returned, number) in moments {
        if !returned {
            floors[number] = floor;
            continue;
        }
        let call = &calls[number];
        check_against(call, floors[number])?;
        floor = raise(floor, call);
    }
    Ok(())
}

fn check_against(call: &Call, floor: Floor) -> Result<(), Violation> {
    match (&call.action, &call.outcome) {
        (Action::Write(command), Outcome::Written(Ok(applied))) => {
            let changed = claimed(command, &applied.response).is_some();
            if applied.revision < floor.revision + i64::from(changed) {
                return broken(
                    call,
                    format!("revision {} was answered before it began", floor.revision),
                );
            }
        }
        (
            Action::Read {
                serializable: false,
                request,
            },
            Outcome::Read(Ok(response)),
        ) => {
            if response.revision < floor.revision {
                return broken(
                    call,
                    format!("stale: {} was answered before it began", floor.revision),
                );
            }
            if request.revision > 0 && request.revision < floor.compacted {
                return broken(call, format!("read below the compaction {}", floor.compacted));
            }
        }
        (
            Action::Read {
                serializable: false,
                request,
            },
            Outcome::Read(Err(Error::FutureRevision)),
        ) if request.revision <= floor.revision => {
            return broken(call, format!("denied a revision up to {}", floor.revision));
        }
        _ => {}
    }
    Ok(())
}

fn raise(mut floor: Floor, call: &Call) -> Floor {
    match (&call.action, &call.outcome) {
        (Action::Write(command), Outcome::Written(Ok(applied))) => {
            floor.revision = floor.revision.max(applied.revision);
            if let Command::Compact { revision, .. } = command {
                floor.compacted = floor.compacted.max(*revision);
            }
        }
        // A serializable answer may be old, but everything in it was committed before.
        (Action::Read { .. }, Outcome::Read(Ok(response))) => {
            floor.revision = floor.revision.max(response.revision);
        }
        _ => {}
    }
    floor
}

#[cfg(test)]
mod tests;
