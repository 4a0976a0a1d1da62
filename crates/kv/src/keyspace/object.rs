//! [`Object`]: a node or a Consul key with its metadata, and reading it at a retained revision.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes};

use super::Keyspace;
use crate::codec::{DecodeError, Reader as Input, put_bytes, undefined};
use crate::consul::Entry;
use crate::error::Error;
use crate::ranges::interval::prefix_end;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::store::row::{Keys, Version};
use crate::zookeeper::{Mode, Node, lease_id, path, rows};

/// A page visits this many rows. Each 256 bytes of a value count as one more.
const PAGE_ROWS: usize = 4096;

/// Objects by name, in order, and the name at which the next page begins.
pub type ObjectPage = (Vec<(Bytes, Object)>, Option<Bytes>);

/// What a name stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object {
    /// A node and its data.
    Node(Node, Bytes),
    /// A Consul key. The entry's own `key` is empty.
    Key(Entry),
}

/// The numbers of an object that must never go back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters([i64; 3]);

impl Counters {
    /// The higher of each.
    pub fn max(self, other: Counters) -> Counters {
        Counters([0, 1, 2].map(|at| self.0[at].max(other.0[at])))
    }
}

impl Object {
    /// Its data or value.
    pub fn value(&self) -> &Bytes {
        match self {
            Object::Node(_, value) | Object::Key(Entry { value, .. }) => value,
        }
    }

    /// Replaces its data or value.
    pub fn set_value(&mut self, value: Bytes) {
        match self {
            Object::Node(node, data) => (node.data_length, *data) = (Some(value.len() as i32), value),
            Object::Key(entry) => entry.value = value,
        }
    }

    /// The lease of the session that owns the node or holds the key.
    pub fn lease(&self) -> Option<i64> {
        match self {
            Object::Node(
                Node {
                    mode: Mode::Ephemeral(session),
                    ..
                },
                _,
            ) => Some(lease_id(*session)),
            Object::Node(..) => None,
            Object::Key(entry) => entry.session.map(|session| session.lease()),
        }
    }

    /// Its versions and sequence number, or its lock index.
    pub fn counters(&self) -> Counters {
        Counters(match self {
            // ZooKeeper's counters wrap around to negative numbers.
            Object::Node(node, _) => {
                [node.version, node.aversion, node.sequence].map(|n| n.cast_unsigned().into())
            }
            Object::Key(entry) => [entry.lock_index.cast_signed(), 0, 0],
        })
    }

    /// Raises its counters to at least these.
    pub fn raise(&mut self, least: Counters) {
        let Counters(raised) = self.counters().max(least);
        match self {
            Object::Node(node, _) => [node.version, node.aversion, node.sequence] = raised.map(|n| n as i32),
            Object::Key(entry) => entry.lock_index = raised[0].cast_unsigned(),
        }
    }

    /// Whether restoring `earlier` over `current` would change nothing that matters.
    pub fn is_restored(current: Option<&Object>, earlier: Option<&Object>) -> bool {
        match (current, earlier) {
            (None, None) => true,
            (Some(current @ Object::Node(a, _)), Some(earlier @ Object::Node(b, _))) => {
                (a.mode, &a.acl, a.data_length, current.value()) == (b.mode, &b.acl, b.data_length, earlier.value())
                    // A parent that was created again would reuse the names of its restored children.
                    && a.sequence.cast_unsigned() >= b.sequence.cast_unsigned()
            }
            (Some(Object::Key(a)), Some(Object::Key(b))) => {
                (a.flags, a.session, &a.value) == (b.flags, b.session, &b.value)
            }
            _ => false,
        }
    }

    /// The number of its keyspace, a node's stat row with its length, and the row with the value.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.value().len() + 64);
        match self {
            Object::Node(node, data) => {
                out.put_u8(Keyspace::ZooKeeper as u8);
                put_bytes(&mut out, &node.encode());
                out.put_slice(data);
            }
            Object::Key(entry) => {
                out.put_u8(Keyspace::Consul as u8);
                out.put_slice(&entry.encode());
            }
        }
        out.into()
    }

    /// Decodes an object of this keyspace. Garbage is an error and never a panic.
    pub fn decode(keyspace: Keyspace, bytes: Bytes) -> Result<Object, DecodeError> {
        let mut input = Input(bytes);
        match (input.byte("keyspace")?, keyspace) {
            (0, Keyspace::ZooKeeper) => {
                let node = Node::decode(input.bytes("node")?)?;
                if usize::try_from(node.data_length.unwrap_or(0)) != Ok(input.0.len()) {
                    return Err(DecodeError::Short("a node's data"));
                }
                Ok(Object::Node(node, input.0))
            }
            (1, Keyspace::Consul) => Object::of_row(
                keyspace,
                Version {
                    create: 0,
                    modified: 0,
                    version: 0,
                    lease: 0,
                    value: input.0,
                },
            ),
            (other, _) => undefined("keyspace", other),
        }
    }

    /// Decodes the row with an object's metadata. A node has no data yet.
    fn of_row(keyspace: Keyspace, row: Version) -> Result<Object, DecodeError> {
        Ok(match keyspace {
            Keyspace::ZooKeeper => Object::Node(Node::decode(row.value)?, Bytes::new()),
            Keyspace::Consul => {
                Object::Key(Entry::decode(Bytes::new(), row).ok_or(DecodeError::Short("a key's header"))?)
            }
        })
    }
}

