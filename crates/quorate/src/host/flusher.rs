//! The flusher runs a state machine's jobs on another thread, one at a time. It also restores snapshots. For
//! that it takes the whole machine, and the node runs without it meanwhile.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_base::disk::is_full;
use quorate_base::{Damage, DamageKind, Job, LogId, StateMachine};
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::flush::{Flush, flush_disputed};
use quorate_dir::lock::DirLock;
use quorate_dir::{dispute, machine_failure};
use quorate_node::displaced::Disposal;
use quorate_node::history::HistoryFile;
use quorate_node::repair::{Ledger, RepairEvent};
use quorate_node::staging;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::Fatal;
use crate::host::pool::{Lane, Pool};
use crate::host::staging::wait_for_space;
use crate::host::work::{catch_panic, catch_task_panic};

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
    /// Saves the record of repairs, and before it an outvoted machine whose latest entries are only in memory.
    Ledger(Ledger, Option<Box<S>>),
    /// Adds damage to the record of repairs when the node ends. The machine is absent if another thread has it.
    LastDamage(Damage, Option<Box<S>>),
    /// Records whether the state of one of many groups is disputed.
    Dispute(bool),
}

/// How to rebuild a damaged machine.
pub(crate) struct Rebuild {
    /// The feature level of the new state.
    pub level: u32,
    /// The digest that the new state must have.
    pub expected: u64,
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
    Ledger(io::Result<()>, Option<Box<S>>),
    History(io::Result<()>),
    Dispute(io::Result<()>),
    Failed(Fatal),
}

/// The driver's end of the queue. What is queued is carried out even after it is dropped.
pub(crate) struct Flusher<S> {
    lane: Lane,
    disk: StateDisk,
    report: Arc<dyn Fn(Flushed<S>) + Send + Sync>,
    /// An operation waits for disk space only while this exists.
    waiting: Arc<()>,
    /// The machine has failed or is corrupt, so a further job could overwrite its last intact state.
    is_damaged: Arc<AtomicBool>,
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
            waiting: Arc::default(),
            is_damaged: Arc::default(),
            own_pool: None,
        }
    }

    /// See [`Handle::keep_spare`](crate::Handle::keep_spare).
    pub(crate) fn keep_spare(&self, reply: oneshot::Sender<io::Result<()>>) {
        let disk = self.disk.clone();
        disk.note_contradiction();
        self.lane.put(move || drop(reply.send(disk.keep_contradicted())));
    }

    /// Sets whether the machine has failed or is corrupt. The flusher notices a failed job by itself.
    pub(crate) fn set_damaged(&self, is_damaged: bool) {
        self.is_damaged.store(is_damaged, SeqCst);
    }

    pub(crate) fn put(&self, op: FlushOp<S>) {
        let (disk, report) = (self.disk.clone(), self.report.clone());
        match op {
            FlushOp::History(_, disposal)
            | FlushOp::Replace { disposal, .. }
            | FlushOp::Retire { disposal, .. } => disk.note(disposal),
            FlushOp::Dispute(is_disputed) => disk.note(Disposal::of(is_disputed, false)),
            FlushOp::Job(_) | FlushOp::Ledger(..) | FlushOp::LastDamage(..) => {}
        }
        let (waiting, is_damaged) = (Arc::downgrade(&self.waiting), self.is_damaged.clone());
        self.lane.put_pausing(Box::pin(async move {
            let flushed = catch_task_panic(async { Ok(carry_out(op, &disk, &waiting, &is_damaged).await) });
            report(flushed.await.unwrap_or_else(Flushed::Failed));
        }));
    }
}

