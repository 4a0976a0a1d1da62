//! ZooKeeper's client protocol without I/O. [`Sessions`] holds all connections of one member. Its driver passes
//! it frames, the time and the effects of applied entries, and carries out its [`Job`]s. The server and the
//! simulator both drive it.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! It guarantees what ZooKeeper's clients rely on:
//!
//! - **A session's requests execute and are answered in order.** A connection has one job at a time. Consecutive
//!   writes share one log entry, and nothing is proposed past a read that waits.
//! - **A notification precedes any reply that shows its change.** Replies to writes and notifications are queued
//!   while entries are applied, and replies to reads between two entries. So a connection's output is in the
//!   order of the store.
//! - **A client never goes back in time.** Attaching to a session goes through the log, so the member has applied
//!   all that the client can have seen. It also voids whatever the previous connection still has in flight.
//! - **A client that hears from its server has a live session**; `liveness` has the rules.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`jute`], `wire` | The record encoding; requests and responses |
//! | `sessions`, `connection`, `output` | All connections; the queues of one |
//! | `read`, `watches` | Reads of the tree; who is notified of a change |
//! | `liveness` | When to renew a session, and when to disconnect |
//! | `identities`, `sasl` | Authentication |

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

mod connection;
mod identities;
pub mod jute;
mod liveness;
mod output;
mod read;
mod sasl;
mod sessions;
mod watches;
mod wire;

pub use connection::{CloseReason, ConnectionId, Entropy};
pub use identities::{Credentials, Required};
pub use liveness::TICK_MS;
pub use read::{LongRead, ReadSummary, Reads};
pub use sasl::SaslError;
pub use sessions::{Audit, Ending, Summary};
pub use sessions::{
    Config, ConnectionInfo, Job, MIN_TIMEOUT_MS, Outcome, Progress, Renewal, Sessions, Statistics,
};
pub use wire::{MAX_FRAME_BYTES, opcode};

/// Decodes a frame as a handshake and as a request, and discards the results. For fuzzing.
pub fn decode_for_fuzzing(frame: &bytes::Bytes) -> bool {
    wire::Handshake::decode(frame.clone()).is_ok() | wire::Request::decode(frame.clone()).is_ok()
}
