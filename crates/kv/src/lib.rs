//! The etcd v3 key-value state machine. It is deterministic, gets the time from its caller, and does I/O only
//! through [`quorate_base::Disk`].
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | | |
//! | --- | --- |
//! | [`types`], [`command`], [`error`] | requests and responses, commands in the log, errors; [`codec`] has the bytes of commands |
//! | [`convert`] | conversions from and to etcd's protobuf messages |
//! | [`auth`] | users and roles, and what they allow |
//! | `rules/` | [`Kv`], the state machine: commands, reads, and the checks of requests |
//! | `store/` | the tables in memory and on disk, snapshots, the file |
//! | [`lease`] | leases on the leader: their expiry and renewal |
//! | [`zookeeper`], [`consul`], [`reserved`] | the data and sessions of other protocols, in keys that etcd's commands cannot change |
//! | [`keyspace`] | the separate history of those protocols, and restoring from it |
//! | [`watch`] | the delivery of events to watchers |
//!
//! `lease` uses `rules`, `rules` uses `store` and `watch`, and `store` uses `auth`. Nothing depends the other
//! way round. `zookeeper` and `consul` are further sets of rules for the same [`Kv`].
//! Nothing here knows Raft, sockets or the time.

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod auth;
pub mod codec;
pub mod command;
pub mod consul;
pub mod convert;
pub mod error;
pub mod keyspace;
pub mod lease;
mod options;
mod ranges;
pub mod reserved;
mod rules;
mod store;
pub mod types;
pub mod watch;
pub mod zookeeper;

pub use auth::{Access, Auth, AuthError, Requester};
pub use command::{Applied, AuthChange, Command, Expiry, Response};
pub use error::{Code, Damage, Error};
pub use options::Options;
pub use ranges::interval::prefix_end;
pub use rules::changed::ChangeCursor;
pub use rules::check;
pub use rules::delete::DeletedKeys;
pub use rules::entry::{Detail, EntryOutput, Returning};
pub use rules::hash::HashKv;
pub use rules::history::Edit;
pub use rules::kv::{Kv, Size};
pub use rules::list::ListError;
pub use rules::range::Workers;
pub use rules::read_view::ReadView;
pub use rules::salvage::{REPLACEMENT_TTL, StoreLoss, StoreSalvage};
pub use rules::streamed::{Operation, Part, ReadLimits, StreamedResponse};
pub use rules::usage::{KeyUsage, UsageCursor};
pub use rules::walk::KeyInfo;
pub use store::build::Contents;
pub use store::layout;
pub use store::rewrite::{Defragmentation, NoRoom};
pub use store::scrub::{ScrubPosition, ScrubStep, Scrubber};
pub use types::*;
pub use watch::{EventBatch, History};
