//! [`List`]: the keys of one response, read in batches of bounded size. A list borrows nothing from the store,
//! so it can wait between two batches without occupying a thread.

use std::collections::VecDeque;
use std::ops::{Bound, Range};

use bytes::Bytes;

use crate::error::Error;
use crate::rules::range::Reader;
use crate::rules::select::Selection;
use crate::store::chain::Place;
use crate::store::row::{Attached, Changes, Summary};
use crate::store::view::ReadError;
use crate::types::{KeyValue, RangeRequest};

/// A read on the thread that applies may visit this many rows. That takes about a millisecond.
pub(crate) const QUICK_ROWS: usize = 1_000;

/// Such a read may also load this many bytes of values.
const QUICK_BYTES: usize = 2 << 20;

/// The size of the first batch. Value sizes are unknown until the values are read, so later batches are sized by
/// the mean of the previous one.
const FIRST_BATCH: usize = 256;

/// Why a list was not read to its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// The request is invalid, or the store cannot be read.
    #[error(transparent)]
    Store(#[from] Error),
    /// Sorting the range needs more memory than the limits allow.
    #[error("the range is too large to sort")]
    TooLarge,
    /// The read was cancelled, or has used up its allowance.
    #[error("the read was interrupted")]
    Interrupted,
}

impl From<ReadError> for ListError {
    fn from(error: ReadError) -> ListError {
        ListError::Store(error.into())
    }
}

/// What a read may still do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    rows: usize,
    bytes: usize,
    /// The maximum size of the entries of a sorted response.
    pub(crate) sort_bytes: usize,
}

impl Work {
    pub(crate) const UNLIMITED: Work = Work::sorting(usize::MAX);
    pub(crate) const QUICK: Work = Work {
        rows: QUICK_ROWS,
        bytes: QUICK_BYTES,
        sort_bytes: usize::MAX,
    };

    /// For the response to a write. Deferring it keeps a view alive, so only its memory is limited.
    pub(crate) const WRITE: Work = Work {
        bytes: QUICK_BYTES,
        ..Work::sorting(QUICK_BYTES / 4)
    };

    /// Limits only the size of a sorted response.
    pub(crate) const fn sorting(sort_bytes: usize) -> Work {
        Work {
            rows: usize::MAX,
            bytes: usize::MAX,
            sort_bytes,
        }
    }

    #[inline]
    pub(crate) fn visit(&mut self, rows: usize) -> Result<(), ListError> {
        spend(&mut self.rows, rows)
    }

    pub(crate) fn read(&mut self, bytes: usize) -> Result<(), ListError> {
        spend(&mut self.bytes, bytes)
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.rows == 0 || self.bytes == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[inline]
fn spend(left: &mut usize, amount: usize) -> Result<(), ListError> {
    let is_enough = *left >= amount;
    *left = left.saturating_sub(amount);
    if is_enough {
        Ok(())
    } else {
        Err(ListError::Interrupted)
    }
}

/// A selected key, whose value may not have been read yet.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) kv: KeyValue,
    /// The position of its put in the revision `kv.mod_revision`.
    sub: u32,
    has_value: bool,
}

impl Entry {
    /// The memory that a key takes beyond its bytes, with the allocator's overhead.
    pub(crate) const OVERHEAD: usize = size_of::<Entry>() + 24;

    pub(crate) fn new(key: Bytes, row: &Summary, value: Option<Bytes>) -> Entry {
        Entry {
            sub: row.at.1,
            has_value: value.is_some(),
            kv: KeyValue {
                key,
                create_revision: row.create,
                mod_revision: row.at.0,
                version: row.version,
                value: value.unwrap_or_default(),
                lease: row.lease,
            },
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.kv.memory()
    }
}

impl KeyValue {
    /// The approximate memory that this takes.
    pub fn memory(&self) -> usize {
        Entry::OVERHEAD + self.key.len() + self.value.len()
    }
}

#[derive(Clone, Debug)]
enum Source {
    Range(Box<Selection>),
    /// The versions that these changes of one revision replaced.
    Replaced {
        main: i64,
        subs: Range<u32>,
    },
    /// The keys of a lease from `next` on, without their versions.
    Attached {
        lease: i64,
        next: Option<Bytes>,
    },
}

/// The keys of a range or of a lease, or the previous versions of a write.
#[derive(Clone, Debug)]
pub(crate) struct List {
    source: Source,
    keys_only: bool,
    selected: VecDeque<Entry>,
    selected_bytes: usize,
    /// The mean memory of a key in the last batch.
    mean_bytes: Option<usize>,
}

impl List {
    /// The keys of a checked request, as of the change at `bound`.
    pub(crate) fn range(request: &RangeRequest, bound: Place, known_count: Option<i64>) -> List {
        let selection = Selection::new(request, bound, known_count);
        List::new(Source::Range(Box::new(selection)), request.keys_only)
    }

    /// The versions that the changes `subs` of revision `main` replaced. Each of their keys must have existed.
    pub(crate) fn replaced(main: i64, subs: Range<u32>) -> List {
        List::new(Source::Replaced { main, subs }, false)
    }

    /// The keys of a lease. All their other fields are empty.
    pub(crate) fn attached(lease: i64) -> List {
        let next = Some(Bytes::new());
        List::new(Source::Attached { lease, next }, true)
    }

