//! Administration and upkeep, whatever the keyspace: members, users, upgrades, disk space, compaction and repairs.

pub(crate) mod archiver;
pub(crate) mod auto_compaction;
pub(crate) mod changes;
pub(crate) mod checkpoints;
pub(crate) mod consistency;
pub(crate) mod disk_usage;
pub(crate) mod lifecycle;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod operator;
pub(crate) mod peer_log;
pub(crate) mod repair;
pub(crate) mod retention;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod unchecked;
pub(crate) mod upgrade;
pub(crate) mod users;
pub(crate) mod witness;

use std::ops::Deref;
use std::sync::Arc;

use quorate::Fatal;
use tokio::sync::{Semaphore, mpsc};

use crate::Common;

/// The administration of the cluster: members, users, alarms, upgrades and repairs.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) common: Common,
    pub(crate) state: Arc<Shared>,
}

impl Deref for Cluster {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

pub(crate) struct Shared {
    pub attributes: members::MemberAttributes,
    pub repairs: Arc<repair::Repairs>,
    pub disk_usage: disk_usage::Latest,
    pub questions: operator::Questions,
    pub hashing: consistency::Hashing,
    /// Stops the member with an error.
    pub fail: mpsc::Sender<Fatal>,
    /// Limits how many clients get snapshots at a time, since each takes a thread.
    pub snapshots: Arc<Semaphore>,
}

#[cfg(test)]
mod tests;
