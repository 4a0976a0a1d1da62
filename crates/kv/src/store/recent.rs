//! Rows that belong to the table `keys` and are not in it yet. With many keys, hardly two rows of a flush
//! share a page of that table, and each would cost the writing of a page. So a flush adds its rows here.
//! Instead of them it writes the waiting rows of the next keys in order, many of which share a page by now.
//! The next flush goes on after them, and after the last key the sweep begins again with the first.
//!
//! Reads look here before they look at the table. A flush also appends its rows to the table `recent`, in
//! parts, so that a start finds them again. A part is removed when all of its rows have reached `keys`.
//!
//! | | of the table `recent` |
//! | --- | --- |
//! | key | the number of the part, big-endian |
//! | value | where the sweep stood before and after the flush, each as round and key; then rows of `keys` in order |
//!
//! Numbers are varints. Keys and values have their lengths before them.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use crate::codec::{DecodeError, put_bytes, put_varint};
use crate::store::row::{Definition, Keys, Layer, OnDisk, Row};

/// The table `recent`.
pub(crate) enum Parts {}

impl OnDisk for Parts {
    const TABLE: Definition = Definition::new("recent");
    const SLOT: usize = 4;
}

/// A part has about this many bytes. redb puts it into a page of 32 KiB.
const PART_BYTES: usize = 31 << 10;
/// The index has every n-th row.
const INDEXED: usize = 16;
/// A flush sweeps at most this many times the bytes that it adds, so that it does not take long when much
/// becomes due at once.
const MAX_SWEEP_FACTOR: usize = 4;
/// A flush sweeps at least the bytes that it adds divided by this, even if there is room. Otherwise parts
/// would pile up without end where the same few keys are put again and again.
const MIN_SWEEP_DIVISOR: usize = 2;
/// When the parts have more than this many times the bytes of the rows that wait, a flush sweeps as much as
/// it may. Otherwise, where each key is greater than all before, the sweep would never reach the end, and no
/// part would be removed.
const MAX_PARTS_FACTOR: usize = 3;

/// Where the sweep stands. Each round goes through all keys in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Sweep {
    round: u64,
    /// The next key.
    key: Vec<u8>,
}

impl Sweep {
    /// Whether the sweep has passed `key` on its way from here to `now`.
    fn passed(&self, key: &[u8], now: &Sweep) -> bool {
        let round = self.round + u64::from(key < self.key.as_slice());
        (round, key) < (now.round, now.key.as_slice())
    }

    /// Whether it has passed all keys.
    fn passed_all(&self, now: &Sweep) -> bool {
        (self.round + 1, &self.key) <= (now.round, &now.key)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.round);
        put_bytes(out, &self.key);
    }

    fn get(input: &mut &[u8]) -> Option<Sweep> {
        let (round, key) = (varint(input)?, bytes(input)?.to_vec());
        Some(Sweep { round, key })
    }
}

/// The rows. A clone shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent(Arc<Contents>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    rows: Indexed,
    sweep: Sweep,
    /// The parts in the table.
    parts: VecDeque<Part>,
}

/// A part in the table `recent`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    number: u64,
    /// Where the sweep stood before the flush that added it.
    before: Sweep,
    len: usize,
}

/// Encoded rows in the order of their keys.
#[derive(Debug, Default, PartialEq, Eq)]
struct Indexed {
    bytes: Vec<u8>,
    /// All keys begin with this many bytes of the first one.
    common: usize,
    /// For every [`INDEXED`]-th row, the [`head`] of its key after the common bytes, and its offset. A search
    /// reads mostly this, so that it meets few cache misses.
    index: Vec<(u64, usize)>,
}

/// What a flush has to do on disk.
pub(crate) struct Step {
    pub(crate) after: Recent,
    /// Encoded rows for the table `keys`.
    due: Vec<u8>,
    /// Parts to add to the table `recent`.
    pub(crate) added: Vec<(u64, Vec<u8>)>,
    /// Parts to remove from it.
    pub(crate) removed: Vec<u64>,
}

impl Step {
    /// Encoded rows for the table `keys`.
    pub(crate) fn due(&self) -> Rows<'_> {
        Rows(&self.due)
    }
}

