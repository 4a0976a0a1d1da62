//! etcd's keyspace: keys, leases and watches.

pub(crate) mod hub;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod watch;
