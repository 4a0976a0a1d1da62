//! Why the archive cannot be written, or a state cannot be restored from it.

use thiserror::Error;

use crate::Rejection;

/// See the module.
#[derive(Debug, Error)]
pub enum Error {
    /// The store, the member or a local file failed.
    #[error(transparent)]
    Io(Box<dyn std::error::Error + Send + Sync>),
    /// An object does not match its checksum or its name.
    #[error("{0} in the archive is corrupt")]
    Damaged(String),
    /// The store refuses to read an object, for example because it belongs to another user.
    #[error(transparent)]
    Denied(Box<dyn std::error::Error + Send + Sync>),
    /// An object that was listed cannot be found.
    #[error("{0} is missing from the archive")]
    Missing(String),
    /// A timeline was written by a later release.
    #[error("timeline {timeline:016x} has format version {format}, which requires a later release")]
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
    #[error("the backup writer stopped before it had opened the archive")]
    NotStarted,
    /// The archive has no restorable timeline.
    #[error("no backup found")]
    Empty,
    /// The named timeline does not exist.
    #[error("backup {wanted:016x} not found; available backups: {}", ids(.present))]
    UnknownTimeline {
        /// The id that was asked for.
        wanted: u64,
        /// The ids in the archive.
        present: Vec<u64>,
    },
    /// Several timelines have the target.
    #[error("there are several backups ({}): select one with --backup", ids(.0))]
    Ambiguous(Vec<u64>),
    /// The named timeline cannot restore anything.
    #[error("timeline {0:016x} has no complete snapshot")]
    NoSnapshot(u64),
    /// The latest timeline cannot restore anything yet.
    #[error("the latest timeline, {0:016x}, has no complete snapshot: select an earlier one with --backup")]
    Unfinished(u64),
    /// The target is before the first snapshot.
    #[error("the recovery target is earlier than the oldest snapshot in the backup")]
    TooEarly,
    /// The revision is in a gap, or after the end.
    #[error("revision {wanted} is not in the backup: the nearest earlier revision is {nearest}")]
    RevisionNotSaved {
        /// The target.
        wanted: i64,
        /// The last restorable revision before it.
        nearest: i64,
    },
    /// The time is in a gap.
    #[error("the backup has no changes for that time: specify a revision instead")]
    TimeNotSaved,
    /// The writer did not know when it first applied the entries around the target time.
    #[error(
        "the changes after revision {0} have no timestamps, because the member that archived them was \
         catching up, was replacing lost objects, or its clock had jumped: specify a revision instead"
    )]
    TimeUnknown(i64),
    /// The recorded times around the target contradict each other, or the store's clock.
    #[error(
        "the timestamps near revision {0} are unreliable, because a clock was wrong: specify a revision \
         instead, which `quorate history --from` helps to find"
    )]
    ClockWrong(i64),
    /// A timeline ends before the position that a writer had reached.
    #[error("changes that were saved in timeline {0:016x} are missing from the archive")]
    Lost(u64),
    /// The store lacks the timeline that the cluster has been writing.
    #[error(
        "timeline {0:016x}, which this cluster has written, is not in this member's backup location: it \
         was deleted, or the members do not share one location"
    )]
    NotShared(u64),
    /// The last pieces are missing, as in an incomplete copy of the archive.
    #[error(
        "the changes after revision {0} are missing from the backup: use --at {0} to restore up to that \
         revision"
    )]
    EndMissing(i64),
    /// A piece that the target needs is unusable.
    #[error(
        "{cause}: the last restorable revision before it is {revision}; use --at {revision} to restore it"
    )]
    Interrupted {
        /// What is wrong with the piece.
        cause: Box<Error>,
        /// The last revision that does not need it.
        revision: i64,
    },
    /// The entries do not continue one history.
    #[error(
        "the backup contains two diverging histories: entry {index} does not continue the preceding entries"
    )]
    Mixed {
        /// The first entry that does not fit.
        index: u64,
    },
    /// The restored state is not the one that the cluster had.
    #[error("the state at revision {revision} does not match the hash that the cluster recorded")]
    StateMismatch {
        /// Where the hashes were compared.
        revision: i64,
    },
    /// The timeline to delete is still being written.
    #[error("timeline {0:016x} was written less than a minute ago: its cluster may still be running")]
    Active(u64),
    /// The timeline to delete has the only snapshot of a child.
    #[error("timeline {0:016x} has no snapshot of its own and may depend on this one")]
    NeededBy(u64),
    /// An object of an encrypted archive is not the one that was written under its name.
    #[error("{path} in the archive {reason}")]
    NotAuthentic {
        /// The object.
        path: String,
        /// What is wrong with it.
        reason: Rejection,
    },
    /// This timeline or object is encrypted, and the store has no cipher.
    #[error("{0} in the archive is encrypted: give its key with --backup-key-file")]
    NoKey(String),
    /// A timeline is encrypted with a key that the cipher lacks.
    #[error(
        "timeline {timeline:016x} is encrypted with the key {key}...: add that key to --backup-key-file or, \
         if it is lost, move the timeline's directory out of the archive"
    )]
    WrongKey {
        /// The timeline.
        timeline: u64,
        /// The beginning of its public key.
        key: String,
    },
    /// The target needs a timeline without a key.
    #[error(
        "the target needs timeline {0:016x}, which is not encrypted and so cannot be authenticated: if you \
         trust it, add --allow-unencrypted"
    )]
    Unencrypted(u64),
    /// The writer would write clear text, although another member encrypts.
    #[error(
        "refusing to write the backup in clear text, because {member} encrypts it with the key {key}...: give \
         all members that --backup-key-file or, to turn encryption off, --backup-unencrypted"
    )]
    PeerEncrypts {
        /// The other member's name.
        member: String,
        /// The beginning of its public key.
        key: String,
    },
    /// The writer would write clear text, although the cluster or a member has recorded that the backup is encrypted.
    #[error(
        "refusing to write the backup in clear text, because {holder} has recorded that it is encrypted: \
         give all members a --backup-key-file or, to turn encryption off, --backup-unencrypted"
    )]
    WasEncrypted {
        /// Who has the record: "the cluster", "this member", or another member's name.
        holder: String,
    },
}

impl Error {
    /// Wraps an error of the store, the member or a local file.
    pub fn io(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Io(error.into())
    }

    /// Whether a key that was not given would resolve the error.
    pub(crate) fn lacks_key(&self) -> bool {
        matches!(self, Error::NoKey(_) | Error::WrongKey { .. })
    }

    /// The object, if the error is that its content is not what was written.
    pub fn damaged_object(&self) -> Option<&str> {
        match self {
            Error::Damaged(path) | Error::NotAuthentic { path, .. } => Some(path),
            _ => None,
        }
    }
}

fn ids(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:016x}")).collect();
    ids.join(", ")
}
