//! What a migration reports while it runs.

use std::sync::Arc;

use super::{Error, NoMajority};

/// Receives the events of a migration.
pub type Reporter = Arc<dyn Fn(Event<'_>) + Send + Sync>;

/// Progress, or a problem that does not end the migration.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A source member failed the preflight checks. Others are used.
    MemberUnusable(&'a Error),
    /// The source member at this endpoint is a learner, which rejects most requests.
    Learner(&'a str),
    /// The source uses more space than the new member's quota allows.
    OverQuota {
        /// Bytes in use in the source's database.
        used: u64,
        /// The quota in bytes.
        quota: u64,
    },
    /// The source was already paused for this new cluster at the start.
    FoundPaused(SourceWrites),
    /// A source member cannot serve the new member's clients.
    MemberAvoided {
        /// The member's endpoint.
        endpoint: &'a str,
        /// Why not.
        reason: &'a dyn std::error::Error,
    },
    /// The source member at this endpoint receives clients again.
    MemberRestored(&'a str),
    /// The copy begins.
    Started,
    /// Part of the snapshot has arrived.
    Downloading {
        /// Bytes received so far.
        received: u64,
        /// The size of the snapshot in bytes.
        total: u64,
    },
    /// The replication status, about ten times a second.
    Replicating {
        /// The revision of the copy.
        copied: u64,
        /// The revision of the source.
        latest: u64,
        /// Whether [`Event::Ready`] has been reported.
        is_ready: bool,
    },
    /// No source member has responded for several seconds. The request is retried.
    Retrying(&'a Error),
    /// A source member has rejected the watch. The next member is tried.
    WatchRejected {
        /// The member's endpoint.
        endpoint: &'a str,
        /// Its reason.
        reason: &'a dyn std::error::Error,
    },
    /// The copy has the same hash as the source, and keeps replicating.
    Ready,
    /// This member is ready, but too few others are.
    WaitingForMajority(&'a NoMajority),
    /// The operator's request was refused, because too few new members are ready.
    SwitchRefused(&'a NoMajority),
    /// The source was compacted during the switchover, which is retried once the compaction is copied.
    SwitchPostponed(SourceWrites),
    /// The switchover has exceeded its time limit.
    SwitchTimedOut(SourceWrites),
}

/// The state of the source's writes after a switchover was abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceWrites {
    /// There was no pause to undo.
    Unchanged,
    /// The source accepts writes again.
    Resumed,
    /// Writes stay paused, because another new member may already have switched over.
    LeftPaused,
    /// The attempt to resume writes has failed.
    ResumeFailed,
}
