//! Where the replicas of one group are, and what a replica must remember of that across restarts.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_raft::Membership;

use super::recovery::Recovery;
use crate::about::About;
use crate::codec::{DecodeError, Put, Reader, length};

const LABEL_VERSION: u8 = 1;

/// One member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Its ID within the group.
    pub id: NodeId,
    /// The host that runs it.
    pub host: NodeId,
}

impl Replica {
    /// Its description in the group's configuration, from which the other replicas learn its host.
    pub(super) fn about(self) -> Box<[u8]> {
        self.about_with(&[])
    }

    /// The description of the source of a [`Recovery`], which ignores the replicas below `fence`.
    pub(super) fn about_fenced(self, fence: NodeId) -> Box<[u8]> {
        self.about_with(&fence.0.to_le_bytes())
    }

    /// The fence in a description, if it has one.
    pub(super) fn fence_in(about: &[u8]) -> Option<NodeId> {
        let fence = About::decode(about).ok()?.extra.get(8..)?.try_into().ok()?;
        Some(NodeId(u64::from_le_bytes(fence)))
    }

    fn about_with(self, more: &[u8]) -> Box<[u8]> {
        let extra = [&self.host.0.to_le_bytes(), more].concat().into();
        let about = About {
            extra,
            ..About::default()
        };
        about.encode()
    }

    /// The replica with this ID and this description in its group's configuration.
    pub fn described(id: NodeId, about: &[u8]) -> Option<Replica> {
        let host = *About::decode(about).ok()?.extra.first_chunk()?;
        let host = NodeId(u64::from_le_bytes(host));
        Some(Replica { id, host })
    }
}

/// The hosts of a group, by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaSet {
    /// The hosts whose replicas vote.
    pub voters: BTreeSet<NodeId>,
    /// The hosts whose replicas follow the log and serve requests, but neither vote nor lead.
    pub learners: BTreeSet<NodeId>,
}

impl ReplicaSet {
    /// These voters, and no learners.
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> ReplicaSet {
        ReplicaSet {
            voters: voters.into_iter().collect(),
            learners: BTreeSet::new(),
        }
    }

    /// Adds learners.
    #[must_use]
    pub fn with_learners(mut self, learners: impl IntoIterator<Item = NodeId>) -> ReplicaSet {
        self.learners.extend(learners);
        self
    }

    /// The voters, then the learners.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether the host has either role.
    pub fn contains(&self, host: NodeId) -> bool {
        self.voters.contains(&host) || self.learners.contains(&host)
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        for hosts in [&self.voters, &self.learners] {
            put_hosts(bytes, &Vec::from_iter(hosts.iter().copied()));
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<ReplicaSet, DecodeError> {
        Ok(ReplicaSet::new(read_hosts(reader)?).with_learners(read_hosts(reader)?))
    }
}

/// The catalog's entry for a group. A host has at most one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The hosts of the replicas 1, 2, … that formed the first configuration.
    pub(super) founders: Vec<NodeId>,
    /// The replicas that should be the voters, in order of preference as the leader.
    pub(super) target: Vec<Replica>,
    /// The replicas that should be the learners.
    pub(super) learners: Vec<Replica>,
    /// Replicas that are no longer wanted, but may still vote.
    pub(super) retiring: Vec<Replica>,
    /// The next replica ID. Every change takes at least one, so this is also the placement's version.
    pub(super) next_id: u64,
    /// The hosts before the change in progress. `None` if that consists of moves of voters, which keep format 1.
    pub(super) previous: Option<Box<ReplicaSet>>,
    /// The group's latest recovery or restore.
    pub(super) recovery: Option<Recovery>,
}

impl Placement {
    pub(super) fn founded_by(founders: Vec<NodeId>) -> Placement {
        Placement {
            target: numbered(&founders).collect(),
            learners: Vec::new(),
            retiring: Vec::new(),
            previous: None,
            recovery: None,
            next_id: founders.len() as u64 + 1,
            founders,
        }
    }

