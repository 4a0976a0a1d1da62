//! Exempts the deletions of the compacted revision from the quota.
//!
//! Only a compaction at a later revision removes them, and the NOSPACE alarm refuses the put that would make one. If
//! they counted, a store whose keys are all deleted could stay full permanently.

use std::sync::atomic::Ordering::Relaxed;

use quorate_kv::{Defragmentation, Size};

use super::percent;
use crate::Cluster;
use crate::store::blocking_read;

/// Pages take at most this many times the size of their rows. The rest of a file is free space, which counts.
const MAX_PAGE_RATIO: u64 = 4;
/// `doctor` warns from this share of the quota. Below it, nothing depends on the exemption.
const MEASURE_FROM_PERCENT: u64 = 80;

/// What does not count toward the quota.
#[derive(Default)]
pub(super) struct Exemption {
    /// The last compacted revision that was measured, and the size of its deletions.
    revision: i64,
    row_bytes: u64,
    /// The exempt part of the file.
    file_bytes: u64,
    /// Returns the space of earlier deletions to the disk. That stays exempt meanwhile.
    pub shrinking: Option<Defragmentation>,
}

impl Exemption {
    /// The store's size without the exempt part, and whether physical compaction has ended. `None` if the store cannot
    /// be read.
    pub async fn counted_size(&mut self, cluster: &Cluster, quota: u64) -> Option<(Size, bool)> {
        self.shrinking.take_if(|shrinking| shrinking.end().is_some());
        let measured = self.revision;
        let state = cluster.node().local(move |machine| {
            let kv = machine.kv();
            let (size, revision) = (kv.size(), kv.compacted_revision());
            let is_compacted = kv.physically_compacted(revision);
            let is_new = is_compacted && revision != measured;
            let view = (is_new && size.total >= percent(quota, MEASURE_FROM_PERCENT)).then(|| kv.read_view());
            (size, revision, is_compacted, view)
        });
        let (size, revision, is_compacted, view) = state.await.ok()?;
        if size.total < percent(quota, MEASURE_FROM_PERCENT) {
            *self = Exemption::default();
        } else if let Some(view) = view {
            let bytes = blocking_read(move || view.retained_tombstone_bytes())
                .await
                .ok()?;
            (self.revision, self.row_bytes) = (revision, if bytes < percent(quota, 1) { 0 } else { bytes });
            let share = self.share_of(size);
            if share < self.file_bytes && size.total - share >= percent(quota, 98) && self.shrinking.is_none()
            {
                self.shrinking = cluster
                    .node()
                    .local(|machine| machine.kv().defragment())
                    .await
                    .ok();
            }
        }
        if self.revision == revision && self.shrinking.is_none() {
            self.file_bytes = self.share_of(size);
        }
        cluster
            .gate
            .disks
            .quota_exempt_bytes
            .store(self.file_bytes, Relaxed);
        let total = size.total.saturating_sub(self.file_bytes);
        let in_use = size.in_use.saturating_sub(self.row_bytes);
        Some((Size { total, in_use }, is_compacted))
    }

    /// The deletions have the same share of the file as of its content.
    fn share_of(&self, size: Size) -> u64 {
        let share =
            u128::from(size.total) * u128::from(self.row_bytes.min(size.in_use)) / u128::from(size.in_use);
        (share as u64).min(MAX_PAGE_RATIO * self.row_bytes)
    }
}
