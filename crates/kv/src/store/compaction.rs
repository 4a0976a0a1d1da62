//! Physical compaction: removes the changes that no read at an uncompacted revision needs.

use std::io;

use bytes::Bytes;
use redb::{ReadableTable, ReadableTableMetadata, WriteTransaction};

use crate::codec::Reader;
use crate::keyspace::Keyspace;
use crate::store::chain::{Links, Place};
use crate::store::file::engine;
use crate::store::meta::{Flushed, Unfinished};
use crate::store::pieces::{self, Pieces};
use crate::store::rewrite::CopyTxn;
use crate::store::row::{Change, Changes, Keys, Row};
use crate::store::writer::Writer;

/// What a change counts besides the bytes of its row.
const ROW_COST: usize = 128;

/// Compacts the next revisions of a keyspace physically; `None` is etcd's.
///
/// For each change it removes the change before it of the same key.
/// Of a deletion it also removes the change itself, and the key's row. No read at an uncompacted revision
/// needs them.
///
/// Clients may still watch the changes *of* the compacted revision, so these stay until the next compaction.
/// What they superseded is removed together with what the revision before superseded. With `all` this removes
/// it even if compaction has passed that revision, since an earlier release has left it.
///
/// A revision may have millions of changes, so this stops once those that it has read have `max_bytes`. The next call
/// continues there, but what `all` has left waits for the next compaction.
///
/// Returns how many changes it removed.
pub(super) fn compact(
    txn: &WriteTransaction,
    copy: Option<&CopyTxn<'_>>,
    after: &mut Flushed,
    keyspace: Option<Keyspace>,
    (revisions, max_bytes): (i64, usize),
    all: bool,
) -> io::Result<u64> {
    let (done, last) = (after.progress(keyspace), after.compaction_target(keyspace));
    let horizons = after.meta.horizons();
    let mut changes = Writer::with_copy::<Changes>(txn, copy)?;
    let begin = before_next(&changes, done, last)?;
    let target = last.min(begin.saturating_add(revisions)).max(done);
    let through = if target >= last { last + 1 } else { target };
    if through <= done || target == done && !all {
        return Ok(0);
    }
    let mut keys = Writer::with_copy::<Keys>(txn, copy)?;
    let mut garbage = Vec::new();
    let mut deleted = Vec::new();
    let (mut from, mut to) = (Vec::new(), Vec::new());
    // A stop inside the compacted revision is void after another compaction: that pass has kept the deletions, and
    // this one must remove them.
    let unfinished = after.unfinished[Flushed::slot(keyspace)].take();
    let resumed = unfinished.filter(|stop| stop.target == last || stop.next.0 <= stop.target);
    let first = resumed.map_or((0, 0), |stop| stop.next).max((done + 1, 0));
    let (mut bytes, mut stopped) = (0, None);
    Changes::put_key(&first.min((through + 1, 0)), &mut from);
    Changes::put_key(&(through + 1, 0), &mut to);
    for row in changes
        .table
        .range(from.as_slice()..to.as_slice())
        .map_err(engine)?
    {
        let (at, change) = row.map_err(engine)?;
        let at = Changes::get_key(at.value()).map_err(io::Error::other)?;
        if bytes > max_bytes {
            stopped = Some(at);
            break;
        }
        bytes += ROW_COST + change.value().len();
        let mut row = Reader(change.value());
        let key = row.slice("key").map_err(io::Error::other)?;
        if horizons.owner(key) != keyspace {
            continue;
        }
        let links = Links::get(&mut row).map_err(io::Error::other)?;
        garbage.extend(links.before.filter(|before| before.0 <= target));
        // The row of a deletion ends after its links.
        if row.0.is_empty() && at.0 <= target {
            garbage.push(at);
            deleted.push((Bytes::copy_from_slice(key), at));
        }
    }
    // Deletes in table order are faster. An earlier compaction may have removed a change already, and two
    // changes may name the same one.
    garbage.sort_unstable();
    garbage.dedup();
    let mut long = Writer::with_copy::<Pieces>(txn, copy)?;
    if !long.table.is_empty().map_err(engine)? {
        garbage
            .iter()
            .try_for_each(|at| remove_pieces(&changes, &mut long, at))?;
    }
    changes.change::<Changes>(garbage.iter().map(|at| (at, None)))?;
    deleted.sort_unstable();
    let mut tombstones = Vec::new();
    for (key, at) in &deleted {
        if keys.get::<Keys>(key)?.is_some_and(|latest| latest.at == *at) {
            tombstones.push(key);
        }
    }
    keys.change::<Keys>(tombstones.into_iter().map(|key| (key, None)))?;
    after.stored += keys.gained + changes.gained + long.gained;
    after.unfinished[Flushed::slot(keyspace)] = stopped.map(|next| Unfinished { next, target: last });
    // Reaching `last` would mean that the pass over the compacted revision is complete too.
    let reached = stopped.map_or(target, |next| (next.0.min(last) - 1).max(done));
    match keyspace {
        Some(keyspace) => after.swept[keyspace as usize] = reached,
        None => after.physically_compacted = reached,
    }
    Ok(changes.removed)
}

/// The revision before the first change after `from`, but at most `to`. Compaction skips the revisions up to
/// there. A store may have been restored with a revision that is far above its changes.
fn before_next(changes: &Writer<'_>, from: i64, to: i64) -> io::Result<i64> {
    let mut first = Vec::new();
    Changes::put_key(&(from + 1, 0), &mut first);
    let next = changes.table.range(first.as_slice()..).map_err(engine)?.next();
    let Some(next) = next.transpose().map_err(engine)? else {
        return Ok(to.max(from));
    };
    let (next, _) = Changes::get_key(next.0.value()).map_err(io::Error::other)?;
    Ok((next - 1).min(to).max(from))
}

/// Removes the pieces of the value that was put at `at`.
fn remove_pieces(changes: &Writer<'_>, long: &mut Writer<'_>, at: &Place) -> io::Result<()> {
    let mut key = Vec::with_capacity(16);
    Changes::put_key(at, &mut key);
    let Some(row) = changes.table.get(key.as_slice()).map_err(engine)? else {
        return Ok(());
    };
    let (_, pieces) = Change::decode(row.value()).map_err(io::Error::other)?;
    for number in 0..pieces {
        key.clear();
        pieces::put_key(at, number, &mut key);
        long.set_raw(&key, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
