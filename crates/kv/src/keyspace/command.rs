//! The commands that compact and restore a keyspace. Their bytes follow the conventions of [`crate::codec`].

use bytes::{BufMut, Bytes};

use super::{Keyspace, Object};
use crate::auth::Requester;
use crate::codec::{
    DecodeError, KEYSPACE, Reader, put_bytes, put_header, put_int, put_varint, split_tag, undefined,
};
use crate::consul::Mark;

const SEPARATE: u8 = 1;
const MARK: u8 = 2;
const COMPACT: u8 = 3;
const RESTORE: u8 = 4;

/// One log entry. Only members propose the first three.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Gives each keyspace its own [horizon](super::Horizons), unless it has one. The other commands need that.
    Separate,
    /// Updates the marks that keep Consul's indexes across a compaction.
    Mark(Vec<Mark>),
    /// Forgets the history before a revision. For Consul, the [marks](crate::ReadView::deletion_marks) come first.
    Compact(Keyspace, i64),
    /// Writes objects in one revision. It needs the `root` role, and ignores ZooKeeper's ACLs.
    Restore(Restore),
}

/// See [`Command::Restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// Where to write.
    pub keyspace: Keyspace,
    /// An object that has changed after this revision is a conflict. The revision must be retained.
    pub unchanged_since: i64,
    /// Whether one conflict prevents all writes.
    pub is_atomic: bool,
    /// Milliseconds since the Unix epoch.
    pub time: i64,
    /// Distinct names, each with its new content or `None` to delete it. A write that would change an owner is a conflict.
    pub writes: Vec<(Bytes, Option<Object>)>,
}

/// What happened to one object, or would have without another one's conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// It was created.
    Created,
    /// It was updated.
    Updated,
    /// It was deleted.
    Deleted,
    /// It had that content already.
    Unchanged,
    /// It has changed, or its parent or children prevent the write.
    Conflict,
}

impl Command {
    /// Whether a log entry holds such a command.
    pub fn is_encoded_in(entry: &[u8]) -> bool {
        matches!(split_tag(entry), Some((KEYSPACE, _)))
    }

    /// Whether a log entry holds a [`Command::Restore`].
    pub(crate) fn is_restore(entry: &[u8]) -> bool {
        matches!(split_tag(entry), Some((KEYSPACE, [RESTORE, ..])))
    }

    /// Encodes it for the log.
    pub fn encode(&self, who: Option<&Requester>) -> Bytes {
        let mut bytes = Vec::new();
        let out = &mut bytes;
        put_header(out, who);
        out.put_u8(KEYSPACE);
        match self {
            Command::Separate => out.put_u8(SEPARATE),
            Command::Mark(marks) => {
                out.put_u8(MARK);
                put_varint(out, marks.len() as u64);
                for mark in marks {
                    put_bytes(out, &mark.prefix);
                    put_int(out, mark.revision);
                    out.put_u8(mark.is_obsolete.into());
                }
            }
            Command::Compact(keyspace, revision) => {
                out.put_slice(&[COMPACT, *keyspace as u8]);
                put_int(out, *revision);
            }
            Command::Restore(restore) => {
                out.put_slice(&[RESTORE, restore.keyspace as u8, restore.is_atomic.into()]);
                put_int(out, restore.unchanged_since);
                put_int(out, restore.time);
                put_varint(out, restore.writes.len() as u64);
                for (name, object) in &restore.writes {
                    put_bytes(out, name);
                    put_bytes(out, &object.as_ref().map(Object::encode).unwrap_or_default());
                }
            }
        }
        bytes.into()
    }

    /// Decodes a log entry, with its user. Garbage is an error and never a panic.
    pub fn decode(entry: &Bytes) -> Result<(Option<Requester>, Command), DecodeError> {
        let input = &mut Reader(entry.clone());
        let (who, tag) = input.header()?;
        if tag != KEYSPACE {
            return undefined("command tag", tag);
        }
        let command = match input.byte("kind")? {
            SEPARATE => Command::Separate,
            MARK => Command::Mark(input.list(|input| {
                Ok(Mark {
                    prefix: input.bytes("prefix")?,
                    revision: input.int("revision")?,
                    is_obsolete: input.flags("flags", 1)? != 0,
                })
            })?),
            COMPACT => Command::Compact(keyspace(input)?, input.int("revision")?),
            RESTORE => Command::Restore(restore(input)?),
            other => return undefined("keyspace command", other),
        };
        input.end()?;
        Ok((who, command))
    }
}

fn keyspace(input: &mut Reader) -> Result<Keyspace, DecodeError> {
    Ok(Keyspace::ALL[usize::from(input.flags("keyspace", 1)?)])
}

fn restore(input: &mut Reader) -> Result<Restore, DecodeError> {
    let keyspace = keyspace(input)?;
    Ok(Restore {
        keyspace,
        is_atomic: input.flags("flags", 1)? != 0,
        unchanged_since: input.int("revision")?,
        time: input.int("time")?,
        writes: input.list(|input| {
            let (name, object) = (input.bytes("name")?, input.bytes("object")?);
            Ok((
                name,
                (!object.is_empty())
                    .then(|| Object::decode(keyspace, object))
                    .transpose()?,
            ))
        })?,
    })
}
