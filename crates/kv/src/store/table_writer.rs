//! Writes the rows of a memory table in a transaction, for a flush or for a store that is being built.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{ReadableTableMetadata, WriteTransaction};

use crate::codec::put_bytes;
use crate::keyspace::Horizons;
use crate::options::Options;
use crate::store::chain::{Links, Place};
use crate::store::file::engine;
use crate::store::meta::Flushed;
use crate::store::pieces::{self, Pieces};
use crate::store::recent::{self, Parts, Step};
use crate::store::rewrite::CopyTxn;
use crate::store::row::{Attached, Changes, Keys, Layer, Leases, Row, Summary};
use crate::store::table::Table;
use crate::store::view::{Layers, View};
use crate::store::writer::{BATCH_BYTES, Writer};

/// Rows of `keys` are handed to redb this many at a time.
const DUE_ROWS: usize = 4096;

/// The rows of a bulk delete are derived in portions of this size, or of that of a flush if it is smaller.
const PORTION_BYTES: usize = 2 << 20;

/// See the module.
pub(super) struct TableWriter<'a> {
    pub txn: &'a WriteTransaction,
    pub copy: Option<&'a CopyTxn<'a>>,
    pub options: &'a Options,
    /// The state on disk, which this keeps up to date.
    pub state: &'a mut Flushed,
    /// What is compacted in the state of the table.
    pub horizons: Horizons,
    /// Counts the bytes of `changes` as they are handed to redb.
    pub inserted: &'a AtomicU64,
    /// How many changes were not written because a compaction had made them garbage.
    pub left_out: u64,
}

