//! The flusher runs a state machine's jobs on another thread, one at a time. It also restores snapshots. For
//! that it takes the whole machine, and the node runs without it meanwhile.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_base::disk::is_full;
use quorate_base::{Damage, DamageKind, Job, LogId, StateMachine};
use quorate_node::displaced::Disposal;
use quorate_node::history::HistoryFile;
use quorate_node::repair::{Ledger, RepairEvent};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::data_dir::lock::DirLock;
use crate::data_dir::replace::{StateDisk, flush};
use crate::error::Fatal;
use crate::groups::dispute;
use crate::host::pool::{Lane, Pool};
use crate::host::staging;
use crate::host::work::catch_task_panic;

/// An operation for the flusher.
pub(crate) enum FlushOp<S> {
    /// Runs a job of the state machine.
    Job(Job),
    /// Replaces the machine's state by the staged snapshot, and removes the staging file.
    Replace {
        machine: Box<S>,
        at: LogId,
        /// What becomes of the old state.
        disposal: Disposal,
        /// Set if the machine is damaged.
        repair: Option<Rebuild>,
    },
    /// See [`StateDisk::retire_damaged`].
    Retire { disposal: Disposal, was_missing: bool },
    /// Disposes of the spare, and saves the history of the log.
    History(HistoryFile, Disposal),
    /// Saves the record of repairs.
    Ledger(Ledger),
    /// Records whether the state of one of many groups is disputed.
    Dispute(bool),
}

/// How to rebuild a damaged machine.
pub(crate) struct Rebuild {
    /// The feature level of the new state.
    pub level: u32,
    /// The digest that the new state must have.
    pub expected: u64,
    /// The old state is intact, and the part that was outvoted may be only in memory.
    pub flushes_first: bool,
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
    Retired(io::Result<()>),
    Ledger(io::Result<()>),
    History(io::Result<()>),
    Dispute(io::Result<()>),
    Failed(Fatal),
}

/// The driver's end of the queue. What is queued is carried out even after it is dropped.
pub(crate) struct Flusher<S> {
    lane: Lane,
    disk: StateDisk,
    report: Arc<dyn Fn(Flushed<S>) + Send + Sync>,
    /// A restore waits for disk space while this exists.
    waiting: Option<Arc<()>>,
    /// Last, since the disk may have open files, which must be closed before the pool releases its lock.
    own_pool: Option<Pool>,
}

