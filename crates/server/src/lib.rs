//! Assembles a server process: a replica (`quorate-member`), its front ends (`quorate-etcd`, `quorate-zookeeper`,
//! `quorate-consul`) and its backup (`quorate-backup`), with the listeners, TLS, health checks and metrics around them.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `config`, `server` | Configuration, startup and shutdown |
//! | `supervised`, `waiting` | [Restarts](supervise) under a new ID, and health checks until then |
//! | `migrating` | Health checks and metrics until a migration switches over |
//! | `sockets`, `listener`, `tls` | Accept client connections and pass them to a protocol's handler |
//! | `client_threads`, `open_files` | The threads that serve connections, and the connection limit |
//! | `http` | The handler for HTTP: gRPC, the JSON gateway, Consul's API, health checks and metrics |
//! | [`root_password`] | Resets a lost root password through the data directory |
//! | `zookeeper`, `dns` | The handlers for ZooKeeper's protocol and for DNS |
//!
//! Types of the other crates are re-exported only where a program needs them to fill in a [`ServerConfig`] or to
//! implement [`Hooks`].

mod audit;
mod client_threads;
mod config;
mod dns;
mod http;
mod listener;
mod migrating;
mod open_files;
pub mod root_password;
mod rotation;
mod server;
mod sockets;
mod supervised;
mod tls;
mod waiting;
mod witness;
mod zookeeper;

pub use audit::AuditWriter;
pub use config::{Address, Port, ServerConfig, Serves};
pub use http::consul::ConsulPort;
pub use migrating::MigrationStatus;
pub use open_files::raise_descriptor_limit;
pub use quorate_backup::archive::{BackupOptions, Place};
pub use quorate_backup::encryption::Keys;
pub use quorate_consul::Options as ConsulOptions;
pub use quorate_etcd::API_VERSION;
pub use quorate_member::audit::AuditLog;
pub use quorate_member::{
    AuthOptions, ConsistencyChecks, Jwt, JwtOptions, KvMachine, Member, MemoryLimit, Retention,
};
pub use quorate_zookeeper::Options as ZooKeeperOptions;
pub use rotation::was_rotated;
pub use server::{ServeError, Server, start};
pub use sockets::{listen, listen_for_clients};
pub use supervised::{Hooks, supervise};
pub use waiting::Waiting;
pub use zookeeper::ZooKeeperPort;