impl Recent {
    /// Finds the rows again in the parts, which come in order. `last` is the last of them.
    pub(crate) fn load(
        last: &[u8],
        parts: impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>>,
    ) -> io::Result<Recent> {
        let (_, now, _) = read_part(last)?;
        let mut known = VecDeque::new();
        // The parts of one flush are in order, and make one run.
        let (mut runs, mut end) = (vec![Vec::new()], Vec::new());
        for row in parts {
            let (number, part) = row?;
            let number = <[u8; 8]>::try_from(number).map_err(|_| damaged())?;
            let (before, _, mut rows) = read_part(&part)?;
            let len = part.len();
            let mut last: Option<&[u8]> = None;
            // The rows that the sweep has passed since are in the table `keys`.
            for (key, value) in rows.by_ref().filter(|(key, _)| !before.passed(key, &now)) {
                if last.is_none() && end.as_slice() >= key {
                    merge_like(&mut runs);
                    runs.push(Vec::new());
                }
                let run = runs.last_mut().expect("there is always one");
                put_bytes(run, key);
                put_bytes(run, value);
                last = Some(key);
            }
            if !rows.0.is_empty() {
                return Err(damaged());
            }
            if let Some(last) = last {
                end = last.to_vec();
            }
            let number = u64::from_be_bytes(number);
            known.push_back(Part { number, before, len });
        }
        let rows = runs.into_iter().rev().reduce(|new, old| merge(&old, &new));
        Ok(Recent(Arc::new(Contents {
            rows: Indexed::new(rows.unwrap_or_default()),
            sweep: now,
            parts: known,
        })))
    }

    /// An address that identifies the rows, and their size in memory.
    pub(crate) fn memory(&self) -> (usize, usize) {
        (
            Arc::as_ptr(&self.0).addr(),
            self.0.rows.bytes.capacity() + size_of_val(&self.0.rows.index[..]),
        )
    }

    /// Whether there are no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.rows.bytes.is_empty()
    }

    /// The encoded row of an encoded key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let rows = &self.0.rows;
        let (found, value) = Rows(&rows.bytes[rows.before(key)..]).next()?;
        (found == key).then_some(value)
    }

    /// The rows within the bounds, which must not be reversed.
    pub(crate) fn range(&self, (lower, upper): (Bound<&[u8]>, Bound<&[u8]>)) -> Rows<'_> {
        let rows = &self.0.rows;
        let through = |key: &[u8]| rows.before(&successor(key));
        let from = match lower {
            Bound::Included(key) => rows.before(key),
            Bound::Excluded(key) => through(key),
            Bound::Unbounded => 0,
        };
        let to = match upper {
            Bound::Included(key) => through(key),
            Bound::Excluded(key) => rows.before(key),
            Bound::Unbounded => rows.bytes.len(),
        };
        Rows(&rows.bytes[from..to])
    }

    /// Makes all rows due.
    pub(crate) fn drain(&self) -> Step {
        self.all_due(self.0.rows.bytes.clone())
    }

    fn all_due(&self, due: Vec<u8>) -> Step {
        Step {
            after: Recent::default(),
            due,
            added: Vec::new(),
            removed: self.0.parts.iter().map(|part| part.number).collect(),
        }
    }

    /// Adds the rows of a flush. Afterwards there are at most `max_rows` with `max_bytes`, as far as
    /// [`MAX_SWEEP_FACTOR`] allows.
    pub(crate) fn add(&self, new: &Layer<Keys>, max_rows: usize, max_bytes: usize) -> Step {
        let Contents { rows, sweep, parts } = &*self.0;
        let new = encode(new);
        let mut all = merge(&rows.bytes, &new);

        // The sweep goes from `start` to the last row, then from the first to `start`.
        let start = rows_before(&all, &sweep.key);
        let (mut swept, mut left, mut last) = (0, Rows(&all).count(), None);
        let on_disk: usize = parts.iter().map(|part| part.len).sum();
        let too_many_parts = on_disk > MAX_PARTS_FACTOR * all.len();
        let is_due = |swept: usize, left: usize| {
            left > max_rows
                || all.len() - swept > max_bytes
                || swept < new.len() / MIN_SWEEP_DIVISOR
                || too_many_parts
        };
        while left > 0 && is_due(swept, left) && swept < MAX_SWEEP_FACTOR * new.len() {
            let rest = &all[(start + swept) % all.len()..];
            let mut rows = Rows(rest);
            last = rows.next().map(|(key, _)| key);
            swept += rest.len() - rows.0.len();
            left -= 1;
        }
        let now = match last {
            None => sweep.clone(),
            Some(last) => Sweep {
                round: sweep.round + u64::from(start + swept > all.len()),
                key: successor(last),
            },
        };
        if left == 0 {
            return self.all_due(all);
        }
        let (tail, head) = (
            (start + swept).min(all.len()),
            (start + swept).saturating_sub(all.len()),
        );
        let due = [&all[start..tail], &all[..head]].concat();
        all.drain(start..tail);
        all.drain(..head);

        let mut parts = parts.clone();
        let mut added = Vec::new();
        let next = parts.back().map_or(0, |last| last.number + 1);
        for (number, rows) in (next..).zip(cut(&new)) {
            let mut part = Vec::with_capacity(rows.len() + 64);
            sweep.put(&mut part);
            now.put(&mut part);
            part.extend_from_slice(rows);
            parts.push_back(Part {
                number,
                before: sweep.clone(),
                len: part.len(),
            });
            added.push((number, part));
        }
        let mut removed = Vec::new();
        while let Some(part) = parts.pop_front_if(|part| part.before.passed_all(&now)) {
            removed.push(part.number);
        }
        let contents = Contents {
            rows: Indexed::new(all),
            sweep: now,
            parts,
        };
        Step {
            after: Recent(Arc::new(contents)),
            due,
            added,
            removed,
        }
    }
}

