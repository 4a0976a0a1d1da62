//! Tests of the server as a client sees it, over real sockets in one process. Each concern has a module.
//! `support` is shared.

mod access;
mod archive;
mod archive_repair;
mod auth;
mod cluster;
mod concurrency;
mod consistency;
mod consul;
mod consul_store;
mod downgrade;
mod endings;
mod gateway;
mod keyspaces;
mod kv;
mod lease;
mod lifecycle;
mod limits;
mod live;
mod membership;
mod memory;
mod metrics;
mod ports;
mod quota;
mod reflection;
mod replaced;
mod snapshots;
mod stalled;
mod support;
mod threads;
mod timelines;
mod watch;
mod websocket;
mod witness;
mod zookeeper;
mod zookeeper_store;
