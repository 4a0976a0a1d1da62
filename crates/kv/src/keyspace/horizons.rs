//! [`Horizons`]: the revision at which the history of each keyspace begins.
//!
//! The keyspaces share etcd's compacted revision until they are *separated*. From then on each has its own in a row,
//! which every snapshot and backup format carries. Separation also tells the state machine that all members have the
//! rules of feature level 5.

use std::ops::Bound;

use bytes::Bytes;

use super::Keyspace;
use crate::ranges::interval::prefix_end;
use crate::reserved;
use crate::store::view::Bounds;
use crate::types::Event;

/// The row `compacted` of a keyspace: both numbers in decimal, with a space between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Horizon {
    pub compacted: i64,
    /// Deletions up to this revision may have left no trace, so no index of Consul's lists is lower.
    pub floor: i64,
}

impl Horizon {
    pub fn key(keyspace: Keyspace) -> Bytes {
        [keyspace.prefix(), b"compacted"].concat().into()
    }

    pub fn at(revision: i64) -> Horizon {
        Horizon {
            compacted: revision,
            floor: revision,
        }
    }

    pub fn encode(self) -> Bytes {
        format!("{} {}", self.compacted, self.floor).into()
    }

    pub fn decode(row: &[u8]) -> Option<Horizon> {
        let (compacted, floor) = str::from_utf8(row).ok()?.split_once(' ')?;
        Some(Horizon {
            compacted: compacted.parse().ok()?,
            floor: floor.parse().ok()?,
        })
    }
}

/// Raises the horizon in this event, if it has one, for a source that has lost all history before `compacted`.
pub fn raise_horizon(mut event: Event, compacted: i64) -> Event {
    let kv = &mut event.kv;
    if Keyspace::of(&kv.key).is_some_and(|keyspace| kv.key == Horizon::key(keyspace))
        && Horizon::decode(&kv.value).is_some_and(|own| own.compacted < compacted)
    {
        kv.value = Horizon::at(compacted).encode();
    }
    event
}

/// The compacted revisions of all keyspaces at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Horizons {
    pub(crate) etcd: i64,
    pub(crate) has_reserved_keys: bool,
    pub(crate) own: [Option<Horizon>; 2],
}

impl Horizons {
    /// Like [`Auth::has_reserved_keys`](crate::Auth::has_reserved_keys).
    pub fn has_reserved_keys(&self) -> bool {
        self.has_reserved_keys
    }

    /// Whether each keyspace has its own.
    pub fn are_separate(&self) -> bool {
        self.own.iter().all(Option::is_some)
    }

    pub(crate) fn horizon(&self, keyspace: Keyspace) -> Horizon {
        self.own[keyspace as usize].unwrap_or(Horizon::at(self.etcd))
    }

    /// The compacted revision of a keyspace.
    pub fn of(&self, keyspace: Keyspace) -> i64 {
        self.horizon(keyspace).compacted
    }

    /// The keyspace of a row, unless the row is compacted with etcd's keys.
    #[inline]
    pub(crate) fn owner(&self, row: &[u8]) -> Option<Keyspace> {
        if !self.has_reserved_keys {
            return None;
        }
        Keyspace::of(row).filter(|keyspace| self.own[*keyspace as usize].is_some())
    }

    /// The compacted revision of a row, or of the rows with this prefix in one keyspace.
    pub fn of_key(&self, row: &[u8]) -> i64 {
        self.owner(row).map_or(self.etcd, |keyspace| self.of(keyspace))
    }

    /// The first revision at which a range can be read.
    pub fn of_range(&self, key: &[u8], range_end: &[u8]) -> i64 {
        if !reserved::contains(key, range_end) {
            return self.etcd;
        }
        let keyspace = Keyspace::of(key).filter(|keyspace| *range_end <= prefix_end(keyspace.prefix()));
        keyspace.map_or(self.newest(), |keyspace| self.of(keyspace))
    }

    fn all(&self) -> impl Iterator<Item = i64> {
        self.own.iter().flatten().map(|own| own.compacted)
    }

    pub(crate) fn newest(&self) -> i64 {
        self.all().fold(self.etcd, i64::max)
    }

    pub(crate) fn oldest(&self) -> i64 {
        self.all().fold(self.etcd, i64::min)
    }

    /// Takes what is newer in `other`.
    pub(crate) fn advance(&mut self, other: &Horizons) {
        self.etcd = self.etcd.max(other.etcd);
        self.has_reserved_keys |= other.has_reserved_keys;
        self.own = [0, 1].map(|at| self.own[at].max(other.own[at]));
    }
}

/// The rows with a reserved prefix.
pub(crate) fn rows_with(prefix: Bytes) -> Bounds<Bytes> {
    let end = prefix_end(&prefix);
    (Bound::Included(prefix), Bound::Excluded(end))
}
