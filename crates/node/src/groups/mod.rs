//! The deterministic parts of a *host*: a process that runs replicas of many Raft groups over one log and one
//! set of connections. The runtime and the simulator share them. `docs/internals/groups.md` describes the design.
//!
//! | what | where |
//! | --- | --- |
//! | which hosts have a group; the state machine of group 0 | [`Catalog`], [`Placement`] |
//! | which other hosts are reachable | [`Presence`] |
//! | frames between replicas, and between hosts | [`Envelope`] |
//! | routing, sleep, leader placement and moves of one replica | [`Hosted`] |
//! | continuing after the loss of a majority | [`Recovery`] |
//! | what hosts tell each other about a replica | [`ReplicaReport`] |
//!
//! A group's members are *replica IDs*, which count from 1 within the group. They differ from host IDs because
//! a removed member never returns, whereas a group may move back to a host.

mod catalog;
mod envelope;
mod hosted;
mod placement;
mod presence;
mod recovery;
mod report;

pub use catalog::{Catalog, CatalogError, Command, MAX_REPLICAS, RESHAPE_LEVEL};
pub use envelope::{Content, Envelope, HOST};
pub use hosted::{Activity, Hosted};
pub use placement::{Label, Placement, Replica, ReplicaSet};
pub use presence::{Beat, Presence, View};
pub use recovery::{Recovery, continue_catalog};
pub use report::{ReplicaReport, ReplicaState};
