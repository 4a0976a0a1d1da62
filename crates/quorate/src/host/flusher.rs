//! The flusher runs a state machine's jobs on another thread, one at a time. It also restores snapshots. For
//! that it takes the whole machine, and the node runs without it meanwhile.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_base::disk::is_full;
use quorate_base::{Damage, Disk, Job, LogId, StateMachine};
use quorate_node::history::HistoryFile;
use quorate_node::repair::{Ledger, RepairEvent};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::data_dir::lock::DirLock;
use crate::error::Fatal;
use crate::host::pool::{Lane, Pool};
use crate::host::staging;
use crate::host::work::catch_task_panic;

/// An operation for the flusher.
pub(crate) enum FlushOp<S> {
    /// Runs a job of the state machine.
    Job(Job),
    /// Replaces the machine's state by the staged snapshot, and removes the staging file.
    Restore { machine: Box<S>, at: LogId },
    /// The same for a damaged machine, whose new state must have the `expected` digest.
    Rebuild {
        machine: Box<S>,
        at: LogId,
        level: u32,
        expected: u64,
        /// The replaced state must never be deleted.
        keeps_damaged: bool,
    },
    /// Saves the history of the log.
    History(HistoryFile),
    /// Saves the record of repairs.
    Ledger(Ledger),
}

/// The result of an operation.
pub(crate) enum Flushed<S> {
    Job {
        result: io::Result<()>,
        took: Duration,
    },
    Restored {
        machine: Box<S>,
        at: LogId,
    },
    /// The staged snapshot or the machine is damaged.
    NotRestored {
        machine: Box<S>,
        damage: Damage,
    },
    Rebuilt {
        machine: Box<S>,
        at: LogId,
        outcome: RepairEvent,
    },
    Ledger(io::Result<()>),
    History(io::Result<()>),
    Failed(Fatal),
}

/// The driver's end of the queue. What is queued is carried out even after it is dropped.
pub(crate) struct Flusher<S> {
    lane: Lane,
    disk: Arc<dyn Disk>,
    report: Arc<dyn Fn(Flushed<S>) + Send + Sync>,
    /// A restore waits for disk space while this exists.
    waiting: Option<Arc<()>>,
    /// Last, since the disk may have open files, which must be closed before the pool releases its lock.
    own_pool: Option<Pool>,
}

impl<S: StateMachine> Flusher<S> {
    /// Starts a thread for this flusher alone. It holds `lock` until it ends. The receiver then resolves.
    pub(crate) fn spawn(
        disk: Arc<dyn Disk>,
        lock: Option<Arc<DirLock>>,
        report: impl Fn(Flushed<S>) + Send + Sync + 'static,
    ) -> std::io::Result<(Flusher<S>, oneshot::Receiver<()>)> {
        let (pool, gone) = Pool::spawn(1, lock)?;
        let mut flusher = Flusher::on(pool.lane(), disk, report);
        flusher.own_pool = Some(pool);
        // On shared threads it would hold up other groups.
        flusher.waiting = Some(Arc::default());
        Ok((flusher, gone))
    }

    /// A flusher on shared threads.
    pub(crate) fn on(
        lane: Lane,
        disk: Arc<dyn Disk>,
        report: impl Fn(Flushed<S>) + Send + Sync + 'static,
    ) -> Flusher<S> {
        Flusher {
            lane,
            disk,
            report: Arc::new(report),
            waiting: None,
            own_pool: None,
        }
    }

    pub(crate) fn put(&self, op: FlushOp<S>) {
        let (disk, report) = (self.disk.clone(), self.report.clone());
        let waiting = self.waiting.as_ref().map_or_else(Weak::new, Arc::downgrade);
        self.lane.put_pausing(Box::pin(async move {
            let flushed = catch_task_panic(async { Ok(carry_out(op, &*disk, &waiting).await) });
            report(flushed.await.unwrap_or_else(Flushed::Failed));
        }));
    }
}

