//! Moves the source of a recovery past the indexes that the lost replicas may have given to clients.
//!
//! The state and the start of the log cannot move atomically, so the log records that the step is due: the recovery's
//! entry has [`SKIP_LEVEL`], at which no replica runs. Each start repeats these steps until the last one is durable:
//!
//! 1. Finish the install of a staged snapshot, and apply the whole log.
//! 2. Skip the indexes, and save the state. A start that finds the state there continues with the next step.
//! 3. Begin the log after the skipped indexes, at the usual level.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::disk::keep_outvoted;
use quorate_base::{Backoff, Disk, GroupId, Index, LogId, StateMachine};
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::flush::{Flush, flush};
use quorate_dir::machine_failure;
use quorate_node::displaced::Disposal;
use quorate_node::entry::{Content, Entry};
use quorate_node::event::MachineOp;
use quorate_node::groups::Label;
use quorate_node::handshake::AUTOMATIC_LEVEL;
use quorate_node::{Boot, NodeConfig, Survey, begun};
use quorate_wal::{GroupOp, Record};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::files::ReplicaDisk;
use super::recovery::or_stopping;
use super::replica::{Host, OpenError, OpenState};
use super::slots::Slot;
use crate::checkpoint::Unsavable;
use crate::error::{Fatal, LogReadError};
use crate::host::disk_thread::LogSource;
use crate::host::flusher::{FlushOp, Flushed, Flusher};
use crate::host::pool::Lane;
use crate::host::work::catch_panic;
use crate::replay::{after_lost_indexes, replay, replay_entries, skip_lost_indexes};

/// The hosts' feature level from which a recovery skips indexes. Earlier releases cannot finish that after a crash.
pub(super) const SKIP_LEVEL: u32 = 8;

const READ_BYTES: usize = 1 << 20;
/// The longest pause between two attempts to save the state, in election timeouts.
const MAX_PAUSE: u32 = 4;

/// Marks the records of a recovery, so that the replica cannot run before it has skipped the lost indexes.
pub(super) fn require(records: &mut [Record]) {
    for record in records {
        if let Record::Entry { body, .. } = record {
            let mut entry = Entry::decode(body).expect("a recovery writes valid entries");
            if let Content::Config(config) = &mut entry.content {
                config.level = SKIP_LEVEL;
            }
            *body = entry.encode();
        }
    }
}

/// The end of the log, if [`require`] has marked it.
pub(super) fn due(boot: &Boot) -> Option<Survey> {
    boot.survey().ok().filter(|log| log.config.level == SKIP_LEVEL)
}

/// The source of a recovery, while it has no driver.
pub(super) struct Source<'a, S: StateMachine> {
    pub host: &'a Arc<Host<S>>,
    pub group: GroupId,
    pub disk: &'a Arc<ReplicaDisk>,
    pub lane: &'a Lane,
    pub log: LogSource,
}