    /// The hosts that have the group, or will once a move completes, in order of preference as the leader.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().map(|replica| replica.host)
    }

    /// The hosts after the change in progress.
    pub fn wanted(&self) -> ReplicaSet {
        ReplicaSet::new(self.hosts()).with_learners(self.learners.iter().map(|replica| replica.host))
    }

    /// The hosts before the change in progress.
    pub fn settled(&self) -> ReplicaSet {
        if let Some(previous) = &self.previous {
            return ReplicaSet::clone(previous);
        }
        // Moves keep the number of voters, and new replicas have higher IDs.
        let mut voters: Vec<&Replica> = self.target.iter().chain(&self.retiring).collect();
        voters.sort_by_key(|replica| replica.id);
        let voters = voters.iter().take(self.target.len()).map(|replica| replica.host);
        ReplicaSet::new(voters).with_learners(self.wanted().learners)
    }

    /// The hosts to which `from` should send a request, best first. New replicas may not have the state yet, so they
    /// come after the others, and hosts that are down come last.
    pub fn routes(&self, from: NodeId, is_up: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let settled = self.settled();
        let mut hosts: Vec<NodeId> = self
            .replicas()
            .map(|replica| replica.host)
            .filter(|host| *host != from && !self.is_abandoned(*host))
            .collect();
        hosts.sort_by_key(|host| (!is_up(*host), !settled.contains(*host)));
        hosts
    }

    /// The group's latest recovery or restore.
    pub fn recovery(&self) -> Option<Recovery> {
        self.recovery
    }

    /// Whether a host still has a replica whose history a recovery has abandoned.
    pub fn is_abandoned(&self, host: NodeId) -> bool {
        self.recovery
            .zip(self.replica_on(host))
            .is_some_and(|(recovery, replica)| recovery.abandons(replica.id))
    }

    /// Whether a change of the replicas has not completed yet.
    pub fn is_moving(&self) -> bool {
        !self.retiring.is_empty() || self.previous.is_some()
    }

    /// The replica that `host` must run, if any.
    pub fn replica_on(&self, host: NodeId) -> Option<Replica> {
        self.replicas().find(|replica| replica.host == host)
    }

    /// The label with which `host` creates its replica.
    pub fn label_on(&self, host: NodeId) -> Option<Label> {
        let id = self.replica_on(host)?.id;
        let is_founder = id.0 <= self.founders.len() as u64;
        let founders = if is_founder {
            self.founders.clone()
        } else {
            Vec::new()
        };
        Some(Label { id, founders })
    }

    /// All replicas that hosts must run.
    pub fn replicas(&self) -> impl Iterator<Item = Replica> {
        self.listed().chain(self.retiring.iter().copied())
    }

    /// The replicas that should be members.
    pub(super) fn listed(&self) -> impl Iterator<Item = Replica> {
        self.target.iter().chain(&self.learners).copied()
    }

    pub(super) fn take_id(&mut self) -> NodeId {
        self.next_id += 1;
        NodeId(self.next_id - 1)
    }

    /// Begins a change to these hosts. A host that has a replica keeps it.
    pub(super) fn change_to(&mut self, hosts: &ReplicaSet) {
        self.previous = Some(Box::new(self.settled()));
        self.take_id();
        let mut all: Vec<Replica> = self.replicas().collect();
        for host in hosts.hosts() {
            if self.replica_on(host).is_none() {
                all.push(Replica {
                    id: self.take_id(),
                    host,
                });
            }
        }
        (self.target, all) = all
            .into_iter()
            .partition(|replica| hosts.voters.contains(&replica.host));
        (self.learners, self.retiring) = all
            .into_iter()
            .partition(|replica| hosts.learners.contains(&replica.host));
    }

    /// Whether format 1 cannot hold it.
    pub(super) fn is_extended(&self) -> bool {
        !self.learners.is_empty() || self.previous.is_some() || self.recovery.is_some()
    }