impl Indexed {
    fn new(bytes: Vec<u8>) -> Indexed {
        let (mut keys, mut rows, mut n) = (Vec::new(), Rows(&bytes), 0);
        let mut last: &[u8] = &[];
        loop {
            let at = bytes.len() - rows.0.len();
            let Some((key, _)) = rows.next() else { break };
            if n % INDEXED == 0 {
                keys.push((key, at));
            }
            (last, n) = (key, n + 1);
        }
        let first = keys.first().map_or(last, |(key, _)| *key);
        let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let index = keys.iter().map(|(key, at)| (head(key, common), *at)).collect();
        Indexed { bytes, common, index }
    }

    /// The length of the rows before `key`.
    fn before(&self, key: &[u8]) -> usize {
        let Some((first, _)) = Rows(&self.bytes).next() else {
            return 0;
        };
        match key[..key.len().min(self.common)].cmp(&first[..self.common]) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.bytes.len(),
            Ordering::Equal => {}
        }
        let sought = head(key, self.common);
        // Keys with the same head are told apart by all of their bytes.
        let is_before = |(head, at): &(u64, usize)| match head.cmp(&sought) {
            Ordering::Equal => Rows(&self.bytes[*at..])
                .next()
                .is_some_and(|(found, _)| found < key),
            order => order.is_lt(),
        };
        let start = match self.index.partition_point(is_before) {
            0 => 0,
            after => self.index[after - 1].1,
        };
        start + rows_before(&self.bytes[start..], key)
    }
}

/// The eight bytes of a key after its first `skip`, as a number that sorts like them. Missing ones count as
/// zeros.
fn head(key: &[u8], skip: usize) -> u64 {
    let mut head = [0; 8];
    let rest = &key[skip.min(key.len())..];
    let len = rest.len().min(8);
    head[..len].copy_from_slice(&rest[..len]);
    u64::from_be_bytes(head)
}

/// The next key in order that there can be.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Encoded rows: keys and values.
#[derive(Clone, Default)]
pub(crate) struct Rows<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Rows<'a> {
    type Item = (&'a [u8], &'a [u8]);

    /// Ends at bytes that are not a row, and leaves them.
    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.0;
        let row = (bytes(&mut rest)?, bytes(&mut rest)?);
        self.0 = rest;
        Some(row)
    }
}

