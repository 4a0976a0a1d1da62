//! Scans the keys that exist in one state. It skips the known [`Vacancies`], and adds those that it finds.

use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Mutex;

use bytes::Bytes;
use quorate_marks::reached;

use super::{Bounds, Layers, ReadError};
use crate::store::bulk_delete::successor;
use crate::store::chain::Place;
use crate::store::lock::lock;
use crate::store::row::Summary;
use crate::store::spans::Span;
use crate::store::vacancies::{MAX_ROWS, MIN_ROWS, Vacancies};

/// The state that a scan reads.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// The last change of that state.
    pub(crate) bound: Place,
    /// The layers have all changes up to this revision.
    pub(crate) latest: i64,
    /// The layers may lack the tombstones up to this revision.
    pub(crate) compacted: i64,
}

impl Layers<'_> {
    /// Like [`scan_keys`](Layers::scan_keys), but may leave out the rows of keys that do not exist at that moment.
    pub(crate) fn scan_existing<E: From<ReadError>>(
        self,
        bounds: &Bounds<Bytes>,
        moment: Moment,
        mut visit: impl FnMut(&[u8], Summary) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let vacancies = &*self.view.vacancies;
        let end = match &bounds.1 {
            Bound::Included(end) | Bound::Excluded(end) => Some(&end[..]),
            Bound::Unbounded => None,
        };
        let (mut stretch, mut rest) = (Stretch::new(vacancies, moment), None);
        loop {
            // The next vacancy is looked up at the first tombstone, so a scan without any takes no lock.
            let (mut next, mut reached) = (None, None);
            let scanned = self.scan_keys(rest.as_ref().unwrap_or(bounds), |key, row| {
                if row.version != 0 || row.at > moment.bound {
                    stretch.end();
                    return visit(key, row);
                }
                if next
                    .as_ref()
                    .is_none_or(|next| matches!(next, Some(Span { end, .. }) if end <= key))
                {
                    next = Some(lock(vacancies).next(key, end, moment.bound));
                }
                reached = next
                    .as_mut()
                    .and_then(|next| next.take_if(|span| span.start <= key));
                if reached.is_some() {
                    return Ok(ControlFlow::Break(()));
                }
                stretch.add(key, row.at);
                visit(key, row)
            });
            let Some(vacancy) = reached else {
                // An interrupted scan leaves its progress too.
                stretch.end();
                return scanned;
            };
            reached!("kv.scan.skips_vacancy");
            stretch.skip(&vacancy);
            if !(Bound::Unbounded, bounds.1.clone()).contains(&vacancy.end) {
                return Ok(());
            }
            rest = Some((Bound::Included(vacancy.end), bounds.1.clone()));
        }
    }
}

/// The consecutive tombstones that a scan has just visited.
struct Stretch<'a> {
    vacancies: &'a Mutex<Vacancies>,
    moment: Moment,
    /// The end of the vacancy that comes directly before, or else the first tombstone.
    start: Option<Bytes>,
    follows_vacancy: bool,
    last: Vec<u8>,
    rows: i64,
    /// The latest of the deletions.
    since: Place,
}

impl<'a> Stretch<'a> {
    fn new(vacancies: &'a Mutex<Vacancies>, moment: Moment) -> Stretch<'a> {
        Stretch {
            vacancies,
            moment,
            start: None,
            follows_vacancy: false,
            last: Vec::new(),
            rows: 0,
            since: (0, 0),
        }
    }

    fn add(&mut self, key: &[u8], deleted_at: Place) {
        self.start.get_or_insert_with(|| Bytes::copy_from_slice(key));
        key.clone_into(&mut self.last);
        self.rows += 1;
        self.since = self.since.max(deleted_at);
        if self.rows == MAX_ROWS {
            let end = successor(key);
            self.keep(end.clone());
            self.restart(Some(end));
        }
    }

    /// The scan has ended, or has reached a key that may exist.
    #[inline]
    fn end(&mut self) {
        if self.start.is_some() {
            if self.rows >= MIN_ROWS {
                self.keep(successor(&self.last));
            }
            self.restart(None);
        }
    }

    /// The scan has reached a vacancy, and continues after it. Even a short stretch is worth keeping if it joins two of them.
    fn skip(&mut self, vacancy: &Span) {
        if self.follows_vacancy || self.rows >= MIN_ROWS {
            self.keep(vacancy.start.clone());
        }
        self.restart(Some(vacancy.end.clone()));
    }

    fn keep(&mut self, end: Bytes) {
        if let Some(start) = self.start.take().filter(|start| *start < end) {
            let span = Span {
                start,
                end,
                count: self.rows,
                since: self.since.max((self.moment.compacted, u32::MAX)),
            };
            lock(self.vacancies).add(span, (self.moment.latest, u32::MAX));
        }
    }

    fn restart(&mut self, end_of_vacancy: Option<Bytes>) {
        self.follows_vacancy = end_of_vacancy.is_some();
        (self.start, self.rows, self.since) = (end_of_vacancy, 0, (0, 0));
    }
}
