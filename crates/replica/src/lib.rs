//! The replicated key-value store as a Rust API. A [`Replica`] is one member of a cluster. It has a handle
//! for each front end, whose methods take a [`Caller`] and apply admission, authorization, validation and the quota
//! themselves. Nothing here knows gRPC or HTTP.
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
//! let written = replica.etcd().put(&Caller::default(), put).await?;
//! println!("written at revision {}", written.revision);
//! replica.node().shutdown().await;
//! running.join().await?;
//! # Ok(())
//! # }
//! ```
//!
//! This crate assembles `quorate-member` and `quorate-diagnostics`.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod replica;

pub use quorate_diagnostics::{Diagnostics, MemberStatus, Reporter, StatusReader, activity, history, revert};
#[doc(hidden)]
pub use quorate_member::files;
pub use quorate_member::{
    Answer, Archiver, AuthOptions, AuthStatus, Caller, Charged, CheckSummary, Chunks, Cluster, Code, Common,
    ConsistencyChecks, Consul, Credentials, Download, Encoder, Error, Etcd, Identity, Jwt, JwtError,
    JwtOptions, KvMachine, Latest, LeaseRenewer, Lifecycle, LoginError, Member, MemberInfo, MembershipError,
    MemoryLimit, Options, Page, PeerEntry, PeerLog, PinnedView, Prober, QueryOptions, Question, Remaining,
    Renewed, RepairOptions, Reply, Retention, Root, Running, ScrubError, SnapshotView, TreeObserver,
    Unanswered, Unchecked, Unencoded, UnpageableRange, Verdict, WatchControl, WatchSink, WatchStream,
    ZooKeeper, alarm_name, audit, budget, events, ids, machine, now_millis, peer_address, peer_url, recover,
    stored_hash, supervise,
};
pub use replica::Replica;
