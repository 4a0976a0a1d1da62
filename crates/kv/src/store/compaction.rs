//! Physical compaction: removes the changes that no read at an uncompacted revision needs.

use std::io;

use redb::{ReadableTable, ReadableTableMetadata, WriteTransaction};

use crate::codec::Reader;
use crate::keyspace::Keyspace;
use crate::store::chain::Place;
use crate::store::file::engine;
use crate::store::meta::Flushed;
use crate::store::pieces::{self, Pieces};
use crate::store::rewrite::CopyTxn;
use crate::store::row::{Change, Changes, Keys, Row};
use crate::store::writer::Writer;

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
/// Returns how many changes it removed.
pub(super) fn compact(
    txn: &WriteTransaction,
    copy: Option<&CopyTxn<'_>>,
    after: &mut Flushed,
    keyspace: Option<Keyspace>,
    revisions: i64,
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
    Changes::put_key(&(done + 1, 0), &mut from);
    Changes::put_key(&(through + 1, 0), &mut to);
    for row in changes
        .table
        .range(from.as_slice()..to.as_slice())
        .map_err(engine)?
    {
        let (at, change) = row.map_err(engine)?;
        let key = Reader(change.value()).slice("key").map_err(io::Error::other)?;
        if horizons.owner(key) != keyspace {
            continue;
        }
        let at = Changes::get_key(at.value()).map_err(io::Error::other)?;
        let change = Changes::get_value(change.value()).map_err(io::Error::other)?;
        garbage.extend(change.links.before.filter(|before| before.0 <= target));
        if change.put.is_none() && at.0 <= target {
            garbage.push(at);
            deleted.push((change.key, at));
        }
    }
    // Deletes in table order are faster. An earlier compaction may have removed a change already, and two
    // changes may name the same one.
    garbage.sort_unstable();
    let mut long = Writer::with_copy::<Pieces>(txn, copy)?;
    let none_is_long = long.table.is_empty().map_err(engine)?;
    for at in garbage {
        if !none_is_long {
            remove_pieces(&changes, &mut long, &at)?;
        }
        changes.set::<Changes>(&at, None)?;
    }
    deleted.sort_unstable();
    for (key, at) in deleted {
        if keys.get::<Keys>(&key)?.is_some_and(|latest| latest.at == at) {
            keys.set::<Keys>(&key, None)?;
        }
    }
    after.stored += keys.gained + changes.gained + long.gained;
    match keyspace {
        Some(keyspace) => after.swept[keyspace as usize] = target,
        None => after.physically_compacted = target,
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
