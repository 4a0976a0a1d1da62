//! Hosts with many groups, which a test drives step by step. Each group is a [`World`] whose members are its replicas,
//! and all advance together. They run the production code for moves, sleep and leader placement. There is one catalog
//! for all hosts, which is always available.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{GroupId, NodeId, StateMachine};
use quorate_node::Event;
use quorate_node::event::Token;
use quorate_node::groups::{Catalog, Command, Placement, Presence, ReplicaSet};

use crate::failure::{Failure, FailureKind};
use crate::parts::rng::Rng;
use crate::parts::{MS, Nanos};
use crate::process::{Process, Task};
use crate::script::rejected;
use crate::setup::{Open, TestCluster};
use crate::steps::{LIMIT, stalled};
use crate::world::{Reply, World};

/// All groups advance by this much before the hosts act.
const STEP: Nanos = 10 * MS;
const HEARTBEAT: Nanos = 100 * MS;
const ELECTION: Nanos = 1000 * MS;

/// The counterpart of `quorate::Route`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestRoute {
    /// The host has a replica that takes requests.
    Local,
    /// These hosts should be tried, in this order. The list is empty where `Groups::route` returns an error.
    Remote(Vec<NodeId>),
    /// The group does not exist.
    NoSuchGroup,
}

/// Simulated hosts with many groups. The hosts are numbered from 1, and time passes only within the methods. Replicas'
/// states are compared as in a [`Cluster`](crate::Cluster), and a failed check fails all later steps.
pub struct TestHosts<S: StateMachine> {
    seed: u64,
    rng: Rng,
    now: Nanos,
    setup: Box<dyn Fn(GroupId) -> TestCluster<S>>,
    catalog: Catalog,
    /// `None` while a host is down.
    hosts: BTreeMap<NodeId, Option<Presence>>,
    /// One side of the partition.
    side: BTreeSet<NodeId>,
    groups: BTreeMap<GroupId, Group<S>>,
    failed: Option<Failure>,
}

struct Group<S: StateMachine> {
    world: World<S>,
    open: Rc<Open<S>>,
}

impl<S: StateMachine> TestHosts<S> {
    /// Starts hosts without groups. `setup` says how a group's state machine is opened and compared. The same seed and the
    /// same steps give the same run.
    pub fn start(seed: u64, hosts: u64, setup: impl Fn(GroupId) -> TestCluster<S> + 'static) -> TestHosts<S> {
        let host = |id| (NodeId(id), Some(Presence::new(0, HEARTBEAT, ELECTION)));
        TestHosts {
            seed,
            rng: Rng::new(seed),
            now: 0,
            setup: Box::new(setup),
            catalog: Catalog::default(),
            hosts: (1..=hosts).map(host).collect(),
            side: BTreeSet::new(),
            groups: BTreeMap::new(),
            failed: None,
        }
    }

    /// Creates a group with a replica on each of these hosts.
    pub fn create(&mut self, group: GroupId, hosts: impl IntoIterator<Item = NodeId>) -> Result<(), Failure> {
        let hosts = Vec::from_iter(hosts);
        self.check_hosts(hosts.iter().copied())?;
        self.submit(&Command::Create { group, hosts })
    }

    /// Removes a group.
    pub fn remove(&mut self, group: GroupId) -> Result<(), Failure> {
        self.submit(&Command::Remove(group))
    }

    /// Begins to move a replica. The move proceeds during the next steps.
    pub fn begin_move(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), Failure> {
        self.check_hosts([to])?;
        self.submit(&Command::Move { group, from, to })
    }

    /// Begins to change a group's voters and learners.
    pub fn begin_change(&mut self, group: GroupId, hosts: ReplicaSet) -> Result<(), Failure> {
        self.check_hosts(hosts.hosts())?;
        self.submit(&Command::Place(group, hosts))
    }

    /// Begins to undo the move or change in progress.
    pub fn cancel_move(&mut self, group: GroupId) -> Result<(), Failure> {
        self.submit(&Command::Cancel(group))
    }

    /// Whether a move or change is in progress.
    pub fn is_moving(&self, group: GroupId) -> bool {
        self.catalog.placement(group).is_ok_and(Placement::is_moving)
    }

    /// Where a host sends a request for a group.
    pub fn route(&self, host: NodeId, group: GroupId) -> TestRoute {
        match self.catalog.placement(group) {
            Err(_) => TestRoute::NoSuchGroup,
            Ok(_) if self.replica(host, group).is_ok() => TestRoute::Local,
            Ok(placement) => {
                TestRoute::Remote(placement.routes(host, |other| self.is_connected(host, other)))
            }
        }
    }

    /// Proposes a command on a host's replica, and waits for its output. Without a usable replica there, this fails as
    /// [`NotExecuted`](FailureKind::NotExecuted).
    pub fn propose(
        &mut self,
        host: NodeId,
        group: GroupId,
        command: impl Into<Bytes>,
    ) -> Result<S::Output, Failure> {
        match self.request(host, group, |token, deadline| Event::Propose {
            token,
            command: command.into(),
            deadline,
        })? {
            Reply::Output(output) => Ok(output),
            reply => Err(self.scripted(rejected(host, &reply))),
        }
    }

