//! The operations that the survey's rows repeat, one module per service. Each returns a digest of the parts of
//! its responses on which all systems must agree.

pub mod auth;
pub mod gateway;
pub mod kv;
pub mod leases;
pub mod locks;
pub mod maintenance;
pub mod ranges;
pub mod watches;
