//! Replicate a state machine with Raft.
//!
//! Start a node on every machine, and propose commands to any of them. All nodes apply the commands in the same
//! order, and a command is answered only when it can no longer be lost. The guide is in `docs/library/`.
//!
//! # A first program
//!
//! It needs five of this crate's items:
//!
//! 1. Implement [`State`] for your data: how to apply a command, and how to save and load the whole state.
//! 2. Wrap it in [`Checkpointed`], which makes it durable.
//! 3. Start a node with [`Builder`].
//! 4. Use its [`Handle`] to [`propose`](Handle::propose) commands and to [`read`](Handle::read) the state.
//! 5. Await [`Running`], which completes when the node has stopped.
//!
//! ```
//! use quorate::{Builder, Checkpointed, LogId, NodeId, State};
//!
//! /// Counts the commands.
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl State for Counter {
//!     type Output = u64;
//!     fn apply(&mut self, _at: LogId, _command: &bytes::Bytes) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//!     fn save(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().to_vec()
//!     }
//!     fn load(&mut self, saved: &[u8]) -> std::io::Result<()> {
//!         self.0 = u64::from_le_bytes(saved.try_into().map_err(std::io::Error::other)?);
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = std::env::temp_dir().join(format!("quorate-doc-{}", std::process::id()));
//! let (node, running) = Builder::new(NodeId(1), 42, &dir)
//!     .member(NodeId(1), "127.0.0.1:7001")
//!     .start(|disk| Checkpointed::open(disk, Counter::default()))
//!     .await?;
//! assert_eq!(node.propose("count me".into()).await?, 1);
//! assert_eq!(node.read(|counter| counter.0).await?, 1);
//! node.shutdown().await;
//! running.await?;
//! # std::fs::remove_dir_all(dir)?;
//! # Ok(())
//! # }
//! ```
//!
//! # The other items, by task
//!
//! Each row names the items to start from. Their documentation leads to their arguments, results and errors.
//!
//! ## Running a cluster
//!
//! | Task | Items |
//! | --- | --- |
//! | Configure and start a node | [`Config`], [`start`], [`StartError`] |
//! | Tell "not executed" from "outcome unknown" | [`ProposeError`], [`ReadError`], [`Reason`] |
//! | Execute each command exactly once | [`Session`], [`Sessions`], [`SessionTable`] |
//! | Use typed commands | The module `typed`, with the feature `serde` |
//! | Add, replace and remove members | [`Handle::change_membership`], [`MemberChange`], [`Membership`], [`join`] |
//! | Encrypt the connections | The module `tls`, with the feature `tls` |
//! | Let two or four voters survive the loss of half | [`Handle::add_witness`], [`WitnessStore`] |
//! | Finish a rolling upgrade | [`Handle::finalize_upgrade`], [`Upgrade`] |
//!
//! ## Observing it
//!
//! | Task | Items |
//! | --- | --- |
//! | See who leads and what is connected | [`Handle::subscribe`], [`Status`] |
//! | Learn why the leader has changed | [`Handle::events`], [`Event`], [`Handle::raft_state`] |
//! | Export metrics | [`Handle::prometheus`], [`Metrics`] |
//! | Follow or read the log | [`Handle::committed_entries`], [`LogReader`] |
//! | Learn why a node has stopped | [`Fatal`], [`Remedy`] |
//!
//! ## Recovering from failures
//!
//! | Task | Items |
//! | --- | --- |
//! | Rebuild a damaged state from a peer | [`Damage`], [`Handle::compare_states`], [`RepairStatus`] |
//! | Bring back a member that has lost its data | [`rejoin`] |
//! | Continue after a majority is lost | [`recover`], [`salvage`] |
//! | Bootstrap a cluster from a backup | [`backup`], [`found`] |
//!
//! ## Scaling and replacing parts
//!
//! | Task | Items |
//! | --- | --- |
//! | Run thousands of groups in one process | [`Builder::start_groups`], [`Groups`] |
//! | Keep the state in your own storage | [`StateMachine`], [`Disk`] |
//! | Use your own connections | [`Transport`] |
//!
//! # Threads
//!
//! This crate adds threads, sockets, a disk and a clock to `quorate-node`, which has the rules of the algorithm.
//! The *driver* of a node orders its inputs and steps it. It runs on an [`Executor`], whose threads also apply
//! commands, so neither a slow state machine nor a busy runtime of the application delays Raft. The *disk
//! thread* writes the log, with one sync for all waiting writes, and the *flusher* runs the state machine's
//! jobs. With TLS, a further thread does the handshakes of accepted connections.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod checkpoint;
mod config;
mod error;
mod group;
mod groups;
mod host;
mod lifecycle;
mod membership;
mod metrics;
mod prometheus;
mod replay;
mod status;
#[cfg(test)]
mod testing;
#[cfg(feature = "serde")]
pub mod typed;

pub use checkpoint::{Checkpointed, Frozen, State};
pub use config::Config;
pub use error::{
    ChangeError, ChangeRefusal, CheckpointError, Fatal, LogReadError, PeerRequestError, ProposeError,
    ReadError, Reason, TransferError,
};
pub use group::events::{
    ElectionCause, Event, EventKind, Events, StepDownCause, TransferReason, WitnessEvent,
};
pub use group::handle::Handle;
pub use group::log_reader::{CommittedEntry, LogReader};
pub use group::log_scrub::{LogScrubError, LogScrubPosition, LogScrubStep};
pub use group::raft_state::{Progress, RaftState, Replication};
pub use group::session::{
    Answer, NotACommand, Session, SessionCommand, SessionError, SessionId, SessionTable, Sessions,
};
pub use group::subscription::{CommittedEntries, SubscriptionError};
pub use group::upgrade::FinalizeError;
pub use groups::Groups;
pub use groups::diagnosis::{GroupCause, GroupDiagnosis, GroupRemedy};
pub use groups::error::{CatalogError, GroupError};
pub use groups::recovery::RecoveredGroup;
pub use groups::routing::Route;
pub use host::census::{GroupEvent, GroupEvents, GroupStats};
pub use host::executor::Executor;
pub use host::log_damage::{LogDamage, LogRepairs};
pub use host::peer::requests::PeerRequest;
pub use lifecycle::builder::Builder;
pub use lifecycle::found::{found, is_unfinished};
pub use lifecycle::{backup, recover, rejoin, salvage};
pub use membership::{Member, MemberChange, Membership};
pub use quorate_dir::foreign::foreign;
pub use quorate_dir::{DirDisk, StartError};
pub use status::{PeerStatus, Role, Space, Status};
// For the server's own threads.
pub use group::repair::{
    Absence, Audit, CompareError, Repair, RepairObstacle, RepairPhase, RepairStatus, Verdict,
};
pub use group::witness::{WitnessError, WitnessProblem, WitnessRequest, WitnessStatus, WitnessStore};
#[doc(hidden)]
pub use host::priority::{at_low_priority, lower_thread_priority};
#[doc(hidden)]
pub use host::wakers::{wake_after_work, when_woken};
pub use lifecycle::join::{JoinError, Joined, join, join_over};
pub use lifecycle::start::{Owner, Resources, Running, owner, rename_owner, start, start_with};
pub use metrics::{BUCKETS, Counter, Gauge, Histogram, HistogramReading, Metrics, PeerMetrics};
pub use prometheus::MetricsText;
pub use quorate_base::{
    Damage, DamageKind, Digest, Disk, DiskFile, GroupId, Index, Job, LogId, LogRetention, NodeId,
    SnapshotReader, StateMachine, Term,
};
pub use quorate_net::{Accepted, Connecting, Stream, TcpTransport, Transport, UnixSocket};
pub use quorate_node::Upgrade;
pub use quorate_node::groups::{ReplicaReport, ReplicaSet, ReplicaState};
pub use quorate_node::history::{HistoryStatus, Relation};
#[doc(inline)]
pub use quorate_node::supervisor::Remedy;
pub use quorate_raft::{Priority, Promote};

/// TLS, for the connections between members and for other connections of a program.
///
/// A member that speaks both TLS and plain TCP to its peers:
///
/// ```no_run
/// # fn build() -> Result<(), Box<dyn std::error::Error>> {
/// use std::{net::TcpListener, sync::Arc, time::Duration};
/// use quorate::tls::{Tls, TlsOptions, TlsTransport};
///
/// let tls = Tls::new(TlsOptions {
///     identity: Some(("n1.crt".into(), "n1.key".into())),
///     authorities: Some("ca.crt".into()),
///     ..TlsOptions::default()
/// })?;
/// let listener = TcpListener::bind("10.0.0.1:7000")?;
/// let transport = TlsTransport::new(vec![listener], Vec::new(), Arc::new(tls), Duration::from_secs(3))?;
/// let builder = quorate::Builder::new(quorate::NodeId(1), 42, "data/n1")
///     .member(quorate::NodeId(1), "https://10.0.0.1:7000")
///     .transport(Arc::new(transport));
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "tls")]
pub mod tls {
    pub use quorate_net::tls::{
        Handshake, Tls, TlsError, TlsOptions, TlsTransport, close, common_name, explain,
    };
}

