//! The settings of a replica beyond those of its Raft node.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle as Runtime;

use crate::audit::AuditLog;
use crate::{Archiver, AuthOptions, ConsistencyChecks, MemoryLimit, Prober, RepairOptions, Retention};

/// How to run a member. Start from the default, which follows etcd, and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The client URLs that the member list shows for this member.
    pub client_urls: Vec<String>,
    /// How users log in.
    pub auth: AuthOptions,
    /// How much history automatic compaction keeps. `None` turns it off.
    pub auto_compaction: Option<Retention>,
    /// For how long the history of ZooKeeper's nodes is kept, as far as the quota allows.
    pub zookeeper_retention: Duration,
    /// The same for Consul's keys.
    pub consul_retention: Duration,
    /// The maximum size of the store in bytes. `None`: limited only by the disk.
    pub quota: Option<u64>,
    /// Whether this member, while it leads, records the remaining TTL of leases for the next leader.
    pub lease_checkpoints: bool,
    /// When members compare their keys.
    pub consistency: ConsistencyChecks,
    /// How the member looks for damage and repairs it.
    pub repair: RepairOptions,
    /// Whether membership changes that would lose the quorum are refused.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners that are not promoted automatically.
    pub max_learners: usize,
    /// The maximum number of operations in a transaction.
    pub max_txn_ops: usize,
    /// The interval of progress notifications to idle watchers.
    pub progress_interval: Duration,
    /// Observes applied entries for a continuous backup.
    pub archiver: Option<Arc<dyn Archiver>>,
    /// Makes the connections of Consul's HTTP and TCP checks. `None`: this member makes none.
    pub prober: Option<Arc<dyn Prober>>,
    /// Takes a line for each request. `None`: there is no audit log.
    pub audit_log: Option<Arc<AuditLog>>,
    /// The runtime that delivers watch events. `None`: the current one.
    pub watch_runtime: Option<Runtime>,
    /// How much memory the member may use. `None`: derived from the control group's limit or the machine.
    pub memory_limit: Option<MemoryLimit>,
    /// How long a client may take for one piece of a request or response while others need its memory.
    pub stall_timeout: Duration,
    /// How long all members must have run this version before the upgrade is finalized. `None`: only on request.
    pub finalize_after: Option<Duration>,
    /// How this member reaches the cluster's witness. `None`: it cannot.
    pub witness_store: Option<Arc<dyn quorate::WitnessStore>>,
    /// Where this member, if it leads, adds a witness to a cluster that has never had one.
    pub initial_witness: Option<String>,
    /// The entries and bytes of the log that are kept for lagging members. Tests lower them to cause snapshots.
    #[doc(hidden)]
    pub log_retention: Option<(u64, u64)>,
    /// Lowers the sizes of all caches, buffers and thresholds, for tests.
    #[doc(hidden)]
    pub shrink: quorate_base::Shrink,
    /// A test's disk for the log and the store, in place of the data directory.
    #[doc(hidden)]
    pub disk: Option<Arc<dyn quorate_base::Disk>>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            client_urls: Vec::new(),
            auth: AuthOptions::default(),
            auto_compaction: None,
            zookeeper_retention: Duration::from_secs(3600),
            consul_retention: Duration::from_secs(3600),
            quota: None,
            lease_checkpoints: false,
            consistency: ConsistencyChecks::default(),
            repair: RepairOptions::default(),
            strict_reconfig_check: true,
            max_learners: 1,
            max_txn_ops: quorate_kv::check::MAX_TXN_OPS,
            progress_interval: Duration::from_secs(600),
            archiver: None,
            prober: None,
            audit_log: None,
            watch_runtime: None,
            memory_limit: None,
            stall_timeout: Duration::from_secs(10),
            finalize_after: Some(Duration::from_secs(24 * 3600)),
            witness_store: None,
            initial_witness: None,
            log_retention: None,
            shrink: Default::default(),
            disk: None,
        }
    }
}
