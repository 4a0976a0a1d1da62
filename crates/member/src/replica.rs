//! [`Replica`]: a member together with its diagnostics.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate::{Handle, StartError};
use tokio::runtime::Handle as Runtime;

use crate::{
    Cluster, Common, Consul, Diagnostics, Etcd, Handles, KvMachine, Options, Running, Unchecked, ZooKeeper,
};

/// One member of a replicated key-value store. [`Replica::start`] creates it, and each front end takes its handles
/// from it.
#[derive(Clone)]
pub struct Replica {
    handles: Arc<Handles>,
    diagnostics: Arc<Diagnostics>,
}

impl Replica {
    /// Starts a member on the current tokio runtime. Requests wait until its [`Lifecycle`](crate::Lifecycle) allows
    /// them.
    ///
    /// # Errors
    /// If the node does not start. Nothing is left running then.
    pub fn start(
        node: quorate::Config,
        options: Options,
    ) -> BoxFuture<'static, Result<(Arc<Replica>, Running), StartError>> {
        Box::pin(async move {
            let (handles, mut running) = Handles::start(node, options).await?;
            let diagnostics = Diagnostics::start(handles.clone(), &mut running);
            Ok((Arc::new(Replica { handles, diagnostics }), running))
        })
    }

    /// The same member, for requests on the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Arc<Replica> {
        let handles = Arc::new(self.handles.for_thread(runtime));
        let diagnostics = self.diagnostics.for_thread(handles.clone());
        Arc::new(Replica { handles, diagnostics })
    }

    /// The Raft node. It bypasses admission and authorization.
    pub fn node(&self) -> &Handle<KvMachine> {
        self.handles.unchecked.node()
    }

    /// What every handle offers: this member's identity and state, admission, and the memory budget.
    pub fn common(&self) -> &Common {
        &self.handles
    }

    /// etcd's keys, leases and watches.
    pub fn etcd(&self) -> &Arc<Etcd> {
        &self.handles.etcd
    }

    /// ZooKeeper's tree and sessions.
    pub fn zookeeper(&self) -> &Arc<ZooKeeper> {
        &self.handles.zookeeper
    }

    /// Consul's keys, sessions and catalog.
    pub fn consul(&self) -> &Arc<Consul> {
        &self.handles.consul
    }

    /// Members, users, alarms, upgrades and repairs.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.handles.cluster
    }

    /// What an operator asks: usage, activity, history, locks and reverts.
    pub fn diagnostics(&self) -> &Arc<Diagnostics> {
        &self.diagnostics
    }

    /// Access without admission or authorization, for the process itself.
    pub fn unchecked(&self) -> &Arc<Unchecked> {
        &self.handles.unchecked
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(self.common()).finish()
    }
}
