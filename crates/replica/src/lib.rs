//! The replicated key-value store as a Rust API. A [`Replica`] is one member of a cluster. Its request methods
//! take a [`Caller`] and apply admission, authorization, validation and the quota themselves, so a front end
//! only decodes a request, calls one of them and encodes the result. Nothing here knows gRPC or HTTP.
//!
//! ```no_run
//! use quorate_kv::PutRequest;
//! use quorate_replica::{Caller, Options, Replica};
//!
//! # async fn example(node: quorate::Config) -> Result<(), Box<dyn std::error::Error>> {
//! let (replica, running) = Replica::start(node, Options::default()).await?;
//! let put = PutRequest {
//!     key: "greeting".into(),
//!     value: "hello".into(),
//!     ..PutRequest::default()
//! };
//! let written = replica.put(&Caller::default(), put).await?;
//! println!("written at revision {}", written.revision);
//! replica.node().shutdown().await;
//! running.join().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The modules are layers, and each uses only those below it:
//!
//! | Layer | Job |
//! | --- | --- |
//! | `start`, `observers`, `peer_service`, [`recover`] | Assemble a member, and connect its layers |
//! | `diagnostics` | The admin API's requests, such as [`history`] and [`revert`], and the metrics |
//! | `keyspaces` | The requests of etcd's, ZooKeeper's and Consul's clients |
//! | `cluster` | Members, users, upgrades, disk space, compaction and repairs |
//! | `records` | Activity, [`events`] and the journal of revisions |
//! | `gate` | Lifecycle, authentication, admission and the memory [`budget`]; gives a request its permit |
//! | `store` | Proposals, reads, leases and the state [`machine`] |
//!
//! The store's rules are in `quorate-kv`; Raft's are in `quorate-raft` and `quorate-node`.

mod clock;
mod cluster;
mod diagnostics;
mod error;
#[doc(hidden)]
pub mod files;
mod forwarding;
mod gate;
pub mod ids;
mod keyspaces;
mod memory_limit;
mod observers;
mod options;
mod peer_service;
mod records;
pub mod recover;
mod replica;
mod start;
mod store;
pub mod supervise;
mod urls;

pub use clock::now_millis;
pub use cluster::archiver::Archiver;
pub use cluster::auto_compaction::Retention;
pub use cluster::consistency::ConsistencyChecks;
pub use cluster::maintenance::SnapshotView;
pub use cluster::members::MemberInfo;
pub use cluster::peer_log::{PeerEntry, PeerLog};
pub use cluster::repair::RepairOptions;
pub use cluster::scrub::ScrubError;
pub use cluster::users::AuthStatus;
pub use diagnostics::activity;
pub use diagnostics::history;
pub use diagnostics::inspect::MemberStatus;
pub use diagnostics::operator::{Identity, Question, Reporter, Unanswered};
pub use diagnostics::revert;
pub use error::{Code, Error, LoginError, MembershipError, UnpageableRange};
pub use gate::auth::jwt::{Jwt, JwtError, JwtOptions};
pub use gate::auth::{AuthOptions, stored_hash};
pub use gate::budget;
pub use gate::caller::{Caller, Credentials, Root};
pub use gate::lifecycle::Lifecycle;
pub use gate::views::{Latest, PinnedView};
pub use keyspaces::consul::checks::{Prober, Verdict};
pub use keyspaces::consul::{Charged, QueryOptions};
pub use keyspaces::etcd::keys::{Answer, Chunks, Download, Encoder, Page};
pub use keyspaces::etcd::leases::{LeaseRenewer, Renewed};
pub use keyspaces::etcd::watch::{Unencoded, WatchControl, WatchSink, WatchStream};
pub use keyspaces::zookeeper::TreeObserver;
pub use memory_limit::MemoryLimit;
pub use options::Options;
pub use records::events;
pub use replica::{Replica, Reply};
pub use start::Running;
pub use store::leases::Remaining;
pub use store::machine;
pub use store::machine::KvMachine;
pub use store::status::alarm_name;
pub use urls::{Member, peer_address, peer_url};
