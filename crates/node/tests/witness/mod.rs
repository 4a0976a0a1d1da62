//! When a node turns to its witness. The election timeout T is 1000 ms, heartbeats are 100 ms apart, and the store
//! answers after 1 ms. `quorate-raft` has the safety rules.

mod copies;
mod leases;
mod record;
mod resignation;
mod sites;
mod takeover;

fn outage() -> Option<quorate_node::witness::Problem> {
    Some(quorate_node::witness::Problem::Unreachable("unreachable".into()))
}