pub(super) fn encode(rows: &Layer<Keys>) -> Vec<u8> {
    let (mut out, mut value) = (Vec::new(), Vec::new());
    for (key, latest) in rows.iter() {
        let latest = latest.as_ref().expect("only a compaction removes rows of `keys`");
        value.clear();
        Keys::put_value(latest, &mut value);
        put_bytes(&mut out, key);
        put_bytes(&mut out, &value);
    }
    out
}

/// The rows of both. Those of `new` replace those of `old`.
fn merge(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(old.len() + new.len());
    let (mut old, mut new) = (old, Rows(new));
    loop {
        let rest = new.0;
        let Some((key, _)) = new.next() else {
            out.extend_from_slice(old);
            return out;
        };
        let (before, after) = old.split_at(rows_before(old, key));
        out.extend_from_slice(before);
        out.extend_from_slice(&rest[..rest.len() - new.0.len()]);
        let mut after = Rows(after);
        old = after.0;
        if after.next().is_some_and(|(old, _)| old == key) {
            old = after.0;
        }
    }
}

/// Merges the last runs while they are of about the same length, so that each row is copied few times.
fn merge_like(runs: &mut Vec<Vec<u8>>) {
    while let [.., old, new] = runs.as_slice()
        && old.len() <= 2 * new.len()
    {
        let merged = merge(old, new);
        runs.truncate(runs.len() - 2);
        runs.push(merged);
    }
}

/// The length of the rows before `key`.
fn rows_before(rows: &[u8], key: &[u8]) -> usize {
    let mut rest = Rows(rows);
    loop {
        let at = rows.len() - rest.0.len();
        if rest.next().is_none_or(|(found, _)| found >= key) {
            return at;
        }
    }
}

/// Where the sweep stood before and after the flush of a part, and the part's rows.
fn read_part(part: &[u8]) -> io::Result<(Sweep, Sweep, Rows<'_>)> {
    let mut rest = part;
    let mut sweep = || Sweep::get(&mut rest).ok_or_else(damaged);
    let (before, after) = (sweep()?, sweep()?);
    Ok((before, after, Rows(rest)))
}

/// The rows of a part. `None` if it is malformed.
pub(crate) fn rows_of(part: &[u8]) -> Option<Rows<'_>> {
    read_part(part).ok().map(|(_, _, rows)| rows)
}

fn damaged() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        DecodeError::Short("a part of the table `recent`"),
    )
}

/// Cuts rows into parts of about [`PART_BYTES`].
fn cut(rows: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rows = Rows(rows);
    std::iter::from_fn(move || {
        let rest = rows.0;
        while rest.len() - rows.0.len() < PART_BYTES && rows.next().is_some() {}
        let len = rest.len() - rows.0.len();
        (len > 0).then(|| &rest[..len])
    })
}

/// Takes a byte string and its length from `input`.
fn bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(varint(input)?).ok()?;
    let (bytes, rest) = input.split_at_checked(len)?;
    *input = rest;
    Some(bytes)
}

