//! Reads keys, sessions and delays as of one revision.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::transaction::Transaction;
use super::{
    DELAY_PREFIX, Delay, Entry, KEY_PREFIX, Op, SESSION_PREFIX, Session, SessionId, TxnResult, row_key,
};
use crate::auth::{Access, Auth, Requester};
use crate::codec::Reader as Input;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::ranges::interval::prefix_end;
use crate::reserved::Limit;
use crate::rules::kv::Kv;
use crate::rules::list::ListError;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::store::row::{Keys, Summary, Version};

/// The memory that a name in a list takes besides its bytes.
const NAME_OVERHEAD: usize = 48;
/// The same for a session.
const SESSION_OVERHEAD: usize = 256;

/// Consul's state at one revision, as one user sees it.
#[derive(Clone, Copy)]
pub struct State<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) auth: &'a Auth,
    pub(super) who: Option<&'a Requester>,
}

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// One key.
    Key(Bytes),
    /// The entries with a prefix.
    Tree(Bytes),
    /// The keys with a prefix, each cut after the first separator that follows the prefix.
    Keys {
        /// The prefix.
        prefix: Bytes,
        /// If it is empty, no key is cut.
        separator: Bytes,
    },
    /// One session.
    Session(SessionId),
    /// All sessions.
    Sessions,
}

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// It rises whenever the items change, never falls, and is never 0.
    pub index: i64,
    /// The items that the user may read, in the order of their keys or IDs.
    pub items: Items,
}

/// The items of each kind of [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Items {
    /// For a key or tree.
    Entries(Vec<Entry>),
    /// For keys.
    Keys(Vec<Bytes>),
    /// For sessions.
    Sessions(Vec<Session>),
}

impl Query {
    /// The key of the row whose changes affect the result, and whether it is a prefix of such keys instead.
    pub fn rows(&self) -> (Bytes, bool) {
        match self {
            Query::Key(key) => (row_key(KEY_PREFIX, key), false),
            Query::Tree(prefix) | Query::Keys { prefix, .. } => (row_key(KEY_PREFIX, prefix), true),
            Query::Session(id) => (id.row_key(), false),
            Query::Sessions => (Bytes::from_static(SESSION_PREFIX), true),
        }
    }
}

impl Kv {
    /// Consul's state, for this user.
    pub fn consul<'a>(&'a self, who: Option<&'a Requester>) -> State<'a> {
        let (reader, auth) = (self.reader(), &**self.auth());
        State { reader, auth, who }
    }
}

impl ReadView {
    /// Like [`Kv::consul`].
    pub fn consul<'a>(&'a self, who: Option<&'a Requester>) -> State<'a> {
        let (reader, auth) = (self.reader(), &*self.meta.auth);
        State { reader, auth, who }
    }
}

