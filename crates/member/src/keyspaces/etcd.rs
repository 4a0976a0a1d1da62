//! etcd's keyspace: keys, leases and watches.

mod audit;
pub(crate) mod hub;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod watch;

use std::ops::Deref;
use std::sync::Arc;

use crate::Common;

/// The requests of etcd's clients for keys, leases and watches.
#[derive(Clone)]
pub struct Etcd {
    pub(crate) common: Common,
    pub(crate) state: Arc<Shared>,
}

impl Deref for Etcd {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

pub(crate) struct Shared {
    pub hub: hub::HubClient,
    /// Whether this member has allowed the leader to batch its entries.
    pub may_lag: std::sync::atomic::AtomicBool,
    pub permitted: leases::permitted::Permitted,
}
