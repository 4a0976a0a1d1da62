//! Releases redb's cache when it holds mostly history.
//!
//! redb caches every page that it writes, and most of these are never read. It can neither resize nor clear its
//! cache, so the store closes the database and opens it again. That happens just before a flush, and only while no
//! other thread can reach the database. The writes of both steps wait in the backend for that flush, so the caller
//! waits for no sync.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_marks::reached;

use crate::store::Store;
use crate::store::file::File;
use crate::store::view::View;

/// Reopening takes a few syncs, so it waits for this many written bytes.
const MIN_WRITTEN: usize = 8 << 20;
/// With a tiny cache it waits for as few as this, so that tests reach it with little data.
const TINY_MIN_WRITTEN: usize = 256 << 10;
/// Pages that were read will probably be read again. After this many times as many written pages, that costs little
/// in comparison.
const WRITES_PER_READ: u64 = 4;
/// A larger file keeps its cache: freeing the pages and reloading the allocator's state would delay requests.
const MAX_FILE_BYTES: u64 = 512 << 20;

impl Store {
    /// Reopens the database if that is worthwhile and nobody else uses it. Returns whether it did: the next job must
    /// then drain the backend. After an error, the store must start no further job, and reads may fail with that error.
    pub(super) fn release_cache(&mut self) -> io::Result<bool> {
        // The cache may have the only intact copy of a damaged page.
        if self.shared.is_suspect.load(Relaxed)
            || !self.is_cache_worth_releasing()?
            || self.views.are_in_use()
        {
            return Ok(false);
        }
        let pins = &self.shared.pins;
        let reopened = pins.detached(&mut self.file, &mut self.view, |file, view| {
            let txn = Arc::get_mut(view).and_then(|view| Arc::get_mut(&mut view.txn));
            let (Some(_), Some(db)) = (txn, Arc::get_mut(&mut file.db)) else {
                return Ok(false);
            };
            reached!("kv.cache.released");
            file.backend.defer()?;
            db.close()?;
            *file = File::over(file.backend.clone(), self.options.cache_bytes)?;
            let mut new = View::new(file, &self.flushed)?;
            new.inherit(view, None);
            *view = Arc::new(new);
            Ok(true)
        });
        reopened.inspect_err(|error| self.file.backend.damage().record_failed_reopen(error))
    }

    fn is_cache_worth_releasing(&self) -> io::Result<bool> {
        let cache_bytes = self.options.cache_bytes;
        let read = self.file.traffic.read.load(Relaxed).min(cache_bytes as u64);
        let min_written = cache_bytes.clamp(TINY_MIN_WRITTEN, MIN_WRITTEN) as u64;
        let is_due = self.file.traffic.written.load(Relaxed) >= min_written.max(WRITES_PER_READ * read);
        let is_ordinary_flush = self.frozen.is_some() && self.rewrite.is_none();
        let has_space = !self.space_low() && !self.log_is_out_of_room;
        Ok(is_due && is_ordinary_flush && has_space && self.allocated()? <= MAX_FILE_BYTES)
    }
}
