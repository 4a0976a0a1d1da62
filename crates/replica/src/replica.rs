//! [`Replica`]: the layers of one member. Each request method is defined in its layer.

use std::fmt;
use std::sync::Arc;

use tokio::runtime::Handle as Runtime;

use crate::Options;
use crate::cluster::Cluster;
use crate::diagnostics::Diagnostics;
use crate::gate::Gate;
use crate::keyspaces::consul::Consul;
use crate::keyspaces::etcd::Etcd;
use crate::keyspaces::zookeeper::ZooKeeper;
use crate::records::Records;
use crate::store::member::MemberState;

/// One member of a replicated key-value store. [`Replica::start`] creates it.
///
/// Methods that take a [`Caller`](crate::Caller) authorize it. The others are for the process itself, and for
/// ZooKeeper's sessions.
#[derive(Clone)]
pub struct Replica {
    pub(crate) options: Arc<Options>,
    pub(crate) member: Arc<MemberState>,
    pub(crate) gate: Gate,
    pub(crate) records: Records,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) etcd: Arc<Etcd>,
    pub(crate) zookeeper: Arc<ZooKeeper>,
    pub(crate) consul: Arc<Consul>,
    pub(crate) diagnostics: Arc<Diagnostics>,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("config", &self.member.config)
            .finish_non_exhaustive()
    }
}

/// A result, with the store's revision at the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<T> {
    /// The store's revision.
    pub revision: i64,
    /// The result.
    pub value: T,
}

impl Replica {
    /// The same member, for requests on the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Arc<Replica> {
        Arc::new(Replica {
            gate: self.gate.for_thread(runtime),
            ..self.clone()
        })
    }
}
