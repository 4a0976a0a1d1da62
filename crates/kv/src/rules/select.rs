//! Selects the keys of a range in the order of the response, a bounded number at a time and without their
//! values.
//!
//! In key order, each call continues the scan. In any other order, each call scans the whole range and keeps
//! the first keys after those selected so far. With a small limit, or enough memory, that is a single pass.

use std::cmp::Ordering;
use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use crate::ranges::interval;
use crate::rules::list::{Entry, ListError, Work};
use crate::rules::range::{Reader, VALUE_ROWS, has_filter};
use crate::store::chain::Place;
use crate::store::row::Summary;
use crate::types::{KeyValue, RangeRequest, SortOrder, SortTarget};

/// After counting this many rows one by one, a scan leaves the rest to [`Layers::count_keys`](crate::store::view::Layers::count_keys).
const COUNTED_ROWS: usize = 128;

/// The progress of a range request.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// In key order, `key` advances with the scan.
    request: RangeRequest,
    /// The last change that the read sees.
    bound: Place,
    /// The number of keys in the range, if an earlier page has counted them.
    known_count: Option<i64>,
    /// How many more keys the limit allows.
    left: usize,
    /// The last key selected in a sorted range.
    last: Option<KeyValue>,
    /// `count` and `more` are final once this is set.
    pub(crate) is_done: bool,
    pub(crate) count: i64,
    pub(crate) more: bool,
}

/// The fields of a key's earlier version that a read needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// Only its revisions, which the next version usually has too. That saves a look-up.
    Revisions,
    All,
}

/// The fields by which a key is sorted.
#[derive(Clone, Copy)]
struct Rank<'a> {
    target: (i64, &'a [u8]),
    key: &'a [u8],
}

impl Selection {
    pub(crate) fn new(request: &RangeRequest, bound: Place, known_count: Option<i64>) -> Selection {
        Selection {
            request: request.clone(),
            bound,
            known_count,
            left: if request.count_only { 0 } else { limit(request) },
            last: None,
            is_done: interval::is_empty(&request.key, &request.range_end),
            count: 0,
            more: false,
        }
    }

    pub(crate) fn is_sorted(&self) -> bool {
        !self.request.count_only && !is_in_key_order(&self.request)
    }

    /// `List::next` fills in the version and the lease when it reads a value. A keys-only list skips that step, and so does one
    /// that has read its values to sort them.
    fn detail(&self) -> Detail {
        let is_sorted_by_more = matches!(self.request.sort_target, SortTarget::Value | SortTarget::Version);
        if self.request.keys_only || is_sorted_by_more {
            Detail::All
        } else {
            Detail::Revisions
        }
    }

