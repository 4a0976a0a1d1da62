//! Backup and restore for any [`StateMachine`]. A backup is a [snapshot](Handle::snapshot) and, optionally, the
//! [entries](crate::CommittedEntries::recv_sealed) after it. Both are *sealed*: they name their cluster and position,
//! and have checksums. [`restore`] verifies them, and bootstraps a new cluster from them. The application decides
//! where to store both; `docs/library/backup.md` has the procedure.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogId, StateMachine};
use quorate_dir::seal::{self, Origin, Sealer, Unsealer, View};
use quorate_dir::{StartError, machine_failure};
use thiserror::Error;

use super::found::found;
use crate::config::Config;
use crate::error::ReadError;
use crate::group::handle::Handle;
use crate::group::origin::Source;
use crate::replay::{flush, invalid, replay, skip_lost_indexes};

/// A consistent view of the state. Reading it may block, so do that outside of asynchronous tasks. The node
/// continues meanwhile.
///
/// If the state machine panics while it produces the bytes, that read and all later ones return an error.
pub struct Snapshot {
    at: LogId,
    sealed: Sealer<View>,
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
        self.sealed.read(buffer)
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
    /// Takes a sealed snapshot of this node's state, for [`restore`] or [`Groups::restore`](crate::Groups::restore).
    /// It includes every command that any node has answered before this call.
    ///
    /// # Errors
    /// As [`read`](Handle::read), or if the state machine fails.
    pub async fn snapshot(&self) -> Result<Snapshot, SnapshotError> {
        let opened = self.read(|machine| (machine.applied(), machine.snapshot()));
        let (at, state) = opened.await?;
        let state = View::new(state.map_err(SnapshotError::Machine)?);
        let sealed = Sealer::new(Source::of(self).origin(), at, state);
        Ok(Snapshot { at, sealed })
    }
}

/// Makes a restore accept a snapshot without a seal, as version 0.4.0 and earlier took it at the entry `at`. Nothing can
/// tell whether its bytes were altered. A snapshot that has a seal is still verified.
///
/// # Errors
/// If `stored` cannot be read.
pub fn unverified_snapshot<R: Read>(at: LogId, mut stored: R) -> io::Result<impl Read + use<R>> {
    let mut head = Vec::new();
    stored
        .by_ref()
        .take(seal::HEADER_BYTES as u64)
        .read_to_end(&mut head)?;
    let is_sealed = seal::is_sealed(&head);
    let stored = io::Cursor::new(head).chain(stored);
    Ok(if is_sealed {
        Unverified::Sealed(stored)
    } else {
        Unverified::Plain(Sealer::new(Origin::UNKNOWN, at, stored))
    })
}

enum Unverified<R> {
    Sealed(R),
    Plain(Sealer<R>),
}

impl<R: Read> Read for Unverified<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Unverified::Sealed(stored) => stored.read(buffer),
            Unverified::Plain(stored) => stored.read(buffer),
        }
    }
}

/// Makes [`restore`] accept the position and command of a plain [entry](crate::CommittedEntry). Nothing can tell whether
/// it was altered or comes from another cluster. An entry that has a seal is still verified.
pub fn unverified_entry((at, command): (LogId, Option<Bytes>)) -> (LogId, Bytes) {
    match command {
        Some(sealed) if seal::is_sealed(&sealed) => (at, sealed),
        plain => (at, seal::seal_entry(Origin::UNKNOWN, at, plain.as_deref())),
    }
}

/// Prepares [`Config::data_dir`] for a member of a new cluster, and returns the cluster's ID. This blocks.
///
/// The state is that of `snapshot`, taken at the entry `at`, after applying the
/// [`entries`](crate::CommittedEntries::recv_sealed) that follow it. Call this for every initial member, with the same
/// members and the same backup, before any of them starts. The rules of [`found`] apply. Members
/// that were restored from different backups reject each other.
///
/// The new log begins 1,000,000,000 indexes after the last entry, so that no index of a lost entry is used again. The
/// state machine gets one call of [`skip`](StateMachine::skip) for all of them.
///
/// A backup without seals needs [`unverified_snapshot`] and [`unverified_entry`].
///
/// # Errors
/// As [`found`]. [`StartError::Machine`] if the backup is unreadable, unsealed or altered, an entry is missing or
/// foreign, or the state machine fails or makes nothing durable for four times [`Config::timeout`]. No node
/// starts on the directory then, and the call can be repeated. If the state machine writes files without its
/// [`Disk`], delete them first: a machine that opens with applied entries is refused.
pub fn restore<S: StateMachine>(
    config: Config,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    at: LogId,
    snapshot: impl Read,
    entries: impl IntoIterator<Item = io::Result<(LogId, Bytes)>>,
) -> Result<u64, StartError> {
    let (dir, patience) = (config.data_dir.clone(), config.shutdown_timeout());
    found(config, |disk, first| {
        if at.index < first.index || at.term < first.term {
            return Err(invalid(format!("{at} is not the position of a snapshot")));
        }
        let mut machine = open(disk)?;
        if machine.applied() != LogId::ZERO {
            let why = format!(
                "the state machine has already applied entry {}, probably in an earlier restore: empty the \
                 directory {} and run the restore again",
                machine.applied().index,
                dir.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        let mut snapshot = Unsealer::open(snapshot, at)?;
        let mut state = crc32c::Crc32cReader::new(&mut snapshot);
        machine.restore(at, &mut state)?;
        let mut checksum = state.crc32c();
        let mut following = snapshot.finish()?;
        machine_failure::end_batch(&mut machine)?;
        for entry in entries {
            let (at, stored) = entry?;
            let command = following.unseal(at, &stored)?;
            replay(&mut machine, at, command.as_ref())?;
            checksum = crc32c::crc32c_append(checksum, command.as_deref().unwrap_or_default());
        }
        let last = skip_lost_indexes(&mut machine)?;
        flush(&mut machine, patience)?;
        Ok((last, last.index.0 << 32 | u64::from(checksum)))
    })
}