fn varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = input.split_first()?;
        *input = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::store::chain::Chain;
    use crate::store::row::Latest;

    type Table = BTreeMap<Vec<u8>, Vec<u8>>;

    fn row(at: i64) -> Latest {
        Latest::of((at, 0), None, Chain::default())
    }

    fn in_table(rows: Rows) -> Table {
        rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    /// Keys with few bytes, so that they repeat, begin alike and begin with each other.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            vec(0u8..3, 0..4),
            vec(0u8..3, 0..12).prop_map(|rest| [b"the same ", rest.as_slice()].concat()),
        ]
    }

    proptest! {
        /// After each flush the rows of both places are those that were written, and a start finds the same.
        #[test]
        fn no_row_is_lost(flushes in vec((btree_map(key(), 1i64.., 1..40), 0usize..60, 0usize..600), 1..30)) {
            let (mut recent, mut all) = (Recent::default(), Table::new());
            let (mut keys, mut parts) = (Table::new(), BTreeMap::new());
            for (new, max_rows, max_bytes) in flushes {
                let new: Layer<Keys> = new.into_iter().map(|(key, at)| (Bytes::from(key), Some(row(at)))).collect();
                all.extend(in_table(Rows(&encode(&new))));
                let step = recent.add(&new, max_rows, max_bytes);
                keys.extend(in_table(step.due()));
                parts.extend(step.added.iter().map(|(number, part)| (number.to_be_bytes().to_vec(), part.clone())));
                for number in &step.removed {
                    prop_assert!(parts.remove(&number.to_be_bytes()[..]).is_some());
                }
                recent = step.after;
                let held = in_table(recent.range((Bound::Unbounded, Bound::Unbounded)));
                prop_assert!(held.len() <= max_rows || step.due.len() >= MAX_SWEEP_FACTOR * encode(&new).len());
                let mut both = keys.clone();
                both.extend(held);
                prop_assert_eq!(&both, &all);
                let found = match parts.values().last() {
                    Some(last) => Recent::load(last, parts.clone().into_iter().map(Ok)).unwrap(),
                    None => Recent::default(),
                };
                prop_assert_eq!(&found, &recent);
            }
        }

        #[test]
        fn rows_are_found(rows in btree_map(key(), 1i64.., 0..300), sought in vec((key(), key(), 0..3, 0..3), 20)) {
            let new: Layer<Keys> = rows.into_iter().map(|(key, at)| (Bytes::from(key), Some(row(at)))).collect();
            let step = Recent::default().add(&new, usize::MAX, usize::MAX);
            let mut all = in_table(Rows(&encode(&new)));
            all.retain(|key, _| step.due().all(|(due, _)| due != key));
            let recent = step.after;
            let bound = |kind, key: Vec<u8>| match kind {
                0 => Bound::Included(key),
                1 => Bound::Excluded(key),
                _ => Bound::Unbounded,
            };
            for (a, b, lower, upper) in sought {
                prop_assert_eq!(recent.get(&a), all.get(&a).map(Vec::as_slice));
                // Equal bounds that are both excluded are reversed.
                if a < b {
                    let bounds = (bound(lower, a), bound(upper, b));
                    let found = recent.range((bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice)));
                    let expected: Table = all.range(bounds).map(|(key, value)| (key.clone(), value.clone())).collect();
                    prop_assert_eq!(in_table(found), expected);
                }
            }
        }

        #[test]
        fn garbage_parts_are_errors_not_panics(parts in vec((vec(any::<u8>(), 8), vec(any::<u8>(), 0..60)), 0..4)) {
            let last = parts.last().map(|(_, part)| part.clone()).unwrap_or_default();
            let _ = Recent::load(&last, parts.into_iter().map(Ok));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(quorate_testkit::campaign::short_or_full(16, 256)))]

        /// Whatever the order of the keys, the parts stay in proportion to the rows that wait.
        #[test]
        fn parts_do_not_pile_up(order in 0..3, size in 1u64..60, seed in any::<u64>()) {
            let (mut recent, mut parts) = (Recent::default(), BTreeMap::new());
            let mut random = quorate_testkit::Random(seed | 1);
            let (mut most, mut waiting) = (0, 0);
            for flush in 0..600 {
                let key = |n: u64| match order {
                    0 => flush * size + n,
                    1 => u64::MAX - flush * size - n,
                    // Most are greater than all before.
                    _ if random.below(20) > 0 => flush * size + n,
                    _ => random.below(flush * size + 1),
                };
                let keys: Vec<u64> = (0..size).map(key).collect();
                let new: Layer<Keys> = keys
                    .into_iter()
                    .map(|key| (Bytes::copy_from_slice(&key.to_be_bytes()), Some(row(1))))
                    .collect();
                let step = recent.add(&new, 2000, usize::MAX);
                parts.extend(step.added.iter().map(|(number, part)| (*number, part.len())));
                parts.retain(|number, _| !step.removed.contains(number));
                recent = step.after;
                waiting = waiting.max(recent.0.rows.bytes.len());
                most = most.max(parts.values().sum::<usize>());
            }
            prop_assert!(most <= 6 * waiting + 600, "{most} bytes for {waiting} that wait");
        }
    }
}
