//! The replicated key-value store as a Rust API. A [`Replica`] is one member of a cluster. It has a handle
//! for each front end, whose methods take a [`Caller`] and apply admission, authorization, validation and the quota
//! themselves. Nothing here knows gRPC or HTTP.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! ```no_run
//! use quorate_kv::PutRequest;
//! use quorate_member::{Caller, Options, Replica};
//!
//! # async fn example(node: quorate::Config) -> Result<(), Box<dyn std::error::Error>> {
//! let (replica, running) = Replica::start(node, Options::default()).await?;
//! let put = PutRequest {
//!     key: "greeting".into(),
//!     value: "hello".into(),
//!     ..PutRequest::default()
//! };
//! let written = replica.etcd().put(&Caller::default(), put).await?;
//! println!("written at revision {}", written.revision);
//! replica.node().shutdown().await;
//! running.join().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A handle holds only the layers below it:
//!
//! | Layer | Handle | Job |
//! | --- | --- | --- |
//! | `replica`, `start`, `observers`, `peer_service`, [`recover`] | [`Replica`] | Assemble a member, and connect its layers |
//! | `diagnostics` | [`Diagnostics`] | What an operator asks: usage, [`activity`], [`history`], locks and reverts |
//! | `keyspaces` | [`Etcd`], [`ZooKeeper`], [`Consul`] | The requests of clients |
//! | `cluster` | [`Cluster`], [`Unchecked`] | Members, users, upgrades, disk space, compaction and repairs |
//! | `records` | [`Common`] | Activity, [`events`] and the journal of revisions |
//! | `gate` | [`Common`] | Lifecycle, authentication, admission, the memory [`budget`] and the [`audit`] log; gives a request its permit |
//! | `store` | | Proposals, reads, leases and the state [`machine`] |
//!
//! The store's rules are in `quorate-kv`; Raft's are in `quorate-raft` and `quorate-node`.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod clock;
mod cluster;
mod diagnostics;
mod error;
mod gate;
mod hooks;
pub mod ids;
mod keyspaces;
mod limits;
mod memory_limit;
mod observers;
mod options;
mod peer_service;
mod policy;
mod records;
pub mod recover;
mod replica;
mod start;
mod store;
pub mod supervise;
pub mod units;
mod urls;

pub use clock::now_millis;
pub use cluster::Cluster;
pub use cluster::maintenance::SnapshotView;
pub use cluster::members::MemberInfo;
pub use cluster::operator::{Identity, Question, Unanswered};
pub use cluster::peer_log::PeerLog;
pub use cluster::unchecked::Unchecked;
pub use cluster::users::AuthStatus;
pub use diagnostics::{Diagnostics, MemberStatus, Reporter, StatusReader, Vitals, activity, history, revert};
pub use error::{Code, Error, LoginError, MembershipError, UnpageableRange};
pub use gate::audit;
pub use gate::auth::jwt::{Jwt, JwtError, JwtOptions};
pub use gate::auth::root_password::RootPassword;
pub use gate::auth::{AuthOptions, stored_hash};
pub use gate::budget;
pub use gate::caller::{Caller, Credentials, Root};
pub use gate::lifecycle::Lifecycle;
pub use gate::views::{Latest, PinnedView};
pub use hooks::{Archiver, Prober, Verdict};
pub use keyspaces::consul::Consul;
pub use keyspaces::consul::checks::CheckSummary;
pub use keyspaces::consul::{Charged, QueryOptions};
pub use keyspaces::etcd::Etcd;
pub use keyspaces::etcd::keys::{Answer, Chunks, Download, Encoder, Page};
pub use keyspaces::etcd::leases::{LeaseRenewer, Renewed};
pub use keyspaces::etcd::watch::{Unencoded, WatchControl, WatchSink, WatchStream};
pub use keyspaces::zookeeper::TreeObserver;
pub use keyspaces::zookeeper::ZooKeeper;
pub use keyspaces::zookeeper::activity::TreeClient;
pub use memory_limit::MemoryLimit;
pub use options::Options;
pub use policy::{ConsistencyChecks, RepairOptions, Retention};
pub use records::activity::MAX_ROWS;
pub use records::common::{Common, Reply};
pub use records::events;
pub use records::lease_owners::LeaseOwner;
pub use replica::Replica;
pub use start::Running;
pub use store::leases::Remaining;
pub use store::machine;
pub use store::machine::KvMachine;
pub use store::status::alarm_name;
pub use urls::{Member, peer_address, peer_url};

#[cfg(test)]
mod tests;
