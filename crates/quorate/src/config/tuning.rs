//! The settings that only [`Builder`](crate::Builder) changes, and the node's configuration that results from all settings.

use std::time::Duration;

use quorate_base::Shrink;
use quorate_node::NodeConfig;
use quorate_node::repair::RepairLimit;
use quorate_raft::Limits;

use super::{Config, nanos};

/// The settings that [`Config`] lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuning {
    /// Entries and bytes.
    pub retention: Option<(u64, u64)>,
    pub memory: usize,
    pub log_budget: u64,
    pub finalize_after: Option<Duration>,
    pub repair_limit: RepairLimit,
    pub replace_after: Option<Duration>,
    /// Bytes per second.
    pub snapshot_rate: Option<u64>,
    pub shrink: Shrink,
}

/// `defaults` with the settings of the application.
pub(crate) fn node_config(config: &Config, tuning: Tuning, defaults: NodeConfig) -> NodeConfig {
    // The window holds what is sent during a round trip with two syncs, which takes about 8 ms.
    let window = (tuning.snapshot_rate.unwrap_or(0) / 128).min(16 << 20) as usize / defaults.chunk_bytes;
    let chunk_window = window.max(defaults.chunk_window);
    let defaults = shrunk(
        tuning.shrink,
        NodeConfig {
            chunk_window,
            ..defaults
        },
    );
    let kept = tuning
        .retention
        .unwrap_or((defaults.keep_entries, defaults.keep_bytes));
    NodeConfig {
        heartbeat: nanos(config.heartbeat),
        election: nanos(config.election),
        priority: config.priority,
        leases: config.leases,
        features: config.features,
        max_proposal: config.max_proposal,
        keep_entries: kept.0,
        keep_bytes: kept.1,
        snapshot_rate: tuning.snapshot_rate.unwrap_or(defaults.snapshot_rate),
        ..defaults
    }
}

fn shrunk(shrink: Shrink, usual: NodeConfig) -> NodeConfig {
    let bytes = || 1 << 10..=256 << 10;
    let raft = &usual.limits;
    NodeConfig {
        limits: Limits {
            max_append_bytes: shrink.limit("raft.append", raft.max_append_bytes, bytes()),
            max_inflight: shrink.limit("raft.inflight", raft.max_inflight, 1..=64),
            max_inflight_bytes: shrink.limit("raft.inflight_bytes", raft.max_inflight_bytes, bytes()),
            max_uncommitted_bytes: shrink.limit("raft.uncommitted", raft.max_uncommitted_bytes, bytes()),
        },
        cache_bytes: shrink.limit("node.cache", usual.cache_bytes, bytes()),
        apply_bytes: shrink.limit("node.apply", usual.apply_bytes, bytes()),
        frame_bytes: shrink.limit("node.frame", usual.frame_bytes, bytes()),
        keep_entries: shrink.limit("node.keep_entries", usual.keep_entries, 1..=64),
        keep_bytes: shrink.limit("node.keep_bytes", usual.keep_bytes, bytes()),
        lag_bytes: shrink.limit("node.lag", usual.lag_bytes, 64 << 10..=1 << 20),
        chunk_bytes: shrink.limit("node.chunk", usual.chunk_bytes, 2 << 10..=64 << 10),
        chunk_window: shrink.limit("node.chunk_window", usual.chunk_window, 1..=8),
        hold_bytes: shrink.limit("node.hold", usual.hold_bytes, 256 << 10..=8 << 20),
        ..usual
    }
}
