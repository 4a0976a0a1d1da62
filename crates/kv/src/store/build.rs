//! Builds a store from changes in their order: from a member's [snapshot](crate::store::snapshot), or from
//! [`Contents`] that come from elsewhere.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::LogId;
use quorate_proto::quoratepb::AuthState;
use redb::WriteTransaction;

use crate::auth::Auth;
use crate::codec::DecodeError;
use crate::store::chain::Place;
use crate::store::file::{File, begin, engine};
use crate::store::meta::{Flushed, Meta};
use crate::store::row::{Attached, Change, Changes, Keys, Latest, LeaseRow, Leases, Row, Version};
use crate::store::wire;
use crate::store::writer::Writer;
use crate::types::{Alarm, Event, EventKind, Lease};

/// Rows are committed after this many bytes.
const COMMIT_BYTES: i64 = 32 << 20;
/// They are also committed after this many distinct keys, since each is remembered until the commit.
const COMMIT_KEYS: usize = 100_000;

/// What a store holds besides its keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// The last entry applied.
    pub applied: LogId,
    /// The latest revision.
    pub revision: i64,
    /// The compacted revision; −1 for none.
    pub compacted: i64,
    /// The raised alarms.
    pub alarms: Vec<Alarm>,
    /// The leases, by id.
    pub leases: Vec<Lease>,
    /// Users and roles.
    pub auth: AuthState,
}

impl Contents {
    /// The state of a new store.
    pub(crate) fn flushed(&self) -> Flushed {
        Flushed {
            meta: Meta {
                applied: self.applied,
                revision: self.revision,
                compacted: self.compacted,
                alarms: self.alarms.iter().copied().collect(),
                auth: Arc::new(Auth::from_proto(self.auth.clone())),
                own: [None; 2],
                dormant: None,
            },
            ..Flushed::default()
        }
    }
}

/// Writes contents into an empty store. `events` are its changes, in order. Returns the state of the store.
pub(crate) fn build(
    file: &File,
    contents: &Contents,
    events: &mut dyn Iterator<Item = io::Result<Event>>,
) -> io::Result<Flushed> {
    let mut state = contents.flushed();
    // The keys that have a lease at the end.
    let mut leased = BTreeMap::new();
    let mut events = events.peekable();
    while events.peek().is_some() {
        state.stored += in_transaction(file, |rows| {
            while !rows.is_full()
                && let Some(event) = events.next()
            {
                let event = event?;
                match event.kv.lease {
                    0 => leased.remove(&event.kv.key),
                    lease => leased.insert(Bytes::copy_from_slice(&event.kv.key), lease),
                };
                rows.add_change(&event)?;
            }
            Ok(())
        })?;
    }
    state.stored += in_transaction(file, |rows| {
        for lease in &contents.leases {
            let (ttl, grant) = (lease.ttl, lease.grant);
            rows.leases
                .set::<Leases>(&lease.id, Some(&LeaseRow::new(ttl, grant)))?;
        }
        for (key, lease) in leased {
            rows.attached.set::<Attached>(&(lease, key), Some(&()))?;
        }
        Ok(())
    })?;
    Ok(state)
}

/// Writes rows in a transaction of their own. Returns the bytes gained.
fn in_transaction(
    file: &File,
    write: impl FnOnce(&mut StoreWriter<'_>) -> io::Result<()>,
) -> io::Result<i64> {
    let txn = begin(&file.db)?;
    let mut rows = StoreWriter::open(&txn)?;
    write(&mut rows)?;
    let gained = rows.finish()?;
    txn.commit().map_err(engine)?;
    file.ensure_written(None)?;
    Ok(gained)
}

/// Writes the rows of one transaction. It derives the table `keys` from the changes, collects its rows, and
/// writes them in order.
pub(crate) struct StoreWriter<'txn> {
    keys: Writer<'txn>,
    changes: Writer<'txn>,
    leases: Writer<'txn>,
    attached: Writer<'txn>,
    latest: BTreeMap<Bytes, Latest>,
    bytes: Vec<u8>,
    /// Bytes of the rows received.
    gained: i64,
}

