//! Builds a store from changes in their order: from a member's [snapshot](crate::store::snapshot), or from
//! [`Contents`] that come from elsewhere.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use quorate_base::LogId;
use quorate_proto::quoratepb::AuthState;

use crate::auth::Auth;
use crate::codec::DecodeError;
use crate::options::Options;
use crate::store::chain::Place;
use crate::store::file::{File, commit_bytes, engine};
use crate::store::meta::{Flushed, Meta};
use crate::store::row::{Attached, Change, Changes, Keys, Latest, LeaseRow, Leases, Row, Version};
use crate::store::table::Table;
use crate::store::table_writer::TableWriter;
use crate::store::view::{Layers, View};
use crate::store::wire;
use crate::types::{Alarm, Event, EventKind, Lease};

/// Rows of `keys` wait over several commits until they take this much, so that more of them share a page.
const KEYS_BYTES: usize = 8 << 20;
/// redb writes the pages of a commit out of order. They reach the file in long runs only if the write buffer holds them all.
const MAX_COMMIT_BYTES: usize = 2 << 20;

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
    fn flushed(&self, auth: Arc<Auth>) -> Flushed {
        Flushed {
            meta: Meta {
                applied: self.applied,
                revision: self.revision,
                compacted: self.compacted,
                alarms: self.alarms.iter().copied().collect(),
                auth,
                own: [None; 2],
                dormant: None,
            },
            ..Flushed::default()
        }
    }
}

/// Writes contents into an empty store. `events` are its changes, in order. Returns the state of the store.
///
/// `auth` takes the place of [`Contents::auth`], which lacks what only an existing cluster keeps.
pub(crate) fn build(
    file: &File,
    options: &Options,
    contents: &Contents,
    auth: Arc<Auth>,
    events: &mut dyn Iterator<Item = io::Result<Event>>,
) -> io::Result<Flushed> {
    let mut builder = Builder::new(file, options)?;
    for event in events {
        builder.add_event(event?)?;
        builder.commit_if_due()?;
    }
    for lease in &contents.leases {
        let row = LeaseRow::new(lease.ttl, lease.grant);
        builder.rows.put::<Leases>(lease.id, row);
        builder.commit_if_due()?;
    }
    builder.finish(contents.flushed(auth))
}

/// Fills an empty store in the way of a series of flushes. It derives the table `keys` from the changes.
pub(crate) struct Builder<'a> {
    file: &'a File,
    options: Options,
    /// What is committed. It has no compacted revision, so every row is written.
    state: Flushed,
    /// `None` after an error.
    view: Option<View>,
    /// The uncommitted rows of `keys`, and those of the other tables.
    keys: Table,
    rows: Table,
    /// The bytes of the keys in `rows`, which a table expects to share with its own rows of `keys`.
    key_bytes: usize,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(file: &'a File, options: &Options) -> io::Result<Builder<'a>> {
        let state = Flushed::default();
        // No client waits for the log of a member whose store is being built.
        file.backend.sync_rarely();
        Ok(Builder {
            file,
            options: Options {
                recent_share: 1,
                ..options.clone()
            },
            view: Some(View::new(file, &state)?),
            state,
            keys: Table::default(),
            rows: Table::default(),
            key_bytes: 0,
        })
    }

    /// Adds a row of a snapshot.
    pub(crate) fn add_row(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        match tag {
            wire::EVENTS => {
                let (place, key, put) = wire::get_event(key, value).map_err(undecodable)?;
                self.add_change(place, key, put)?;
            }
            wire::LEASES => self.add_as_is::<Leases>(key, value)?,
            wire::ATTACHED => self.add_as_is::<Attached>(key, value)?,
            // Only the first release sends these rows. They repeat what the events say.
            _ => {}
        }
        self.commit_if_due()
    }

    fn add_as_is<R: Row>(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let key = R::get_key(key).map_err(undecodable)?;
        self.rows.put::<R>(key, R::get_value(value).map_err(undecodable)?);
        Ok(())
    }

    /// Adds a change, and derives the rows of `attached` from it too.
    fn add_event(&mut self, Event { kind, sub, kv, .. }: Event) -> io::Result<()> {
        // The row format has no encoding for such a put, so the store could not be read.
        if kind == EventKind::Put && kv.create_revision <= 0 {
            return Err(invalid(&format!(
                "the put at revision {} has no create revision",
                kv.mod_revision
            )));
        }
        // The event's key and value may be slices of a large buffer.
        let key = Bytes::copy_from_slice(&kv.key);
        let put = (kind == EventKind::Put).then(|| Version {
            create: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
            value: Bytes::copy_from_slice(&kv.value),
        });
        let lease = put.as_ref().map_or(0, |put| put.lease);
        let lease_before = self.add_change((kv.mod_revision, sub), key.clone(), put)?;
        self.rows.attach(&key, lease_before, lease);
        Ok(())
    }

    /// Returns the lease that the key had before.
    fn add_change(&mut self, place: Place, key: Bytes, put: Option<Version>) -> io::Result<i64> {
        let layers = Layers {
            active: &self.keys,
            frozen: None,
            view: self.view.as_ref().expect("a builder is not used after an error"),
        };
        let latest = layers.get::<Keys>(&key)?;
        if latest.as_ref().is_some_and(|latest| latest.at >= place) {
            return Err(invalid("its changes are out of order"));
        }
        let lease_before = latest.as_ref().map_or(0, |latest| latest.lease);
        let (chain, links) = Latest::follow(latest, place);
        self.key_bytes += key.len();
        self.keys
            .put::<Keys>(key.clone(), Latest::of(place, put.as_ref(), chain));
        self.rows.put::<Changes>(place, Change { key, put, links });
        Ok(lease_before)
    }

    fn commit_if_due(&mut self) -> io::Result<()> {
        if self.rows.bytes() + self.key_bytes >= commit_bytes(&self.options).min(MAX_COMMIT_BYTES) {
            self.commit(false)?;
        }
        Ok(())
    }

    fn commit(&mut self, is_last: bool) -> io::Result<()> {
        // An open view would keep redb from reusing the pages that this transaction replaces.
        self.view = None;
        // A crash discards the file, so the commit need not prepare for one.
        let txn = self.file.db.begin_write().map_err(engine)?;
        let mut writer = TableWriter {
            txn: &txn,
            copy: None,
            options: &self.options,
            horizons: self.state.meta.horizons(),
            state: &mut self.state,
            inserted: &AtomicU64::new(0),
            left_out: 0,
        };
        writer.write_all_but_keys(&std::mem::take(&mut self.rows))?;
        self.key_bytes = 0;
        if is_last {
            writer.write_keys_at_once(&self.keys.keys)?;
        } else if self.keys.bytes() >= KEYS_BYTES {
            writer.write_keys(&std::mem::take(&mut self.keys).keys)?;
        }
        txn.commit().map_err(engine)?;
        self.file.ensure_written(None)?;
        self.view = Some(View::new(self.file, &self.state)?);
        Ok(())
    }

    /// Writes the remaining rows. Returns `state` with the size and the format of the new store.
    pub(crate) fn finish(mut self, state: Flushed) -> io::Result<Flushed> {
        self.commit(true)?;
        Ok(Flushed {
            stored: self.state.stored,
            extended: self.state.extended,
            ..state
        })
    }
}

pub(crate) fn undecodable(error: DecodeError) -> io::Error {
    invalid(&error.to_string())
}

pub(crate) fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {text}"))
}
