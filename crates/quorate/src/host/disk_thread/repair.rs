//! The disk thread's part in repairing the log. A read that meets damage waits here until the node has dropped the
//! entry, and is then answered like any read of a compacted entry. The driver polls what the log needs from the node.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::Index;
use quorate_node::event::Event;
use quorate_wal::{Damage, Finding, ReadError, Repair, ScrubPosition, ScrubStep};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{DiskOp, DiskThread, Fetch, LogSource, Worker};
use crate::error::{Fatal, LogReadError};
use crate::host::log_damage::{LogDamage, LogRepairs};

/// A disk that needs more than this many repairs in this time is failing.
const MAX_REPAIRS: (usize, Duration) = (10, Duration::from_secs(3600));

/// A read of group 0's entries.
pub(super) enum Read {
    Node {
        id: u64,
        first: Index,
        last: Index,
        max_bytes: usize,
    },
    Fetch(Fetch),
}

/// The requests of a scrub.
pub(crate) enum Scrub {
    Step(ScrubPosition, oneshot::Sender<ScrubStep>),
    Confirm(Finding, oneshot::Sender<Option<Damage>>),
}

/// What the driver and the handles see of the repairs.
#[derive(Default)]
pub(super) struct Published(Mutex<(LogRepairs, Option<Repair>)>);

impl Published {
    fn lock(&self) -> MutexGuard<'_, (LogRepairs, Option<Repair>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Repairs {
    published: Arc<Published>,
    waiting: Vec<Read>,
    /// When the recent repairs began.
    began: VecDeque<Instant>,
}

impl Repairs {
    pub(super) fn new(published: Arc<Published>) -> Repairs {
        Repairs {
            published,
            waiting: Vec::new(),
            began: VecDeque::new(),
        }
    }
}

impl DiskThread {
    /// What the log needs from the node to get rid of damage.
    pub(crate) fn repair(&self) -> Option<Repair> {
        self.log.repairs.lock().1.clone()
    }
}

impl LogSource {
    pub(crate) fn repairs(&self) -> LogRepairs {
        self.repairs.lock().0.clone()
    }

    /// Returns `None` if the log is closed, as does [`confirm`](LogSource::confirm).
    pub(crate) async fn scrub(&self, from: ScrubPosition) -> Option<ScrubStep> {
        let (reply, answer) = oneshot::channel();
        self.queue
            .upgrade()?
            .put([DiskOp::Scrub(Scrub::Step(from, reply))]);
        answer.await.ok()
    }

    pub(crate) async fn confirm(&self, finding: Finding) -> Option<Option<Damage>> {
        let (reply, answer) = oneshot::channel();
        self.queue
            .upgrade()?
            .put([DiskOp::Scrub(Scrub::Confirm(finding, reply))]);
        answer.await.ok()
    }
}

impl Fetch {
    pub(super) fn answer(self, read: Result<Vec<Bytes>, ReadError>) -> Result<(), Fatal> {
        let bodies = match read {
            Ok(bodies) => Ok(bodies),
            Err(ReadError::Compacted { first, .. }) => Err(LogReadError::Compacted { first }),
            Err(error) => return Err(Fatal::Log(error.to_string())),
        };
        // The reader may have given up.
        let _ = self.reply.send(bodies);
        Ok(())
    }
}

/// The answer to a node, which copes with entries that are gone.
pub(super) fn for_node(read: Result<Vec<Bytes>, ReadError>) -> Result<Result<Vec<Bytes>, String>, Fatal> {
    match read {
        Ok(bodies) => Ok(Ok(bodies)),
        Err(error @ (ReadError::Compacted { .. } | ReadError::Absent { .. })) => Ok(Err(error.to_string())),
        Err(error) => Err(Fatal::Log(error.to_string())),
    }
}

impl Worker {
    pub(super) fn scrub(&mut self, scrub: Scrub) {
        // The caller may have given up.
        match scrub {
            Scrub::Step(from, reply) => drop(reply.send(self.wal.scrub(from))),
            Scrub::Confirm(finding, reply) => {
                let damage = self.wal.confirm(finding);
                if damage.is_some() {
                    self.publish_repair();
                }
                drop(reply.send(damage));
            }
        }
    }

    pub(super) fn read_or_wait(&mut self, read: Read, events: &mut Vec<Event>) -> Result<(), Fatal> {
        let (Read::Node {
            first,
            last,
            max_bytes,
            ..
        }
        | Read::Fetch(Fetch {
            first,
            last,
            max_bytes,
            ..
        })) = read;
        match (self.wal.read_or_repair(first, last, max_bytes).transpose(), read) {
            (None, read) => self.repairs.waiting.push(read),
            (Some(bodies), Read::Node { id, .. }) => events.push(Event::LogRead {
                id,
                bodies: for_node(bodies)?,
            }),
            (Some(bodies), Read::Fetch(fetch)) => fetch.answer(bodies)?,
        }
        Ok(())
    }

    /// Does a step of the repair, even under load.
    pub(super) fn continue_repair(&mut self, events: &mut Vec<Event>) -> Result<(), Fatal> {
        if self.wal.needs_maintenance() && !self.wal.is_stuck() {
            self.maintain()?;
        }
        for read in std::mem::take(&mut self.repairs.waiting) {
            if !matches!(&read, Read::Fetch(fetch) if fetch.reply.is_closed()) {
                self.read_or_wait(read, events)?;
            }
        }
        self.publish_repair();
        let (most, period) = MAX_REPAIRS;
        self.repairs.began.retain(|began| began.elapsed() < period);
        if self.repairs.began.len() > most {
            return Err(Fatal::Log(format!(
                "it was found damaged more than {most} times within an hour, so the disk is probably failing: replace it"
            )));
        }
        Ok(())
    }

    pub(super) fn publish_repair(&mut self) {
        let Some(repair) = self.wal.repair() else { return };
        let is_done = self.wal.finish_repair().is_some();
        let damage = LogDamage::of(repair.damage.clone());
        let is_new = {
            let (counts, published) = &mut *self.repairs.published.lock();
            let is_new = published.is_none();
            counts.found += u64::from(is_new);
            counts.repaired += u64::from(is_done);
            counts.pending = (!is_done).then(|| damage.clone());
            counts.last = Some(damage.clone());
            *published = (!is_done).then_some(repair);
            is_new
        };
        if is_new {
            self.repairs.began.push_back(Instant::now());
            tracing::warn!("the log is damaged, and the affected segment will be removed: {damage}");
        }
        if is_done {
            tracing::info!("the log is repaired");
        }
    }
}

#[cfg(test)]
mod tests;
