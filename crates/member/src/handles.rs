//! [`Handles`]: all handles of one member, for the code that assembles a process.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use tokio::runtime::Handle as Runtime;

use crate::gate::Gate;
use crate::keyspaces::{consul, etcd, zookeeper};
use crate::records::Records;
use crate::{Cluster, Common, Consul, Etcd, Options, Unchecked, ZooKeeper, cluster};

/// The handles of one member, for one thread. [`Handles::start`] creates them.
pub struct Handles {
    /// Members, users, alarms, upgrades and repairs.
    pub cluster: Arc<Cluster>,
    /// Access without authorization.
    pub unchecked: Arc<Unchecked>,
    /// etcd's keyspace.
    pub etcd: Arc<Etcd>,
    /// ZooKeeper's keyspace.
    pub zookeeper: Arc<ZooKeeper>,
    /// Consul's keyspace.
    pub consul: Arc<Consul>,
}

impl Handles {
    /// Gives each layer's state, which all threads share, one thread's way to the store.
    pub(crate) fn new(
        common: Common,
        cluster: Arc<cluster::Shared>,
        etcd: Arc<etcd::Shared>,
        zookeeper: Arc<zookeeper::Shared>,
        consul: Arc<consul::Shared>,
    ) -> Handles {
        let cluster = Arc::new(Cluster {
            common: Common {
                gate: common.gate.ignoring_disputes(),
                ..common.clone()
            },
            state: cluster,
        });
        Handles {
            unchecked: Arc::new(Unchecked {
                cluster: cluster.clone(),
            }),
            etcd: Arc::new(Etcd {
                common: common.clone(),
                state: etcd,
            }),
            zookeeper: Arc::new(ZooKeeper {
                common: common.clone(),
                state: zookeeper,
            }),
            consul: Arc::new(Consul {
                common,
                state: consul,
                cluster: cluster.clone(),
            }),
            cluster,
        }
    }

    /// The same member, for requests on the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Handles {
        let common = Common {
            gate: self.gate().for_thread(runtime),
            ..Common::clone(self)
        };
        Handles::new(
            common,
            self.cluster.state.clone(),
            self.etcd.state.clone(),
            self.zookeeper.state.clone(),
            self.consul.state.clone(),
        )
    }
}

/// For the diagnostics; see [`internals`](crate::internals).
impl Handles {
    /// The keyspaces' gate. Unlike the cluster's, it refuses the data of a disputed store.
    pub(crate) fn gate(&self) -> &Gate {
        &self.etcd.gate
    }

    pub(crate) fn records(&self) -> &Records {
        &self.records
    }

    pub fn options(&self) -> &Arc<Options> {
        &self.options
    }

    pub fn hub(&self) -> &etcd::hub::HubClient {
        &self.etcd.state.hub
    }

    pub fn tree_observer(&self) -> Option<&Arc<dyn zookeeper::TreeObserver>> {
        self.zookeeper.state.observer.get()
    }

    pub fn consul_waiters(&self) -> &crate::gate::waiters::Waiters {
        &self.gate().waiters
    }
}

impl Deref for Handles {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.cluster
    }
}

macro_rules! debug_as_member {
    ($($handle:ident),*) => {$(
        impl fmt::Debug for $handle {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($handle))
                    .field("config", &self.member.config)
                    .finish_non_exhaustive()
            }
        }
    )*};
}

debug_as_member!(Common, Cluster, Unchecked, Etcd, ZooKeeper, Consul, Handles);
