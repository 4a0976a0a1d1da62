//! Backup and restore for any [`StateMachine`]. A backup is a [snapshot](Handle::snapshot) and, optionally, the
//! [committed entries](Handle::committed_entries) after it. [`restore`] bootstraps a new cluster from them. The
//! application decides where and how to store both; `docs/library/backup.md` has the procedure.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogId, SnapshotReader, StateMachine};
use thiserror::Error;

use crate::config::Config;
use crate::error::{ReadError, StartError};
use crate::found::found;
use crate::group::handle::Handle;

/// Replay lets the state machine flush after this many entries, which bounds its memory.
const BATCH_ENTRIES: u64 = 1024;

/// How often a restore asks the state machine for an urgent job before it gives up.
const MAX_FLUSHES: usize = 16;

/// A consistent view of the state, in the format that [`StateMachine::restore`] takes. Reading it may block, so
/// do that outside of asynchronous tasks. The node continues meanwhile.
pub struct Snapshot {
    at: LogId,
    reader: Box<dyn SnapshotReader>,
}

impl Snapshot {
    /// The last entry that the snapshot includes.
    pub fn at(&self) -> LogId {
        self.at
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("at", &self.at)
            .finish_non_exhaustive()
    }
}

impl Read for Snapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        let chunk = self.reader.read_chunk(buffer.len())?;
        buffer[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}

/// Why [`Handle::snapshot`] failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The linearizable read failed. It is safe to retry.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// [`StateMachine::snapshot`] failed.
    #[error("the state machine cannot open a snapshot: {0}")]
    Machine(#[source] io::Error),
}

impl<S: StateMachine> Handle<S> {
    /// Takes a snapshot of this node's state. It includes every command that any node has answered before this
    /// call.
    ///
    /// # Errors
    /// As [`read`](Handle::read), or if the state machine fails.
    pub async fn snapshot(&self) -> Result<Snapshot, SnapshotError> {
        let opened = self.read(|machine| (machine.applied(), machine.snapshot()));
        let (at, reader) = opened.await?;
        let reader = reader.map_err(SnapshotError::Machine)?;
        Ok(Snapshot { at, reader })
    }
}

/// Prepares [`Config::data_dir`] for a member of a new cluster, and returns the cluster's ID. This blocks.
///
/// The state is that of `snapshot`, taken at the entry `at`, after applying `entries`: the position and command
/// of each [entry](crate::CommittedEntry) that follows it. Call this for every initial member, with the same
/// members and the same backup, before any of them starts. The rules of [`found`] apply; with a
/// [token](Config::token), members that were restored from different backups reject each other.
///
/// # Errors
/// As [`found`]. [`StartError::Machine`] if the backup cannot be read, an entry is missing, or the state machine
/// fails. No node starts on the directory then, and the call can be repeated.
pub fn restore<S: StateMachine>(
    config: Config,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    at: LogId,
    snapshot: impl Read,
    entries: impl IntoIterator<Item = io::Result<(LogId, Option<Bytes>)>>,
) -> Result<u64, StartError> {
    found(config, |disk, first| {
        if at.index < first.index || at.term < first.term {
            return Err(invalid(format!("{at} is not the position of a snapshot")));
        }
        let mut machine = open(disk)?;
        let mut snapshot = crc32c::Crc32cReader::new(snapshot);
        machine.restore(at, &mut snapshot)?;
        machine.batch_applied();
        let mut checksum = snapshot.crc32c();
        for entry in entries {
            let (at, command) = entry?;
            replay(&mut machine, at, command.as_ref())?;
            checksum = crc32c::crc32c_append(checksum, command.as_deref().unwrap_or_default());
        }
        flush(&mut machine)?;
        let last = machine.applied();
        Ok((last, last.index.0 << 32 | u64::from(checksum)))
    })
}

fn replay(machine: &mut impl StateMachine, at: LogId, command: Option<&Bytes>) -> io::Result<()> {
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
    if let Some(error) = machine.failure() {
        return Err(error);
    }
    if at.index.0.is_multiple_of(BATCH_ENTRIES) {
        machine.batch_applied();
        if let Some(job) = machine.job(false) {
            job()?;
        }
    }
    Ok(())
}

/// The new log begins after the last entry, so the state machine must not need any entry again.
fn flush(machine: &mut impl StateMachine) -> io::Result<()> {
    machine.batch_applied();
    for _ in 0..MAX_FLUSHES {
        if let Some(job) = machine.job(true) {
            job()?;
        }
        if machine.durable() >= machine.applied().index {
            return Ok(());
        }
    }
    Err(io::Error::other(
        "the restored state did not become durable; the disk may be full",
    ))
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