    /// Selects the next keys, up to about `max_bytes`.
    pub(crate) fn next(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ListError> {
        let reader = reader.as_of(self.bound);
        if self.is_sorted() {
            self.next_sorted(reader, work, max_bytes)
        } else {
            self.next_in_key_order(reader, work, max_bytes)
        }
    }

    fn next_in_key_order(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ListError> {
        let (mut entries, mut bytes, mut resume) = (Vec::new(), 0, None);
        let (mut only_counted, mut uncounted, detail) = (0, None, self.detail());
        reader.scan(
            &self.request.key,
            &self.request.range_end,
            self.bound,
            |key, row| {
                // A short rest is cheaper to scan.
                if self.more || self.request.count_only {
                    only_counted += 1;
                    if only_counted == COUNTED_ROWS && reader.layers.can_count() {
                        uncounted = Some(Bytes::copy_from_slice(key));
                        return Ok(Break(()));
                    }
                    self.count += i64::from(exists(reader, work, row, self.bound)?);
                    return Ok(Continue(()));
                }
                let Some(row) = visible(reader, work, row, self.bound, detail)? else {
                    return Ok::<_, ListError>(Continue(()));
                };
                if self.left == 0 {
                    self.more = passes(&self.request, &row);
                    if self.more && self.known_count.is_some() {
                        return Ok(Break(()));
                    }
                } else if passes(&self.request, &row) {
                    if bytes > max_bytes {
                        resume = Some(Bytes::copy_from_slice(key));
                        return Ok(Break(()));
                    }
                    work.visit(VALUE_ROWS)?;
                    let entry = Entry::new(Bytes::copy_from_slice(key), &row, None);
                    bytes += entry.bytes();
                    entries.push(entry);
                    self.left -= 1;
                }
                self.count += 1;
                Ok(Continue(()))
            },
        )?;
        for part in uncounted
            .iter()
            .flat_map(|key| reader.parts(key, &self.request.range_end))
            .flatten()
        {
            let exists = |row| exists(reader, work, row, self.bound);
            self.count += reader.layers.count_keys(&part, self.bound, exists)?;
        }
        match resume {
            Some(key) => self.request.key = key,
            None => (self.is_done, self.count) = (true, self.known_count.unwrap_or(self.count)),
        }
        Ok(entries)
    }

    fn next_sorted(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ListError> {
        let (request, limit, detail) = (&self.request, limit(&self.request), self.detail());
        // With a target but no order, etcd sorts only the keys up to the first one beyond the limit. Paging
        // clients see that, so this does the same.
        let max_candidates = if request.sort_order == SortOrder::None && !has_filter(request) {
            limit.saturating_add(1)
        } else {
            usize::MAX
        };
        let mut best = Best {
            request,
            max_entries: self.left,
            entries: Vec::new(),
            bytes: 0,
            cutoff: None,
        };
        let (mut count, mut candidates, mut total_bytes) = (0, 0, 0);
        reader.scan(&request.key, &request.range_end, self.bound, |key, row| {
            let Some(row) = visible(reader, work, row, self.bound, detail)? else {
                return Ok(Continue(()));
            };
            count += 1;
            if candidates == max_candidates || !passes(request, &row) {
                return Ok(Continue(()));
            }
            candidates += 1;
            let mut value = None;
            if request.sort_target == SortTarget::Value {
                work.visit(VALUE_ROWS)?;
                work.read(value.insert(reader.version(row.at)?.value).len())?;
            }
            let value_bytes = value.as_deref().unwrap_or_default();
            if candidates <= limit {
                work.visit(VALUE_ROWS)?;
                total_bytes += Entry::OVERHEAD + key.len() + value_bytes.len();
                if total_bytes > work.sort_bytes {
                    return Err(ListError::TooLarge);
                }
            }
            let rank = Rank::new(request, key, [row.version, row.create, row.at.0], value_bytes);
            let order = |other: &KeyValue| rank.compare(Rank::of(request, other), request);
            if self.last.as_ref().is_none_or(|last| order(last).is_gt())
                && best.cutoff.as_ref().is_none_or(|cutoff| order(cutoff).is_lt())
            {
                best.add(Entry::new(Bytes::copy_from_slice(key), &row, value), max_bytes);
            }
            Ok(Continue(()))
        })?;
        best.trim(max_bytes);
        (self.count, self.more) = (count, candidates > limit);
        self.left -= best.entries.len();
        self.is_done = self.left == 0 || best.cutoff.is_none();
        self.last = best.entries.last().map(|entry| entry.kv.clone());
        Ok(best.entries)
    }
}

/// The first keys in sort order among those seen so far.
struct Best<'a> {
    request: &'a RangeRequest,
    max_entries: usize,
    entries: Vec<Entry>,
    bytes: usize,
    /// The first key that was dropped. No later key may be added, or the selection would have a gap.
    cutoff: Option<KeyValue>,
}

impl Best<'_> {
    fn add(&mut self, entry: Entry, max_bytes: usize) {
        self.bytes += entry.bytes();
        self.entries.push(entry);
        // Trimming well below the bounds amortizes the sort.
        if self.bytes > max_bytes || self.entries.len() / 2 > self.max_entries.max(32) {
            self.trim(max_bytes / 2);
        }
    }

    /// Sorts the entries and drops those beyond the bounds, but never the first.
    fn trim(&mut self, max_bytes: usize) {
        let request = self.request;
        self.entries
            .sort_unstable_by(|a, b| Rank::of(request, &a.kv).compare(Rank::of(request, &b.kv), request));
        self.bytes = 0;
        for (kept, entry) in self.entries.iter().enumerate() {
            if kept == self.max_entries || kept > 0 && self.bytes + entry.bytes() > max_bytes {
                self.cutoff = Some(entry.kv.clone());
                self.entries.truncate(kept);
                return;
            }
            self.bytes += entry.bytes();
        }
    }
}

impl<'a> Rank<'a> {
    fn new(request: &RangeRequest, key: &'a [u8], numbers: [i64; 3], value: &'a [u8]) -> Rank<'a> {
        let [version, create, modified] = numbers;
        let target: (i64, &[u8]) = match request.sort_target {
            SortTarget::Key => (0, key),
            SortTarget::Version => (version, &[]),
            SortTarget::Create => (create, &[]),
            SortTarget::Mod => (modified, &[]),
            SortTarget::Value => (0, value),
        };
        Rank { target, key }
    }

