//! Reads the tree as of one revision. Nothing here checks ACLs.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::rows::{self, EXPIRING_PREFIX, SESSION_PREFIX, STAT_PREFIX, Session, lease_id};
use super::{Listings, Node, path};
use crate::codec::DecodeError;
use crate::error::Error;
use crate::reserved::Limit;
use crate::rules::kv::Kv;
use crate::rules::list::ListError;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::store::row::{Attached, Keys, Latest, Summary};
use crate::store::view::ReadError;

/// The memory that a name in a list takes besides its bytes.
pub(super) const NAME_OVERHEAD: usize = 64;

/// A directory's children are cached once a listing has passed more deleted children than this.
const MANY_DELETED: usize = 32;

/// The tree at one revision.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    reader: Reader<'a>,
    listings: &'a Listings,
    /// Whether this is the state machine's own state, to which the next command will be applied.
    is_latest: bool,
    /// Without the reservation, keys that look like the tree's belong to etcd clients.
    exists: bool,
}

/// A node as it is stored, with what a write needs to replace its row.
#[derive(Default)]
pub(super) struct StatRow {
    pub key: Bytes,
    /// It may be a deletion.
    pub latest: Option<Latest>,
    pub node: Option<Node>,
}

/// The size of the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// All nodes.
    pub nodes: u64,
    /// Ephemeral nodes.
    pub ephemerals: u64,
    /// Sessions.
    pub sessions: u64,
}

impl Kv {
    /// ZooKeeper's tree. It has no nodes before the first session.
    pub fn tree(&self) -> Tree<'_> {
        Tree {
            reader: self.reader(),
            listings: &self.listings,
            is_latest: true,
            exists: self.auth().has_reserved_keys(),
        }
    }
}

impl ReadView {
    /// Like [`Kv::tree`].
    pub fn tree(&self) -> Tree<'_> {
        Tree {
            reader: self.reader(),
            listings: &self.listings,
            is_latest: false,
            exists: self.meta.auth.has_reserved_keys(),
        }
    }
}

