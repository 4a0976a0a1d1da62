//! Why the archive cannot be written, or a state cannot be restored from it.

use thiserror::Error;

/// See the module.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The store, the member or a local file failed.
    #[error(transparent)]
    Io(Box<dyn std::error::Error + Send + Sync>),
    /// An object does not match its checksum or its name.
    #[error("{0} in the archive is damaged")]
    Damaged(String),
    /// The store refuses to read an object, for example because it belongs to another user.
    #[error(transparent)]
    Denied(Box<dyn std::error::Error + Send + Sync>),
    /// An object that was listed cannot be found.
    #[error("{0} is missing from the archive")]
    Missing(String),
    /// A timeline was written by a later release.
    #[error("timeline {timeline:016x} has format {format}, which needs a later release")]
    Format {
        /// The timeline.
        timeline: u64,
        /// Its format version.
        format: u32,
    },
    /// The writer fell further behind than the log is retained.
    #[error("entry {0} was compacted before it was archived")]
    Compacted(u64),
    /// The member stopped before its writer had found where to append.
    #[error("the writer had not taken over the archive yet")]
    NotStarted,
    /// The archive has no restorable timeline.
    #[error("there is no backup")]
    Empty,
    /// The named timeline does not exist.
    #[error("there is no backup {wanted:016x}: there are {}", ids(.present))]
    UnknownTimeline {
        /// The id that was asked for.
        wanted: u64,
        /// The ids in the archive.
        present: Vec<u64>,
    },
    /// Several timelines have the target.
    #[error("there are several backups ({}): name one with --backup", ids(.0))]
    Ambiguous(Vec<u64>),
    /// The named timeline cannot restore anything.
    #[error("timeline {0:016x} has no complete snapshot")]
    NoSnapshot(u64),
    /// The latest timeline cannot restore anything yet.
    #[error("the latest timeline, {0:016x}, has no complete snapshot: name an earlier one with --backup")]
    Unfinished(u64),
    /// The target is before the first snapshot.
    #[error("the backup has nothing that is as old as that")]
    TooEarly,
    /// The revision is in a gap, or after the end.
    #[error("revision {wanted} is not saved: the nearest before it is {nearest}")]
    RevisionNotSaved {
        /// The target.
        wanted: i64,
        /// The last restorable revision before it.
        nearest: i64,
    },
    /// The time is in a gap.
    #[error("the changes of that time were not saved: name a revision instead")]
    TimeNotSaved,
    /// The writer did not know when it first applied the entries around the target time.
    #[error(
        "the times of the changes after revision {0} are not known, since the member that saved them was catching up: name a revision"
    )]
    TimeUnknown(i64),
    /// The last pieces are missing, as in an incomplete copy of the archive.
    #[error(
        "the changes after revision {0} are missing in the backup: --at {0} restores the keys up to there"
    )]
    EndMissing(i64),
    /// A piece that the target needs is unusable.
    #[error("{cause}: the latest revision before it is {revision}, which --at {revision} restores")]
    Interrupted {
        /// What is wrong with the piece.
        cause: Box<Error>,
        /// The last revision that does not need it.
        revision: i64,
    },
    /// The entries do not continue one history.
    #[error("the backup mixes two histories: entry {index} does not follow from the entries before it")]
    Mixed {
        /// The first entry that does not fit.
        index: u64,
    },
    /// The restored state is not the one that the cluster had.
    #[error("the state at revision {revision} differs from the hash that the cluster recorded")]
    StateMismatch {
        /// Where the hashes were compared.
        revision: i64,
    },
    /// The timeline to delete is still being written.
    #[error("timeline {0:016x} was written less than a minute ago: its cluster may still be running")]
    Active(u64),
    /// The timeline to delete has the only snapshot of a child.
    #[error("timeline {0:016x} has no snapshot of its own and may need this one")]
    NeededBy(u64),
}

impl Error {
    /// Wraps an error of the store, the member or a local file.
    pub fn io(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Io(error.into())
    }
}

fn ids(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:016x}")).collect();
    ids.join(", ")
}