    fn new(source: Source, keys_only: bool) -> List {
        List {
            source,
            keys_only,
            selected: VecDeque::new(),
            selected_bytes: 0,
            mean_bytes: None,
        }
    }

    /// The memory that the list holds between two batches.
    pub(crate) fn memory(&self) -> usize {
        self.selected_bytes
    }

    pub(crate) fn is_sorted(&self) -> bool {
        matches!(&self.source, Source::Range(selection) if selection.is_sorted())
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.mean_bytes.is_some()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.selected.is_empty()
            && match &self.source {
                Source::Range(selection) => selection.is_done,
                Source::Replaced { subs, .. } => subs.is_empty(),
                Source::Attached { next, .. } => next.is_none(),
            }
    }

    /// The `more` and `count` of a range, once it [is done](List::is_done).
    pub(crate) fn totals(&self) -> (bool, i64) {
        match &self.source {
            Source::Range(selection) => (selection.more, selection.count),
            Source::Replaced { .. } | Source::Attached { .. } => (false, 0),
        }
    }

    /// Reads all remaining keys.
    pub(crate) fn collect(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
    ) -> Result<Vec<KeyValue>, ListError> {
        let mut kvs = Vec::new();
        while !self.is_done() {
            let batch = self.next(reader, work, work.bytes())?;
            if kvs.is_empty() {
                kvs = batch;
            } else {
                kvs.extend(batch);
            }
        }
        Ok(kvs)
    }

    /// Reads the next batch. It allocates about `max_bytes` at most, or one key if that is larger.
    pub(crate) fn next(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
        max_bytes: usize,
    ) -> Result<Vec<KeyValue>, ListError> {
        let mut room = max_bytes;
        if self.selected.is_empty() {
            self.selected = self.select(reader, work, max_bytes / 3)?.into();
            self.selected_bytes = self.selected.iter().map(Entry::bytes).sum();
            work.read(self.selected_bytes)?;
            room = room.saturating_sub(self.selected_bytes);
        }
        let wanted = self.mean_bytes.map_or(FIRST_BATCH, |mean| room / 4 * 3 / mean);
        let mut length = wanted.max(1).min(self.selected.len());
        let versions = loop {
            let entries = self.selected.range(..length).enumerate();
            let unread = entries.filter(|(_, entry)| !entry.has_value && !self.keys_only);
            let mut places: Vec<_> = unread
                .map(|(at, entry)| ((entry.kv.mod_revision, entry.sub), at))
                .collect();
            // On disk, values are in the order of their revisions.
            places.sort_unstable();
            match reader.read_within(&places, if length > 1 { room } else { usize::MAX })? {
                Some(versions) => break places.into_iter().zip(versions.into_iter().flatten()),
                None => {
                    work.read(room)?;
                    if work.bytes() < room {
                        return Err(ListError::Interrupted);
                    }
                    length = length.div_ceil(4);
                }
            }
        };
        let mut kvs: Vec<KeyValue> = self.selected.drain(..length).map(|entry| entry.kv).collect();
        self.selected_bytes -= kvs.iter().map(KeyValue::memory).sum::<usize>();
        if self.selected.is_empty() {
            self.selected = VecDeque::new();
        }
        for ((_, at), version) in versions {
            work.read(version.value.len())?;
            kvs[at] = version.with_key(std::mem::take(&mut kvs[at].key));
        }
        if self.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        self.mean_bytes = kvs
            .iter()
            .map(KeyValue::memory)
            .sum::<usize>()
            .checked_div(length);
        Ok(kvs)
    }

    fn select(
        &mut self,
        reader: Reader<'_>,
        work: &mut Work,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ListError> {
        let (main, subs) = match &mut self.source {
            Source::Range(selection) => return selection.next(reader, work, max_bytes),
            Source::Replaced { main, subs } => (*main, subs),
            Source::Attached { lease, next } => return select_attached(reader, *lease, next, max_bytes),
        };
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let bounds = (
            Bound::Included((main, subs.start)),
            Bound::Excluded((main, subs.end)),
        );
        for row in reader.layers.range::<Changes>(&bounds)? {
            work.visit(1)?;
            let change = row?.value()?;
            // The other fields are read with the value.
            let before = Summary {
                at: change.links.before.expect("the key existed"),
                ..Summary::default()
            };
            let entry = Entry::new(Bytes::copy_from_slice(&change.key), &before, None);
            bytes += entry.bytes();
            entries.push(entry);
            subs.start += 1;
            if bytes > max_bytes {
                break;
            }
        }
        assert!(!entries.is_empty(), "a view has the changes of its last revision");
        Ok(entries)
    }
}

fn select_attached(
    reader: Reader<'_>,
    lease: i64,
    next: &mut Option<Bytes>,
    max_bytes: usize,
) -> Result<Vec<Entry>, ListError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let bounds = Attached::bounds(lease, next.take().expect("the list is not done"));
    for row in reader.layers.range::<Attached>(&bounds)? {
        let (_, key) = row?.key;
        if bytes > max_bytes {
            *next = Some(key);
            break;
        }
        bytes += Entry::OVERHEAD + key.len();
        entries.push(Entry::new(key, &Summary::default(), None));
    }
    Ok(entries)
}
