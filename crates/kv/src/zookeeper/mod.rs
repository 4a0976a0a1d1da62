//! ZooKeeper's data model on the store: a tree of nodes with ACLs, and sessions.
//!
//! Nodes and sessions are rows under the [reserved](crate::reserved) prefix, and a zxid is a revision. A
//! [`Command`] goes through the log like etcd's commands. Applying it leaves [`Effect`]s, from which a member
//! answers its clients and notifies its watchers. A [`Tree`] reads. `docs/internals/zookeeper.md` has the formats.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`path`], `acl`, `node` | Paths, access control lists, and the metadata of a node |
//! | `rows` | The keys and values in the store |
//! | `command`, `codec`, `effect` | Commands, their encoding, and what they report |
//! | `apply`, `transaction` | The rules for sessions, and for nodes |
//! | `session_end`, `change_sink` | The rows and the effects of a session's end, in bounded memory |
//! | `tree`, `listings` | Reads, and a cache for directories with many deleted children |
//! | [`import`] | The rows of a tree that comes from ZooKeeper |

mod acl;
mod apply;
mod change_sink;
mod codec;
mod command;
mod effect;
pub mod import;
mod listings;
mod node;
pub mod path;
pub(crate) mod rows;
mod session_end;
pub(crate) mod transaction;
mod tree;

pub use acl::{Acl, AclEntry, Id, permission};
pub(crate) use apply::Writers;
pub(crate) use change_sink::ChangeSink;
pub use command::{Attach, Batch, Command, Op, Writer};
pub use effect::{Change, ChangeKind, Effect, ErrorCode, Failure, OpResult, Refusal};
pub(crate) use listings::Listings;
pub use node::{MAX_TTL_MS, Mode, Node, Stat};
pub use rows::{DATA_PREFIX, lease_id, lease_seconds, path_of};
pub use tree::{Totals, Tree};

pub use crate::reserved::Limit;

/// The feature level from which all members apply these commands.
pub const FEATURE_LEVEL: u32 = 4;

/// The feature level from which all members apply [`Command::AnonymousWrite`].
pub const ANONYMOUS_WRITE_LEVEL: u32 = 8;
