//! Connections for members and clients: transports, name resolution and TLS. Nothing here knows Raft.
//!
//! This crate is internal to Quorate, and may change in any release. `quorate` exports the parts that programs use.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod attempts;
mod connect;
pub mod pending_connections;
mod resolver;
#[cfg(feature = "tls")]
pub mod tls;
mod transport;
mod unix_socket;

pub use connect::*;
pub use resolver::{Lookup, Resolver};
pub use transport::{Accepted, Connecting, SOCKET_SCHEME, Stream, TcpTransport, Transport};
pub use unix_socket::UnixSocket;