impl State<'_> {
    /// Runs a query.
    pub fn query(&self, query: &Query, limit: &mut Limit) -> Result<Found, ListError> {
        self.check_user()?;
        let (index, items) = match query {
            Query::Key(key) => {
                self.check_key(Access::Read, key)?;
                let (index, row) = self.indexed_row(&row_key(KEY_PREFIX, key))?;
                let entry = row.map(|row| entry(key.clone(), row)).transpose()?;
                limit.spend(1, entry.as_ref().map_or(0, Entry::memory))?;
                (index, Items::Entries(entry.into_iter().collect()))
            }
            Query::Tree(prefix) => {
                let (index, entries) = self.tree(prefix, limit, 0, |_| true)?;
                (index, Items::Entries(entries))
            }
            Query::Keys { prefix, separator } => {
                let (index, keys) = self.keys(prefix, separator, limit)?;
                (index, Items::Keys(keys))
            }
            Query::Session(id) => {
                let (index, row) = self.indexed_row(&id.row_key())?;
                let found = row.map(|row| session(*id, row)).transpose()?;
                (index, Items::Sessions(found.into_iter().collect()))
            }
            Query::Sessions => {
                let mut sessions = Vec::new();
                let index = self.scan(SESSION_PREFIX, b"", limit, |id, row, limit| {
                    let row = self.reader.version(row.at)?;
                    limit.spend(0, SESSION_OVERHEAD + row.value.len())?;
                    sessions.push(session(SessionId::parse(id).ok_or_else(undecodable)?, row)?);
                    Ok(())
                })?;
                (index, Items::Sessions(sessions))
            }
        };
        Ok(Found { index, items })
    }

    /// Evaluates a transaction. Its writes are discarded.
    pub fn evaluate(&self, ops: &[Op], limit: &mut Limit) -> Result<TxnResult, ListError> {
        self.check_ops(ops)?;
        Transaction::begin(*self, 0).execute_all(ops, limit)
    }

    /// The sessions that end only with their node, with its name.
    pub fn node_bound_sessions(&self) -> Result<Vec<(SessionId, String)>, ListError> {
        let mut found = Vec::new();
        self.scan(SESSION_PREFIX, b"", &mut { Limit::NONE }, |id, row, _| {
            let session = session(
                SessionId::parse(id).ok_or_else(undecodable)?,
                self.reader.version(row.at)?,
            )?;
            found.extend(
                (session.ttl.is_zero() && session.has_node_check).then_some((session.id, session.node)),
            );
            Ok(())
        })?;
        Ok(found)
    }

    /// All delays, with their keys.
    pub fn delays(&self) -> Result<Vec<(Bytes, Delay)>, ListError> {
        self.delays_from(b"", usize::MAX)
    }

    /// The delays from the key `from` on, until they take about `max_bytes`.
    pub fn delays_from(&self, from: &[u8], max_bytes: usize) -> Result<Vec<(Bytes, Delay)>, ListError> {
        let (mut delays, mut bytes) = (Vec::new(), 0);
        let bounds = (
            Bound::Included(row_key(DELAY_PREFIX, from)),
            Bound::Excluded(prefix_end(DELAY_PREFIX)),
        );
        self.reader.layers.scan_keys::<ListError>(&bounds, |key, row| {
            if bytes > max_bytes || !self.auth.has_reserved_keys() {
                return Ok(ControlFlow::Break(()));
            }
            if row.version != 0 {
                bytes += key.len() + NAME_OVERHEAD;
                let key = Bytes::copy_from_slice(&key[DELAY_PREFIX.len()..]);
                delays.push((key, delay(self.reader.version(row.at)?)?));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(delays)
    }

    pub(super) fn entry(&self, key: &Bytes) -> Result<Option<Entry>, Error> {
        let (_, row) = self.indexed_row(&row_key(KEY_PREFIX, key))?;
        row.map(|row| entry(key.clone(), row)).transpose()
    }

    pub(super) fn session(&self, id: SessionId) -> Result<Option<Session>, Error> {
        let (_, row) = self.indexed_row(&id.row_key())?;
        row.map(|row| session(id, row)).transpose()
    }

    /// Like [`session`](State::session), with the name of the user who created it; empty if there was none.
    pub(super) fn session_and_owner(&self, id: SessionId) -> Result<Option<(Session, Bytes)>, Error> {
        let (_, row) = self.indexed_row(&id.row_key())?;
        row.map(|row| session_and_owner(id, row)).transpose()
    }

    pub(super) fn delay(&self, key: &[u8]) -> Result<Option<Delay>, Error> {
        let (_, row) = self.indexed_row(&row_key(DELAY_PREFIX, key))?;
        row.map(delay).transpose()
    }

    /// The index of a prefix, and its readable entries whose keys are `wanted`. Each other one costs `skipped_bytes`.
    pub(super) fn tree(
        &self,
        prefix: &[u8],
        limit: &mut Limit,
        skipped_bytes: usize,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(i64, Vec<Entry>), ListError> {
        let mut entries = Vec::new();
        let index = self.scan(KEY_PREFIX, prefix, limit, |key, row, limit| {
            if wanted(key) && self.may_read(key) {
                let entry = entry(Bytes::copy_from_slice(key), self.reader.version(row.at)?)?;
                limit.spend(0, entry.memory())?;
                entries.push(entry);
            } else {
                limit.spend(0, skipped_bytes)?;
            }
            Ok(())
        })?;
        Ok((index, entries))
    }

    fn keys(
        &self,
        prefix: &[u8],
        separator: &[u8],
        limit: &mut Limit,
    ) -> Result<(i64, Vec<Bytes>), ListError> {
        let mut names: Vec<Bytes> = Vec::new();
        let index = self.scan(KEY_PREFIX, prefix, limit, |key, _, limit| {
            let found =
                (!separator.is_empty()).then(|| memchr::memmem::find(&key[prefix.len()..], separator));
            let name = found
                .flatten()
                .map_or(key, |at| &key[..prefix.len() + at + separator.len()]);
            if names.last().is_none_or(|last| last != name) && self.may_read(key) {
                limit.spend(0, name.len() + NAME_OVERHEAD)?;
                names.push(Bytes::copy_from_slice(name));
            }
            Ok(())
        })?;
        Ok((index, names))
    }

    /// The index of what does not exist. Compaction removes tombstones, at a different time on each member, so the
    /// compacted revision stands for all of those.
    fn least_index(&self) -> i64 {
        self.reader.horizons().of(Keyspace::Consul).max(1)
    }

    /// A row if it exists, and its index in any case. Without the reservation, such keys belong to etcd clients.
    pub(super) fn indexed_row(&self, key: &Bytes) -> Result<(i64, Option<Version>), Error> {
        let latest = self.reader.layers.get::<Keys>(key)?;
        Ok(match latest.filter(|_| self.auth.has_reserved_keys()) {
            Some(latest) if !latest.is_tombstone() => (latest.at.0, Some(self.reader.version(latest.at)?)),
            deleted => (
                deleted.map_or(0, |latest| latest.at.0).max(self.least_index()),
                None,
            ),
        })
    }

    /// Visits the existing rows of a table whose names begin with `prefix`, and returns the index of that prefix.
    pub(super) fn scan(
        &self,
        table: &[u8],
        prefix: &[u8],
        limit: &mut Limit,
        mut visit: impl FnMut(&[u8], Summary, &mut Limit) -> Result<(), ListError>,
    ) -> Result<i64, ListError> {
        if !self.auth.has_reserved_keys() {
            return Ok(self.least_index());
        }
        let (mut index, mut is_empty) = (self.reader.horizons().horizon(Keyspace::Consul).floor, true);
        let start = row_key(table, prefix);
        let end = Bound::Excluded(prefix_end(&start));
        self.reader
            .layers
            .scan_keys(&(Bound::Included(start), end), |key, row| {
                limit.spend(1, 0)?;
                index = index.max(row.at.0);
                if row.version != 0 {
                    is_empty = false;
                    visit(&key[table.len()..], row, limit)?;
                }
                Ok::<_, ListError>(ControlFlow::Continue(()))
            })?;
        if is_empty || table != KEY_PREFIX {
            return Ok(index.max(self.least_index()));
        }
        self.reader.with_marks(prefix, index, limit)
    }
}

fn entry(key: Bytes, row: Version) -> Result<Entry, Error> {
    Entry::decode(key, row).ok_or_else(undecodable)
}

fn session(id: SessionId, row: Version) -> Result<Session, Error> {
    Ok(session_and_owner(id, row)?.0)
}

fn session_and_owner(id: SessionId, row: Version) -> Result<(Session, Bytes), Error> {
    let input = &mut Input(row.value);
    let session = Session::decode(id, row.create, input).map_err(|_| undecodable())?;
    Ok((session, input.bytes("owner").map_err(|_| undecodable())?))
}

fn delay(row: Version) -> Result<Delay, Error> {
    let millis = str::from_utf8(&row.value).ok().and_then(|text| text.parse().ok());
    Ok(Delay {
        revision: row.modified,
        millis: millis.ok_or_else(undecodable)?,
    })
}

fn undecodable() -> Error {
    Error::Storage("cannot decode a row of Consul's keys or sessions".to_owned())
}