    pub(super) fn targets(&self, id: NodeId) -> bool {
        self.target.iter().any(|replica| replica.id == id)
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>, is_extended: bool) {
        put_hosts(bytes, &self.founders);
        put_replicas(bytes, &self.target);
        put_replicas(bytes, &self.retiring);
        bytes.put_u64(self.next_id);
        if is_extended {
            put_replicas(bytes, &self.learners);
            bytes.put_u8(self.previous.is_some().into());
            self.previous.iter().for_each(|previous| previous.encode(bytes));
            bytes.put_u8(self.recovery.is_some().into());
            if let Some(Recovery { source, fence }) = self.recovery {
                [source.id, source.host, fence]
                    .iter()
                    .for_each(|id| bytes.put_u64(id.0));
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader, is_extended: bool) -> Result<Placement, DecodeError> {
        let mut placement = Placement::founded_by(read_hosts(reader)?);
        (placement.target, placement.retiring) = (read_replicas(reader)?, read_replicas(reader)?);
        if placement.target.is_empty() {
            return Err(DecodeError::Invalid("a group has no replicas"));
        }
        placement.next_id = reader.u64()?;
        if is_extended {
            placement.learners = read_replicas(reader)?;
            if reader.bool()? {
                placement.previous = Some(Box::new(ReplicaSet::decode(reader)?));
            }
            if reader.bool()? {
                let (source, fence) = (read_replica(reader)?, NodeId(reader.u64()?));
                placement.recovery = Some(Recovery { source, fence });
            }
        }
        Ok(placement)
    }
}

/// What the log keeps about a replica besides its records. With it, a replica starts without the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    id: NodeId,
    /// Empty for a replica that joins an existing group.
    founders: Vec<NodeId>,
}

impl Label {
    /// The replica's ID.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The first configuration, for [`Boot::finish`](crate::Boot::finish). `None` if the replica joins.
    pub fn initial(&self) -> Option<Membership> {
        let mut initial = Membership::of(numbered(&self.founders).map(|replica| replica.id));
        let described = numbered(&self.founders).map(|replica| (replica.id, replica.about()));
        initial.about = described.collect();
        (!self.founders.is_empty()).then_some(initial)
    }

    /// The bytes for the log.
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![LABEL_VERSION];
        bytes.put_u64(self.id.0);
        put_hosts(&mut bytes, &self.founders);
        bytes.into()
    }

    /// The inverse of [`encode`](Label::encode).
    pub fn decode(bytes: Bytes) -> Result<Label, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            LABEL_VERSION => {}
            other => return Err(DecodeError::Version(other)),
        }
        let (id, founders) = (NodeId(reader.u64()?), read_hosts(&mut reader)?);
        reader.end()?;
        Ok(Label { id, founders })
    }
}

fn numbered(hosts: &[NodeId]) -> impl Iterator<Item = Replica> {
    (1..)
        .map(NodeId)
        .zip(hosts)
        .map(|(id, &host)| Replica { id, host })
}

fn put_replicas(bytes: &mut Vec<u8>, replicas: &[Replica]) {
    bytes.put_u32(length(replicas.len()));
    for replica in replicas {
        bytes.put_u64(replica.id.0);
        bytes.put_u64(replica.host.0);
    }
}

fn read_replica(reader: &mut Reader) -> Result<Replica, DecodeError> {
    let (id, host) = (NodeId(reader.u64()?), NodeId(reader.u64()?));
    Ok(Replica { id, host })
}

fn read_replicas(reader: &mut Reader) -> Result<Vec<Replica>, DecodeError> {
    (0..reader.count(16)?).map(|_| read_replica(reader)).collect()
}

pub(super) fn put_hosts(bytes: &mut Vec<u8>, hosts: &[NodeId]) {
    bytes.put_u32(length(hosts.len()));
    hosts.iter().for_each(|host| bytes.put_u64(host.0));
}

pub(super) fn read_hosts(reader: &mut Reader) -> Result<Vec<NodeId>, DecodeError> {
    let count = reader.count(8)?;
    (0..count).map(|_| reader.u64().map(NodeId)).collect()
}
