//! Where the replicas of one group are, and what a replica must remember of that across restarts.

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_raft::Membership;

use crate::about::About;
use crate::codec::{DecodeError, Put, Reader, length};

const LABEL_VERSION: u8 = 1;

/// One member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica {
    /// Its ID within the group.
    pub id: NodeId,
    /// The host that runs it.
    pub host: NodeId,
}

impl Replica {
    /// Its description in the group's configuration, from which the other replicas learn its host.
    pub(super) fn about(self) -> Box<[u8]> {
        let extra = Bytes::copy_from_slice(&self.host.0.to_le_bytes());
        let about = About {
            extra,
            ..About::default()
        };
        about.encode()
    }

    /// The replica with this ID and this description in its group's configuration.
    pub fn described(id: NodeId, about: &[u8]) -> Option<Replica> {
        let host = About::decode(about).ok()?.extra[..].try_into().ok()?;
        let host = NodeId(u64::from_le_bytes(host));
        Some(Replica { id, host })
    }
}

/// The catalog's entry for a group. A host has at most one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The hosts of the replicas 1, 2, … that formed the first configuration.
    pub(super) founders: Vec<NodeId>,
    /// The replicas that should be the voters, in order of preference as the leader.
    pub(super) target: Vec<Replica>,
    /// Replicas that have left `target` but may still vote. They never return to it.
    pub(super) retiring: Vec<Replica>,
    /// The next replica ID. Every move takes one, so this is also the placement's version.
    pub(super) next_id: u64,
}

impl Placement {
    pub(super) fn founded_by(founders: Vec<NodeId>) -> Placement {
        Placement {
            target: numbered(&founders).collect(),
            retiring: Vec::new(),
            next_id: founders.len() as u64 + 1,
            founders,
        }
    }

    /// The hosts that have the group, or will once a move completes, in order of preference as the leader.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().map(|replica| replica.host)
    }

    /// Whether a move has not completed yet.
    pub fn is_moving(&self) -> bool {
        !self.retiring.is_empty()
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

    pub(super) fn replicas(&self) -> impl Iterator<Item = Replica> {
        self.target.iter().chain(&self.retiring).copied()
    }

    pub(super) fn targets(&self, id: NodeId) -> bool {
        self.target.iter().any(|replica| replica.id == id)
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        put_hosts(bytes, &self.founders);
        for replicas in [&self.target, &self.retiring] {
            bytes.put_u32(length(replicas.len()));
            for replica in replicas {
                bytes.put_u64(replica.id.0);
                bytes.put_u64(replica.host.0);
            }
        }
        bytes.put_u64(self.next_id);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Placement, DecodeError> {
        let founders = read_hosts(reader)?;
        let mut replicas = || -> Result<Vec<Replica>, DecodeError> {
            let count = reader.count(16)?;
            let replica = |_| {
                let (id, host) = (NodeId(reader.u64()?), NodeId(reader.u64()?));
                Ok(Replica { id, host })
            };
            (0..count).map(replica).collect()
        };
        let (target, retiring) = (replicas()?, replicas()?);
        if target.is_empty() {
            return Err(DecodeError::Invalid("a group has no replicas"));
        }
        Ok(Placement {
            founders,
            target,
            retiring,
            next_id: reader.u64()?,
        })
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

pub(super) fn put_hosts(bytes: &mut Vec<u8>, hosts: &[NodeId]) {
    bytes.put_u32(length(hosts.len()));
    hosts.iter().for_each(|host| bytes.put_u64(host.0));
}

pub(super) fn read_hosts(reader: &mut Reader) -> Result<Vec<NodeId>, DecodeError> {
    let count = reader.count(8)?;
    (0..count).map(|_| reader.u64().map(NodeId)).collect()
}
