//! Founders that disagree. Machines with empty disks are told to found a cluster of their own under the id of
//! an existing one. Otherwise they are like the members. The run's checks know only one cluster, so any
//! commit of a second one is a violation.

use quorate_base::NodeId;
use quorate_node::event::Event;
use quorate_node::handshake::Gathering;

use crate::failure::Failure;
use crate::machines::new_host;
use crate::params::MS;
use crate::picture::Topic;
use crate::scenario::Scenario;
use crate::world::{Happening, World, found};

impl Scenario {
    /// Creates machines for these members. Each of them is told that it founds the cluster with `founders`.
    pub fn found_with(&mut self, members: &[u64], founders: &[u64]) {
        let world = &mut self.world;
        let ids: Vec<NodeId> = founders.iter().copied().map(NodeId).collect();
        let founding = found(&ids, world.params.features);
        for id in members.iter().copied().map(NodeId) {
            let words = format_args!("is told that {ids:?} found the cluster");
            world.trace.mark(Topic::Fault, world.now, Some(id), words);
            world.wrong_founding.insert(id, founding.clone());
            let host = new_host(&world.params, id, &mut world.rng);
            world.add_host(host, founding.clone());
            let at = world.rng.within(0..50 * MS);
            world.after(at, Happening::Start(id));
        }
    }
}

impl World {
    /// Updates what a process tells its peers, once it has had its first leader.
    pub(crate) fn note_service(&mut self, id: NodeId) {
        if let Some(process) = self.process(id)
            && process.has_been_led
        {
            process.identity.served.note();
        }
    }

    /// A process has started. If it founds the cluster, its node waits for the other founders.
    pub(crate) fn gather(&mut self, id: NodeId, gathering: Gathering) {
        self.gatherings.remove(&id);
        if !gathering.is_complete() {
            self.gatherings.insert(id, (gathering, Vec::new()));
            let run = self.hosts[&id].run;
            self.after(self.params.election, Happening::Gathered { id, run });
        }
    }

    /// Gives an event to a node that may still wait for other founders.
    pub(crate) fn offer(&mut self, id: NodeId, event: Event) -> Result<(), Failure> {
        let Some((gathering, waiting)) = self.gatherings.get_mut(&id) else {
            return self.step_node(id, event);
        };
        gathering.note(&event);
        waiting.push(event);
        match gathering.is_complete() {
            true => self.take_part(id),
            false => Ok(()),
        }
    }

    /// The node begins, with the events that have waited.
    pub(crate) fn take_part(&mut self, id: NodeId) -> Result<(), Failure> {
        let (_, waiting) = self.gatherings.remove(&id).unwrap_or_default();
        waiting
            .into_iter()
            .try_for_each(|event| self.step_node(id, event))
    }
}
