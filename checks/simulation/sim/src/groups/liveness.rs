//! The liveness checks. Each waits a bounded time for a state, and names what is still missing if it does not
//! come. They send no requests unless they say so.

use std::collections::BTreeSet;

use quorate_base::{GroupId, NodeId};
use quorate_node::groups::{Activity, Placement};
use quorate_raft::RoleKind;

use super::files;
use super::host::Process;
use super::lifecycle::Stage;
use super::params::{ELECTION, HEARTBEAT};
use super::replica::{Input, Replica};
use super::world::World;
use crate::failure::Failure;
use crate::trace::Nanos;

/// Every group with a majority has a leader this long after it has lost one.
const FAILOVER: Nanos = 5 * ELECTION;
/// Moves complete, leaders return and groups sleep within this time.
const CONVERGENCE: Nanos = 30 * ELECTION;
/// A cluster is at rest when it has sent only beats for longer than any election timer runs.
const SILENCE: Nanos = 3 * ELECTION;

/// What is still missing.
type Check = Result<(), String>;

macro_rules! require {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err(format!($($why)+));
        }
    };
}

impl World {
    /// The running replicas of a group, with their hosts. Paused ones are left out.
    pub fn replicas_of(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &Replica)> {
        self.hosts.iter().filter_map(move |(id, host)| {
            let process = host.process.as_ref().filter(|process| process.paused.is_none())?;
            Some((*id, &**process.replicas.get(&group)?))
        })
    }

    /// With all hosts and replicas running, the cluster reaches the state that the catalog describes, and rests.
    pub fn expect_convergence(&mut self, when: &str) -> Result<(), Failure> {
        self.wait_for(CONVERGENCE, when, |world| {
            for (id, host) in &world.hosts {
                let process = host.process.as_ref().ok_or(format!("host {id} is down"))?;
                world
                    .check_host(*id, process)
                    .map_err(|why| format!("host {id}: {why}"))?;
            }
            world.check_groups(World::check_placed)?;
            world.check_rest()
        })
    }

    /// Every group with a majority elects a leader, and the cluster rests again.
    pub fn expect_leaders(&mut self, when: &str) -> Result<(), Failure> {
        self.wait_for(FAILOVER, when, |world| {
            world.check_groups(|world, group, _| world.leader_of(group).map(drop))
        })?;
        self.wait_for(CONVERGENCE, when, World::check_rest)
    }

