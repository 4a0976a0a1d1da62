//! Lease checkpoints in the log and in the store. A checkpoint is the time that a lease had left on a leader.
//! The next leader continues from it instead of the full TTL.
//!
//! A checkpoint must not outlive the next renewal, or the lease would expire early. So a leader acknowledges
//! the renewal only after a [`Reset`](CheckpointCommand::Reset) has been applied. A checkpoint that is still on its
//! way to the log at that time is void, because it names an earlier number of resets.
//!
//! After the version and the tag, a command is a term, a count and the items, all as varints. An item is a lease's
//! ID, grant, resets and remaining seconds. A reset has term 0, and only the IDs.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::{Index, LogId, Term};

use crate::codec::{DecodeError, LEASE_CHECKPOINT, Reader, VERSION, put_int, put_varint, undefined};
use crate::command::{Applied, Response};
use crate::error::Error;
use crate::rules::kv::Kv;
use crate::store::row::{LeaseRow, Leases};

/// The feature level from which all members can apply a [`CheckpointCommand`].
pub const CHECKPOINT_LEVEL: u32 = 5;

/// The time that one lease has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The lease.
    pub id: i64,
    /// Its [`grant`](crate::Lease::grant). The checkpoint is void for another one.
    pub grant: Index,
    /// How often its checkpoint had been reset. The checkpoint is void after a further reset.
    pub resets: u64,
    /// The seconds left, rounded up.
    pub remaining: i64,
}

/// A log entry that changes checkpoints. It changes no key, and no alarm refuses it. Its response is a void
/// [`Response::LeaseRevoke`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointCommand {
    /// Stores checkpoints.
    Save {
        /// The term of the leader that took them. They are void in any other, whose leader would not reset them.
        term: Term,
        /// The checkpoints.
        leases: Vec<Checkpoint>,
    },
    /// Removes the checkpoints of leases that were renewed.
    Reset {
        /// The leases.
        ids: Vec<i64>,
    },
}

impl CheckpointCommand {
    /// Whether a log entry holds such a command.
    pub fn is_encoded_in(entry: &[u8]) -> bool {
        matches!(entry, [VERSION, LEASE_CHECKPOINT, ..])
    }

    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&[VERSION, LEASE_CHECKPOINT]);
        match self {
            CheckpointCommand::Save { term, leases } => {
                put_varint(&mut out, term.get());
                put_varint(&mut out, leases.len() as u64);
                for lease in leases {
                    put_int(&mut out, lease.id);
                    put_varint(&mut out, lease.grant.get());
                    put_varint(&mut out, lease.resets);
                    put_int(&mut out, lease.remaining);
                }
            }
            CheckpointCommand::Reset { ids } => {
                put_varint(&mut out, 0);
                put_varint(&mut out, ids.len() as u64);
                ids.iter().for_each(|id| put_int(&mut out, *id));
            }
        }
        out.freeze()
    }

    /// Decodes a log entry.
    ///
    /// # Errors
    /// If it is not such a command.
    pub fn decode(entry: &Bytes) -> Result<CheckpointCommand, DecodeError> {
        let mut input = Reader(entry.clone());
        let (_, tag) = input.header()?;
        if tag != LEASE_CHECKPOINT {
            return undefined("command tag", tag);
        }
        let term = input.varint("term")?;
        let items = 0..input.count("leases")?;
        let command = if term == 0 {
            let ids = items.map(|_| input.int("lease id")).collect::<Result<_, _>>()?;
            CheckpointCommand::Reset { ids }
        } else {
            let leases = items.map(|_| {
                Ok(Checkpoint {
                    id: input.int("lease id")?,
                    grant: Index(input.varint("grant")?),
                    resets: input.varint("resets")?,
                    remaining: input.int("remaining TTL")?,
                })
            });
            CheckpointCommand::Save {
                term: Term(term),
                leases: leases.collect::<Result<_, DecodeError>>()?,
            }
        };
        input.end()?;
        Ok(command)
    }
}

impl Kv {
    #[cold]
    pub(crate) fn apply_checkpoints(&mut self, at: LogId, entry: &Bytes) -> Result<Applied, Error> {
        match CheckpointCommand::decode(entry).map_err(|error| Error::Malformed(error.to_string()))? {
            CheckpointCommand::Save { term, leases } if term == at.term => {
                for checkpoint in leases {
                    if let Some(row) = self.store.layers().get::<Leases>(&checkpoint.id)?
                        && (row.grant, row.resets) == (checkpoint.grant, checkpoint.resets)
                        && (1..row.ttl).contains(&checkpoint.remaining)
                    {
                        let remaining = checkpoint.remaining;
                        let row = LeaseRow { remaining, ..row };
                        self.store.active_mut().put::<Leases>(checkpoint.id, row);
                    }
                }
            }
            CheckpointCommand::Save { .. } => {}
            CheckpointCommand::Reset { ids } => {
                for id in ids {
                    if let Some(mut row) = self.store.layers().get::<Leases>(&id)? {
                        (row.remaining, row.resets) = (0, row.resets.wrapping_add(1));
                        self.store.active_mut().put::<Leases>(id, row);
                    }
                }
            }
        }
        Ok(Applied {
            revision: self.meta.revision,
            response: Response::LeaseRevoke { void: true },
        })
    }

    /// Removes all checkpoints from a store for a new cluster. Clients may have renewed the leases after the
    /// point that it was restored to.
    pub(crate) fn forget_checkpoints(&mut self) -> Result<(), Error> {
        for (id, row) in StoredLeases::read(self)?.0 {
            let plain = LeaseRow::new(row.ttl, row.grant);
            if row != plain {
                self.store.active_mut().put::<Leases>(id, plain);
            }
        }
        Ok(())
    }
}

/// All leases of a store with their checkpoints, for [`take_from`](super::LeaderLeases::take_from).
#[derive(Clone, Debug)]
pub struct StoredLeases(pub(super) Vec<(i64, LeaseRow)>);

impl StoredLeases {
    /// Reads them.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(kv: &Kv) -> Result<StoredLeases, Error> {
        let layers = kv.store.layers();
        let rows = layers.range::<Leases>(&(Bound::Unbounded, Bound::Unbounded))?;
        rows.map(|row| {
            let row = row?;
            Ok((row.key, row.value()?))
        })
        .collect::<Result<_, _>>()
        .map(StoredLeases)
    }
}
