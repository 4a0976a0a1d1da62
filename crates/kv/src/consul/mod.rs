//! Consul's keys, sessions and locks on the store.
//!
//! They are rows under the [reserved](crate::reserved) prefix, and an index is a revision. A [`Command`] goes through
//! the log like etcd's commands, and leaves an [`Outcome`] for its proposer. A [`State`] reads.
//! `docs/internals/consul.md` has the formats.
//!
//! | Module | Job |
//! | --- | --- |
//! | `entry`, `session` | The rows of keys and of sessions |
//! | `command`, `codec` | Commands, their outcomes, and their encoding |
//! | `apply`, `session_end`, `transaction` | The rules for sessions, and for keys |
//! | [`catalog`] | Services and their checks |
//! | `marks` | What remains of compacted deletions |
//! | `limits` | The most work that one entry may cause |
//! | `state`, `permission` | Reads, and what a user's roles allow |

mod apply;
pub mod catalog;
mod codec;
mod command;
mod entry;
mod limits;
mod marks;
mod permission;
mod session;
mod session_end;
mod state;
mod transaction;

pub use command::{Command, Delay, Failure, Op, Outcome, Proposal, TxnResult, Verb};
pub use entry::Entry;
pub use limits::{MAX_HELD_BYTES, MAX_OVERLAPPING_TREES, MAX_WRITE_TXN_READ_BYTES};
pub use marks::Mark;
pub use session::{Behavior, Session, SessionId};
pub use state::{Found, Items, Query, State};

/// The feature level from which all members apply these commands.
pub const FEATURE_LEVEL: u32 = 4;

/// The prefix of all rows of this module.
pub const PREFIX: &[u8] = b"__quorate/consul/";

/// The row of a key is this prefix and the key.
pub const KEY_PREFIX: &[u8] = b"__quorate/consul/kv/";

/// The row of a session is this prefix and its ID.
pub const SESSION_PREFIX: &[u8] = b"__quorate/consul/session/";

/// A key cannot be locked while it has a row with this prefix. The value is the delay in decimal milliseconds.
pub const DELAY_PREFIX: &[u8] = b"__quorate/consul/delay/";

fn row_key(prefix: &[u8], name: &[u8]) -> bytes::Bytes {
    [prefix, name].concat().into()
}
