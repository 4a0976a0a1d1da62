//! A client of the etcd v3 API, shared by the `quorate` command line, the load generator and the migration
//! engine. It tries a cluster's endpoints in order, and never retries a write that may have been executed.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | item | purpose |
//! | --- | --- |
//! | [`Cluster`] | requests with time limits, endpoint failover and token renewal |
//! | [`Cluster::admin`] | calls of Quorate's admin API |
//! | [`Dialer`] | TCP, Unix socket and TLS connections |
//! | [`Login`] | credentials and the current token |
//! | [`Fault`], [`Error`] | why a request failed at one endpoint, and overall |
//! | [`ServerError`] | which of etcd's errors a status reports |
//! | [`follow()`] | a watch that resumes at another endpoint |
//! | [`metric`] | one value from a server's `/metrics` |
//! | [`liveness`] | a server's `/livez` check |
//! | [`proxy`] | a TCP proxy to the members of a cluster |

mod admin;
mod cluster;
mod dial;
mod fault;
mod follow;
mod login;
mod metrics;
pub mod proxy;
mod server_error;

pub use admin::OnProgress;
pub use cluster::{Call, Cluster, Keepalive, Options, Trace};
pub use dial::Dialer;
pub use fault::{Attempts, Error, Fault};
pub use follow::{WatchError, follow};
pub use login::{Connection, Login, Token, is_refused_token};
pub use metrics::{MetricError, is_ready, liveness, metric, metrics_page};
pub use server_error::{ServerError, parse_alarm};