    fn of(request: &RangeRequest, kv: &'a KeyValue) -> Rank<'a> {
        let numbers = [kv.version, kv.create_revision, kv.mod_revision];
        Rank::new(request, &kv.key, numbers, &kv.value)
    }

    /// Keys with equal targets are in ascending key order, in both directions.
    fn compare(self, other: Rank<'_>, request: &RangeRequest) -> Ordering {
        let order = match request.sort_order {
            SortOrder::Descend => other.target.cmp(&self.target),
            SortOrder::None | SortOrder::Ascend => self.target.cmp(&other.target),
        };
        order.then_with(|| self.key.cmp(other.key))
    }
}

/// The row of a key as it was at `bound`, if the key existed.
#[inline]
fn visible(
    reader: Reader<'_>,
    work: &mut Work,
    row: Summary,
    bound: Place,
    detail: Detail,
) -> Result<Option<Summary>, ListError> {
    work.visit(1)?;
    if reader.is_cancelled() {
        return Err(ListError::Interrupted);
    }
    if row.at <= bound {
        return Ok((row.version != 0).then_some(row));
    }
    if row.is_first {
        return Ok(None);
    }
    earlier(reader, work, row.at, bound, detail)
}

/// Whether a key existed at `bound`. Its row usually tells, without its earlier versions.
#[inline]
fn exists(reader: Reader<'_>, work: &mut Work, mut row: Summary, bound: Place) -> Result<bool, ListError> {
    // A key that exists now has existed since its creation, so it counts as unchanged.
    if row.version != 0 && (row.create, u32::MAX) <= bound {
        row.at = bound;
    }
    Ok(visible(reader, work, row, bound, Detail::Revisions)?.is_some())
}

fn earlier(
    reader: Reader<'_>,
    work: &mut Work,
    from: Place,
    bound: Place,
    detail: Detail,
) -> Result<Option<Summary>, ListError> {
    let (mut visited, mut next) = (0, Summary::default());
    let at = reader.walk_back(Some(from), bound, |row| (visited, next) = (visited + 1, row))?;
    work.visit(visited)?;
    let Some(at) = at else {
        return Ok(None);
    };
    // If the next change updated a key that had been created by then, this one is a put with the same create revision.
    // The version alone proves nothing: some reserved rows begin above 1, and others restart at 1 without a deletion.
    if detail == Detail::Revisions && next.version > 1 && next.create <= at.0 {
        return Ok(Some(Summary { at, ..next }));
    }
    work.visit(1)?;
    Ok(reader
        .head(at)?
        .map(|head| head.row)
        .filter(|row| row.version != 0))
}

fn limit(request: &RangeRequest) -> usize {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    limit.unwrap_or(usize::MAX)
}

pub(crate) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend
}

fn passes(request: &RangeRequest, row: &Summary) -> bool {
    let within = |n: i64, min: i64, max: i64| (min == 0 || n >= min) && (max == 0 || n <= max);
    within(row.at.0, request.min_mod_revision, request.max_mod_revision)
        && within(
            row.create,
            request.min_create_revision,
            request.max_create_revision,
        )
}
