//! The program and its clusters as users meet them: real processes. One program for all of them, since each
//! would be linked with everything below it.

mod admin_activity;
mod admin_cluster;
mod admin_events;
mod admin_history;
mod admin_keys;
mod architecture;
mod as_etcd;
mod backups;
mod bad_input;
mod bench;
mod commands;
mod common;
mod demo;
mod etcdctl;
mod faults;
mod full_disk;
mod identity;
mod import_zookeeper;
mod leadership;
mod membership;
mod memory;
mod migrate;
mod mistakes;
mod moved;
mod packaging;
mod recover;
mod reference;
mod runbooks;
mod setups;
mod snapshots;
mod starting;
mod survivor;
mod tls;
mod ui;
mod users;
