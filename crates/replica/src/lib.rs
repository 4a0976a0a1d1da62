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

pub mod activity;
mod admission;
mod archiver;
mod auth;
mod auto_compaction;
mod browse;
pub mod budget;
mod caller;
mod changes;
mod checkpoints;
mod consistency;
mod consul;
mod error;
pub mod events;
mod flow_control;
pub mod history;
mod hub;
pub mod ids;
mod inspect;
mod journal;
mod keys;
mod lag;
mod leases;
mod lifecycle;
mod list_threads;
mod locks;
pub mod machine;
mod maintenance;
mod members;
mod metrics;
mod operator;
mod options;
mod peer_requests;
pub mod recover;
mod repair;
mod replica;
mod reserved;
pub mod revert;
mod scan;
mod scrub;
mod shared_kv;
mod space;
mod start;
pub mod supervise;
mod upgrade;
mod urls;
mod usage;
mod watch;
mod zookeeper;

pub use archiver::Archiver;
pub use auth::jwt::{Jwt, JwtError, JwtOptions};
pub use auth::{AuthOptions, AuthStatus, LoginError, stored_hash};
pub use auto_compaction::Retention;
pub use budget::MemoryLimit;
pub use caller::{Caller, Credentials};
pub use changes::MembershipError;
pub use consistency::ConsistencyChecks;
pub use consul::{Charged, QueryOptions};
pub use error::{Code, Error};
pub use keys::{Answer, Chunks, Download, Encoder, Page, UnpageableRange};
pub use leases::{LeaseRenewer, Remaining, Renewed};
pub use lifecycle::Lifecycle;
pub use machine::KvMachine;
pub use maintenance::{MemberStatus, SnapshotView};
pub use members::MemberInfo;
pub use metrics::alarm_name;
pub use operator::{Identity, Question, Reporter, Root, Unanswered, now_millis};
pub use options::Options;
pub use repair::RepairOptions;
pub use replica::{Replica, Reply};
pub use reserved::{Latest, PinnedView};
pub use scrub::ScrubError;
pub use start::Running;
pub use urls::{Member, peer_address, peer_url};
pub use watch::{Unencoded, WatchControl, WatchSink, WatchStream};
pub use zookeeper::TreeObserver;
