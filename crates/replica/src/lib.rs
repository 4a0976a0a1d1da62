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
//! | Modules | Job |
//! | --- | --- |
//! | `start`, `options`, `replica` | Startup and shutdown; the state that requests share |
//! | `caller`, `lifecycle`, `admission`, `error` | Who sends a request, whether this member serves it, and why not |
//! | `keys`, `watch`, `leases`, `auth`, `changes`, `maintenance` | The requests |
//! | [`machine`], `shared_kv`, `list_threads` | The store as the Raft state machine, and reads on other threads |
//! | `zookeeper`, `consul`, `reserved` | The requests of the ZooKeeper and Consul front ends, and what they share |
//! | [`budget`] | The memory limit and its pools |
//! | `hub` | Watch fan-out |
//! | `checkpoints`, `space`, `auto_compaction`, `consistency`, `members`, [`supervise`] | Background tasks |
//! | `repair`, `scrub` | Finding damage, and reporting repairs |
//! | `peer_requests`, `flow_control`, `lag` | Requests between members, and the pace of replication |
//! | `archiver`, `metrics` | What backups and monitoring observe |
//! | `operator`, `scan` | Authorization and views for the admin API |
//! | `browse`, `usage`, [`history`], [`revert`], `locks`, `inspect` | The admin API's requests |
//! | [`activity`], [`events`], `journal` | What a member records for them |
//! | [`ids`], `urls`, [`recover`] | Member identities, and recovery from a lost quorum |
//!
//! The store's rules are in `quorate-kv`; Raft's are in `quorate-raft` and `quorate-node`.

mod cluster;
mod diagnostics;
mod error;
mod gate;
pub mod ids;
mod keyspaces;
mod options;
mod records;
pub mod recover;
mod replica;
mod start;
mod store;
pub mod supervise;
mod urls;

pub use cluster::archiver::Archiver;
pub use cluster::auto_compaction::Retention;
pub use cluster::changes::MembershipError;
pub use cluster::consistency::ConsistencyChecks;
pub use cluster::lifecycle::Lifecycle;
pub use cluster::maintenance::{MemberStatus, SnapshotView};
pub use cluster::members::MemberInfo;
pub use cluster::repair::RepairOptions;
pub use cluster::scrub::ScrubError;
pub use cluster::users::AuthStatus;
pub use diagnostics::history;
pub use diagnostics::metrics::alarm_name;
pub use diagnostics::operator::{Identity, Question, Reporter, Root, Unanswered, now_millis};
pub use diagnostics::revert;
pub use error::{Code, Error};
pub use gate::auth::jwt::{Jwt, JwtError, JwtOptions};
pub use gate::auth::{AuthOptions, LoginError, stored_hash};
pub use gate::budget;
pub use gate::budget::MemoryLimit;
pub use gate::caller::{Caller, Credentials};
pub use gate::views::{Latest, PinnedView};
pub use keyspaces::consul::{Charged, QueryOptions};
pub use keyspaces::etcd::keys::{Answer, Chunks, Download, Encoder, Page, UnpageableRange};
pub use keyspaces::etcd::leases::{LeaseRenewer, Renewed};
pub use keyspaces::etcd::watch::{Unencoded, WatchControl, WatchSink, WatchStream};
pub use keyspaces::zookeeper::TreeObserver;
pub use options::Options;
pub use records::activity;
pub use records::events;
pub use replica::{Replica, Reply};
pub use start::Running;
pub use store::leases::Remaining;
pub use store::machine;
pub use store::machine::KvMachine;
pub use urls::{Member, peer_address, peer_url};