impl<S: StateMachine> Source<'_, S> {
    /// Takes the steps of the module, and returns the new log. `starting` is dropped if that must wait for disk space.
    pub(super) async fn skip(
        self,
        label: Label,
        (mut boot, end): (Box<Boot>, Survey),
        nonce: u64,
        starting: &mut Option<mpsc::Sender<()>>,
    ) -> Result<Box<Boot>, OpenError> {
        let (group, base, last) = (self.group, boot.base(), end.last);
        let raised = after_lost_indexes(last).map_err(cannot_skip)?;
        let (host, disk) = (self.host.clone(), self.disk.clone());
        let open = move || -> Result<_, OpenError> {
            let state = host.open_state(group, &label, &mut boot, nonce, &disk)?;
            let (applied, durable) = (state.machine.applied(), state.machine.durable());
            if applied == raised {
                return Ok((state, None));
            }
            // This checks the state against the log. The node never runs.
            let (_, first) =
                boot.finish(NodeConfig::new(label.id(), nonce, nonce), None, applied, durable)?;
            Ok((state, Some(first)))
        };
        let (state, first) = self.run(open).await??;
        let OpenState {
            mut machine,
            is_disputed,
            states,
        } = state;
        if let Some(first) = first {
            if is_disputed {
                self.keep_log(base, last.index, &states).await?;
            }
            for op in first {
                machine = match op {
                    MachineOp::Restore(meta) => {
                        self.install(machine, meta.last, is_disputed, &states).await?
                    }
                    MachineOp::Level(level) => self.apply_log(machine, last, level).await?,
                    _ => unreachable!("a start only restores the machine and sets its level"),
                };
            }
            (machine, _) = self.with(machine, skip_lost_indexes).await?;
        }
        let machine = self.save(machine, starting).await?;
        let synced = self.run(move || {
            drop(machine);
            // A killed process may have renamed the state's file without this.
            states.sync_dir()
        });
        synced.await?.map_err(cannot_skip)?;
        let records = begun(raised, end.config, AUTOMATIC_LEVEL);
        Ok(self
            .host
            .change_log(group, vec![GroupOp::Write { group, records }])
            .await)
    }

    /// Copies the entries to a file for the operator, since only they can show the right state if this one has diverged.
    async fn keep_log(&self, base: Index, last: Index, states: &StateDisk) -> Result<(), Fatal> {
        const UNFINISHED: &str = "quorate-log.new";
        let (mut next, mut offset) = (base.next(), 0);
        while next <= last {
            let mut bytes = Vec::new();
            for body in self.read(next, last).await? {
                let length = u32::try_from(body.len()).expect("the log limits the size of an entry");
                bytes.extend(length.to_le_bytes());
                bytes.extend_from_slice(&body);
                next = next.next();
            }
            let (states, end) = (states.clone(), offset + bytes.len() as u64);
            let write = move || {
                let file = states.open(UNFINISHED, true)?;
                file.write_at(offset, &bytes)?;
                if next > last {
                    file.set_len(end)?;
                    file.sync()?;
                    keep_outvoted(&states, UNFINISHED, "log")?;
                }
                io::Result::Ok(())
            };
            self.run(write).await?.map_err(cannot_skip)?;
            offset = end;
        }
        tracing::warn!(
            "the state is disputed: keeping its log as `{}`",
            self.disk.full("log.outvoted-N")
        );
        Ok(())
    }

    /// Restores the staged snapshot as a running replica does, which keeps a disputed state.
    async fn install(
        &self,
        machine: Box<S>,
        at: LogId,
        is_disputed: bool,
        states: &StateDisk,
    ) -> Result<Box<S>, Fatal> {
        let (report, mut reports) = mpsc::unbounded_channel();
        let flusher = Flusher::on(self.lane.clone(), states.clone(), move |done| {
            drop(report.send(done))
        });
        flusher.put(FlushOp::Replace {
            machine,
            at,
            disposal: Disposal::of(is_disputed, false),
            repair: None,
        });
        match or_stopping(reports.recv().await).await {
            Flushed::Restored { machine, .. } => Ok(machine),
            Flushed::NotRestored { damage, .. } => Err(cannot_skip(damage.into())),
            Flushed::Failed(fatal) => Err(fatal),
            _ => unreachable!("the flusher has only restored a snapshot"),
        }
    }

    /// Applies the entries up to the recovery's own, which is `last`. The machine never sees that entry's level.
    async fn apply_log(&self, machine: Box<S>, last: LogId, level: u32) -> Result<Box<S>, Fatal> {
        let mut level = if level == SKIP_LEVEL {
            AUTOMATIC_LEVEL
        } else {
            level
        };
        let begin = move |machine: &mut S| {
            machine.level(level);
            Ok(machine.applied().index.next())
        };
        let (mut machine, mut next) = self.with(machine, begin).await?;
        while next < last.index {
            let bodies = self.read(next, Index(last.index.0 - 1)).await?;
            let apply = move |machine: &mut S| {
                let level = replay_entries(machine, &bodies, level)?;
                machine_failure::end_batch(machine)?;
                Ok((machine.applied().index.next(), level))
            };
            (machine, (next, level)) = self.with(machine, apply).await?;
        }
        if next == last.index {
            let finish = move |machine: &mut S| {
                machine.level(AUTOMATIC_LEVEL);
                replay(machine, last, None)
            };
            (machine, ()) = self.with(machine, finish).await?;
        }
        Ok(machine)
    }

    /// Waits for disk space without a limit. A failed replica would invite another recovery, from an older survivor.
    async fn save(
        &self,
        mut machine: Box<S>,
        starting: &mut Option<mpsc::Sender<()>>,
    ) -> Result<Box<S>, Fatal> {
        let (config, patience) = (&self.host.config, self.host.config.shutdown_timeout());
        let mut backoff = Backoff::new(config.heartbeat, config.election * MAX_PAUSE);
        let (mut reached, mut progressed, mut has_warned) = (Index::ZERO, Instant::now(), false);
        loop {
            let attempt;
            (machine, attempt) = self.with(machine, try_to_save).await?;
            match attempt {
                Attempt::Saved => return Ok(machine),
                Attempt::NoSpace => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::error!("the recovery waits for disk space to save the group's state");
                        self.host.slots.set(self.group, Some(Slot::OutOfSpace));
                    }
                    (*starting, progressed) = (None, Instant::now());
                }
                Attempt::Pending(durable) if durable > reached => {
                    (reached, progressed) = (durable, Instant::now())
                }
                Attempt::Pending(_) if progressed.elapsed() >= patience => {
                    let why = format!("the state machine has made nothing durable for {patience:?}");
                    return Err(cannot_skip(io::Error::other(why)));
                }
                Attempt::Pending(_) => {}
            }
            tokio::time::sleep(backoff.advance()).await;
        }
    }

    async fn read(&self, first: Index, last: Index) -> Result<Vec<Bytes>, Fatal> {
        match self.log.read(first, last, READ_BYTES).await {
            Err(LogReadError::Stopped) => or_stopping(None).await,
            read => read.map_err(|error| cannot_skip(io::Error::other(error))),
        }
    }

    /// Lends the machine to `work` on the replica's lane.
    async fn with<T: Send + 'static>(
        &self,
        mut machine: Box<S>,
        work: impl FnOnce(&mut S) -> io::Result<T> + Send + 'static,
    ) -> Result<(Box<S>, T), Fatal> {
        let work = move || work(&mut machine).map(|result| (machine, result));
        self.run(work).await?.map_err(cannot_skip)
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Fatal> {
        let runtime = self.host.runtime.clone();
        let result = self.lane.run(move || {
            let _runtime = runtime.enter();
            catch_panic(|| Ok(work()))
        });
        or_stopping(result.await).await
    }
}

enum Attempt {
    Saved,
    NoSpace,
    /// The machine has no job, and may flush in the background. It is durable up to this entry.
    Pending(Index),
}

fn try_to_save<S: StateMachine>(machine: &mut S) -> io::Result<Attempt> {
    machine.log_is_out_of_room(true);
    match flush(machine) {
        Flush::Done if machine.durable() >= machine.applied().index => Ok(Attempt::Saved),
        Flush::Done => Ok(Attempt::Pending(machine.durable())),
        // A checkpoint job skips an unsavable state as it does on a full disk. Only a snapshot reports the error.
        Flush::NoSpace => match machine.snapshot().and_then(|mut snapshot| snapshot.read_chunk(1)) {
            Err(error) if error.get_ref().is_some_and(|cause| cause.is::<Unsavable>()) => Err(error),
            _ => Ok(Attempt::NoSpace),
        },
        Flush::Failed(error) => Err(error),
    }
}

fn cannot_skip(error: io::Error) -> Fatal {
    Fatal::machine(format!(
        "the recovery cannot apply the log and save the state, and continues at the host's next start: {error}"
    ))
}
