//! [`Handles`]: the operations of a replica that the admin API needs.

use std::ops::Deref;
use std::sync::Arc;

use quorate_member::{Cluster, Common, Diagnostics, Replica};

pub(crate) struct Handles {
    pub diagnostics: Arc<Diagnostics>,
    pub cluster: Arc<Cluster>,
}

impl Handles {
    pub fn of(replica: &Replica) -> Arc<Handles> {
        Arc::new(Handles {
            diagnostics: replica.diagnostics().clone(),
            cluster: replica.cluster().clone(),
        })
    }
}

impl Deref for Handles {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.diagnostics
    }
}
