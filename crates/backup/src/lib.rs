//! Backups, restores and imports. Snapshots are in etcd's format, so etcd's tools read ours and we read theirs.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | Modules | Job |
//! | --- | --- |
//! | [`archive`] | Continuous backups and point-in-time recovery |
//! | [`encryption`] | Encrypts and authenticates archives and snapshots |
//! | `export`, `import` | Write a member's state as a snapshot; create a data directory from one |
//! | `wrapping` | Recognizes a compressed or encrypted snapshot |
//! | `bbolt`, `buckets`, `log` | etcd's database and write-ahead log |
//! | `replay` | Applies the requests that follow a snapshot |
//! | `recover` | Raises the revision of a cluster that is recovered from one member |
//! | `tree_check`, `consul_check` | Refuse a ZooKeeper tree or Consul rows that etcd has changed |
//! | `live`, `hash` | Copy a cluster that still takes writes, and verify the copy |
//! | [`migrate`] | Migration from a running etcd cluster |
//! | [`witness`] | Keeps a witness's record in an object store or on an etcd server |
//! | [`zookeeper`] | Import from ZooKeeper's snapshots and transaction logs |

use std::io;
use std::ops::Deref;

pub mod archive;
mod bbolt;
mod buckets;
mod consul_check;
pub mod encryption;
mod export;
mod hash;
mod import;
mod live;
mod log;
pub mod migrate;
mod recover;
mod recover_from;
mod replay;
mod tree_check;
pub mod witness;
pub mod wrapping;
pub mod zookeeper;

pub use export::{Part, export, export_until};
pub use import::{Bump, Restored, Snapshot, SnapshotError, Summary};
pub use live::{Granted, LiveCopy};
pub use recover::recover_and_bump;
pub use recover_from::member_policy;

/// The etcd cluster and storage version that snapshots record and that clients are told.
pub const CLUSTER_VERSION: &str = "3.6.0";

/// Describes the member for which a restore creates a data directory. A server's configuration does.
pub trait NodeConfigSource {
    /// The configuration of the member's Raft node.
    fn node_config(&self) -> quorate::Config;
}

impl<P: Deref<Target: NodeConfigSource>> NodeConfigSource for P {
    fn node_config(&self) -> quorate::Config {
        (**self).node_config()
    }
}

fn unreadable(what: &str) -> io::Error {
    invalid(&format!("it contains an invalid {what}"))
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
