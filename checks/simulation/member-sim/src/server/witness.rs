//! What is particular to a cluster with a witness: its health, and the faults of its store and of the link between its
//! halves. These go on throughout a pair of faults.

#[cfg(test)]
mod scripts;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use quorate_node::witness::WITNESS_LEVEL;

use super::cluster::Cluster;
use super::machine::Machine;
use crate::world::{Bucket, Condition, beside};

/// Whether this member could use the witness that its flags name, and does not need it.
pub fn health(machine: &Machine<'_>) -> Result<(), String> {
    let Some(replica) = machine
        .replica()
        .filter(|_| machine.flags.borrow().witness.is_some())
    else {
        return Ok(());
    };
    match replica.node().witness() {
        Some(status) if status.is_ready && status.copies.is_none() => Ok(()),
        None if replica.node().feature_level() < WITNESS_LEVEL => Ok(()),
        status => Err(format!("has the witness {status:x?}")),
    }
}

impl<'a> Cluster<'a> {
    pub fn bucket(&self) -> Arc<Bucket> {
        self.members[0]
            .flags
            .borrow()
            .witness
            .clone()
            .expect("it has a witness")
            .0
    }

    /// Separates these machines from the others. All still reach the witness.
    pub fn partition(&self, apart: &[Rc<Machine<'a>>]) {
        let addresses = BTreeSet::from_iter(apart.iter().map(|machine| machine.address.clone()));
        self.world
            .journal
            .log("fault", &format!("partition: {addresses:?}"));
        self.world.network.partition(addresses);
    }

    /// Disturbs the store, the network, both or neither, for as long as it is polled.
    pub async fn disturb<T>(&self) -> T {
        let world = self.world;
        let store = async {
            while !world.rng().chance(150_000) {
                let kind = world.rng().below(8);
                match kind {
                    0 => self.bucket().replace(None),
                    1 => self.bucket().set(Condition::Silent),
                    2 => self.bucket().set(Condition::Steady(600)),
                    3 | 4 => self.bucket().set(Bucket::HEALTHY),
                    _ => self.bucket().set(Condition::Erratic),
                }
                world.pause(500..10_000).await;
            }
            std::future::pending().await
        };
        let network = async {
            while !world.rng().chance(300_000) {
                world.pause(200..8000).await;
                let mut voters = self.voters().to_vec();
                world.rng().shuffle(&mut voters);
                self.partition(&voters[..voters.len() / 2]);
                world.pause(200..8000).await;
                self.partition(&[]);
            }
            std::future::pending().await
        };
        beside(store, network).await
    }

    /// Ends the disturbances.
    pub fn calm(&self) {
        self.bucket().set(Bucket::HEALTHY);
        self.partition(&[]);
    }
}