async fn carry_out<S: StateMachine>(op: FlushOp<S>, disk: &dyn Disk, waiting: &Weak<()>) -> Flushed<S> {
    match op {
        FlushOp::Job(job) => {
            let began = Instant::now();
            let result = job();
            Flushed::Job {
                result,
                took: began.elapsed(),
            }
        }
        FlushOp::Restore { mut machine, at } => {
            match staging::restore(disk, waiting, |staged| machine.restore(at, staged)).await {
                Ok(()) => restored(machine, at),
                Err(error) => not_restored(machine, at, &error),
            }
        }
        FlushOp::Rebuild {
            machine,
            at,
            level,
            expected,
            keeps_damaged,
        } => rebuild(machine, (at, level), (expected, keeps_damaged), disk),
        FlushOp::History(file) => Flushed::History(file.save(disk)),
        FlushOp::Ledger(ledger) => Flushed::Ledger(ledger.save(disk)),
    }
}

fn not_restored<S>(machine: Box<S>, at: LogId, error: &io::Error) -> Flushed<S> {
    let why = format!("restoring a snapshot up to {at}: {error}");
    match Damage::of(error) {
        Some(damage) => {
            let damage = Damage::new(damage.kind(), why);
            Flushed::NotRestored { machine, damage }
        }
        None => Flushed::Failed(Fatal::Machine(why)),
    }
}

fn rebuild<S: StateMachine>(
    mut machine: Box<S>,
    (at, level): (LogId, u32),
    (expected, keeps_damaged): (u64, bool),
    disk: &dyn Disk,
) -> Flushed<S> {
    // On a full disk the node gets the machine back, so that it reports that and frees the staging file.
    let rebuilt = quorate_node::staging::restore(disk, |staged| {
        // A machine keeps one copy at a time, and one that an earlier repair has left would take the place of this one.
        if keeps_damaged {
            machine.keep_damaged()?;
        }
        machine.rebuild(at, staged)
    });
    let digest = rebuilt.and_then(|()| {
        machine.level(level);
        let digest = machine.digest()?()?;
        // This precedes the end of the repair, after which a start deletes whatever copy it finds.
        if keeps_damaged && digest == expected {
            machine.keep_damaged()?;
        }
        Ok(digest)
    });
    let outcome = match digest {
        Ok(_) if machine.applied() != at => {
            let why = format!(
                "rebuilt the state at {at}, but reports {} as applied",
                machine.applied()
            );
            return Flushed::Failed(Fatal::Machine(why));
        }
        Ok(digest) => RepairEvent::Rebuilt(Some(digest)),
        Err(error) if is_full(&error) => RepairEvent::NoSpace,
        Err(error) if Damage::of(&error).is_some() => {
            tracing::error!(%error, "cannot rebuild the state");
            RepairEvent::Rebuilt(None)
        }
        Err(error) => {
            return Flushed::Failed(Fatal::Machine(format!("rebuilding the state at {at}: {error}")));
        }
    };
    // The machine may publish its state now, so that must be verified.
    if matches!(outcome, RepairEvent::Rebuilt(Some(digest)) if digest == expected) {
        machine.batch_applied();
    }
    Flushed::Rebuilt { machine, at, outcome }
}

fn restored<S: StateMachine>(mut machine: Box<S>, at: LogId) -> Flushed<S> {
    // Other threads may read what the machine publishes, and no batch need follow soon.
    machine.batch_applied();
    Flushed::Restored { machine, at }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use bytes::Bytes;
    use quorate_node::Staging;
    use quorate_node::event::StageOp;

    use super::*;
    use crate::host::disk::DirDisk;
    use crate::testing::{Idle, TempDir};

    /// The node may begin the next transfer as soon as it gets the report.
    #[test]
    fn the_staged_snapshot_is_gone_when_its_restore_is_reported() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let (stream, about) = (1, Bytes::new());
        let mut staging = Staging::new(disk.clone());
        for op in [StageOp::Begin { stream, about }, StageOp::Finish { stream }] {
            staging.carry_out(op).unwrap();
        }
        assert_eq!(disk.list().unwrap().len(), 1);

        let (report, reports) = mpsc::channel();
        let seen = disk.clone();
        let (flusher, _gone) = Flusher::spawn(disk, None, move |done| {
            let restored = matches!(done, Flushed::Restored { .. });
            report.send((restored, seen.list().unwrap())).unwrap();
        })
        .unwrap();
        let (machine, at) = (Box::new(Idle), LogId::new(1, 7));
        flusher.put(FlushOp::Restore { machine, at });
        assert_eq!(reports.recv(), Ok((true, Vec::new())));
    }
}