impl<'txn> StoreWriter<'txn> {
    pub(crate) fn open(txn: &'txn WriteTransaction) -> io::Result<StoreWriter<'txn>> {
        Ok(StoreWriter {
            keys: Writer::open::<Keys>(txn)?,
            changes: Writer::open::<Changes>(txn)?,
            leases: Writer::open::<Leases>(txn)?,
            attached: Writer::open::<Attached>(txn)?,
            latest: BTreeMap::new(),
            bytes: Vec::new(),
            gained: 0,
        })
    }

    /// Whether it is time to commit.
    pub(crate) fn is_full(&self) -> bool {
        self.gained >= COMMIT_BYTES || self.latest.len() >= COMMIT_KEYS
    }

    /// Adds a received row.
    pub(crate) fn add_row(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        match tag {
            wire::EVENTS => self.add_event(key, value)?,
            wire::LEASES => put_as_is::<Leases>(&mut self.leases, key, value)?,
            wire::ATTACHED => put_as_is::<Attached>(&mut self.attached, key, value)?,
            // Only the first release sends these rows. They repeat what the events say.
            _ => return Ok(()),
        }
        self.gained += (key.len() + value.len()) as i64;
        Ok(())
    }

    fn add_event(&mut self, at: &[u8], value: &[u8]) -> io::Result<()> {
        let (place, key, put) = wire::get_event(at, value).map_err(undecodable)?;
        self.add(at, place, key, put)
    }

    fn add_change(&mut self, event: &Event) -> io::Result<()> {
        let kv = &event.kv;
        // The row format has no encoding for such a put, so the store could not be read.
        if event.kind == EventKind::Put && kv.create_revision <= 0 {
            return Err(invalid(&format!(
                "the put at revision {} has no create revision",
                kv.mod_revision
            )));
        }
        let put = (event.kind == EventKind::Put).then(|| Version {
            create: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
            value: kv.value.clone(),
        });
        let place = (kv.mod_revision, event.sub);
        let mut at = Vec::with_capacity(12);
        Changes::put_key(&place, &mut at);
        self.gained += (at.len() + kv.key.len() + kv.value.len()) as i64;
        self.add(&at, place, kv.key.clone(), put)
    }

    /// Adds a change, whose encoded place is `at`.
    fn add(&mut self, at: &[u8], place: Place, key: Bytes, put: Option<Version>) -> io::Result<()> {
        let latest = match self.latest.remove(&key) {
            None => self.keys.get::<Keys>(&key)?,
            latest => latest,
        };
        if latest.as_ref().is_some_and(|latest| latest.at >= place) {
            return Err(invalid("its changes are out of order"));
        }
        let (chain, links) = Latest::follow(latest, place);
        // The received key shares its buffer with the value, and would keep that in memory.
        let kept = Bytes::copy_from_slice(&key);
        self.latest.insert(kept, Latest::of(place, put.as_ref(), chain));
        self.bytes.clear();
        Changes::put_value(&Change { key, put, links }, &mut self.bytes);
        self.changes.put_raw(at, &self.bytes)
    }

    /// Writes the collected rows of `keys`. Returns the bytes that all tables gained.
    pub(crate) fn finish(mut self) -> io::Result<i64> {
        for (key, latest) in &self.latest {
            self.keys.set::<Keys>(key, Some(latest))?;
        }
        Ok(self.keys.gained + self.changes.gained + self.leases.gained + self.attached.gained)
    }
}

/// Writes a received row unchanged if it decodes.
fn put_as_is<R: Row>(table: &mut Writer<'_>, key: &[u8], value: &[u8]) -> io::Result<()> {
    R::get_key(key).map_err(undecodable)?;
    R::get_value(value).map_err(undecodable)?;
    table.put_raw(key, value)
}

pub(crate) fn undecodable(error: DecodeError) -> io::Error {
    invalid(&error.to_string())
}

pub(crate) fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {text}"))
}
