//! The library as its users call it: real sockets, disks and clocks. One program for all of them, since each
//! would be linked with everything below it.

mod backup;
mod bounded;
mod certificate_forms;
mod checkpoint;
mod cluster;
mod cluster_id;
mod common;
mod docs;
mod durability;
mod examples;
mod faults;
mod founding;
mod group_kills;
mod groups;
mod histories;
mod identity;
mod log_damage;
mod log_reader;
mod membership;
mod peers;
mod recover;
mod rejoin;
mod repair;
mod session_table;
mod sessions;
mod single;
mod slow_apply;
mod spans;
mod starting;
mod state_hash;
mod subscription;
mod tls;
mod transport;
mod typed;
mod upgrades;