    /// A linearizable read on a host's replica.
    pub fn read<T>(
        &mut self,
        host: NodeId,
        group: GroupId,
        read: impl FnOnce(&S) -> T,
    ) -> Result<T, Failure> {
        match self.request(host, group, |token, deadline| Event::Read {
            token,
            forward: true,
            deadline,
        })? {
            Reply::Readable => self.local(host, group, read),
            reply => Err(self.scripted(rejected(host, &reply))),
        }
    }

    /// Reads the state of a host's replica as it is, which may be stale.
    pub fn local<T>(&self, host: NodeId, group: GroupId, read: impl FnOnce(&S) -> T) -> Result<T, Failure> {
        Ok(read(&self.replica(host, group)?.machine.state))
    }

    /// Has a group's running replicas write checkpoints, so that a new replica needs a snapshot.
    pub fn checkpoint(&mut self, group: GroupId) -> Result<(), Failure> {
        self.catalog.placement(group).map_err(|error| self.usage(error))?;
        let world = &mut self.groups.get_mut(&group).expect("it is in the catalog").world;
        let ids = world.cx.running.clone();
        ids.iter().try_for_each(|id| world.request_checkpoint(*id))?;
        self.wait("the checkpoints", |this| {
            ids.iter()
                .filter_map(|id| this.groups[&group].world.process(*id))
                .all(|process| process.machine.flush_to.is_none())
        })
    }

    /// Cuts a host's power.
    pub fn crash(&mut self, host: NodeId) -> Result<(), Failure> {
        self.check_hosts([host])?;
        self.hosts.insert(host, None);
        self.advance()
    }

    /// Starts a host from its disk. A running host is crashed first.
    pub fn restart(&mut self, host: NodeId) -> Result<(), Failure> {
        self.crash(host)?;
        self.hosts
            .insert(host, Some(Presence::new(self.rng.word(), HEARTBEAT, ELECTION)));
        self.advance()
    }

    /// Separates these hosts from the others. This replaces an earlier partition, so an empty list ends it.
    pub fn partition(&mut self, side: &[NodeId]) -> Result<(), Failure> {
        self.check_hosts(side.iter().copied())?;
        self.side = side.iter().copied().collect();
        self.advance()
    }