    /// Every group with a majority serves a write and then a read, each at the first attempt, although some of
    /// their first messages are lost.
    pub fn expect_service(&mut self, when: &str) -> Result<(), Failure> {
        let groups: Vec<GroupId> = self.groups_with_majority().map(|(group, _)| group).collect();
        for (kind, send) in [
            ("write", World::write as fn(&mut World, _, _) -> _),
            ("read", World::read),
        ] {
            self.fill_queues_briefly();
            let mut requests = Vec::new();
            for group in &groups {
                let host = self.random_host_of(*group).expect("a majority runs");
                requests.push((*group, send(self, host, *group)));
            }
            self.wait_for(ELECTION, when, |world| {
                for (group, token) in &requests {
                    require!(
                        world.workload.served.contains(token),
                        "group {group} serves no {kind}"
                    );
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Asks every leader to hand over to another replica. Unless its host is drained, that one keeps leading.
    pub fn expect_transfers(&mut self) -> Result<(), Failure> {
        let mut chosen = Vec::new();
        for group in self
            .groups_with_majority()
            .map(|(group, _)| group)
            .collect::<Vec<_>>()
        {
            let (leader, _) = self.leader_of(group).expect("the cluster has converged");
            let host = self.random_host_of(group).expect("a majority runs");
            let votes = self
                .oracle
                .catalog
                .placement(group)
                .is_ok_and(|placement| placement.wanted().voters.contains(&host));
            if !votes || self.oracle.catalog.drained().contains(&host) {
                continue;
            }
            let to = self.process(host).replicas[&group].id;
            self.post(leader, group, Input::Transfer(Some(to)));
            chosen.push((group, host));
        }
        self.wait_for(CONVERGENCE, "after requested transfers", |world| {
            for (group, host) in &chosen {
                require!(
                    world.leader_of(*group)?.0 == *host,
                    "host {host} does not lead group {group}"
                );
            }
            world.check_rest()
        })
    }

    fn wait_for(&mut self, bound: Nanos, when: &str, check: impl Fn(&World) -> Check) -> Result<(), Failure> {
        let deadline = self.now + bound;
        loop {
            self.run_for(HEARTBEAT)?;
            match check(self) {
                Ok(()) => return Ok(()),
                Err(_) if self.now < deadline => {}
                Err(why) => {
                    let timeouts = bound / ELECTION;
                    return Err(Failure::Liveness(format!(
                        "{timeouts} election timeouts {when}, {why}"
                    )));
                }
            }
        }
    }

    fn groups_with_majority(&self) -> impl Iterator<Item = (GroupId, &Placement)> {
        let groups = self.oracle.catalog.groups();
        groups.filter(|(group, placement)| {
            let voters = placement.wanted().voters;
            2 * self
                .replicas_of(*group)
                .filter(|(host, _)| voters.contains(host))
                .count()
                > voters.len()
        })
    }

    fn check_groups(&self, check: impl Fn(&World, GroupId, &Placement) -> Check) -> Check {
        self.groups_with_majority().try_for_each(|(group, placement)| {
            check(self, group, placement).map_err(|why| format!("group {group}: {why}"))
        })
    }

    /// The leader that all running replicas follow, with its host.
    fn leader_of(&self, group: GroupId) -> Result<(NodeId, &Replica), String> {
        let mut replicas = self.replicas_of(group);
        let leader = replicas.find(|(_, replica)| replica.node.raft().role() == RoleKind::Leader);
        let (host, leader) = leader.ok_or("it has no leader")?;
        for (_, Replica { id, node, .. }) in self.replicas_of(group) {
            require!(
                node.raft().leader() == Some(leader.id),
                "replica {id} does not follow the leader"
            );
        }
        Ok((host, leader))
    }

    fn check_rest(&self) -> Check {
        self.check_groups(|world, group, _| {
            let last = world.leader_of(group)?.1.node.raft().last().index;
            require!(
                last == world.oracle.last_applied(group),
                "its log ends at {last}, not as applied"
            );
            for (_, replica) in world.replicas_of(group) {
                let (id, applied) = (replica.id, replica.machine.state.applied.index);
                require!(
                    applied == last,
                    "replica {id} has applied {applied} of {last} entries"
                );
                require!(
                    replica.activity() == Activity::Asleep,
                    "replica {id} is not asleep"
                );
                require!(
                    replica.next_deadline().is_none(),
                    "replica {id} has a running timer"
                );
            }
            Ok(())
        })?;
        let (at, group) = self.last_envelope;
        require!(self.now >= at + SILENCE, "group {group} still sends envelopes");
        Ok(())
    }

    fn check_placed(&self, group: GroupId, placement: &Placement) -> Check {
        require!(!placement.is_moving(), "its move has not completed");
        let (host, leader) = self.leader_of(group)?;
        let ids: BTreeSet<NodeId> = self.replicas_of(group).map(|(_, replica)| replica.id).collect();
        let config = leader.node.raft().config();
        require!(
            self.replicas_of(group)
                .all(|(host, replica)| config.is_voter(replica.id)
                    == placement.wanted().voters.contains(&host))
                && config.members() == ids,
            "its members are not {ids:?}: {config:?}"
        );
        let preferred = placement
            .hosts()
            .find(|host| !self.oracle.catalog.drained().contains(host));
        require!(
            preferred.is_none_or(|preferred| preferred == host),
            "host {host} leads, and {preferred:?} is preferred"
        );
        Ok(())
    }

    fn check_host(&self, id: NodeId, process: &Process) -> Check {
        let catalog = &self.oracle.catalog;
        let root = &process.replicas[&GroupId::ZERO];
        let (_, leader) = self
            .leader_of(GroupId::ZERO)
            .map_err(|why| format!("group 0: {why}"))?;
        let is_current = root.machine.state.applied == leader.node.raft().last();
        require!(process.has_caught_up && is_current, "its catalog is behind");
        require!(root.machine.state.catalog == *catalog, "its catalog differs");
        for (group, slot) in &process.slots {
            let placed = catalog
                .placement(*group)
                .ok()
                .and_then(|placement| placement.replica_on(id));
            let is_placed = placed.is_some_and(|replica| replica.id == slot.id);
            require!(is_placed, "replica {} of group {group} is not deleted", slot.id);
            require!(
                slot.stage == Stage::Running,
                "its replica of group {group} is {:?}",
                slot.stage
            );
        }
        for (group, placement) in catalog.groups() {
            let is_missing = placement.replica_on(id).is_some() && !process.slots.contains_key(&group);
            require!(!is_missing, "its replica of group {group} is not created");
        }
        let names = process.disk.list().map_err(|error| error.to_string())?;
        let logs = process.wal.groups().map(|(group, _)| group);
        for group in names.iter().filter_map(|name| files::owner(name)).chain(logs) {
            require!(
                process.replicas.contains_key(&group),
                "data of group {group} remains"
            );
        }
        require!(!process.thread.is_busy, "its disk is still busy");
        // The log rewrites large groups from twice its budget on. The active and the spare segment come on top.
        let bound = 2 * (self.params.log_budget + u64::from(self.params.segment_bytes));
        let size = process.wal.size();
        require!(size <= bound, "its log has {size} bytes, more than {bound}");
        Ok(())
    }
}
