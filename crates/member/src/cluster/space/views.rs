//! Ends slow reads before they fill the quota or the disk. While a view of the store is open, the pages that later writes
//! free cannot be reused, so the file grows although the data does not.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::percent;
use crate::Cluster;

/// Less growth ends no read, so that a full store can still be listed and saved.
const MIN_GROWTH: u64 = 1 << 20;

/// How often a replaced file is checked while it has readers.
const OLD_FILE_CHECK: Duration = Duration::from_secs(1);

/// After each flush, ends the reads during which the file has used up a third of the room that it had.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    loop {
        let data_dir = cluster.member.config.data_dir.clone();
        let free = quorate_env::spawn_blocking(move || quorate_env::fs::free_space(&data_dir));
        // The quota still applies if the free space is unknown.
        let free = free.await.ok().and_then(Result::ok).unwrap_or(u64::MAX);
        let exempt = cluster.quota_exempt_bytes();
        let quota = cluster
            .options
            .quota
            .map_or(u64::MAX, |quota| percent(quota, 98).saturating_add(exempt));
        let limited = cluster.node().local(move |machine| {
            let kv = machine.kv();
            let has_old_file = kv.has_readers_of_old_file();
            let mark = kv.limit_view_growth(|size| {
                if has_old_file && free < size {
                    return 0;
                }
                (free.min(quota.saturating_sub(size)) / 2).max(MIN_GROWTH)
            });
            (mark, has_old_file)
        });
        let has_old_file = &cluster.gate.budget.has_old_file;
        if let Ok((mark, is_open)) = limited.await {
            let lowest = &cluster.gate.disks.lowest_growth_mark;
            lowest.send_if_modified(|lowest| std::mem::replace(lowest, mark) < mark);
            has_old_file.store(is_open, Relaxed);
        }
        quorate_env::select! {
            () = cluster.member.store_status.flushed.notified() => {}
            () = tokio::time::sleep(OLD_FILE_CHECK), if has_old_file.load(Relaxed) => {}
        }
    }
}
