//! Reads single keys and ranges, at the latest or an earlier revision, with all of etcd's options.

use std::ops::{Bound, ControlFlow};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use crate::error::Error;
use crate::keyspace::Horizons;
use crate::ranges::interval;
use crate::reserved;
use crate::rules::list::{List, ListError, Work};
use crate::store::chain::Place;
use crate::store::meta::Meta;
use crate::store::row::{Attached, Change, Changes, Head, Keys, Latest, Summary, Version};
use crate::store::view::{Bounds, Found, Layers, Moment, ReadError};
use crate::types::{Event, EventKind, KeyValue, RangeRequest, RangeResponse};

/// Runs the parts of a long read. This crate starts no threads, so the caller brings them.
pub trait Workers: Sync {
    /// Calls `part` once with each number below `parts`, at the same time where that is possible. Returns
    /// when all calls have returned.
    fn run(&self, parts: usize, part: &(dyn Fn(usize) + Sync));
}

/// The state to read, with its revisions. Inside a transaction `latest` includes the transaction's own
/// writes.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) layers: Layers<'a>,
    pub(crate) latest: i64,
    pub(crate) compacted: i64,
    pub(crate) meta: &'a Meta,
    /// Whether a range that has other keys too leaves out the reserved ones.
    pub(crate) hides_reserved: bool,
    /// `None`: the caller's thread reads everything.
    pub(crate) workers: Option<&'a dyn Workers>,
    /// Once this is set, scans end early and their results are discarded.
    pub(crate) cancelled: Option<&'a AtomicBool>,
}

/// Looking up a value counts as visiting this many rows.
pub(crate) const VALUE_ROWS: usize = 3;

/// This many values are read in one scan if they lie close to each other.
const READ_TOGETHER: usize = 64;

/// Values lie close to each other if there are at most this many revisions for each. Passing over a change
/// takes a small part of a look-up.
const MAX_PASSED: i64 = 8;

/// A look-up costs about as much as passing over rows with this many bytes.
const LOOKUP_BYTES: usize = 2048;
/// Passing over a shorter row costs as much as one of this size.
const MIN_ROW_BYTES: usize = LOOKUP_BYTES / 2 / MAX_PASSED as usize;

/// A worker reads this many values at a time.
const SHARE: usize = 64 * READ_TOGETHER;