async fn carry_out<S: StateMachine>(
    op: FlushOp<S>,
    disk: &StateDisk,
    waiting: &Weak<()>,
    is_damaged: &AtomicBool,
) -> Flushed<S> {
    match op {
        FlushOp::Job(job) => {
            let began = Instant::now();
            let result = job();
            is_damaged.fetch_or(result.is_err(), SeqCst);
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
                return rebuild(machine, at, repair, disposal == Disposal::Keep, disk, is_damaged);
            }
            let restore = async {
                if disk.is_replica() && disposal == Disposal::Keep {
                    wait_for_space(waiting, || {
                        // The dispute may have begun in this turn, or on a full disk.
                        dispute::record(disk, true).and(disk.settle(disposal))?;
                        if is_damaged.load(SeqCst) {
                            return Ok(());
                        }
                        flush_disputed(&mut *machine).permits_restore()?;
                        disk.keep_snapshot(&*machine).map(drop)
                    })
                    .await?;
                    return staging::restore(disk, |staged| restore_and_keep(&mut *machine, at, staged));
                }
                let replace = || disk.replace(&mut *machine, disposal, is_damaged.load(SeqCst));
                let _replacement = wait_for_space(waiting, replace).await?;
                let mut restore = || staging::restore(disk, |staged| machine.restore(at, staged));
                if disk.is_replica() {
                    // Waiting would hold up the groups that share this thread, and a restart loses nothing now.
                    restore()
                } else {
                    wait_for_space(waiting, restore).await
                }
            };
            let restored = restore.await;
            // Other threads may read what the machine publishes, and no batch need follow soon.
            match restored.and_then(|()| machine_failure::end_batch(&mut *machine)) {
                Ok(()) => Flushed::Restored { machine, at },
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
        FlushOp::Ledger(ledger, mut machine) => {
            let saved = save_ledger(&ledger, machine.as_deref_mut(), disk, is_damaged);
            Flushed::Ledger(saved, machine)
        }
        FlushOp::LastDamage(damage, mut machine) => {
            let saved = save_last_damage(damage, machine.as_deref_mut(), disk, is_damaged);
            Flushed::Ledger(
                saved.inspect_err(|error| tracing::error!(%error, "cannot record the damage")),
                None,
            )
        }
    }
}

/// Once the ledger records damage, no restart applies the log to this state again. So the entries that the state has
/// only in memory are flushed first, or else the log is held. On a full disk the node repeats this.
fn save_ledger(
    ledger: &Ledger,
    outvoted: Option<&mut impl StateMachine>,
    disk: &StateDisk,
    is_damaged: &AtomicBool,
) -> io::Result<()> {
    let record = |is_complete: bool| {
        let held = if is_complete { Ok(()) } else { disk.hold_log() };
        ledger.save(disk).and(held)
    };
    let Some(machine) = outvoted else {
        let is_unreadable = |damage: &Damage| damage.kind() != DamageKind::Diverged;
        return record(!ledger.damage().is_some_and(is_unreadable));
    };
    if !is_damaged.load(SeqCst) {
        match flush_disputed(machine) {
            Flush::Done => return record(machine.durable() >= machine.applied().index),
            Flush::NoSpace => {
                // A replica cannot hold the host's log. Without the record, a restart applies that log again.
                if !disk.is_replica() {
                    record(false)?;
                }
                return Err(io::ErrorKind::StorageFull.into());
            }
            Flush::Failed(error) => {
                tracing::error!(%error, "cannot save the outvoted state");
                is_damaged.store(true, SeqCst);
            }
        }
    }
    // Waiting cannot save this state, and without the record the next start would serve it.
    record(false)
}

/// Like [`save_ledger`], but records the damage even if the state is not saved. The next start would otherwise serve it.
fn save_last_damage(
    damage: Damage,
    machine: Option<&mut impl StateMachine>,
    disk: &StateDisk,
    is_damaged: &AtomicBool,
) -> io::Result<()> {
    let outvoted = machine.filter(|_| damage.kind() == DamageKind::Diverged);
    // The recent repairs must still count toward the limit, but an unreadable ledger must not prevent this one.
    let mut ledger = Ledger::load(disk).unwrap_or_default();
    ledger.open(damage);
    let save = |machine| catch_panic(|| Ok(save_ledger(&ledger, Some(machine), disk, is_damaged)));
    if matches!(outvoted.map(save), Some(Ok(Ok(())))) {
        return Ok(());
    }
    ledger.save(disk).and(disk.hold_log())
}

/// Has the machine itself keep its disputed state, with the calls of a repair. Its files may have any names.
fn restore_and_keep(machine: &mut impl StateMachine, at: LogId, staged: &mut dyn io::Read) -> io::Result<()> {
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
        None => Flushed::Failed(Fatal::machine(why)),
    }
}

fn rebuild<S: StateMachine>(
    mut machine: Box<S>,
    at: LogId,
    Rebuild { level, expected }: Rebuild,
    keeps_damaged: bool,
    disk: &StateDisk,
    is_damaged: &AtomicBool,
) -> Flushed<S> {
    // On a full disk the node gets the machine back, so that it reports that and frees the staging file.
    let rebuilt = staging::restore(disk, |staged| {
        if keeps_damaged && disk.is_replica() {
            disk.settle(Disposal::Keep)?;
        }
        if keeps_damaged && !is_damaged.load(SeqCst) && disk.keep_snapshot(&*machine)? {
            // If this attempt fails, the next one must not read what it has left of the state.
            is_damaged.store(true, SeqCst);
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
        machine_failure::check(&mut *machine)?;
        if digest == expected && machine.applied() == at {
            // This precedes the end of the repair, after which nothing records that the state was outvoted.
            if keeps_damaged {
                machine.keep_damaged()?;
            }
            // The machine may publish its state now, so that must be verified.
            machine_failure::end_batch(&mut *machine)?;
        }
        Ok(digest)
    });
    let outcome = match digest {
        Ok(_) if machine.applied() != at => {
            let why = format!(
                "rebuilt the state at {at}, but reports {} as applied",
                machine.applied()
            );
            return Flushed::Failed(Fatal::machine(why));
        }
        Ok(digest) => RepairEvent::Rebuilt(Some(digest)),
        Err(error) if is_full(&error) => RepairEvent::NoSpace,
        Err(error) if Damage::of(&error).is_some() => {
            tracing::error!(%error, "cannot rebuild the state");
            RepairEvent::Rebuilt(None)
        }
        Err(error) => {
            return Flushed::Failed(Fatal::machine(format!("rebuilding the state at {at}: {error}")));
        }
    };
    Flushed::Rebuilt { machine, at, outcome }
}

#[cfg(test)]
mod tests;
