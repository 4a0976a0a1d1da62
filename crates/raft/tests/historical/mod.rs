//! Bugs that really happened in Raft implementations, as far as they could live in this crate: for each that
//! no test of a rule catches, a test that does. The names say what went wrong; where it was seen: ER
//! etcd-io/raft, RR tikv/raft-rs, OR openraft, HC hashicorp/raft, DB dragonboat, SJ sofa-jraft, LC LogCabin,
//! RP Redpanda, NU NuRaft.
//!
//! Not here, since they cannot happen at this layer: state files rewritten in place (the log's business),
//! gaps inside a batch (an Append carries no indexes but the first), imported snapshots, answers stranded by
//! a snapshot (the node's business). That each test notices its bug is checked by `checks/proof`,
//! which puts the bugs in.

mod membership;
mod reads;
mod replication;
mod snapshots;
mod votes;

use crate::common::{
    self, Cluster, Parcel, append, at, conflict, heartbeat, i, members, n, noop, shapes, vote,
};
use quorate_base::Term;
use quorate_raft::{Body, Change, Input, Limits, Membership, RoleKind, SnapMeta, Timer};

/// n1 of a cluster of this size, campaigning in term 1, with nothing on its disk yet.
pub fn unwritten_candidate(count: u64) -> Cluster {
    let mut c = Cluster::new(count);
    c.node(n(1)).slow_disk = true;
    c.message(n(2), n(1), 0, Body::TimeoutNow);
    c.settle(n(1));
    assert_eq!(c.raft(n(1)).role(), RoleKind::Candidate);
    c
}
