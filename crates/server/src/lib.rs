//! The etcd v3 server over the replicated key-value store. The client port serves the gRPC services, the JSON
//! gateway, health checks and metrics.
//!
//! - [`config`]: how to start a server. [`server`]: starting and stopping one.
//! - [`machine`]: the store as the replicated state machine, and its state as the rest of the server sees it.
//!   `shared_kv`: the store as clients' threads read it.
//! - `grpc`: the services. `http`: the gateway and the pages. `context`: what they share.
//! - `auth`: who sends a request, and whether users may do what they ask for.
//! - `sockets`: where clients connect. `listener`: their connections. `client_threads`: which thread serves
//!   them. `open_files`: how many there may be. `tls`: their handshakes. `authority` corrects invalid
//!   `:authority` headers, `cork` gathers small writes.
//! - `hub`: watch fan-out. `leases`: leases on the leader. `space`: the alarm for a full disk.
//!   `auto_compaction`: removes old history. `list_threads`: threads that help to read long lists.
//! - `calls`: counts of gRPC calls, for the metrics. `supervise`: restarts optional background tasks.
//! - `members`: the members and their client URLs. `changes`: membership changes, with etcd's checks of them.
//! - `consistency`: members compare their keys.
//! - `peer_requests`: requests between servers. `ready`: when a member that has started serves data.
//! - [`backup`]: snapshots in etcd's format, the archive of all that is committed, and new clusters that
//!   begin with either.
//! - [`recover`]: a new cluster from one member's data. [`ids`]: member and cluster ids from URLs.
//! - `errors`, `convert`: between the API's types and ours.
//!
//! The rules of the store are in `quorate-kv`, those of Raft in `quorate-raft` and `quorate-node`.
//!
//! Responses follow a real etcd 3.6 in code, words and JSON. `docs/compatibility.md` lists what differs.

mod auth;
mod authority;
mod auto_compaction;
pub mod backup;
mod calls;
mod changes;
mod client_threads;
pub mod config;
mod consistency;
mod context;
mod convert;
mod cork;
mod errors;
mod grpc;
mod http;
mod hub;
pub mod ids;
mod leases;
mod list_threads;
mod listener;
pub mod machine;
mod members;
mod open_files;
mod peer_requests;
mod ready;
pub mod recover;
pub mod server;
mod shared_kv;
mod sockets;
mod space;
mod supervise;
mod tls;

pub use auth::AuthOptions;
pub use auth::jwt::{Jwt, JwtError, JwtOptions};
pub use auto_compaction::Retention;
pub use config::{
    API_VERSION, Address, CLUSTER_VERSION, Member, Port, ServerConfig, Serves, peer_address, peer_url,
};
pub use consistency::ConsistencyChecks;
pub use machine::KvMachine;
pub use open_files::raise_descriptor_limit;
pub use server::{EndError, ServeError, Server, serve, start};
