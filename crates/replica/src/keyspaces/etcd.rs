//! etcd's keyspace: keys, leases and watches.

pub(crate) mod hub;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod watch;

pub(crate) struct Etcd {
    pub hub: hub::HubClient,
    pub permitted: leases::permitted::Permitted,
    pub lease_sizes: leases::sizes::Sizes,
}
