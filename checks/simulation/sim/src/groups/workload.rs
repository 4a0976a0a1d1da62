//! Clients and the operator. Clients write and read through any replica, in bursts with long pauses between them.
//! The operator creates, moves and removes groups and drains hosts, and never waits for a result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::{GroupId, Index, NodeId};
use quorate_node::event::Token;
use quorate_node::groups::{Catalog, Command, ReplicaSet};
use quorate_node::{Event, Failure as Refusal};

use super::oracle::violation;
use super::params::ELECTION;
use super::replica::{Input, Replica};
use super::world::{Happening, World};
use crate::failure::Failure;
use crate::params::{MS, SEC, US};
use crate::trace::Nanos;

const REQUEST_TIMEOUT: Nanos = 3 * ELECTION;

/// A write's command begins with its token, which is unique in the run.
#[derive(Default)]
pub(super) struct Workload {
    last_token: Token,
    /// For each read, the last entry that any replica had applied when it began.
    reads: BTreeMap<Token, Index>,
    /// The group of each write that may still be committed.
    writes: BTreeMap<Token, GroupId>,
    committed: BTreeMap<Token, GroupId>,
    /// The requests that have succeeded.
    pub served: BTreeSet<Token>,
    /// The requests left in the current burst, the longest time between them, and the group that gets most.
    burst: (u64, Nanos, GroupId),
    /// The highest group ID in use.
    last_group: u64,
    /// The last move, as group, source and destination.
    last_move: Option<(GroupId, NodeId, NodeId)>,
}

impl World {
    pub fn create_first_groups(&mut self) -> Result<(), Failure> {
        self.run_for(SEC)?;
        for _ in 0..self.params.groups {
            self.create_group();
        }
        self.run_for(SEC)
    }

    pub fn send_request(&mut self) {
        let (left, gap, hot) = self.workload.burst;
        if left == 0 {
            let (count, gap) = (
                self.rng.log_within(1..200),
                self.rng.log_within(100 * US..60 * MS),
            );
            self.workload.burst = (count, gap, self.random_group());
            let pause = self.rng.log_within(100 * MS..6 * SEC);
            return self.after(pause, Happening::Request);
        }
        self.workload.burst.0 -= 1;
        let group = if self.rng.coin() { hot } else { self.random_group() };
        if let Some(host) = self
            .random_host_of(group)
            .filter(|_| !self.oracle.is_recovering(group))
        {
            if self.rng.below(3) == 0 {
                self.read(host, group);
            } else {
                self.write(host, group);
            }
        }
        let delay = self.rng.within(0..gap);
        self.after(delay, Happening::Request);
    }

    /// A host that runs a replica of the group.
    pub fn random_host_of(&mut self, group: GroupId) -> Option<NodeId> {
        let hosts: Vec<NodeId> = self.replicas_of(group).map(|(host, _)| host).collect();
        (!hosts.is_empty()).then(|| self.rng.pick(&hosts))
    }

    pub fn random_group(&mut self) -> GroupId {
        GroupId(self.rng.within(1..self.workload.last_group + 1))
    }

    fn next_request(&mut self, host: NodeId) -> (Token, Nanos) {
        self.workload.last_token += 1;
        let deadline = self.hosts[&host].clock.local(self.now) + REQUEST_TIMEOUT;
        (self.workload.last_token, deadline)
    }

    pub fn write(&mut self, host: NodeId, group: GroupId) -> Token {
        let (token, deadline) = self.next_request(host);
        self.trace(host, format_args!("g{group} write {token}"));
        self.workload.writes.insert(token, group);
        let mut command = token.to_le_bytes().to_vec();
        command.resize(self.rng.log_within(8..500) as usize, 0xa5);
        let command = command.into();
        self.post(
            host,
            group,
            Input::Event(Event::Propose {
                token,
                command,
                deadline,
            }),
        );
        token
    }

    pub fn read(&mut self, host: NodeId, group: GroupId) -> Token {
        let (token, read) = self.new_read(host, group);
        self.trace(host, format_args!("g{group} read {token}"));
        self.post(host, group, read);
        token
    }

    /// The only reads of group 0 are those by which hosts catch up.
    pub fn catch_up_read(&mut self, host: NodeId) -> Input {
        self.new_read(host, GroupId::ZERO).1
    }

    fn new_read(&mut self, host: NodeId, group: GroupId) -> (Token, Input) {
        let ((token, deadline), forward) = (self.next_request(host), true);
        self.workload.reads.insert(token, self.oracle.last_applied(group));
        (
            token,
            Input::Event(Event::Read {
                token,
                forward,
                deadline,
            }),
        )
    }

    pub fn serve_read(&mut self, host: NodeId, replica: &mut Replica, token: Token) -> Result<(), Failure> {
        let needed = self.workload.reads.remove(&token).expect("a read is served once");
        let (id, applied) = (replica.id, replica.machine.state.applied.index);
        if applied < needed && !self.oracle.is_recovering(replica.group) {
            let what =
                format!("stale read {token}: replica {id} is at {applied}, and {needed} was applied before");
            return violation(replica.group, what);
        }
        self.count("reads");
        self.workload.served.insert(token);
        if replica.group == GroupId::ZERO {
            (self.process(host).has_caught_up, replica.has_changed_catalog) = (true, true);
        }
        Ok(())
    }

    /// The first replica has applied a write.
    pub fn write_committed(&mut self, group: GroupId, command: &Bytes) -> Result<(), Failure> {
        let token = token_of(command);
        if self.workload.writes.remove(&token) != Some(group) {
            return violation(
                group,
                format!("write {token} was refused, is repeated, or is another group's"),
            );
        }
        self.workload.committed.insert(token, group);
        Ok(())
    }

