//! The tail of a snapshot by pages: what the sender had applied, but the copied commit lacks. It is a stream of rows
//! with the commit's horizons, the later changes, and the changed leases. A lease without a value is deleted.
//!
//! The receiver adds it to the pages like a series of flushes. It cannot receive the pages again after a crash, so it
//! repeats the tail, and skips the changes that it has.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use quorate_base::LogId;

use super::{Input, Next, Stream};
use crate::keyspace::horizons::Horizon;
use crate::options::Options;
use crate::store::build::{invalid, undecodable};
use crate::store::chain::Place;
use crate::store::file::{self, File, commit_bytes};
use crate::store::meta::{Flushed, Meta};
use crate::store::row::{Keys, Leases, Row};
use crate::store::table::Table;
use crate::store::table_writer::TableWriter;
use crate::store::view::{Layers, View};
use crate::store::wire;

/// The row of a keyspace's horizon. The index needs it to tell which of its deletions are compacted.
pub(super) const HORIZON: u8 = 6;

impl Stream {
    /// Leaves out what a commit with this state has. Nothing may have been read yet.
    pub(super) fn skip_to_tail(&mut self, commit: &Meta) {
        for (keyspace, horizon) in (0..).zip(commit.own) {
            if let Some(horizon) = horizon {
                self.output.row(HORIZON, &[keyspace], &horizon.encode());
            }
        }
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.table.stack());
        let mut leases = BTreeMap::new();
        for (id, row) in self
            .active
            .stack()
            .chain(frozen)
            .flat_map(|table| table.leases.iter())
        {
            leases.entry(id).or_insert(row);
        }
        for (id, row) in leases {
            let (mut key, mut value) = (Vec::new(), Vec::new());
            Leases::put_key(id, &mut key);
            row.iter().for_each(|row| Leases::put_value(row, &mut value));
            self.output.row(wire::LEASES, &key, &value);
        }
        self.next = Next::Tail((commit.revision + 1, 0));
    }
}

/// Adds a tail to the file with its pages. Returns the state that the file's last commit must record.
pub(super) fn receive(
    file: &File,
    options: &Options,
    at: LogId,
    source: &mut dyn Read,
) -> io::Result<Flushed> {
    let (mut input, Flushed { meta, .. }) = Input::open(source, at)?;
    let state = file.state()?;
    if state.meta.applied.index > at.index {
        return Err(invalid("its pages are newer than its state"));
    }
    let view = View::new(file, &state)?;
    let mut tail = Tail {
        file,
        options,
        state,
        view,
        rows: Table::default(),
        last: (0, 0),
    };
    while let Some(tag) = input.row()? {
        tail.add(tag, &input.key, &input.value)?;
        if tail.rows.bytes() >= commit_bytes(options) {
            tail.commit()?;
        }
    }
    if tail.rows.bytes() > 0 {
        tail.commit()?;
    }
    Ok(Flushed { meta, ..tail.state })
}

struct Tail<'a> {
    file: &'a File,
    options: &'a Options,
    /// What is committed. The replicated part stays that of the pages.
    state: Flushed,
    view: View,
    rows: Table,
    /// The place of the last change.
    last: Place,
}

impl Tail<'_> {
    fn add(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        match (tag, key) {
            (HORIZON, &[keyspace @ (0 | 1)]) => {
                let horizon = Horizon::decode(value).filter(|horizon| horizon.compacted >= -1);
                let meta = &mut self.state.meta;
                meta.own[usize::from(keyspace)] =
                    Some(horizon.ok_or_else(|| invalid("a horizon is invalid"))?);
                Arc::make_mut(&mut meta.auth).set_reserved_keys(true);
            }
            (wire::LEASES, _) => {
                let id = Leases::get_key(key).map_err(undecodable)?;
                match value {
                    [] => self.rows.delete::<Leases>(id),
                    _ => self
                        .rows
                        .put::<Leases>(id, Leases::get_value(value).map_err(undecodable)?),
                }
            }
            (wire::EVENTS, _) => {
                let (place, key, put) = wire::get_event(key, value).map_err(undecodable)?;
                if std::mem::replace(&mut self.last, place) >= place {
                    return Err(invalid("its changes are out of order"));
                }
                let layers = Layers {
                    active: &self.rows,
                    frozen: None,
                    view: &self.view,
                };
                let latest = layers.get::<Keys>(&key)?;
                if latest.as_ref().is_none_or(|latest| latest.at < place) {
                    let before = latest.as_ref().map_or(0, |latest| latest.lease);
                    self.rows
                        .attach(&key, before, put.as_ref().map_or(0, |put| put.lease));
                    self.rows.put_change(place, key, put, latest);
                }
            }
            _ => return Err(invalid(&format!("unknown record {tag}"))),
        }
        Ok(())
    }

    fn commit(&mut self) -> io::Result<()> {
        let (txn, rows) = (file::begin(&self.file.db)?, std::mem::take(&mut self.rows));
        let mut writer = TableWriter {
            txn: &txn,
            copy: None,
            options: self.options,
            horizons: self.state.meta.horizons(),
            state: &mut self.state,
            inserted: &AtomicU64::new(0),
            left_out: 0,
        };
        writer.write_all_but_keys(&rows)?;
        writer.write_keys(&rows.keys)?;
        file::commit(txn, &self.state)?;
        self.file.ensure_written(None)?;
        self.view = View::new(self.file, &self.state)?;
        Ok(())
    }
}
