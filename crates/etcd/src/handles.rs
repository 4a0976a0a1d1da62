//! [`Handles`]: the operations of a replica that etcd's API needs.

use std::ops::Deref;
use std::sync::Arc;

use quorate_member::{Cluster, Common, Etcd, Replica, StatusReader};

pub(crate) struct Handles {
    pub etcd: Arc<Etcd>,
    pub cluster: Arc<Cluster>,
    pub status: StatusReader,
}

impl Handles {
    pub fn of(replica: &Replica) -> Arc<Handles> {
        Arc::new(Handles {
            etcd: replica.etcd().clone(),
            cluster: replica.cluster().clone(),
            status: replica.diagnostics().status_reader(),
        })
    }
}

impl Deref for Handles {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.etcd
    }
}
