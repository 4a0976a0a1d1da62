//! Fills a page of history in short steps. A single key's changes are linked, so it follows them. For a prefix it
//! scans the store's changes, which can be read only forwards: it goes back in windows that double in length.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::{Error, ReadView};

use super::{Page, Query};
use crate::diagnostics::scan::Span;

/// The rows that one step reads.
const STEP_ROWS: usize = 10_000;
const FIRST_WINDOW: i64 = 64;

/// See the module.
pub(super) struct Pager {
    /// The key, unless this is about a prefix.
    key: Option<Bytes>,
    readable: Arc<[Span]>,
    limit: usize,
    /// The oldest and the newest revision to list.
    first: i64,
    last: i64,
    /// The changes after `unread`.
    page: Page,
    /// The newest revision that is not on the page yet.
    unread: i64,
    /// The window that is being read, which ends with `unread`.
    window: Option<Window>,
}

struct Window {
    start: i64,
    position: (i64, u32),
    page: Page,
}

impl Pager {
    pub fn new(query: &Query, readable: Arc<[Span]>, first: i64, last: i64) -> Pager {
        let last = last.min(query.through);
        Pager {
            key: (!query.is_prefix).then(|| query.span.start.clone()),
            readable,
            limit: query.limit,
            first: first.max(1),
            last,
            page: query.page(),
            unread: last,
            window: None,
        }
    }

    pub fn is_done(&self) -> bool {
        self.unread < self.first || self.page.has_more()
    }

    /// The number of revisions that have been read.
    pub fn searched(&self) -> u64 {
        let in_window = self
            .window
            .as_ref()
            .map(|window| window.position.0 - window.start);
        (self.last - self.unread + in_window.unwrap_or(0)).unsigned_abs()
    }

    pub(crate) fn into_page(self) -> Page {
        self.page
    }

    pub fn step(&mut self, view: &ReadView) -> Result<(), Error> {
        match self.key.clone() {
            Some(key) => self.follow(view, &key),
            None => self.scan(view),
        }
    }

    fn follow(&mut self, view: &ReadView, key: &Bytes) -> Result<(), Error> {
        let (mut budget, mut unread) = (STEP_ROWS, 0);
        let (mut found, mut last) = (Vec::new(), 0);
        view.walk_key_edits(key, self.unread, |edit| {
            let is_enough = budget == 0 || found.len() > self.limit;
            // A step ends between revisions.
            if edit.revision < self.first || (is_enough && last != edit.revision) {
                unread = edit.revision;
                return ControlFlow::Break(());
            }
            budget = budget.saturating_sub(1 + (key.len() + edit.value_len.unwrap_or(0)) / 256);
            last = edit.revision;
            found.extend((edit.is_of_value || edit.acl.is_some()).then_some(edit));
            ControlFlow::Continue(())
        })?;
        let mut older = Page::new(self.limit);
        for edit in found.into_iter().rev() {
            older.add(edit.revision, key, edit.value_len);
            older.add_acl(key, &edit);
        }
        self.page.prepend(older);
        self.unread = unread;
        Ok(())
    }

    fn scan(&mut self, view: &ReadView) -> Result<(), Error> {
        let mut window = self.window.take().unwrap_or_else(|| {
            let length = FIRST_WINDOW.max(self.last - self.unread);
            let start = (self.unread - length + 1).max(self.first);
            Window {
                start,
                position: (start, 0),
                page: Page::new(self.limit),
            }
        });
        let mut budget = STEP_ROWS;
        let is_readable = |key: &[u8]| {
            let after = self.readable.partition_point(|span| *span.start <= *key);
            self.readable[..after]
                .last()
                .is_some_and(|span| span.contains(key))
        };
        let next = view.walk_edits(
            window.position,
            self.unread,
            &mut budget,
            is_readable,
            |key, edit| {
                // A node whose data has changed too is visited twice.
                if edit.acl.is_none() || !edit.is_of_value {
                    window.page.add(edit.revision, key, edit.value_len);
                }
                window.page.add_acl(key, &edit);
            },
        )?;
        match next {
            Some(position) => self.window = Some(Window { position, ..window }),
            None => {
                self.page.prepend(window.page);
                self.unread = window.start - 1;
            }
        }
        Ok(())
    }
}
