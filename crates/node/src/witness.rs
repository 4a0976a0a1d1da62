//! When a node turns to its [witness](quorate_raft::witness), and what it asks of the record's store. The core has the
//! safety rules. Nothing here can break them, except by handing the core a record that the store never had.
//!
//! | Situation | Decision |
//! | --- | --- |
//! | A leader has only half of the voters: the others have exited, are silent for T/2, or lag by 2T | It tests its disk, and writes a cover. |
//! | A candidate has half of the votes, and has had no leader for T or the others have exited | It asks for the vote. |
//! | A majority has kept up with a covered leader for a while | The leader renews its term. |
//! | A covered leader shuts down, loses its half, or its disk hangs | It resigns, and opens its cover. |
//! | A covered leader finds the record of another history | It resigns. |
//! | The record is missing or replaced | A leader with a majority creates another. |
//! | The record was rolled back | This node retires it, by erasing its identity. |
//! | Otherwise | Every member rewrites the record once a minute, with its latest committed entry. |
//!
//! T is the election timeout. A leader acts sooner than a candidate, so it keeps leading if the halves lose each other.

pub(crate) mod client;
mod cover;
mod format;
mod reach;
mod session;

use std::collections::BTreeSet;

use quorate_base::NodeId;
use thiserror::Error;

pub use format::Stored;

/// From this feature level on, a cluster can have a witness.
pub const WITNESS_LEVEL: u32 = 6;
/// From this feature level on, the record has [`Stored::committed`].
const COMMITTED_LEVEL: u32 = 7;

/// A request to the store. The driver must answer it with [`Node::step_witness`](crate::Node::step_witness) within a few
/// seconds, unless a later request has replaced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Identifies the reply.
    pub number: u64,
    /// Where the record is.
    pub location: String,
    /// What to do.
    pub operation: Operation,
}

/// What a [`Request`] asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A linearizable read.
    Read,
    /// Writes the record, if the stored one has this version.
    Replace(Stored, String),
    /// Writes a record with a new identity for the cluster with this history ID, and verifies that the store honors
    /// conditions.
    Create(u64),
}

/// The outcome of a [`Request`]: the record that was read or written, and the store's name for that version.
pub type Reply = Result<(Stored, String), Problem>;

/// Why the witness cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Problem {
    /// A request has failed. If it was a write, it may still take effect.
    #[error("{0}")]
    Unreachable(String),
    /// A write has found another version than it expected.
    #[error("the record is being changed by someone else")]
    Conflict,
    /// There is no record with the identity that the configuration names.
    #[error("the record has been deleted")]
    Missing,
    /// Something else is stored there.
    #[error("the location holds other data, or another cluster's record")]
    Foreign,
    /// The record is older than one that this member has seen.
    #[error("the record has been rolled back to an earlier version")]
    RolledBack,
    /// The store has accepted a write whose condition was false.
    #[error("the store ignores conditional writes, so both halves of the cluster could win")]
    Unconditional,
    /// This process may be a copy of the member.
    #[error("it does not run at its registered peer address, so it may be a copy")]
    Unregistered,
    /// The store has replaced a record that did not exist. This verdict is stored at the given location.
    #[error(
        "the store accepts a conditional write (If-Match) to a missing key, so both halves of the cluster could win; \
         use another store, or upgrade it and delete {0}"
    )]
    MatchesMissing(String),
    /// The store has accepted two concurrent writes with the same condition. This verdict is stored at the given location.
    #[error(
        "the store's conditional writes are not atomic, so both halves of the cluster could win; use another store, or \
         upgrade it and delete {0}"
    )]
    NotAtomic(String),
    /// The location leads to this cluster, so the record is unavailable whenever it is needed.
    #[error("a cluster cannot be its own witness")]
    OwnCluster,
}

impl Problem {
    /// Whether the store has proved unfit for a witness, so that another attempt would not help.
    #[doc(hidden)]
    pub fn is_unsafe_store(&self) -> bool {
        use Problem::{MatchesMissing, NotAtomic, OwnCluster, Unconditional};
        matches!(
            self,
            Unconditional | MatchesMissing(_) | NotAtomic(_) | OwnCluster
        )
    }
}

/// What a member knows about its cluster's witness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// Where the record is.
    pub location: String,
    /// This member could take over: its last read and its last write have succeeded, and the record accepts its log.
    pub is_ready: bool,
    /// Why it is not ready. `None` until the first attempt has ended, and while the member itself is unfit or behind.
    pub problem: Option<Problem>,
    /// The members that a write needs, while this member leads and that is less than a majority of an even number of
    /// voters, or only itself until a new voter has caught up.
    pub copies: Option<BTreeSet<NodeId>>,
    /// The members that have gone on without this one, if the witness refuses it its vote for that reason. If they
    /// include this member, it was restored from an older copy.
    pub outdated_by: Option<BTreeSet<NodeId>>,
}
