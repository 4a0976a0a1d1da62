//! Makes the chosen state machine, and not its log, the state of a recovered cluster.
//!
//! A new member replays a log that still has its first entry. If the chosen state has diverged from that log, every
//! new member would therefore differ from it. Without the first entry they need a snapshot. The other entries stay,
//! because a backup finds in them where the new cluster has forked.
//!
//! Such a log may have the only copy of the right values, and the new cluster will truncate it, so it is copied first.
//! Both steps are valid in the former cluster too. They come before the recovery's commit point, and need no marker.

use std::io;
use std::path::Path;

use quorate_base::disk::keep_outvoted;
use quorate_base::{Disk, Index, StateMachine};
use quorate_env::fs;
use quorate_node::stored::{LogStart, Origin};
use quorate_raft::{Raft, SnapMeta};
use quorate_wal::Wal;

use super::amend;
use crate::data_dir::files::KEPT;
use crate::data_dir::is_segment;
use crate::host::disk::DirDisk;

/// A longer log is not replayed, since the result is held in memory.
const MAX_REPLAY_BYTES: u64 = 128 << 20;
const COPY_BYTES: usize = 64 << 10;

/// Makes an empty state machine that writes no files.
pub(super) type Empty<S> = fn() -> io::Result<S>;

/// Where a copy of the log goes.
#[derive(Clone, Copy)]
pub(super) enum Place<'a> {
    /// A new subdirectory of this data directory.
    Below(&'a Path),
    /// The application's own disk, which has no directories.
    SameDisk,
}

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

    /// Whether the log provably yields the state of `machine`.
    pub(super) fn yields<S: StateMachine>(
        &self,
        wal: &Wal,
        machine: &mut S,
        empty: Empty<S>,
    ) -> io::Result<bool> {
        if self.bytes > MAX_REPLAY_BYTES {
            return Ok(false);
        }
        let mut replayed = empty()?;
        let level = amend::replay_log(&mut replayed, wal, machine.applied(), self.level)?;
        replayed.batch_applied();
        machine.level(level);
        Ok(replayed.digest()?()? == machine.digest()?()?)
    }

    pub(super) fn drop_first_entry(self, wal: &mut Wal) -> io::Result<()> {
        let start = LogStart {
            origin: Origin::Compacted,
            meta: self.first,
        };
        wal.append(&[vec![start.record()]]).map_err(io::Error::other)
    }
}

/// Durably copies the log, with the identity that is needed to open it. Only an operator deletes the copy.
pub(super) fn keep(disk: &dyn Disk, place: Place<'_>) -> io::Result<()> {
    let mut names = disk.list()?;
    names.retain(|name| is_segment(name) || name == "identity" || name == "boots");
    let Place::Below(dir) = place else {
        return names.iter().try_for_each(|name| {
            let staging = "quorate-copy.new";
            copy(disk, name, disk, staging).and_then(|()| keep_outvoted(disk, staging, name))
        });
    };
    let mut paths = (1..).map(|number| dir.join(format!("{KEPT}{number}")));
    let path = paths.find(|path| !fs::exists(path)).expect("some number is free");
    let kept = DirDisk::open(&path)?;
    let copied = names.iter().try_for_each(|name| copy(disk, name, &kept, name));
    // The original is still complete, and the next attempt needs the space.
    copied.inspect_err(|_| drop(fs::remove_dir_all(&path)))?;
    kept.sync_dir().and_then(|()| disk.sync_dir())?;
    tracing::warn!(to = %path.display(), "the recovered state may differ from its log: kept a copy of the log");
    Ok(())
}

fn copy(from: &dyn Disk, name: &str, to: &dyn Disk, new_name: &str) -> io::Result<()> {
    let (source, target) = (from.open(name, false)?, to.open(new_name, true)?);
    let (len, mut buffer) = (source.len()?, vec![0; COPY_BYTES]);
    target.set_len(0)?;
    for offset in (0..len).step_by(COPY_BYTES) {
        let chunk = &mut buffer[..(len - offset).min(COPY_BYTES as u64) as usize];
        source.read_at(offset, chunk)?;
        target.write_at(offset, chunk)?;
    }
    target.sync()
}
