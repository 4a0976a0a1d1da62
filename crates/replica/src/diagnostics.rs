//! The requests of the admin API, and the metrics. No other layer calls them.

pub mod activity;
pub(crate) mod browse;
pub mod history;
pub(crate) mod inspect;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod metrics;
mod objects;
pub(crate) mod operator;
pub(crate) mod raft_state;
pub mod revert;
pub(crate) mod scan;
mod services;
pub(crate) mod usage;

#[derive(Default)]
pub(crate) struct Diagnostics {
    scan_limits: scan::ScanLimits,
    questions: operator::Questions,
    samples: inspect::Samples,
    key_counter: metrics::KeyCounter,
}