impl TableWriter<'_> {
    /// Writes a table whose rows override those of `view`, with its bulk deletes. It asks `may_continue` before each
    /// portion of those, and with `in_portions` also of the other rows. Returns whether it has written everything.
    pub fn write_table(
        &mut self,
        table: &Table,
        view: &View,
        in_portions: bool,
        may_continue: impl Fn() -> io::Result<bool>,
    ) -> io::Result<bool> {
        for active in Vec::from_iter(table.stack()).into_iter().rev() {
            let frozen = None;
            if let Some((deleted, _)) = (Layers { active, frozen, view }).after_bulk_delete() {
                let bulk = deleted.bulk;
                // Adding to the rows that wait copies them all. Writing them out may cost a page for each. The first
                // is cheaper for few portions, and the second for many.
                let is_direct = bulk.row_bytes / 4 >= self.state.recent.memory().1 as u64;
                for portion in deleted.portions(PORTION_BYTES.min(self.options.flush_bytes)) {
                    if !may_continue()? {
                        return Ok(false);
                    }
                    let portion = portion?;
                    self.write_all_but_keys(&portion)?;
                    if is_direct {
                        self.drain_recent()?;
                        self.write_rows::<Keys>(&portion)?;
                    } else {
                        self.write_keys(&portion.keys)?;
                    }
                }
            }
            if !in_portions {
                self.write_all_but_keys(active)?;
                self.write_keys(&active.keys)?;
            } else if !self.write_in_portions(active, &may_continue)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn write_in_portions(
        &mut self,
        table: &Table,
        may_continue: &dyn Fn() -> io::Result<bool>,
    ) -> io::Result<bool> {
        self.write_rows::<Leases>(table)?;
        Ok(self.write_changes(&table.changes, may_continue)?
            && self.write_portions::<Attached>(table, may_continue, |writer, rows| {
                writer.write_rows::<Attached>(rows)
            })?
            && self
                .write_portions::<Keys>(table, may_continue, |writer, rows| writer.write_keys(&rows.keys))?)
    }

    fn write_portions<R: Row>(
        &mut self,
        table: &Table,
        may_continue: &dyn Fn() -> io::Result<bool>,
        write: impl Fn(&mut Self, &Table) -> io::Result<()>,
    ) -> io::Result<bool> {
        let (mut rows, mut portion) = (R::layer(table).iter().peekable(), Table::default());
        while let Some((key, value)) = rows.next() {
            match value {
                Some(value) => portion.put::<R>(key.clone(), value.clone()),
                None => portion.delete::<R>(key.clone()),
            }
            if portion.bytes() > PORTION_BYTES.min(self.options.flush_bytes) || rows.peek().is_none() {
                if !may_continue()? {
                    return Ok(false);
                }
                write(self, &std::mem::take(&mut portion))?;
            }
        }
        Ok(true)
    }

    pub fn write_all_but_keys(&mut self, table: &Table) -> io::Result<()> {
        self.write_changes(&table.changes, &|| Ok(true))?;
        self.write_rows::<Leases>(table)?;
        self.write_rows::<Attached>(table)
    }

    fn write_rows<R: Row>(&mut self, table: &Table) -> io::Result<()> {
        let mut writer = Writer::with_copy::<R>(self.txn, self.copy)?;
        writer.change::<R>(R::layer(table).iter().map(|(key, value)| (key, value.as_ref())))?;
        self.state.stored += writer.gained;
        Ok(())
    }

    /// Writes rows of `keys`, or keeps them for later: see [`recent`].
    pub fn write_keys(&mut self, new: &Layer<Keys>) -> io::Result<()> {
        if new.is_empty() {
            return Ok(());
        }
        let options = self.options;
        let rows = Writer::open::<Keys>(self.txn)?.table.len().map_err(engine)? as usize;
        let max_rows = (rows / options.recent_share).max(options.recent_from.saturating_mul(2));
        let worthwhile = rows >= options.recent_from && max_rows >= new.len();
        if self.state.recent.is_empty() && !worthwhile {
            return self.write_keys_at_once(new);
        }
        // When it is not worthwhile any more, the rows that wait go to the table too.
        let max_rows = if worthwhile { max_rows } else { 0 };
        self.write_step(self.state.recent.add(new, max_rows, options.recent_bytes))
    }

    /// Writes the rows that wait to the table `keys`. They would override any that are written there directly.
    fn drain_recent(&mut self) -> io::Result<()> {
        if self.state.recent.is_empty() {
            return Ok(());
        }
        self.write_step(self.state.recent.drain())
    }

    /// Writes rows of `keys`, and keeps none for later.
    pub fn write_keys_at_once(&mut self, new: &Layer<Keys>) -> io::Result<()> {
        self.drain_recent()?;
        let mut keys = Writer::with_copy::<Keys>(self.txn, self.copy)?;
        keys.merge_sorted(&Vec::from_iter(recent::Rows(&recent::encode(new))))?;
        self.state.stored += keys.gained;
        Ok(())
    }

    fn write_step(&mut self, step: Step) -> io::Result<()> {
        let mut keys = Writer::with_copy::<Keys>(self.txn, self.copy)?;
        let horizons = self.state.meta.horizons();
        let mut due = Vec::new();
        for (key, value) in step.due() {
            // Compaction may have passed a deletion before its row reached the table. Then the row is not needed.
            let row = Summary::decode(value).map_err(io::Error::other)?;
            if row.version == 0 && self.state.has_begun_to_compact(horizons.owner(key), row.at.0) {
                keys.set_raw(key, None)?;
            } else {
                // The sweep may have wrapped around.
                if due.len() == DUE_ROWS || due.last().is_some_and(|(last, _)| *last > key) {
                    keys.merge_sorted(&due)?;
                    due.clear();
                }
                due.push((key, value));
            }
        }
        keys.merge_sorted(&due)?;
        let mut parts = Writer::with_copy::<Parts>(self.txn, self.copy)?;
        for (number, part) in &step.added {
            parts.set_raw(&number.to_be_bytes(), Some(part))?;
        }
        for number in &step.removed {
            parts.set_raw(&number.to_be_bytes(), None)?;
        }
        self.state.stored += keys.gained + parts.gained;
        self.state.extended |= !step.added.is_empty();
        self.state.recent = step.after;
        Ok(())
    }

    /// Writes the changes, except those that a compaction has made garbage already. On a full disk they might
    /// find no room, and then neither would the deletions after them. The change that superseded such a change
    /// links to the last one on disk, so that physical compaction removes it.
    fn write_changes(
        &mut self,
        changes: &Layer<Changes>,
        may_continue: &dyn Fn() -> io::Result<bool>,
    ) -> io::Result<bool> {
        let horizons = self.horizons;
        let before = |place: &Place| changes.get(place)?.as_ref()?.links.before;
        let superseded = changes
            .range(..(horizons.newest() + 1, 0))
            .filter_map(|(place, change)| {
                let change = change.as_ref()?;
                let compacted = horizons.of_key(&change.key);
                change
                    .links
                    .before
                    .filter(|before| place.0 <= compacted && before.0 < compacted)
            });
        let garbage: BTreeSet<Place> = superseded.filter(|place| changes.contains_key(place)).collect();
        self.left_out += garbage.len() as u64;
        let mut writer = Writer::with_copy::<Changes>(self.txn, self.copy)?;
        let mut long = Writer::with_copy::<Pieces>(self.txn, self.copy)?;
        let (mut key, mut row) = (Vec::new(), Vec::new());
        let (mut batch, mut batch_pieces, mut batch_bytes) = (Vec::new(), Vec::new(), 0);
        let mut live = changes
            .iter()
            .filter(|(place, _)| !garbage.contains(place))
            .peekable();
        while let Some((place, change)) = live.next() {
            let mut last = before(place);
            while let Some(skipped) = last.filter(|place| garbage.contains(place)) {
                last = before(&skipped);
            }
            let change = change
                .as_ref()
                .expect("only a compaction removes rows of `changes`");
            let relinked = (change.links.before != last).then(|| Links::to(last));
            let value = change.put.as_ref().map_or(&[][..], |version| &version.value);
            let (pieces, rest) = pieces::cut(value);
            for (number, piece) in (0..).zip(&pieces) {
                key.clear();
                pieces::put_key(place, number, &mut key);
                batch_pieces.push((key.clone(), *piece));
                self.state.extended = true;
            }
            key.clear();
            row.clear();
            Changes::put_key(place, &mut key);
            change.put_with(
                &mut row,
                relinked.as_ref().unwrap_or(&change.links),
                pieces.len() as u32,
                rest,
            );
            put_bytes(&mut batch, &key);
            put_bytes(&mut batch, &row);
            batch_bytes += value.len() - rest.len() + row.len();
            if batch_bytes >= BATCH_BYTES || live.peek().is_none() {
                if !may_continue()? {
                    return Ok(false);
                }
                long.put_sorted(&batch_pieces)?;
                writer.put_batch(&mut batch)?;
                self.inserted
                    .fetch_add(std::mem::take(&mut batch_bytes) as u64, Ordering::Relaxed);
                batch_pieces.clear();
            }
        }
        self.state.stored += writer.gained + long.gained;
        Ok(true)
    }
}