impl Tree<'_> {
    /// The store's revision.
    pub fn zxid(&self) -> i64 {
        self.reader.latest
    }

    fn row(&self, key: &Bytes) -> Result<Option<Bytes>, ReadError> {
        let version = self.reader.layers.current(key)?.filter(|_| self.exists);
        Ok(version.map(|version| version.value))
    }

    /// The node at a path, which need not be valid.
    pub fn node(&self, path: &[u8]) -> Result<Option<Node>, Error> {
        if !path::is_valid(path) {
            return Ok(None);
        }
        let row = self.row(&rows::stat_key(path))?;
        row.map(Node::decode).transpose().map_err(undecodable)
    }

    /// `None` if the path is not valid.
    pub(super) fn stat_row(&self, path: &[u8]) -> Result<Option<StatRow>, Error> {
        if !path::is_valid(path) {
            return Ok(None);
        }
        let key = rows::stat_key(path);
        let latest = self.reader.layers.get::<Keys>(&key)?;
        let node = match latest
            .as_ref()
            .filter(|latest| self.exists && !latest.is_tombstone())
        {
            Some(latest) => Some(Node::decode(self.reader.version(latest.at)?.value).map_err(undecodable)?),
            None => None,
        };
        Ok(Some(StatRow { key, latest, node }))
    }

    /// The data of the node at this path; `None` if it is null.
    pub fn data(&self, path: &[u8], node: &Node) -> Result<Option<Bytes>, Error> {
        match node.data_length {
            None => Ok(None),
            Some(0) => Ok(Some(Bytes::new())),
            Some(_) => {
                let row = self.row(&rows::data_key(path))?;
                row.map(Some)
                    .ok_or_else(|| undecodable(DecodeError::Short("a node's data")))
            }
        }
    }

    pub(super) fn session(&self, lease: i64) -> Result<Option<Session>, Error> {
        let row = self.row(&rows::session_key(lease))?;
        row.map(|row| Session::decode(&row))
            .transpose()
            .map_err(undecodable)
    }

    /// The bytes of all paths and data. This reads the stat of every node.
    pub fn data_bytes(&self) -> Result<u64, ListError> {
        let mut bytes = 0;
        self.scan(STAT_PREFIX, &mut { Limit::NONE }, |path, row, _| {
            if row.version != 0 {
                let node = Node::decode(self.reader.version(row.at)?.value).map_err(undecodable)?;
                bytes += path.len() as u64 + node.data_length.unwrap_or(0) as u64;
            }
            Ok(true)
        })?;
        Ok(bytes)
    }

    /// The ID of each session, with the hash of its password.
    pub fn sessions(&self, limit: &mut Limit) -> Result<Vec<(i64, [u8; 32])>, ListError> {
        let mut ids = Vec::new();
        self.scan(SESSION_PREFIX, limit, |_, row, limit| {
            if row.version != 0 {
                limit.spend(0, NAME_OVERHEAD)?;
                let session = Session::decode(&self.reader.version(row.at)?.value).map_err(undecodable)?;
                ids.push((session.id, session.password_hash));
            }
            Ok(true)
        })?;
        Ok(ids)
    }

    /// Whether a session exists.
    pub fn has_session(&self, id: i64) -> Result<bool, Error> {
        Ok(self
            .session(lease_id(id))?
            .is_some_and(|session| session.id == id))
    }

    /// The names of the children of the node at this path, sorted.
    pub fn children(&self, path: &[u8], node: &Node, limit: &mut Limit) -> Result<Vec<Bytes>, ListError> {
        let count = usize::try_from(node.num_children).unwrap_or(0);
        if count == 0 {
            return Ok(Vec::new());
        }
        if let Some(names) = self.listings.get(path, node.pzxid, limit)? {
            return Ok(names);
        }
        let prefix = rows::children_prefix(path);
        let (mut names, mut deleted) = (Vec::new(), 0);
        let scanned = self.scan(&prefix, limit, |name, row, limit| {
            if row.version == 0 {
                deleted += 1;
            } else {
                limit.spend(0, name.len() + NAME_OVERHEAD)?;
                names.push(Bytes::copy_from_slice(name));
            }
            Ok(names.len() < count)
        });
        if self.is_latest && deleted > MANY_DELETED + names.len() {
            self.listings.track(path, node.pzxid);
        }
        scanned?;
        self.listings.fill(path, node.pzxid, &names);
        Ok(names)
    }

    /// The number of all nodes below a path.
    pub fn count_descendants(&self, path: &[u8], limit: &mut Limit) -> Result<u64, ListError> {
        let mut count = 0;
        for prefix in [rows::children_prefix(path), rows::grandchildren_prefix(path)] {
            self.scan(&prefix, limit, |_, row, _| {
                count += u64::from(row.version != 0);
                Ok(true)
            })?;
        }
        Ok(count)
    }

    /// The paths of a session's ephemeral nodes that begin with `prefix`.
    pub fn ephemerals(
        &self,
        session: i64,
        prefix: &[u8],
        limit: &mut Limit,
    ) -> Result<Vec<Bytes>, ListError> {
        let lease = lease_id(session);
        let bounds = (
            Bound::Included((lease, Bytes::new())),
            Bound::Excluded((lease + 1, Bytes::new())),
        );
        let mut paths = Vec::new();
        for row in self.reader.layers.range::<Attached>(&bounds)? {
            limit.spend(1, 0)?;
            if let Some(path) = rows::path_of(&row?.key.1).filter(|path| path.starts_with(prefix)) {
                limit.spend(0, path.len() + NAME_OVERHEAD)?;
                paths.push(path);
            }
        }
        Ok(paths)
    }

    /// Containers and TTL nodes that a [`Sweep`](super::Command::Sweep) at `time` would delete, until their paths
    /// have `max_bytes`. This reads all containers and TTL nodes.
    pub fn expired(&self, time: i64, max_bytes: usize) -> Result<Vec<Bytes>, ListError> {
        let (mut paths, mut bytes) = (Vec::new(), 0);
        self.scan(EXPIRING_PREFIX, &mut { Limit::NONE }, |path, row, _| {
            if row.version != 0 && self.node(path)?.is_some_and(|node| node.has_expired(time)) {
                bytes += path.len();
                paths.push(Bytes::copy_from_slice(path));
            }
            Ok(bytes < max_bytes)
        })?;
        Ok(paths)
    }

    /// Counts the nodes and sessions. This reads the keys of all of them.
    pub fn totals(&self) -> Result<Totals, ListError> {
        let (mut totals, mut limit) = (Totals::default(), Limit::NONE);
        self.scan(STAT_PREFIX, &mut limit, |_, row, _| {
            totals.nodes += u64::from(row.version != 0);
            totals.ephemerals += u64::from(row.version != 0 && row.lease != 0);
            Ok(true)
        })?;
        self.scan(SESSION_PREFIX, &mut limit, |_, row, _| {
            totals.sessions += u64::from(row.version != 0);
            Ok(true)
        })?;
        Ok(totals)
    }

    /// Visits the rest of each key with this prefix, deleted ones included, while `visit` returns true.
    fn scan(
        &self,
        prefix: &[u8],
        limit: &mut Limit,
        mut visit: impl FnMut(&[u8], Summary, &mut Limit) -> Result<bool, ListError>,
    ) -> Result<(), ListError> {
        if !self.exists {
            return Ok(());
        }
        self.reader
            .layers
            .scan_keys(&rows::with_prefix(prefix), |key, row| {
                limit.spend(1, 0)?;
                let continues = visit(&key[prefix.len()..], row, limit)?;
                Ok(if continues {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            })
    }
}

fn undecodable(error: DecodeError) -> Error {
    Error::Storage(format!("cannot decode a row of the ZooKeeper tree: {error}"))
}