/// Bounds of the table `keys`.
pub(crate) fn key_bounds(key: &Bytes, range_end: &Bytes) -> Bounds<Bytes> {
    let end = match range_end.as_ref() {
        [] => Bound::Included(key.clone()),
        [0] => Bound::Unbounded,
        _ => Bound::Excluded(range_end.clone()),
    };
    (Bound::Included(key.clone()), end)
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn horizons(&self) -> Horizons {
        self.meta.horizons()
    }

    /// Checks that etcd's keys can be read at `revision`.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Error> {
        self.check_range(b"", b"", revision)
    }

    pub(crate) fn check_request(&self, request: &RangeRequest) -> Result<(), Error> {
        self.check_range(&request.key, &request.range_end, request.revision)
    }

    /// Checks that a range can be read at `revision`.
    #[inline]
    pub(crate) fn check_range(&self, key: &[u8], range_end: &[u8], revision: i64) -> Result<(), Error> {
        if revision > self.latest {
            return Err(Error::FutureRevision);
        }
        if revision > 0 && revision < self.horizons().of_range(key, range_end) {
            return Err(Error::Compacted);
        }
        Ok(())
    }

    /// The one or two parts of a range that a read sees. The range must not be empty.
    pub(super) fn parts(&self, key: &Bytes, range_end: &Bytes) -> [Option<Bounds<Bytes>>; 2] {
        if !(self.hides_reserved && reserved::is_crossed(key, range_end)) {
            return [Some(key_bounds(key, range_end)), None];
        }
        let mut parts = reserved::without(key, range_end).map(|(key, end)| key_bounds(&key, &end));
        [parts.next(), parts.next()]
    }

    /// The rows of those parts.
    pub(crate) fn rows(
        &self,
        key: &Bytes,
        range_end: &Bytes,
    ) -> Result<impl Iterator<Item = Result<Found<'a, Keys>, ReadError>> + use<'a>, ReadError> {
        let [first, second] = self
            .parts(key, range_end)
            .map(|part| part.map(|part| self.layers.range::<Keys>(&part)).transpose());
        Ok([first?, second?].into_iter().flatten().flatten())
    }

    /// The state after the change `bound`, for a scan of these layers.
    pub(crate) fn moment(&self, bound: Place) -> Moment {
        Moment {
            bound,
            latest: self.latest,
            compacted: self.horizons().newest(),
        }
    }

    /// A reader of the same state at `bound` that [may lack later changes](Layers::as_of).
    pub(crate) fn as_of(self, bound: Place) -> Reader<'a> {
        let layers = self.layers.as_of(bound);
        let is_complete = std::ptr::eq(layers.active, self.layers.active);
        // Without a later bulk delete, the layers may also lack the rest of the bound's revision.
        let latest = if is_complete { self.latest } else { bound.0 - 1 };
        Reader {
            layers,
            latest,
            ..self
        }
    }

    /// Visits the rows of those parts, like [`Layers::scan_existing`].
    pub(crate) fn scan<E: From<ReadError>>(
        &self,
        key: &Bytes,
        range_end: &Bytes,
        bound: Place,
        mut visit: impl FnMut(&[u8], Summary) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut flow = ControlFlow::Continue(());
        for part in self.parts(key, range_end).iter().flatten() {
            if flow.is_continue() {
                let visit = |key: &[u8], row| visit(key, row).inspect(|next| flow = *next);
                self.layers.scan_existing(part, self.moment(bound), visit)?;
            }
        }
        Ok(())
    }

    /// The keys attached to a lease, in order.
    pub(crate) fn attached(&self, lease: i64) -> Result<Vec<Bytes>, ReadError> {
        let rows = self
            .layers
            .range::<Attached>(&Attached::bounds(lease, Bytes::new()))?;
        rows.map(|row| Ok(row?.key.1)).collect()
    }

    /// The first key from `from` on that is attached to a lease.
    pub(crate) fn first_attached(&self, lease: i64, from: Bytes) -> Result<Option<Bytes>, ReadError> {
        let first = self
            .layers
            .range::<Attached>(&Attached::bounds(lease, from))?
            .next();
        first.map(|row| Ok(row?.key.1)).transpose()
    }

    #[inline]
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.is_some_and(|cancelled| cancelled.load(Relaxed))
    }

    /// The last change that a request sees.
    pub(crate) fn bound(&self, request: &RangeRequest) -> Place {
        match request.revision {
            ..=0 => (self.latest, u32::MAX),
            revision => (revision, u32::MAX),
        }
    }

    /// The first keys of a range in order, within the limit and until they have `max_bytes`, and whether
    /// there are more. This does not count the rest.
    pub(crate) fn page(&self, request: &RangeRequest, max_bytes: usize) -> Result<RangeResponse, Error> {
        self.check_request(request)?;
        let revision = Some(request.revision)
            .filter(|revision| *revision > 0)
            .unwrap_or(self.latest);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        let mut bytes = 0;
        let mut page = RangeResponse {
            revision: self.latest,
            ..RangeResponse::default()
        };
        if interval::is_empty(&request.key, &request.range_end) {
            return Ok(page);
        }
        let reader = self.as_of((revision, u32::MAX));
        for row in reader.rows(&request.key, &request.range_end)? {
            let row = row?;
            let latest = row.value()?.at;
            let change = reader.last_change(Some(latest), (revision, u32::MAX))?;
            let Some((
                _,
                Change {
                    put: Some(mut put), ..
                },
            )) = change
            else {
                continue;
            };
            if page.kvs.len() == limit || bytes >= max_bytes {
                page.more = true;
                break;
            }
            if request.keys_only {
                put.value = Bytes::new();
            }
            let kv = put.with_key(row.key);
            bytes += kv.memory();
            page.kvs.push(kv);
        }
        Ok(page)
    }

    /// Answers a checked range request as far as `work` allows. `known_count` is the number of keys in the range, if
    /// that is known.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
        known_count: Option<i64>,
        work: &mut Work,
    ) -> Result<RangeResponse, ListError> {
        self.check_request(request)?;
        let (revision, bound) = (self.latest, self.bound(request));
        let (kvs, more, count);
        if request.range_end.is_empty() && !request.count_only && !request.keys_only && !has_filter(request) {
            // Most reads are of this kind, and a look-up is cheaper than a scan.
            kvs = Vec::from_iter(self.get(&request.key, bound)?);
            work.visit(1)?;
            work.read(kvs.first().map_or(0, |kv| kv.value.len()))?;
            (more, count) = (false, kvs.len() as i64);
        } else {
            let mut list = List::range(request, bound, known_count);
            kvs = list.collect(*self, work)?;
            (more, count) = list.totals();
        }
        Ok(RangeResponse {
            revision,
            kvs,
            more,
            count,
        })
    }

    fn get(&self, key: &Bytes, bound: Place) -> Result<Option<KeyValue>, ReadError> {
        match self.layers.get::<Keys>(key)? {
            Some(latest) if latest.at > bound => self.put_at(Some(latest.at), key, bound.0),
            Some(latest) if !latest.is_tombstone() => {
                Ok(Some(self.version(latest.at)?.with_key(key.clone())))
            }
            _ => Ok(None),
        }
    }

    /// Reads the versions at these places, which are in order. `None` as soon as their values exceed `max_bytes`.
    /// Workers share the work, if there are any.
    pub(crate) fn read_within(
        &self,
        wanted: &[(Place, usize)],
        max_bytes: usize,
    ) -> Result<Option<Vec<Vec<Version>>>, ReadError> {
        let bytes = AtomicUsize::new(0);
        let fits = |version: &Version| {
            let length = version.value.len();
            bytes.fetch_add(length, Relaxed) + length <= max_bytes
        };
        let Some(workers) = self.workers.filter(|_| wanted.len() > SHARE) else {
            return Ok(self.versions(wanted, &fits)?.map(|versions| vec![versions]));
        };
        // Old values lie further apart than new ones and take longer. So there are more parts than workers.
        let parts: Vec<_> = wanted.chunks(SHARE).collect();
        let read: Vec<_> = parts.iter().map(|_| OnceLock::new()).collect();
        workers.run(parts.len(), &|part| {
            let first = read[part].set(self.versions(parts[part], &fits));
            assert!(first.is_ok(), "each part is read once");
        });
        let read = read.into_iter().map(OnceLock::into_inner);
        read.map(|part| part.expect("all parts are read")).collect()
    }

    /// Reads the versions at these places, which are in order, while they fit. Where they lie close together, it
    /// passes over those in between.
    fn versions(
        &self,
        wanted: &[(Place, usize)],
        fits: &impl Fn(&Version) -> bool,
    ) -> Result<Option<Vec<Version>>, ReadError> {
        let mut versions = Vec::with_capacity(wanted.len());
        for near in wanted.chunks(READ_TOGETHER) {
            let (first, last) = (near[0].0, near[near.len() - 1].0);
            let mut rest = near;
            if near.len() == READ_TOGETHER && last.0 - first.0 <= MAX_PASSED * READ_TOGETHER as i64 {
                // A revision may have many changes, so the scan ends as soon as look-ups would have been cheaper.
                let (mut credit, mut is_too_large) = (4 * LOOKUP_BYTES, false);
                self.layers.scan_puts((first, last), |place, bytes_read, put| {
                    if let Some(((wanted, _), after)) = rest.split_first()
                        && *wanted == place
                        && let Some(version) = put()?
                    {
                        if !fits(&version) {
                            is_too_large = true;
                            return Ok(ControlFlow::Break(()));
                        }
                        versions.push(version);
                        (rest, credit) = (after, credit + LOOKUP_BYTES);
                    } else if let Some(left) = credit.checked_sub(bytes_read.max(MIN_ROW_BYTES)) {
                        credit = left;
                    } else {
                        return Ok(ControlFlow::Break(()));
                    }
                    Ok(ControlFlow::Continue(()))
                })?;
                if is_too_large {
                    return Ok(None);
                }
            }
            for (place, _) in rest {
                let version = self.version(*place)?;
                if !fits(&version) {
                    return Ok(None);
                }
                versions.push(version);
            }
        }
        Ok(Some(versions))
    }

    /// A key as it was at `revision`, which is not compacted.
    pub(crate) fn at(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, ReadError> {
        let Some(latest) = self.layers.get::<Keys>(key)? else {
            return Ok(None);
        };
        self.put_at(Some(latest.at), key, revision)
    }

    /// What `change` of revision `main` replaced: the key as it was before that revision. That earlier
    /// revision must not be compacted.
    pub(crate) fn before(&self, change: &Change, main: i64) -> Result<Option<KeyValue>, ReadError> {
        let from = change.links.towards((main - 1, u32::MAX));
        self.put_at(from, &change.key, main - 1)
    }

    fn put_at(&self, from: Option<Place>, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, ReadError> {
        let change = self.last_change(from, (revision, u32::MAX))?;
        let put = change.and_then(|(_, change)| change.put);
        Ok(put.map(|put| put.with_key(key.clone())))
    }

    /// The latest change of a key, if the key exists.
    pub(crate) fn latest(&self, key: &Bytes) -> Result<Option<Latest>, ReadError> {
        let latest = self.layers.get::<Keys>(key)?;
        Ok(latest.filter(|latest| !latest.is_tombstone()))
    }

    /// The version that was put at `at`, which an existing key names.
    pub(crate) fn version(&self, at: Place) -> Result<Version, ReadError> {
        self.layers.version(at)
    }

    /// Walks back the chain from `next` to the last change not after `bound`, which is at an uncompacted
    /// revision. `None` if there was none, or if it was a deletion that compaction has removed.
    pub(crate) fn last_change(
        &self,
        next: Option<Place>,
        bound: Place,
    ) -> Result<Option<(Place, Change)>, ReadError> {
        let Some(place) = self.walk_back(next, bound, |_| {})? else {
            return Ok(None);
        };
        let change = self.unless_compacted(place, self.layers.get::<Changes>(&place)?)?;
        Ok(change.map(|change| (place, change)))
    }

    /// The place that [`last_change`](Reader::last_change) reads. `passed` gets each later change on the way, and last
    /// the one that follows that place directly.
    pub(crate) fn walk_back(
        &self,
        mut next: Option<Place>,
        bound: Place,
        mut passed: impl FnMut(Summary),
    ) -> Result<Option<Place>, ReadError> {
        while let Some(place) = next.filter(|place| *place > bound) {
            let head = self.head(place)?;
            head.iter().for_each(|head| passed(head.row));
            next = head.and_then(|head| head.links.towards(bound));
        }
        Ok(next)
    }

    /// The change that a link names, unless compaction has removed it.
    pub(crate) fn head(&self, place: Place) -> Result<Option<Head>, ReadError> {
        self.unless_compacted(place, self.layers.head(&place)?)
    }

    /// Compaction keeps every change after the compacted revision. Before it, only superseded changes and deletions are removed.
    fn unless_compacted<T>(&self, place: Place, change: Option<T>) -> Result<Option<T>, ReadError> {
        if change.is_none() && place.0 >= self.horizons().newest() {
            return Err(self.layers.view.lacks_change(place));
        }
        Ok(change)
    }
}

pub(crate) fn has_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// The result of a read with [`Work::QUICK`]: `None` if it would take longer.
pub(crate) fn if_quick<T>(result: Result<T, ListError>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(ListError::Store(error)) => Err(error),
        Err(ListError::Interrupted | ListError::TooLarge) => Ok(None),
    }
}

/// The result of a read with [`Work::UNLIMITED`].
pub(crate) fn unlimited<T>(result: Result<T, ListError>) -> Result<T, Error> {
    Ok(if_quick(result)?.expect("without a limit nothing is cut short"))
}

/// A change as watchers see it.
pub(crate) fn event(
    main: i64,
    sub: u32,
    key: Bytes,
    put: Option<Version>,
    prev_kv: Option<KeyValue>,
) -> Event {
    let (kind, kv) = match put {
        Some(version) => (EventKind::Put, version.with_key(key)),
        None => {
            let kv = KeyValue {
                key,
                mod_revision: main,
                ..KeyValue::default()
            };
            (EventKind::Delete, kv)
        }
    };
    Event {
        kind,
        sub,
        kv,
        prev_kv,
    }
}
