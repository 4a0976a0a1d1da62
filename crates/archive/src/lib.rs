//! The backup archive: a replica of the Raft log in a directory or an object store, with snapshots to start
//! from. This crate makes all decisions and does no I/O. It reaches the archive through [`Store`] and the
//! cluster through [`Member`], so the server and the simulator run the same code.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! The archive follows Raft's rules. A writer appends only after proving that the archive is a prefix of its
//! own log. Every piece of the log names the hash of its predecessor, so a reader can never combine pieces of
//! different histories. A writer that cannot give the proof starts a new *timeline*, which records its parent
//! and the fork point.
//!
//! | what | where |
//! | --- | --- |
//! | the format (see `docs/internals/archive.md`) | `names`, `piece`, `manifest`, `hash`, `encryption` |
//! | what an archive can restore | `listing`, `run`, `timeline`, `gaps` |
//! | point-in-time recovery | `choose`, `stamps`, `fetch`, `replay` |
//! | writing | `writer`, `takeover`, `journal`, `clock`, `prune` |
//! | noticing losses | `audit`, `abandoned` |

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

mod abandoned;
mod audit;
mod choose;
mod clock;
mod encryption;
mod error;
mod fetch;
mod gaps;
mod hash;
mod journal;
mod listing;
mod manifest;
mod member;
mod names;
mod piece;
mod prune;
mod replay;
mod run;
mod stamps;
mod store;
mod takeover;
mod timeline;
mod writer;

pub use abandoned::timelines_of_cluster;
pub use audit::check_destination;
pub use choose::{Target, choose};
pub use clock::Reading;
pub use encryption::{Cipher, ENCRYPTED_PREFIX, Extent, Rejection};
pub use error::Error;
pub use fetch::Plan;
pub use gaps::Gap;
pub use hash::{Hash, state_hash};
pub use journal::Journal;
pub use manifest::{Cause, Parent};
pub use member::{Applied, LogRead, Member, Position, Report};
pub use piece::Entry;
pub use prune::delete_timeline;
pub use replay::{Proof, Replay};
pub use store::{Object, Store};
pub use timeline::{Span, Timeline, lineage, readable_timelines, timelines};
pub use writer::{Limits, Writer};

/// A time in milliseconds since 1970.
pub type Millis = u64;

#[cfg(test)]
mod tests;
