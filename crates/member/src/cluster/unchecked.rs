//! [`Unchecked`]: what the process itself may do, and no client.

use std::ops::Deref;
use std::sync::Arc;

use quorate::Handle;
use quorate_kv::Kv;

use crate::{Cluster, Common, Error, KvMachine, MemberInfo};

/// Access without admission or authorization, for the continuous backup, the diagnostics and the host's administrator.
#[derive(Clone)]
pub struct Unchecked {
    pub(crate) cluster: Arc<Cluster>,
}

impl Deref for Unchecked {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.cluster
    }
}

impl Unchecked {
    /// The Raft node.
    pub fn node(&self) -> &Handle<KvMachine> {
        self.cluster.node()
    }

    /// Reads this member's state. The read is linearizable unless `serializable` allows a stale state. `look` may
    /// run on the node's thread and must be quick.
    ///
    /// # Errors
    /// If the node does not get to the read in time.
    pub async fn read_unchecked<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.own_store().read(serializable, look).await
    }

    /// See [`Cluster::is_finalized`].
    pub fn is_finalized(&self) -> bool {
        self.cluster.is_finalized()
    }

    /// Sets the password of `root` to a bcrypt hash, and records that as an event on all members that are reachable.
    ///
    /// # Errors
    /// If `root` does not exist or has no password, and those of any write.
    pub async fn reset_root_password(&self, hash: String) -> Result<(), Error> {
        self.cluster.reset_root_password(hash).await
    }

    /// The members as known here. Clients get them from [`list_members`](Cluster::list_members).
    pub fn members_unchecked(&self) -> Vec<MemberInfo> {
        self.cluster.members_unchecked()
    }
}
