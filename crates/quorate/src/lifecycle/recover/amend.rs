//! Changes the state of a recovered cluster outside its log.
//!
//! The whole log is applied first, because its commands refer to the state before the change. The log is then
//! compacted, so that later members get the changed state in a snapshot instead of replaying the entries. A
//! marker file keeps nodes from starting until all of that is durable.

use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_base::{Disk, LogId, StateMachine};
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::lock::open_directory;
use quorate_dir::names::RECOVERING;
use quorate_dir::operation::Operation;
use quorate_dir::{StartError, machine_failure};
use quorate_node::stored::{LogStart, Origin, state_record};
use quorate_node::{Survey, staging};
use quorate_raft::{HardState, SnapMeta};
use quorate_wal::Wal;

use crate::replay::{flush, replay_entries, skip_lost_indexes};

const READ_BYTES: usize = 1 << 20;
/// How long a state machine may make nothing durable.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// A recovery that has begun and has not finished.
pub(super) struct Interrupted {
    /// The cluster that the operator had confirmed, unless the crash came before that was written.
    pub cluster: Option<u64>,
}

/// Reads the marker.
pub(super) fn interrupted(disk: &dyn Disk, dir: &Path) -> Result<Option<Interrupted>, StartError> {
    let marker = Operation::Recovery.read(disk);
    let marker = marker.map_err(StartError::io(format!("read {}", dir.join(RECOVERING).display())))?;
    Ok(marker.map(|content| Interrupted {
        cluster: content.first_chunk().copied().map(u64::from_le_bytes),
    }))
}

/// Whether a recovery of this directory has begun and must be run again before a node can start.
pub fn is_interrupted(dir: &Path) -> bool {
    Operation::Recovery.is_unfinished(dir)
}

/// Keeps nodes from starting on a directory of `cluster` until a recovery has finished there. This is for a caller
/// that has to [salvage](crate::salvage) the directory before it can amend the state.
///
/// # Errors
/// If the directory is in use or cannot be written.
#[doc(hidden)]
pub fn require(dir: &Path, cluster: u64) -> Result<(), StartError> {
    let (disk, _lock) = open_directory(dir)?;
    mark(&*disk, cluster).map_err(super::cannot_write(dir))
}

/// The marker has the ID of the cluster that is being recovered, in little-endian order.
pub(super) fn mark(disk: &dyn Disk, cluster: u64) -> io::Result<()> {
    Operation::Recovery.begin(disk, &cluster.to_le_bytes())
}

/// Restores the staged snapshot of the entry `at`, as the next start would. This is valid in the former cluster too.
pub(super) fn finish_install(disk: &StateDisk, machine: &mut impl StateMachine, at: LogId) -> io::Result<()> {
    let replacement = disk.replace(machine, disk.recorded_disposal(), false)?;
    staging::restore(disk, |staged| machine.restore(at, staged))?;
    drop(replacement);
    machine_failure::end_batch(machine)
}

/// Like [`apply_log`], and also skips the indexes of lost entries. Returns the machine's new position.
pub(super) fn apply_and_skip(
    machine: &mut impl StateMachine,
    wal: &Wal,
    last: LogId,
    level: u32,
) -> io::Result<LogId> {
    replay_log(machine, wal, last, level)?;
    let raised = skip_lost_indexes(machine)?;
    flush(machine, FLUSH_TIMEOUT).map(|()| raised)
}

/// Applies the entries up to `last`, durably. `level` is the feature level at the machine's last entry.
pub(super) fn apply_log(
    machine: &mut impl StateMachine,
    wal: &Wal,
    last: LogId,
    level: u32,
) -> io::Result<()> {
    replay_log(machine, wal, last, level)?;
    flush(machine, FLUSH_TIMEOUT)
}

/// Like [`apply_log`], without making the entries durable. Returns the feature level at `last`.
pub(super) fn replay_log(
    machine: &mut impl StateMachine,
    wal: &Wal,
    last: LogId,
    mut level: u32,
) -> io::Result<u32> {
    machine.level(level);
    while machine.applied().index < last.index {
        let bodies = wal.read(machine.applied().index.next(), last.index, READ_BYTES);
        level = replay_entries(machine, &bodies.map_err(io::Error::other)?, level)?;
    }
    Ok(level)
}

/// Makes the log start after `applied`, which is at or beyond its end.
pub(super) fn compact(wal: &mut Wal, log: &Survey, applied: LogId) -> io::Result<()> {
    if applied.index < log.last.index || applied.term != log.last.term {
        let why = format!(
            "the changed state is at entry {applied}, which does not continue {}",
            log.last
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let start = LogStart {
        origin: Origin::Compacted,
        meta: SnapMeta {
            last: applied,
            config: log.config.clone(),
        },
    };
    // The new cluster has not held an election yet.
    let state = HardState {
        term: log.term,
        vote: None,
        commit: applied.index,
    };
    let written = wal.append(&[vec![start.record(), state_record(&state)]]);
    written.map(drop).map_err(io::Error::other)
}
