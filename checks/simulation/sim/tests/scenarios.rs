//! Faults that a test chooses, with exact expectations: who leads, in which term, and by when.
//! `QUORATE_TRACE=1` prints all events.

mod failover;
mod identity;
mod leadership;
mod leases;
mod log_damage;
mod membership;
mod page_copies;
mod partial_connectivity;
mod staged_snapshots;
mod stalled_disks;
mod stalled_machines;
