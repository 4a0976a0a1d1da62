//! Decides when the read transactions of a file's earlier views end.
//!
//! If its oldest read transaction ends during a commit, redb frees that transaction's pages with a further,
//! non-durable commit. Until the next flush has ended, readers would then write out dirty pages, and take locks that
//! the flush holds while it syncs. So a reader never ends a transaction itself: the store does, between two jobs.

use std::sync::Arc;

use redb::ReadTransaction;

use crate::store::view::View;

/// The transactions of views that the store has replaced, and that readers may still use.
#[derive(Debug, Default)]
pub(super) struct OldViews(Vec<Arc<ReadTransaction>>);

impl OldViews {
    pub(super) fn add(&mut self, view: &View) {
        self.0.push(view.txn.clone());
    }

    /// Ends the transactions that have no readers left, and returns their number.
    pub(super) fn end_unused(&mut self) -> usize {
        self.0.extract_if(.., |txn| Arc::strong_count(txn) == 1).count()
    }

    /// Whether any of the views has a reader.
    pub(super) fn are_in_use(&self) -> bool {
        self.0.iter().any(|txn| Arc::strong_count(txn) > 1)
    }
}
