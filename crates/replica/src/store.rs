//! The store: proposals, reads, applied changes and leases.

pub(crate) mod deferred;
pub(crate) mod leases;
pub mod machine;
pub(crate) mod peer_requests;
pub(crate) mod shared_kv;
pub(crate) mod timings;