    /// Lets simulated time pass. The election timeout is one second.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failure> {
        (0..time.as_nanos().div_ceil(STEP.into())).try_for_each(|_| self.advance())
    }

    /// Ends the partition, restarts crashed hosts, and waits until all moves are complete and all logs are applied.
    pub fn settle(&mut self) -> Result<(), Failure> {
        self.partition(&[])?;
        while let Some((&host, _)) = self.hosts.iter().find(|(_, presence)| presence.is_none()) {
            self.restart(host)?;
        }
        self.wait("all groups to settle", |this| {
            this.groups.iter().all(|(group, Group { world, .. })| {
                let leader = world.leader().and_then(|id| world.process(id));
                let is_applied = |leader: &Process<S>| {
                    world
                        .members
                        .keys()
                        .all(|id| world.has_applied(*id, leader.node.raft().last().index))
                };
                !this.is_moving(*group) && leader.is_some_and(is_applied)
            })
        })
    }

    fn scripted(&self, mut failure: Failure) -> Failure {
        (failure.seed, failure.scripted) = (self.seed, true);
        failure
    }

    fn usage(&self, why: impl fmt::Display) -> Failure {
        self.scripted(Failure::new(FailureKind::Usage, &[], why.to_string()))
    }

    fn check_hosts(&self, hosts: impl IntoIterator<Item = NodeId>) -> Result<(), Failure> {
        let unknown = hosts.into_iter().find(|host| !self.hosts.contains_key(host));
        unknown.map_or(Ok(()), |host| {
            Err(self.usage(format_args!("there is no host {host}")))
        })
    }

    fn is_connected(&self, a: NodeId, b: NodeId) -> bool {
        [a, b]
            .iter()
            .all(|host| matches!(self.hosts.get(host), Some(Some(_))))
            && self.side.contains(&a) == self.side.contains(&b)
    }

    fn replica(&self, host: NodeId, group: GroupId) -> Result<&Process<S>, Failure> {
        self.failed.clone().map_or(Ok(()), Err)?;
        let replica = self
            .catalog
            .placement(group)
            .ok()
            .and_then(|placement| placement.replica_on(host));
        let process = replica.and_then(|replica| self.groups[&group].world.process(replica.id));
        let serves = |process: &&Process<S>| {
            process
                .hosted
                .as_ref()
                .is_some_and(|hosted| hosted.has_joined(&process.node))
                && !process.node.raft().is_removed()
        };
        let why = || format!("host {host} has no usable replica of group {group}");
        process
            .filter(serves)
            .ok_or_else(|| self.scripted(Failure::new(FailureKind::NotExecuted, &[host], why())))
    }

    fn request(
        &mut self,
        host: NodeId,
        group: GroupId,
        event: impl FnOnce(Token, Nanos) -> Event,
    ) -> Result<Reply<S>, Failure> {
        let id = self.replica(host, group)?.node.raft().id();
        let token = self
            .groups
            .get_mut(&group)
            .expect("it has a replica")
            .world
            .request(id, event);
        self.wait("a reply", |this| {
            let cx = &this.groups[&group].world.cx;
            cx.replies.contains_key(&token) || !cx.running.contains(&id)
        })?;
        let reply = self
            .groups
            .get_mut(&group)
            .and_then(|group| group.world.cx.replies.remove(&token));
        Ok(reply.unwrap_or(Reply::Failed(quorate_node::Failure::Unknown(
            quorate_node::Reason::Stopped,
        ))))
    }

    fn submit(&mut self, command: &Command) -> Result<(), Failure> {
        self.failed.clone().map_or(Ok(()), Err)?;
        self.catalog.apply(command).map_err(|error| self.usage(error))?;
        self.groups
            .retain(|group, _| self.catalog.placement(*group).is_ok());
        if let Command::Create { group, .. } = *command {
            self.groups.entry(group).or_insert_with(|| {
                let setup = (self.setup)(group).members(0);
                let mut world = World::new(&setup, self.rng.word());
                world.cx.group = group;
                Group {
                    world,
                    open: setup.open,
                }
            });
        }
        self.advance()
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        for _ in 0..LIMIT / STEP {
            self.advance()?;
            if is_done(self) {
                return Ok(());
            }
        }
        Err(self.scripted(stalled(what)))
    }

    fn advance(&mut self) -> Result<(), Failure> {
        self.failed.clone().map_or(Ok(()), Err)?;
        let is_beat = self.now.is_multiple_of(HEARTBEAT);
        if is_beat {
            self.exchange_beats();
        }
        self.now += STEP;
        let result = self.groups.iter_mut().try_for_each(|(id, group)| {
            for command in std::mem::take(&mut group.world.cx.commands) {
                self.catalog
                    .apply(&command)
                    .expect("a leader's commands are never refused");
            }
            let placement = self.catalog.placement(*id).expect("removed groups are dropped");
            let result = group
                .follow(placement, &self.hosts, &self.side, is_beat)
                .and_then(|()| group.world.run_for(STEP));
            result.map_err(|failure| failure.in_group(*id, &group.world.cx.hosts))
        });
        self.failed = result.err().map(|failure| self.scripted(failure));
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn exchange_beats(&mut self) {
        let ids = Vec::from_iter(self.hosts.keys().copied());
        for &from in &ids {
            let Some(presence) = self.hosts.get_mut(&from).and_then(Option::as_mut) else {
                continue;
            };
            let mut beats = BTreeMap::from_iter(presence.tick(true, 0));
            for &to in ids.iter().filter(|to| **to != from) {
                beats.entry(to).or_insert_with(|| presence.link_up(to));
            }
            beats.retain(|to, _| self.is_connected(from, *to));
            for (to, beat) in beats {
                self.hosts
                    .get_mut(&to)
                    .into_iter()
                    .flatten()
                    .for_each(|presence| presence.heard(from, Some(beat)));
            }
        }
    }
}

impl<S: StateMachine> Group<S> {
    /// Creates, starts, crashes and deletes replicas as their hosts and the catalog require.
    fn follow(
        &mut self,
        placement: &Placement,
        hosts: &BTreeMap<NodeId, Option<Presence>>,
        side: &BTreeSet<NodeId>,
        is_beat: bool,
    ) -> Result<(), Failure> {
        let world = &mut self.world;
        for id in world
            .ids()
            .into_iter()
            .filter(|id| placement.replicas().all(|replica| replica.id != *id))
        {
            world.crash(id);
            world.members.remove(&id);
        }
        for (id, host) in placement.replicas().map(|replica| (replica.id, replica.host)) {
            if world.cx.hosts.insert(id, host).is_none() {
                world.insert(
                    id,
                    self.open.clone(),
                    placement.label_on(host).and_then(|label| label.initial()),
                );
            }
            match &hosts[&host] {
                Some(presence) if is_beat && world.cx.running.contains(&id) => world.cx.at(
                    world.cx.now,
                    id,
                    Task::Host(presence.view().clone(), Box::new(placement.clone())),
                ),
                Some(_) => world.start(id)?,
                None if world.cx.running.contains(&id) => world.crash(id),
                None => {}
            }
        }
        let cut = placement
            .replicas()
            .filter(|replica| side.contains(&replica.host));
        world.partition(&Vec::from_iter(cut.map(|replica| replica.id)));
        Ok(())
    }
}

impl<S: StateMachine> fmt::Debug for TestHosts<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestHosts")
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}
