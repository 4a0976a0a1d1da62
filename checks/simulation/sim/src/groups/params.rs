//! What a seed decides before its run begins. Each run has only some kinds of faults, because one kind can hide
//! the effects of another.

use quorate_base::NodeId;
use quorate_node::NodeConfig;
use quorate_node::groups::Hosted;

use super::faults::Fault;
use crate::net::NetParams;
use crate::params::{MS, SEC, US};
use crate::rng::Rng;
use crate::trace::Nanos;

pub(super) const HEARTBEAT: Nanos = 100 * MS;
pub(super) const ELECTION: Nanos = SEC;

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct Params {
    /// Decides everything else.
    pub seed: u64,
    /// Hosts break the protocol: they create replicas before their catalog has caught up. This tests the checks.
    pub trusts_replayed_catalog: bool,
    pub(super) hosts: u64,
    /// How many groups are created at the start.
    pub(super) groups: u64,
    /// How many periods of faults there are.
    pub(super) rounds: u64,
    pub(super) faults: Vec<Fault>,
    /// The longest time between two faults.
    pub(super) fault_gap: Nanos,
    pub(super) leases: bool,
    pub(super) net: NetParams,
    /// The longest usual disk operation.
    pub(super) disk_delay: Nanos,
    /// After a change of the view, every replica gets a turn within this time.
    pub(super) pacing: Nanos,
    pub(super) segment_bytes: u32,
    pub(super) log_budget: u64,
    /// A state machine writes a checkpoint after this many entries, unless the log asks for one earlier.
    pub(super) checkpoint_every: u64,
    keep_entries: u64,
    chunk_bytes: usize,
    cache_bytes: usize,
    /// The bytes of entries that may wait for a state machine.
    backlog: u64,
}

impl Params {
    /// The settings of a seed.
    pub fn draw(seed: u64) -> Params {
        let mut rng = Rng::new(seed);
        let mut faults = Fault::ALL.to_vec();
        rng.shuffle(&mut faults);
        faults.truncate(1 + rng.below(faults.len()));
        // In still smaller segments, the padding of frames to whole sectors outweighs what cleaning gains.
        let segment_bytes = rng.pick(&[8 << 10, 16 << 10]);
        Params {
            seed,
            trusts_replayed_catalog: false,
            hosts: rng.within(3..6),
            groups: rng.within(3..12),
            rounds: rng.within(1..4),
            faults,
            fault_gap: rng.log_within(SEC..8 * SEC),
            leases: rng.below(3) == 0,
            net: NetParams {
                stream: true,
                min_delay: 50 * US,
                max_delay: rng.log_within(200 * US..10 * MS),
                slow: rng.pick(&[0, 2_000, 20_000]),
                drop: 0,
                duplicate: 0,
                bytes: true,
                garble: 0,
            },
            disk_delay: rng.log_within(200 * US..10 * MS),
            pacing: rng.log_within(MS..300 * MS),
            segment_bytes,
            log_budget: (48 << 10) + u64::from(segment_bytes) * rng.within(0..3),
            checkpoint_every: rng.pick(&[5, 30, u64::MAX]),
            keep_entries: rng.pick(&[0, 8, 1_000]),
            chunk_bytes: rng.pick(&[16, 256]),
            cache_bytes: rng.pick(&[0, 1 << 10, 1 << 20]),
            backlog: rng.pick(&[2 << 10, 16 << 20]),
        }
    }

    pub(super) fn node_config(&self, id: NodeId, nonce: u64) -> NodeConfig {
        NodeConfig {
            heartbeat: HEARTBEAT,
            election: ELECTION,
            leases: self.leases,
            keep_entries: self.keep_entries,
            chunk_bytes: self.chunk_bytes,
            cache_bytes: self.cache_bytes,
            lag_bytes: self.backlog,
            ..Hosted::node_config(id, nonce, nonce)
        }
    }
}
