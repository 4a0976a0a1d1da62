//! Hosts with many groups under simulation. Each host has the production log, catalog and presence, and a
//! production node with its `Hosted` companion for every replica. This module stands in for the runtime around
//! them, and follows the driver protocol of `quorate_node::groups`.
//!
//! | what | where |
//! | --- | --- |
//! | what a seed decides; many seeds | `params`, `campaign` |
//! | virtual time and the queue of events | `world` |
//! | machines and processes; their connections; their disk thread | `host`, `links`, `storage` |
//! | creating, stopping and deleting replicas as the catalog says | `lifecycle` |
//! | one turn of a replica; its state machine and files | `replica`, `machine`, `files` |
//! | requests and catalog commands; faults; a lost majority | `workload`, `faults`, `recovery` |
//! | safety after every step; liveness once the faults have ended | `oracle`, `liveness` |

mod campaign;
mod faults;
mod files;
mod host;
mod lifecycle;
mod links;
mod liveness;
mod machine;
mod oracle;
mod params;
mod recovery;
mod replica;
mod storage;
mod workload;
mod world;

use std::collections::BTreeMap;

use crate::failure::{Failure, catch};
pub use campaign::{Tally, campaign, replay};
pub use params::Params;
use world::World;

/// The coverage marks that a [`Report`] counts.
pub const MARKS: [&str; 13] = [
    "node.balance.pauses",
    "node.balance.pins",
    "node.balance.transfers",
    "node.flow.full",
    "node.health.blocked",
    "node.move.placement_outdated",
    "node.move.renews",
    "node.sleep.declined",
    "node.sleep.dormant",
    "node.sleep.follower_returns",
    "node.sleep.leader_absent",
    "node.sleep.verifies_log",
    "wal.clean.group_0",
];

/// How often each kind of event happened. The names with dots are coverage marks.
pub type Counts = BTreeMap<&'static str, u64>;

/// The result of a run that passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// What the run exercised.
    pub counts: Counts,
    /// A hash of the time of every event and the bytes of every frame.
    pub hash: u64,
}

/// Runs one seed. With `is_traced`, it prints what happens.
pub fn run(params: Params, is_traced: bool) -> Result<Report, Failure> {
    let before = MARKS.map(quorate_marks::hits);
    let mut world = World::new(params, is_traced);
    catch(|| script(&mut world)).map_err(Failure::Crash)??;
    let (mut counts, hash) = (world.counts, world.hash);
    for (mark, before) in MARKS.into_iter().zip(before) {
        counts.insert(mark, quorate_marks::hits(mark) - before);
    }
    Ok(Report { counts, hash })
}

/// No request is sent between a fault and the check that follows it, since a request would wake a group that has
/// wrongly stayed asleep.
fn script(world: &mut World) -> Result<(), Failure> {
    world.create_first_groups()?;
    for round in 0..world.params.rounds {
        if round == 1 {
            world.lose_majority();
        }
        world.run_with_faults()?;
        world.heal();
        world.restart_hosts_of_failed_replicas()?;
        world.expect_convergence("after healing")?;
        world.oracle.recovering = None;
    }
    world.fail_leaders();
    world.expect_leaders("after replicas failed")?;
    world.restart_hosts_of_failed_replicas()?;
    world.expect_convergence("after failed replicas returned")?;
    world.lose_host();
    world.expect_leaders("after the loss of a host")?;
    world.expect_service("without one host")?;
    world.heal();
    world.expect_convergence("after the host returned")?;
    // Leaders that sleep through a pause must not serve reads as if they still led.
    let paused = world.pause_host();
    world.expect_leaders("after a host paused")?;
    world.expect_service("while a host is paused")?;
    world.resume(paused, true)?;
    world.expect_convergence("after the host resumed")?;
    world.expect_service("at the end")?;
    world.expect_transfers()
}