impl<S: StateMachine> Flusher<S> {
    /// Starts a thread for this flusher alone. It holds `lock` until it ends. The receiver then resolves.
    pub(crate) fn spawn(
        disk: StateDisk,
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
        disk: StateDisk,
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

    /// See [`Handle::keep_spare`](crate::Handle::keep_spare).
    pub(crate) fn keep_spare(&self, reply: oneshot::Sender<io::Result<()>>) {
        let disk = self.disk.clone();
        disk.note_contradiction();
        self.lane.put(move || drop(reply.send(disk.keep_contradicted())));
    }

    pub(crate) fn put(&self, op: FlushOp<S>) {
        let (disk, report) = (self.disk.clone(), self.report.clone());
        match op {
            FlushOp::History(_, disposal)
            | FlushOp::Replace { disposal, .. }
            | FlushOp::Retire { disposal, .. } => disk.note(disposal),
            FlushOp::Dispute(is_disputed) => disk.note(Disposal::of(is_disputed, false)),
            FlushOp::Job(_) | FlushOp::Ledger(_) => {}
        }
        let waiting = self.waiting.as_ref().map_or_else(Weak::new, Arc::downgrade);
        self.lane.put_pausing(Box::pin(async move {
            let flushed = catch_task_panic(async { Ok(carry_out(op, &disk, &waiting).await) });
            report(flushed.await.unwrap_or_else(Flushed::Failed));
        }));
    }
}

async fn carry_out<S: StateMachine>(op: FlushOp<S>, disk: &StateDisk, waiting: &Weak<()>) -> Flushed<S> {
    match op {
        FlushOp::Job(job) => {
            let began = Instant::now();
            let result = job();
            Flushed::Job {
                result,
                took: began.elapsed(),
            }
        }
        FlushOp::Replace {
            mut machine,
            at,
            disposal,
            repair,
        } => {
            if let Some(repair) = repair {
                // The machine holds on to its damaged state until the repair has ended.
                return rebuild(machine, at, repair, disposal == Disposal::Keep, disk);
            }
            let restore = async {
                if disk.is_replica() && disposal == Disposal::Keep {
                    // The dispute may have begun in this turn, or on a full disk.
                    dispute::record(disk, true).and(disk.settle(disposal))?;
                    staging::restore(disk, waiting, |staged| {
                        restore_and_keep(&mut *machine, at, staged)
                    })
                    .await
                } else {
                    let _replacement = disk.replace(&mut *machine, disposal)?;
                    staging::restore(disk, waiting, |staged| machine.restore(at, staged)).await
                }
            };
            match restore.await {
                Ok(()) => restored(machine, at),
                Err(error) => not_restored(machine, at, &error),
            }
        }
        FlushOp::Retire {
            disposal,
            was_missing,
        } => Flushed::Retired(disk.retire_damaged(disposal, was_missing)),
        FlushOp::History(file, disposal) => {
            // This comes first, since a confirmation is not repeated once it is saved.
            let settled = disk.settle(disposal);
            Flushed::History(file.save(disk).and(settled))
        }
        FlushOp::Dispute(is_disputed) => Flushed::Dispute(dispute::record(disk, is_disputed)),
        FlushOp::Ledger(ledger) => {
            let is_unreadable = ledger
                .damage()
                .is_some_and(|it| it.kind() != DamageKind::Diverged);
            let held = if is_unreadable { disk.hold_log() } else { Ok(()) };
            Flushed::Ledger(ledger.save(disk).and(held))
        }
    }
}

/// Has the machine itself keep its disputed state, with the calls of a repair. Its files may have any names.
fn restore_and_keep(machine: &mut impl StateMachine, at: LogId, staged: &mut dyn io::Read) -> io::Result<()> {
    flush(machine)?;
    machine.keep_damaged()?;
    let rebuilt = machine.rebuild(at, staged);
    rebuilt.and(machine.keep_damaged())?;
    tracing::warn!("keeping the replaced state: its hash has differed from another replica's");
    if let Err(error) = machine.repaired() {
        tracing::warn!(%error, "cannot clean up after the replacement");
    }
    Ok(())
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
    at: LogId,
    Rebuild {
        level,
        expected,
        flushes_first,
    }: Rebuild,
    keeps_damaged: bool,
    disk: &StateDisk,
) -> Flushed<S> {
    if flushes_first && let Err(error) = flush(&mut *machine) {
        return Flushed::Failed(Fatal::Machine(format!("saving the outvoted state: {error}")));
    }
    // On a full disk the node gets the machine back, so that it reports that and frees the staging file.
    let rebuilt = quorate_node::staging::restore(disk, |staged| {
        if keeps_damaged && disk.is_replica() {
            disk.settle(Disposal::Keep)?;
        }
        // A machine keeps one copy at a time, and one that an earlier repair has left would take the place of this one.
        if keeps_damaged {
            machine.keep_damaged()?;
        }
        machine.rebuild(at, staged)
    });
    let digest = rebuilt.and_then(|()| {
        machine.level(level);
        let digest = machine.digest()?()?;
        // This precedes the end of the repair, after which nothing records that the state was outvoted.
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
    use quorate_base::{Disk, GroupId, NodeId};
    use quorate_node::Staging;
    use quorate_node::event::StageOp;
    use quorate_testkit::disk::MemDisk;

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
        let (flusher, _gone) = Flusher::spawn(StateDisk::new(disk), None, move |done| {
            let restored = matches!(done, Flushed::Restored { .. });
            report.send((restored, seen.list().unwrap())).unwrap();
        })
        .unwrap();
        let (machine, at) = (Box::new(Idle), LogId::new(1, 7));
        flusher.put(FlushOp::Replace {
            machine,
            at,
            disposal: Disposal::Spare,
            repair: None,
        });
        assert_eq!(reports.recv(), Ok((true, Vec::new())));
    }

    fn with_spare() -> StateDisk {
        StateDisk::new(MemDisk::of(&[("store.spare".to_owned(), vec![1])].into()).shared())
    }

    #[test]
    fn a_contradicted_spare_survives_what_was_queued_earlier() {
        let disk = with_spare();
        let (flusher, _gone) = Flusher::<Idle>::spawn(disk.clone(), None, drop).unwrap();
        let ((resume, paused), (reply, answer)) = (mpsc::channel(), oneshot::channel());
        flusher.lane.put(move || paused.recv().unwrap());
        flusher.put(FlushOp::Retire {
            disposal: Disposal::Delete,
            was_missing: false,
        });
        flusher.keep_spare(reply);
        resume.send(()).unwrap();
        answer.blocking_recv().unwrap().unwrap();
        assert_eq!(disk.list().unwrap(), ["store.outvoted-1"]);
    }

    #[tokio::test]
    async fn a_dispute_that_replaces_nothing_leaves_the_spare_despite_a_restart() {
        let host = with_spare();
        let disk = host.for_replica((GroupId(1), NodeId(1)), Arc::new(host.clone()));
        for is_disputed in [true, false] {
            carry_out::<Idle>(FlushOp::Dispute(is_disputed), &disk, &Weak::new()).await;
            disk.recover();
            disk.retire_damaged(Disposal::of(is_disputed, false), false)
                .unwrap();
        }
        assert_eq!(disk.list().unwrap(), ["store.spare"]);
    }
}
