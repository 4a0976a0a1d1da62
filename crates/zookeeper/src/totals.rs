//! The number of nodes and sessions, for monitoring. Counting scans the tree and anyone may ask for the result, so
//! one task scans on demand and everyone shares what it finds.

use std::time::Duration;

use quorate_kv::zookeeper::Totals;
use quorate_member::Error;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// A result is reused for at least this long.
const MIN_LIFETIME: Duration = Duration::from_secs(5);

/// It is also reused for this many times the duration of its scan, which bounds the share of a core that scans take.
const LIFETIME_PER_SCAN: u32 = 50;

/// How long an answer waits for a scan.
const MAX_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct TotalsCache<T = Totals> {
    latest: watch::Sender<Option<Scan<T>>>,
    wanted: Notify,
}

#[derive(Clone, Copy, Debug)]
struct Scan<T> {
    /// `None` if the scan failed.
    totals: Option<T>,
    took: Duration,
    ended: Instant,
}

impl<T> Scan<T> {
    fn is_fresh(&self) -> bool {
        self.ended.elapsed() < MIN_LIFETIME.max(self.took * LIFETIME_PER_SCAN)
    }
}

impl<T: Copy> TotalsCache<T> {
    /// The result of the latest scan, if there is one. If it is old, this starts another scan, and waits for it
    /// only if the tree is small.
    pub async fn get(&self) -> Option<T> {
        let mut latest = self.latest.subscribe();
        let scan = *latest.borrow_and_update();
        if !scan.is_some_and(|scan| scan.is_fresh()) {
            self.wanted.notify_one();
            if scan.is_none_or(|scan| scan.took < MAX_WAIT) {
                // After a timeout, the previous result serves.
                let _ = timeout(MAX_WAIT, latest.changed()).await;
            }
        }
        latest.borrow().and_then(|scan| scan.totals)
    }

    /// Scans whenever a new result is wanted. It never completes.
    pub async fn run<F: Future<Output = Result<T, Error>>>(&self, scan: impl Fn() -> F) {
        loop {
            self.wanted.notified().await;
            if self.latest.borrow().is_some_and(|scan| scan.is_fresh()) {
                continue;
            }
            let began = Instant::now();
            let result = scan()
                .await
                .inspect_err(|error| tracing::debug!(%error, "cannot count the ZooKeeper nodes"));
            self.latest.send_replace(Some(Scan {
                totals: result.ok(),
                took: began.elapsed(),
                ended: Instant::now(),
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// A cache whose scans take this long, and find as many nodes as there have been scans.
    fn cache(scan_time: Duration) -> Arc<TotalsCache> {
        let (cache, scans) = (Arc::new(TotalsCache::default()), AtomicU64::new(0));
        let running = cache.clone();
        tokio::spawn(async move {
            let scan = || async {
                sleep(scan_time).await;
                Ok(Totals {
                    nodes: scans.fetch_add(1, Relaxed) + 1,
                    ..Totals::default()
                })
            };
            running.run(scan).await;
        });
        cache
    }

    async fn scans(cache: &TotalsCache) -> Option<u64> {
        cache.get().await.map(|totals| totals.nodes)
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_scan_until_it_is_old() {
        let cache = cache(Duration::from_millis(10));
        assert_eq!(join_all((0..100).map(|_| scans(&cache))).await, [Some(1); 100]);
        sleep(MIN_LIFETIME / 2).await;
        assert_eq!(scans(&cache).await, Some(1));
        sleep(MIN_LIFETIME * 10).await;
        assert_eq!(scans(&cache).await, Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_scan_is_rare_and_not_waited_for() {
        let scan_time = Duration::from_secs(2);
        let cache = cache(scan_time);
        assert_eq!(scans(&cache).await, None);
        for _ in 0..10 {
            sleep(scan_time * 2).await;
            assert_eq!(scans(&cache).await, Some(1));
        }
        sleep(scan_time * LIFETIME_PER_SCAN).await;
        let asked = Instant::now();
        assert_eq!((scans(&cache).await, Instant::now()), (Some(1), asked));
        sleep(scan_time * 2).await;
        assert_eq!(scans(&cache).await, Some(2));
    }
}
