//! Applies entries to a state machine outside a running node: for a restore, a recovery, or a replica that skips indexes.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_base::{Backoff, LogId, StateMachine};
use quorate_dir::machine_failure;
use quorate_node::entry::{Content, Entry};

/// A restore or recovery skips this many indexes, since the lost cluster may have given some of them to clients.
const SKIPPED_INDEXES: u64 = 1_000_000_000;

/// Replay lets the state machine flush after this many entries, which bounds its memory.
const BATCH_ENTRIES: u64 = 1024;

/// A restore asks for at least this many urgent jobs before it gives up, however long they take.
const MIN_FLUSHES: usize = 16;

/// The pauses between these requests.
const BACKOFF: Backoff<Duration> = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// Moves a restored or recovered machine past the indexes that its original may have used, and returns its new position.
pub(crate) fn skip_lost_indexes(machine: &mut impl StateMachine) -> io::Result<LogId> {
    let last = machine.applied();
    let raised = after_lost_indexes(last)?;
    machine.skip(raised);
    machine_failure::end_batch(machine)?;
    if machine.applied() != raised {
        return Err(invalid(format!(
            "the state machine has not advanced from {last} to {raised}: its `skip` must accept any later index"
        )));
    }
    Ok(raised)
}

/// The position to which [`skip_lost_indexes`] moves a machine from `last`.
pub(crate) fn after_lost_indexes(last: LogId) -> io::Result<LogId> {
    let index = last.index.0.checked_add(SKIPPED_INDEXES);
    let index = index.ok_or_else(|| invalid(format!("{last} is not the position of an entry")))?;
    Ok(LogId::new(last.term.0, index))
}

/// Applies entries as the log stores them. Takes the feature level before them, and returns the one after them.
pub(crate) fn replay_entries(
    machine: &mut impl StateMachine,
    bodies: &[Bytes],
    mut level: u32,
) -> io::Result<u32> {
    for body in bodies {
        let Entry { at, content } = Entry::decode(body).map_err(io::Error::other)?;
        let command = match content {
            Content::Command { command, .. } => Some(command),
            Content::Config(config) if config.level != level => {
                level = config.level;
                machine.level(level);
                None
            }
            Content::Config(_) | Content::Noop => None,
        };
        replay(machine, at, command.as_ref())?;
    }
    Ok(level)
}

pub(crate) fn replay(machine: &mut impl StateMachine, at: LogId, command: Option<&Bytes>) -> io::Result<()> {
    let last = machine.applied();
    if at.index.0.checked_sub(1) != Some(last.index.0) || at.term < last.term {
        return Err(invalid(format!(
            "the backup's entries are not consecutive: {at} follows {last}"
        )));
    }
    match command {
        Some(command) => machine.apply_without_output(at, command),
        None => machine.skip(at),
    }
    machine_failure::check(machine)?;
    if at.index.0.is_multiple_of(BATCH_ENTRIES) {
        machine_failure::end_batch(machine)?;
        machine_failure::run_job(machine, false)?;
    }
    Ok(())
}

/// The new log begins after the last entry, so the state machine must not need any entry again.
/// A machine may also flush in the background, so this polls until `patience` passes without progress.
#[allow(clippy::disallowed_methods, reason = "offline commands are not simulated")]
pub(crate) fn flush(machine: &mut impl StateMachine, patience: Duration) -> io::Result<()> {
    machine_failure::end_batch(machine)?;
    let (mut durable, mut progressed) = (machine.durable(), Instant::now());
    let (mut attempts, mut backoff) = (0, BACKOFF);
    loop {
        machine_failure::run_job(machine, true)?;
        attempts += 1;
        let reached = machine.durable();
        if reached >= machine.applied().index {
            return Ok(());
        }
        if reached > durable {
            (durable, progressed) = (reached, Instant::now());
        } else if attempts >= MIN_FLUSHES && progressed.elapsed() >= patience {
            return Err(io::Error::other(format!(
                "the restored state did not become durable, and made no progress for {patience:?}; the disk \
                 may be full"
            )));
        }
        std::thread::sleep(backoff.advance());
    }
}

pub(crate) fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
