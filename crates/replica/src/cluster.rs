//! Administration and upkeep, whatever the keyspace: members, users, upgrades, disk space, compaction and repairs.

pub(crate) mod archiver;
pub(crate) mod auto_compaction;
pub(crate) mod changes;
pub(crate) mod checkpoints;
pub(crate) mod consistency;
pub(crate) mod lifecycle;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod upgrade;
pub(crate) mod users;
