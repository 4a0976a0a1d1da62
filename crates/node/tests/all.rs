//! Nodes and small clusters of them, with a driver in memory. One program for all of them, since each
//! would be linked with everything below it.

mod common;
mod compaction;
mod full_disks;
mod groups;
mod histories;
mod membership;
mod patience;
mod rejoin;
mod repairs;
mod replication;
mod requests;
mod rollbacks;
mod snapshots;
mod staging;
mod staging_sink;
mod steering;
mod transfers;
mod unlikely;
mod unlikely_snapshots;
mod upgrades;
mod wire;
mod witness;
