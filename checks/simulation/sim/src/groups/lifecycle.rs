//! A host follows its copy of the catalog: it creates replicas once that copy has caught up, tells them their
//! placements, and deletes the obsolete ones.

use std::error::Error;

use quorate_base::{GroupId, NodeId};
use quorate_node::groups::{Hosted, Label, Placement};
use quorate_node::{Boot, Event};
use quorate_raft::Membership;

use super::files::GroupDisk;
use super::machine::{Machine, State};
use super::replica::{Input, Replica};
use super::storage::Work;
use super::world::World;
use crate::failure::Failure;

/// A host's replica of a group other than 0.
#[derive(Debug)]
pub(super) struct Slot {
    pub id: NodeId,
    pub stage: Stage,
    /// The placement that the replica was last told.
    placement: Option<Placement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Creating,
    Running,
    /// It has learned of its removal from the group, and waits for the catalog to confirm that.
    Removed,
    /// It stays stopped until the host restarts.
    Failed,
    Deleting,
}

impl Slot {
    fn new(id: NodeId, stage: Stage) -> Slot {
        let placement = None;
        Slot { id, stage, placement }
    }
}

impl World {
    pub fn start_replica(
        &mut self,
        host: NodeId,
        group: GroupId,
        id: NodeId,
        initial: Option<Membership>,
        boot: Boot,
    ) -> Result<(), Box<dyn Error>> {
        self.trace(host, format_args!("g{group} r{id} starts"));
        let config = self.params.node_config(id, self.rng.word());
        let process = self.process(host);
        let state = State::load(&*GroupDisk::of(&process.disk, group))?;
        let (mut node, first) = boot.finish(config, initial, state.applied, state.applied.index)?;
        let mut hosted = None;
        if group != GroupId::ZERO {
            hosted = Some(Hosted::new(
                group,
                host,
                &mut node,
                process.presence.view().clone(),
            ));
            process.slots.insert(group, Slot::new(id, Stage::Running));
        }
        let replica = Replica {
            group,
            id,
            node,
            hosted,
            machine: Machine::new(state, first),
            inbox: Vec::new(),
            turn_at: None,
            has_changed_catalog: false,
        };
        process.replicas.insert(group, Box::new(replica));
        self.post(host, group, Input::Event(Event::Wake));
        Ok(())
    }

    /// Stops a replica, if it runs, while its host continues.
    pub fn stop_replica(&mut self, host: NodeId, group: GroupId, stage: Stage) {
        self.trace(host, format_args!("g{group} stops: {stage:?}"));
        let process = self.process(host);
        process.slots.get_mut(&group).expect("group 0 never stops").stage = stage;
        let hosted = process.replicas.remove(&group).and_then(|replica| replica.hosted);
        for (to, envelope) in hosted.iter().flat_map(Hosted::farewells) {
            self.send_farewell((host, to), &envelope);
        }
    }

    /// Begins the linearizable read after which the host may create replicas.
    pub fn catch_up(&mut self, host: NodeId) {
        let read = self.catch_up_read(host);
        self.post(host, GroupId::ZERO, read);
    }

    pub fn follow_catalog(&mut self, host: NodeId) -> Result<(), Failure> {
        let is_trusting = self.params.trusts_replayed_catalog;
        let unaware = self.unaware_of(host);
        let process = self.process(host);
        let catalog = &process.replicas[&GroupId::ZERO].machine.state.catalog;
        process.presence.set_drained(catalog.drained());
        let (mut obsolete, mut placements, mut missing) = (Vec::new(), Vec::new(), Vec::new());
        for (group, slot) in &mut process.slots {
            let placement = catalog.placement(*group).ok();
            match slot.stage {
                Stage::Creating | Stage::Deleting => {}
                _ if unaware == Some((*group, slot.id)) => {}
                _ if catalog.is_obsolete(*group, slot.id) => obsolete.push((*group, slot.id)),
                _ if placement == slot.placement.as_ref() => {}
                _ => {
                    slot.placement = placement.cloned();
                    placements.extend(placement.map(|placement| (*group, placement.clone())));
                }
            }
        }
        if process.has_caught_up || is_trusting {
            let absent = catalog
                .groups()
                .filter(|(group, _)| !process.slots.contains_key(group));
            missing.extend(absent.filter_map(|(group, placement)| Some((group, placement.label_on(host)?))));
        }
        for (group, placement) in placements {
            self.post(host, group, Input::Placement(placement));
        }
        for (group, id) in obsolete {
            self.oracle.deleting(host, group, id)?;
            self.stop_replica(host, group, Stage::Deleting);
            self.queue(host, group, id, Work::RemoveLog);
            self.maybe_lose_power_soon(host);
        }
        for (group, label) in missing {
            let id = label.id();
            self.oracle.creating(group, id)?;
            self.process(host)
                .slots
                .insert(group, Slot::new(id, Stage::Creating));
            self.queue(host, group, id, Work::Create(label));
            self.maybe_lose_power_soon(host);
        }
        Ok(())
    }

    /// The replica's label is durable.
    pub fn replica_created(&mut self, host: NodeId, group: GroupId, label: &Label) -> Result<(), Failure> {
        self.start_replica(host, group, label.id(), label.initial(), Boot::new())
            .map_err(|error| Failure::Crash(format!("creating group {group} on host {host}: {error}")))?;
        let process = self.hosts[&host].process.as_ref().expect("the host is running");
        if self.oracle.has_had(host, group) {
            *self.counts.entry("moves back to a former host").or_default() += 1;
        }
        self.oracle
            .replica_started(host, group, &process.replicas[&group])?;
        self.follow_catalog(host)
    }

    /// The replica's log and files are gone, so a successor may be created.
    pub fn replica_deleted(&mut self, host: NodeId, group: GroupId) -> Result<(), Failure> {
        self.count("replicas deleted");
        self.process(host).slots.remove(&group);
        self.follow_catalog(host)
    }
}
