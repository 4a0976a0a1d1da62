//! What an operator asks a member through the admin API, and the member's metrics. The member's own layers cannot
//! call any of it.

pub mod activity;
mod browse;
pub mod history;
mod inspect;
mod leases;
mod locks;
mod metrics;
mod objects;
mod raft_state;
mod reporter;
pub mod revert;
mod scan;
mod services;
mod usage;

use std::ops::Deref;
use std::sync::Arc;

use crate::gate::Gate;
use crate::keyspaces::Keyspaces;
use crate::{Cluster, Common, Unchecked};

pub(crate) use inspect::run as sample_health;
pub use inspect::{MemberStatus, StatusReader, Vitals};
pub use reporter::Reporter;

/// The diagnostics of one member, for one thread.
#[derive(Clone)]
pub struct Diagnostics {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) unchecked: Arc<Unchecked>,
    pub(crate) keyspaces: Arc<Keyspaces>,
    /// The keyspaces' gate. Unlike the cluster's, it refuses the data of a disputed store.
    pub(crate) gate: Gate,
    pub(crate) state: Arc<Shared>,
}

/// What all threads share.
#[derive(Default)]
pub(crate) struct Shared {
    scan_limits: scan::ScanLimits,
    samples: inspect::Samples,
    key_counter: metrics::KeyCounter,
}

impl Deref for Diagnostics {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.cluster
    }
}