/// The code in the guides is compiled as tests, and run where possible.
#[cfg(doctest)]
mod guide {
    #[doc = include_str!("../../../docs/library/README.md")]
    struct Overview;
    #[doc = include_str!("../../../docs/library/cluster.md")]
    struct Cluster;
    #[doc = include_str!("../../../docs/library/state-machine.md")]
    struct StateMachine;
    #[doc = include_str!("../../../docs/library/repair.md")]
    struct Repair;
    #[doc = include_str!("../../../docs/library/requests.md")]
    struct Requests;
    #[doc = include_str!("../../../docs/library/sessions.md")]
    struct Sessions;
    #[doc = include_str!("../../../docs/library/typed.md")]
    struct Typed;
    #[doc = include_str!("../../../docs/library/backup.md")]
    struct Backup;
    #[doc = include_str!("../../../docs/library/membership.md")]
    struct Membership;
    #[doc = include_str!("../../../docs/library/witness.md")]
    struct Witness;
    #[doc = include_str!("../../../docs/library/groups.md")]
    struct Groups;
    #[doc = include_str!("../../../docs/library/groups-recovery.md")]
    struct GroupsRecovery;
    #[doc = include_str!("../../../docs/library/tls.md")]
    struct Tls;
    #[doc = include_str!("../../../docs/library/monitoring.md")]
    struct Monitoring;
    #[doc = include_str!("../../../docs/library/upgrades.md")]
    struct Upgrades;
    #[doc = include_str!("../../../docs/library/backends.md")]
    struct Backends;
}

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
