//! The bytes of the catalog and of its commands. `docs/internals/groups.md` has the layouts.

use bytes::Bytes;
use quorate_base::{GroupId, NodeId};

use super::{Catalog, Command};
use crate::codec::{DecodeError, Put, Reader, length};
use crate::groups::placement::{Placement, ReplicaSet, put_hosts, read_hosts};

const VERSION: u8 = 1;
/// The version of a state that only the commands of [`RESHAPE_LEVEL`](super::RESHAPE_LEVEL) can produce.
const EXTENDED: u8 = 2;

const CREATE: u8 = 1;
const MOVE: u8 = 2;
const SETTLE: u8 = 3;
const REMOVE: u8 = 4;
const DRAIN: u8 = 5;
const TICK: u8 = 6;
const PLACE: u8 = 7;
const CANCEL: u8 = 8;
const RENEW: u8 = 9;
const RECOVER: u8 = 10;
const SKIP_IDS: u8 = 11;

fn versioned(bytes: Bytes) -> Result<Reader, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.u8()? {
        VERSION => Ok(reader),
        other => Err(DecodeError::Version(other)),
    }
}

impl Command {
    /// The bytes to propose.
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let mut put = |kind, numbers: &[u64]| {
            bytes.put_u8(kind);
            numbers.iter().for_each(|number| bytes.put_u64(*number));
        };
        match self {
            Command::Create { group, hosts } => {
                put(CREATE, &[group.0]);
                put_hosts(&mut bytes, hosts);
            }
            Command::Move { group, from, to } => put(MOVE, &[group.0, from.0, to.0]),
            Command::Settle { group, version } => put(SETTLE, &[group.0, *version]),
            Command::Remove(group) => put(REMOVE, &[group.0]),
            Command::Drain(host, drained) => {
                put(DRAIN, &[host.0]);
                bytes.put_u8((*drained).into());
            }
            Command::Tick => put(TICK, &[]),
            Command::Place(group, hosts) => {
                put(PLACE, &[group.0]);
                hosts.encode(&mut bytes);
            }
            Command::Cancel(group) => put(CANCEL, &[group.0]),
            Command::Renew {
                group,
                version,
                replicas,
            } => {
                put(RENEW, &[group.0, *version]);
                put_hosts(&mut bytes, replicas);
            }
            Command::Recover {
                group,
                version,
                source,
                is_restore,
                hosts,
            } => {
                put(RECOVER, &[group.0, *version, source.0]);
                bytes.put_u8((*is_restore).into());
                hosts.encode(&mut bytes);
            }
            Command::SkipIds => put(SKIP_IDS, &[]),
        }
        bytes.into()
    }

    /// The inverse of [`encode`](Command::encode).
    pub fn decode(bytes: Bytes) -> Result<Command, DecodeError> {
        let mut reader = versioned(bytes)?;
        let command = match reader.u8()? {
            CREATE => Command::Create {
                group: GroupId(reader.u64()?),
                hosts: read_hosts(&mut reader)?,
            },
            MOVE => Command::Move {
                group: GroupId(reader.u64()?),
                from: NodeId(reader.u64()?),
                to: NodeId(reader.u64()?),
            },
            SETTLE => Command::Settle {
                group: GroupId(reader.u64()?),
                version: reader.u64()?,
            },
            REMOVE => Command::Remove(GroupId(reader.u64()?)),
            DRAIN => Command::Drain(NodeId(reader.u64()?), reader.bool()?),
            TICK => Command::Tick,
            PLACE => Command::Place(GroupId(reader.u64()?), ReplicaSet::decode(&mut reader)?),
            CANCEL => Command::Cancel(GroupId(reader.u64()?)),
            RENEW => Command::Renew {
                group: GroupId(reader.u64()?),
                version: reader.u64()?,
                replicas: read_hosts(&mut reader)?,
            },
            RECOVER => Command::Recover {
                group: GroupId(reader.u64()?),
                version: reader.u64()?,
                source: NodeId(reader.u64()?),
                is_restore: reader.bool()?,
                hosts: ReplicaSet::decode(&mut reader)?,
            },
            SKIP_IDS => Command::SkipIds,
            other => return Err(DecodeError::Tag(other, "a command of the catalog")),
        };
        reader.end()?;
        Ok(command)
    }
}

impl Catalog {
    /// The whole state, for checkpoints and snapshots.
    pub fn encode(&self) -> Vec<u8> {
        let is_extended = !self.generations.is_empty() || self.groups.values().any(Placement::is_extended);
        let mut bytes = vec![if is_extended { EXTENDED } else { VERSION }];
        bytes.put_u32(length(self.groups.len()));
        for (group, placement) in &self.groups {
            bytes.put_u64(group.0);
            placement.encode(&mut bytes, is_extended);
        }
        bytes.put_u32(length(self.removed.len()));
        self.removed.iter().for_each(|group| bytes.put_u64(group.0));
        put_hosts(&mut bytes, &self.drained.iter().copied().collect::<Vec<_>>());
        if is_extended {
            bytes.put_u32(length(self.generations.len()));
            for (group, generation) in &self.generations {
                bytes.put_u64(group.0);
                bytes.put_u64(*generation);
            }
        }
        bytes
    }

    /// The inverse of [`encode`](Catalog::encode).
    pub fn decode(bytes: Bytes) -> Result<Catalog, DecodeError> {
        let mut reader = Reader::new(bytes);
        let is_extended = match reader.u8()? {
            VERSION => false,
            EXTENDED => true,
            other => return Err(DecodeError::Version(other)),
        };
        let mut catalog = Catalog::default();
        for _ in 0..reader.count(8)? {
            catalog.put(
                GroupId(reader.u64()?),
                Placement::decode(&mut reader, is_extended)?,
            );
        }
        for _ in 0..reader.count(8)? {
            catalog.removed.insert(GroupId(reader.u64()?));
        }
        catalog.drained.extend(read_hosts(&mut reader)?);
        if is_extended {
            for _ in 0..reader.count(16)? {
                catalog.generations.insert(GroupId(reader.u64()?), reader.u64()?);
            }
        }
        reader.end()?;
        Ok(catalog)
    }
}
