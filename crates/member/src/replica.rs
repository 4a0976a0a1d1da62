//! [`Replica`]: all handles of one member, for the code that assembles a process.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use quorate::Handle;
use tokio::runtime::Handle as Runtime;

use crate::keyspaces::{Keyspaces, consul, etcd, zookeeper};
use crate::{
    Cluster, Common, Consul, Diagnostics, Etcd, KvMachine, Unchecked, ZooKeeper, cluster, diagnostics,
};

/// One member of a replicated key-value store, as one thread uses it. [`Replica::start`] creates it, and each front
/// end takes its handles from it.
#[derive(Clone)]
pub struct Replica {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) unchecked: Arc<Unchecked>,
    pub(crate) keyspaces: Arc<Keyspaces>,
    pub(crate) diagnostics: Arc<Diagnostics>,
}

impl Replica {
    /// Gives each layer's state, which all threads share, one thread's way to the store.
    pub(crate) fn new(
        common: Common,
        cluster: Arc<cluster::Shared>,
        etcd: Arc<etcd::Shared>,
        zookeeper: Arc<zookeeper::Shared>,
        consul: Arc<consul::Shared>,
        diagnostics: Arc<diagnostics::Shared>,
    ) -> Replica {
        let cluster = Arc::new(Cluster {
            common: Common {
                gate: common.gate.ignoring_disputes(),
                ..common.clone()
            },
            state: cluster,
        });
        let unchecked = Arc::new(Unchecked {
            cluster: cluster.clone(),
        });
        let keyspaces = Arc::new(Keyspaces {
            etcd: Arc::new(Etcd {
                common: common.clone(),
                state: etcd,
            }),
            zookeeper: Arc::new(ZooKeeper {
                common: common.clone(),
                state: zookeeper,
            }),
            consul: Arc::new(Consul {
                common: common.clone(),
                state: consul,
                cluster: cluster.clone(),
            }),
        });
        let diagnostics = Arc::new(Diagnostics {
            cluster: cluster.clone(),
            unchecked: unchecked.clone(),
            keyspaces: keyspaces.clone(),
            gate: common.gate,
            state: diagnostics,
        });
        Replica {
            cluster,
            unchecked,
            keyspaces,
            diagnostics,
        }
    }

    /// The same member, for requests on the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Arc<Replica> {
        let Keyspaces {
            etcd,
            zookeeper,
            consul,
        } = &*self.keyspaces;
        // The keyspaces' gate refuses the data of a disputed store, and the cluster's does not.
        let common = Common {
            gate: etcd.gate.for_thread(runtime),
            ..etcd.common.clone()
        };
        Arc::new(Replica::new(
            common,
            self.cluster.state.clone(),
            etcd.state.clone(),
            zookeeper.state.clone(),
            consul.state.clone(),
            self.diagnostics.state.clone(),
        ))
    }

    /// The Raft node. It bypasses admission and authorization.
    pub fn node(&self) -> &Handle<KvMachine> {
        self.unchecked.node()
    }

    /// What every handle offers: this member's identity and state, admission, and the memory budget.
    pub fn common(&self) -> &Common {
        &self.cluster
    }

    /// etcd's keys, leases and watches.
    pub fn etcd(&self) -> &Arc<Etcd> {
        &self.keyspaces.etcd
    }

    /// ZooKeeper's tree and sessions.
    pub fn zookeeper(&self) -> &Arc<ZooKeeper> {
        &self.keyspaces.zookeeper
    }

    /// Consul's keys, sessions and catalog.
    pub fn consul(&self) -> &Arc<Consul> {
        &self.keyspaces.consul
    }

    /// Members, users, alarms, upgrades and repairs.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// What an operator asks: usage, activity, history, locks and reverts.
    pub fn diagnostics(&self) -> &Arc<Diagnostics> {
        &self.diagnostics
    }

    /// Access without admission or authorization, for the process itself.
    pub fn unchecked(&self) -> &Arc<Unchecked> {
        &self.unchecked
    }
}

impl Deref for Replica {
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

debug_as_member!(Common, Cluster, Unchecked, Etcd, ZooKeeper, Consul, Replica);
