//! Deterministic simulation of whole clusters under faults. The production node, log and store run on
//! simulated disks, links and clocks, and every invariant is checked after every step. One seed is one run,
//! the same on every machine.
//!
//! | what | where |
//! | --- | --- |
//! | what a seed decides | [`params`], [`plan`]; [`rng`] is the only source of random numbers |
//! | virtual time and the queue of events | `world` |
//! | machines and their processes; their identities; one step of a node | `host`, `machines`, `identity`, `turn`, `state` |
//! | which thread gets each of a node's effects; shared with the test cluster | `effects` |
//! | founders that disagree on who founds | `founding` |
//! | clocks of machines | [`clock`] |
//! | connections and handshakes | `links` |
//! | disks that lose unsynced data, networks that lose messages | [`disk`], [`net`] |
//! | faults; the links that a broken network loses | `nemesis`, `cuts` |
//! | members that come back with older data; disks that corrupt logs and stores | `impostors`, `media`, `stores` |
//! | faults that wait for a state, and for a rare one | `triggers`, `rare_states` |
//! | which faults struck, and in which states | `states`, [`fault_matrix`], [`coverage`] |
//! | requests; watchers; membership changes | `clients`, `watches`, `operator` |
//! | the server's parts around a node: watch fan-out, leases | `fanout`, `leases` |
//! | client sessions, as an embedder would use them | `sessions` |
//! | ZooKeeper's sessions and their clients | [`zookeeper`] |
//! | Consul's sessions and locks, and their clients | `consul` |
//! | the invariants after every step; full scans | [`checker`], `scanning` |
//! | what clients may see | [`history`], against [`model`] |
//! | a run from beginning to end | `finish` ([`run`], [`Report`]) |
//! | liveness of a healed part while the rest stays broken, and of the healed whole | `healed_core`, `healing` |
//! | stable leaders; the verdict | `stability`, `judge` |
//! | many seeds and their sum; how many events a run takes | [`campaign`], [`speed`] |
//! | clusters whose faults a test chooses | [`scenario`] |
//! | the backup archive, on clusters that fork | [`backups`] |
//! | hosts with many groups | [`groups`] |
//! | failures and how to see them | [`failure`], [`trace`], [`picture`], `observe` |
//!
//! The simulator stands in for the production driver. The driver's threads become events at random moments,
//! so the simulator can choose every order that the driver could produce. It contains no rule of the
//! algorithm.

pub mod backups;
pub mod campaign;
pub mod checker;
pub mod clock;
pub mod coverage;
pub mod failure;
pub mod fault_matrix;
pub mod groups;
pub mod history;
pub mod params;
pub mod picture;
pub mod plan;
pub mod scenario;
pub mod speed;
pub mod trace;
pub mod zookeeper;

mod clients;
mod consul;
mod cuts;
mod fanout;
mod finish;
mod founding;
mod healed_core;
mod healing;
mod host;
mod identity;
mod impostors;
mod judge;
mod leases;
mod links;
mod log_repair;
mod machines;
mod media;
mod nemesis;
mod observe;
mod operator;
mod rare_states;
mod scanning;
mod sessions;
mod stability;
mod state;
mod states;
mod stores;
mod triggers;
mod turn;
mod watches;
mod world;

use quorate_test_cluster::parts::effects;

pub use finish::{Report, Verdict, run, watch};
pub use healed_core::Excuse;
pub use quorate_test_cluster::parts::{disk, net, rng};
pub use quorate_testkit::store as model;
