//! What all Quorate crates share: types and traits, with hardly any logic and no I/O.
//!
//! - [`ids`]: [`Term`], [`Index`], [`NodeId`], [`LogId`], the vocabulary of the Raft paper as newtypes;
//!   [`GroupId`].
//! - [`Backoff`]: the growing pause of every retry loop.
//! - [`damage`]: [`Damage`], the error that makes a member rebuild its state from a peer.
//! - [`disk`]: [`Disk`] and [`DiskFile`], the few disk operations the log and the store are built on, and
//!   which errors of theirs mean that there is no room ([`disk::is_full`]).
//! - [`machine`]: [`StateMachine`], what an application implements to be replicated.
//! - [`parts`]: copies a small part out of a large buffer, so that keeping the part does not keep the buffer.

mod backoff;
pub mod damage;
pub mod disk;
pub mod ids;
pub mod machine;
pub mod parts;
mod shrink;

pub use backoff::Backoff;
pub use damage::{Damage, DamageKind};
pub use disk::{Disk, DiskFile};
pub use ids::{GroupId, Index, LogId, NodeId, Term};
pub use machine::{Digest, Job, LogRetention, SnapshotReader, StateMachine};
#[doc(hidden)]
pub use shrink::Shrink;

/// What to do about a member whose data must not be used. With its old id and
/// without its data, the member could vote twice.
pub const REJOIN: &str = "unless it is set to rejoin by itself, remove this member and let it rejoin the cluster as a new member, with a new ID and an empty data \
     directory; if no other member has the data, `quorate salvage` saves what is intact";
