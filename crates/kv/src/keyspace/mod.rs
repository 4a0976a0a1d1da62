//! What ZooKeeper's and Consul's keyspaces have in common: a history of their own, and a way to restore it.
//!
//! | Module | Job |
//! | --- | --- |
//! | `horizons` | The compacted revision of each keyspace, and the rows that store it |
//! | `object` | A node or key as a whole, at any retained revision |
//! | `command`, `apply` | The commands that compact and restore, and their rules |

mod apply;
mod command;
pub(crate) mod horizons;
mod object;

use bytes::Bytes;

use crate::{consul, zookeeper};

pub use command::{Command, Restore, Restored};
pub use horizons::{Horizons, raise_horizon};
pub use object::{Counters, Object, ObjectPage};

/// The feature level from which all members apply these commands.
pub const FEATURE_LEVEL: u32 = 5;

/// A keyspace other than etcd's. The numbers are its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keyspace {
    /// ZooKeeper's tree and sessions.
    ZooKeeper = 0,
    /// Consul's keys and sessions.
    Consul = 1,
}

impl Keyspace {
    /// Both, in the order of their numbers.
    pub const ALL: [Keyspace; 2] = [Keyspace::ZooKeeper, Keyspace::Consul];

    /// Its name in flags and in output.
    pub fn name(self) -> &'static str {
        ["zookeeper", "consul"][self as usize]
    }

    /// The prefix of all its rows.
    pub fn prefix(self) -> &'static [u8] {
        [b"__quorate/zk/", consul::PREFIX][self as usize]
    }

    /// The keyspace that a row belongs to, if the keys are [reserved](crate::reserved).
    pub fn of(row: &[u8]) -> Option<Keyspace> {
        Keyspace::ALL
            .into_iter()
            .find(|keyspace| row.starts_with(keyspace.prefix()))
    }

    fn value_prefix(self) -> &'static [u8] {
        [zookeeper::DATA_PREFIX, consul::KEY_PREFIX][self as usize]
    }

    /// The row with the value of a node or key. The admin API uses it as the name.
    pub fn row(self, name: &[u8]) -> Bytes {
        [self.value_prefix(), name].concat().into()
    }

    /// The inverse of [`row`](Keyspace::row).
    pub fn split(row: &[u8]) -> Option<(Keyspace, &[u8])> {
        let keyspace = Keyspace::of(row)?;
        Some((keyspace, row.strip_prefix(keyspace.value_prefix())?))
    }
}