    pub fn write_acknowledged(&mut self, token: Token, command: &[u8]) -> Result<(), Failure> {
        if token_of(command) != token {
            return Err(Failure::Correctness(format!(
                "write {token} gets the result of another"
            )));
        }
        self.count("writes");
        self.workload.served.insert(token);
        Ok(())
    }

    pub fn write_failed(&mut self, token: Token, refusal: Refusal) -> Result<(), Failure> {
        if let Refusal::NotDone(_) = refusal {
            self.workload.writes.remove(&token);
            if let Some(group) = self.workload.committed.get(&token) {
                return violation(
                    *group,
                    format!("write {token} is committed, and reported as not executed"),
                );
            }
        }
        Ok(())
    }

    pub fn operate(&mut self) {
        match self.rng.below(21) {
            0 | 1 => self.create_group(),
            2 => {
                // The ID is or was in use.
                let (group, hosts) = (self.random_group(), self.random_hosts());
                self.submit(&Command::Create { group, hosts });
            }
            3 => {
                let group = self.random_group();
                self.submit(&Command::Remove(group));
            }
            4 | 5 => {
                let host = self.random_host();
                self.submit(&Command::Drain(host, true));
            }
            6..=8 => {
                if let Some(host) = self.oracle.catalog.drained().first().copied() {
                    self.submit(&Command::Drain(host, false));
                }
            }
            9..=11 => {
                let (group, hosts) = (self.recent_group(), self.random_replicas());
                self.submit(&Command::Place(group, hosts));
            }
            12 | 13 => {
                let group = self.recent_group();
                self.submit(&Command::Cancel(group));
            }
            _ => self.move_replica(),
        }
        let pause = self.rng.log_within(20 * MS..4 * SEC);
        self.after(pause, Happening::Operation);
    }

    fn create_group(&mut self) {
        self.workload.last_group += 1;
        let group = GroupId(self.workload.last_group);
        let rivals = if self.rng.below(4) == 0 { 2 } else { 1 };
        for _ in 0..rivals {
            let hosts = self.random_hosts();
            self.submit(&Command::Create { group, hosts });
        }
    }

    fn recent_group(&mut self) -> GroupId {
        let last = self.workload.last_move.filter(|_| self.rng.below(3) != 0);
        last.map_or_else(|| self.random_group(), |last| last.0)
    }

    pub fn random_replicas(&mut self) -> ReplicaSet {
        let mut voters = self.random_hosts();
        let learners = voters.split_off(1 + self.rng.below(voters.len()));
        ReplicaSet::new(voters).with_learners(learners)
    }

    fn random_hosts(&mut self) -> Vec<NodeId> {
        let mut hosts = self.host_ids();
        self.rng.shuffle(&mut hosts);
        hosts.truncate(self.rng.pick(&[1, 2, 2, 3, 3, 3, 3, 3, 4, 5]));
        hosts
    }

    /// Moves a replica. Often this reverses or redirects the last move, which may not have completed.
    fn move_replica(&mut self) {
        let last = self.workload.last_move.filter(|_| self.rng.below(3) != 0);
        let group = last.map_or_else(|| self.random_group(), |last| last.0);
        let Ok(placement) = self.oracle.catalog.placement(group) else {
            return;
        };
        let sources: Vec<NodeId> = placement.hosts().collect();
        let mut free = self.host_ids();
        free.retain(|host| placement.replica_on(*host).is_none());
        if free.is_empty() {
            return;
        }
        let (mut from, mut to) = (self.rng.pick(&sources), self.rng.pick(&free));
        if let Some((_, source, destination)) = last.filter(|_| self.rng.coin()) {
            from = destination;
            to = if free.contains(&source) { source } else { to };
        }
        self.workload.last_move = Some((group, from, to));
        self.submit(&Command::Move { group, from, to });
    }

    pub fn submit(&mut self, command: &Command) {
        if let Some(host) = self.random_host_of(GroupId::ZERO) {
            self.propose_to_catalog(host, command);
        }
    }

    pub fn propose_to_catalog(&mut self, host: NodeId, command: &Command) {
        let ((token, deadline), command) = (self.next_request(host), command.encode());
        self.post(
            host,
            GroupId::ZERO,
            Input::Event(Event::Propose {
                token,
                command,
                deadline,
            }),
        );
    }

    /// The first host has applied a command, and the catalog has accepted it.
    pub fn catalog_changed(&mut self, command: &Command, catalog: &Catalog) -> Result<(), Failure> {
        let placement = command.group().and_then(|group| catalog.placement(group).ok());
        self.trace(NodeId::ZERO, format_args!("{command:?}: {placement:?}"));
        let before = &self.oracle.catalog;
        let was_moving = |group| {
            before
                .placement(group)
                .is_ok_and(|placement| placement.is_moving())
        };
        if catalog != before {
            self.count(match command {
                Command::Create { .. } => "groups created",
                Command::Move { group, .. } if was_moving(*group) => "moves begun during another",
                Command::Move { .. } => "moves begun",
                Command::Settle { .. } => "moves completed",
                Command::Remove(_) => "groups removed",
                Command::Place(..) => "replica sets changed",
                Command::Cancel(_) => "moves canceled",
                Command::Renew { .. } => "replicas renewed",
                Command::Recover { .. } => "groups recovered",
                _ => "hosts drained or undrained",
            });
        }
        self.oracle.catalog_changed(command, catalog)
    }
}

fn token_of(command: &[u8]) -> Token {
    Token::from_le_bytes(*command.first_chunk().expect("a write begins with its token"))
}