impl Keyspace {
    /// Whether an object can have this name.
    pub fn allows(self, name: &[u8]) -> bool {
        match self {
            Keyspace::ZooKeeper => path::is_valid(name),
            Keyspace::Consul => !name.is_empty(),
        }
    }

    fn metadata_row(self, name: &[u8]) -> Bytes {
        match self {
            Keyspace::ZooKeeper => rows::stat_key(name),
            Keyspace::Consul => self.row(name),
        }
    }
}

fn undecodable(error: DecodeError) -> Error {
    Error::Storage(format!("cannot decode a node or a Consul key: {error}"))
}

impl Reader<'_> {
    /// The revision of the last change of a row up to `revision`, and what it put.
    fn row_at(&self, row: &Bytes, revision: i64) -> Result<Option<(i64, Option<Version>)>, Error> {
        let latest = self.layers.get::<Keys>(row)?.filter(|_| self.hides_reserved);
        let change = self.last_change(latest.map(|latest| latest.at), (revision, u32::MAX))?;
        Ok(change.map(|(at, change)| (at.0, change.put)))
    }

    pub(super) fn object(
        &self,
        keyspace: Keyspace,
        name: &[u8],
        revision: i64,
    ) -> Result<Option<Object>, Error> {
        if !keyspace.allows(name) {
            return Ok(None);
        }
        let Some((_, Some(row))) = self.row_at(&keyspace.metadata_row(name), revision)? else {
            return Ok(None);
        };
        let mut object = Object::of_row(keyspace, row).map_err(undecodable)?;
        if let Object::Node(
            Node {
                data_length: Some(1..),
                ..
            },
            data,
        ) = &mut object
        {
            let row = self.at(&keyspace.row(name), revision)?;
            *data = row
                .ok_or_else(|| undecodable(DecodeError::Short("a node's data")))?
                .value;
        }
        Ok(Some(object))
    }
}

impl ReadView {
    /// An object as it was at a positive revision.
    pub fn object(&self, keyspace: Keyspace, name: &[u8], revision: i64) -> Result<Option<Object>, Error> {
        self.reader().check_range(keyspace.prefix(), b"", revision)?;
        self.reader().object(keyspace, name, revision)
    }

    /// The next objects with a prefix as they were at a positive revision, from the name `start` on. This reads about
    /// 1 MiB, so there may be more even if it returns none.
    pub fn objects(
        &self,
        keyspace: Keyspace,
        prefix: &[u8],
        start: &[u8],
        revision: i64,
    ) -> Result<ObjectPage, Error> {
        let (reader, skipped) = (self.reader(), keyspace.value_prefix().len());
        reader.check_range(keyspace.prefix(), b"", revision)?;
        let (start, end) = (keyspace.row(start.max(prefix)), prefix_end(&keyspace.row(prefix)));
        let mut objects = Vec::new();
        let next = reader.walk_rows(&start, Some(&end), &mut { PAGE_ROWS }, |row, _, budget| {
            if let Some(object) = reader.object(keyspace, &row[skipped..], revision)? {
                let acl = match &object {
                    Object::Node(node, _) => node.acl.size(),
                    Object::Key(_) => 0,
                };
                *budget = budget.saturating_sub((row.len() + acl + object.value().len()) / 256);
                objects.push((Bytes::copy_from_slice(&row[skipped..]), object));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((objects, next.map(|row| row.slice(skipped..))))
    }

    /// The highest counters with which a name was deleted after `after`, as far as the history is retained.
    pub fn deleted_counters(&self, keyspace: Keyspace, name: &[u8], after: i64) -> Result<Counters, Error> {
        let (reader, row) = (self.reader(), keyspace.metadata_row(name));
        let (mut highest, mut revision) = (Counters::default(), reader.latest);
        while revision >= after.max(self.horizons().of(keyspace))
            && let Some((at, put)) = reader.row_at(&row, revision)?
        {
            let was_deleted = revision < reader.latest;
            revision = put.as_ref().map_or(at, |put| put.create.min(at)) - 1;
            if let Some(put) = put.filter(|_| was_deleted) {
                highest = highest.max(Object::of_row(keyspace, put).map_err(undecodable)?.counters());
            }
        }
        Ok(highest)
    }
}
