//! Makes the chosen state machine, and not its log, the state of a recovered cluster.
//!
//! A new member replays a log that still has its first entry. If the chosen state has diverged from that log, every
//! new member would therefore differ from it. Without the first entry they need a snapshot. The other entries stay,
//! because a backup finds in them where the new cluster has forked.
//!
//! Such a log may have the only copy of the right values, and the new cluster will truncate it. A copy might not fit
//! on the disk. So each segment gets an empty placeholder, to which [`StateDisk`](crate::data_dir::replace::StateDisk)
//! renames it instead of deleting it.
//!
//! Both steps are valid in the former cluster too. They come before the recovery's commit point, and need no marker.

use std::collections::BTreeSet;
use std::io;

use quorate_base::{Disk, Index, StateMachine};
use quorate_dir::displaced::placeholders;
use quorate_dir::machine_failure;
use quorate_dir::names::KEPT_SEGMENT;
use quorate_node::stored::{LogStart, Origin};
use quorate_raft::{Raft, SnapMeta};
use quorate_wal::{Item, Located, Wal, inspect};

use super::amend;

/// A longer log is not replayed, since the result is held in memory.
const MAX_REPLAY_BYTES: u64 = 128 << 20;

/// Makes an empty state machine that writes no files.
pub(super) type Empty<S> = fn() -> io::Result<S>;

/// A log from which a new member could compute the state without a snapshot.
pub(super) struct Replayable {
    /// The feature level before the first entry.
    level: u32,
    first: SnapMeta,
    /// The size of the applied entries.
    bytes: u64,
}

impl Replayable {
    /// `None` if the log is compacted, or the state machine has stored nothing that could differ from it.
    pub(super) fn of(raft: &Raft, machine: &impl StateMachine) -> Option<Replayable> {
        let (log, first) = (raft.log(), Index(1));
        (log.base().last.index < first && machine.durable() >= first).then(|| Replayable {
            level: log.base().config.level,
            first: SnapMeta {
                last: log.id_at(first).expect("the state is not ahead of the log"),
                config: log.config_at(first).clone(),
            },
            bytes: log.bytes_between(Index::ZERO, machine.applied().index),
        })
    }

    /// Whether the log yields the state of `machine`. `None` if it is too long to tell.
    pub(super) fn yields<S: StateMachine>(
        &self,
        wal: &Wal,
        machine: &mut S,
        empty: Empty<S>,
    ) -> io::Result<Option<bool>> {
        if self.bytes > MAX_REPLAY_BYTES {
            return Ok(None);
        }
        let mut replayed = empty()?;
        let level = amend::replay_log(&mut replayed, wal, machine.applied(), self.level)?;
        machine_failure::end_batch(&mut replayed)?;
        machine.level(level);
        Ok(Some(replayed.digest()?()? == machine.digest()?()?))
    }

    pub(super) fn drop_first_entry(self, wal: &mut Wal) -> io::Result<()> {
        let start = LogStart {
            origin: Origin::Compacted,
            meta: self.first,
        };
        wal.append(&[vec![start.record()]]).map_err(io::Error::other)
    }
}

/// Keeps the log until an operator deletes it.
pub(super) fn keep(disk: &dyn Disk) -> io::Result<()> {
    hold(disk, KEPT_SEGMENT)?;
    tracing::warn!("the recovered state may differ from its log: keeping the log as `wal-N{KEPT_SEGMENT}`");
    Ok(())
}

/// Durably creates a placeholder with this suffix for each segment that is in use.
pub(super) fn hold(disk: &dyn Disk, suffix: &str) -> io::Result<()> {
    let mut segments = BTreeSet::new();
    let visit = &mut |found: Located| {
        if matches!(found.item, Item::Frame { .. }) {
            segments.insert(found.file);
        }
    };
    // The recovery has opened the log, so it is usable.
    let _verdict = inspect(disk, visit).map_err(io::Error::other)?;
    placeholders::hold(disk, suffix, |name| segments.contains(name))
}
