//! Counters, gauges and histograms of one node. They are plain atomics, cheap enough for the hot path.
//! `prometheus` has their names for Prometheus.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::NodeId;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Its value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }
}

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Its value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Replaces one contribution to a sum.
    pub(crate) fn replace_part(&self, before: u64, after: u64) {
        self.0.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Relaxed);
    }
}

/// The number of buckets in the default [`Histogram`], not counting the last one without a bound.
pub const BUCKETS: usize = 14;

const DEFAULT_BOUNDS: [f64; BUCKETS] = [
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192,
];

/// Durations in fixed buckets. The default bounds are etcd's: 1 ms, 2 ms, 4 ms and so on up to 8.192 s.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// One for each bound, and one for longer durations.
    counts: Box<[AtomicU64]>,
    nanos: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram::with_bounds(&DEFAULT_BOUNDS)
    }
}

/// A [`Histogram`] at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct HistogramReading {
    /// Upper bound of each bucket in seconds, and how many durations were at most that long (cumulative).
    pub buckets: Vec<(f64, u64)>,
    /// The number of durations.
    pub count: u64,
    /// Their sum in seconds.
    pub sum: f64,
}

impl Histogram {
    /// An empty histogram with these ascending upper bounds, in seconds.
    pub fn with_bounds(bounds: &'static [f64]) -> Histogram {
        Histogram {
            bounds,
            counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            nanos: AtomicU64::new(0),
        }
    }

    /// Counts one duration.
    pub fn observe(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let seconds = nanos as f64 / 1e9;
        let bucket = self.bounds.iter().take_while(|bound| seconds > **bound).count();
        self.counts[bucket].fetch_add(1, Relaxed);
        self.nanos.fetch_add(nanos, Relaxed);
    }

    /// The present values. They are read one by one while other threads add to them, so they may differ
    /// slightly from each other.
    pub fn read(&self) -> HistogramReading {
        let mut count = 0;
        let mut buckets = Vec::with_capacity(self.bounds.len());
        for (bucket, counted) in self.counts.iter().enumerate() {
            count += counted.load(Relaxed);
            if let Some(bound) = self.bounds.get(bucket) {
                buckets.push((*bound, count));
            }
        }
        HistogramReading {
            buckets,
            count,
            sum: self.nanos.load(Relaxed) as f64 / 1e9,
        }
    }
}

/// The traffic with one other member.
#[derive(Debug, Default)]
pub struct PeerMetrics {
    /// Bytes written to it.
    pub sent_bytes: Counter,
    /// Bytes read from it.
    pub received_bytes: Counter,
    /// Messages dropped because its queue was full or its connection down.
    pub dropped: Counter,
    /// How often a connection to it was made.
    pub connects: Counter,
    /// 1 while the connection to it is up.
    pub connected: Gauge,
}

/// All metrics of a node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Proposals made here.
    pub proposals: Counter,
    /// Proposals made here that were answered with an error.
    pub proposals_failed: Counter,
    /// Failed proposals that found no leader, lost it or took too long. The other failed ones were refused,
    /// for example because they were too large.
    pub proposals_lost: Counter,
    /// Proposals made here that wait for their answer.
    pub proposals_pending: Gauge,
    /// Linearizable reads requested here.
    pub reads: Counter,
    /// Linearizable reads requested here that failed.
    pub reads_failed: Counter,
    /// Linearizable reads requested here that got no answer in time.
    pub reads_timed_out: Counter,
    /// Entries applied since the start.
    pub applied: Counter,
    /// How often the leader changed, or was lost.
    pub leader_changes: Counter,
    /// Writes of the log. Each needs one sync of the disk.
    pub log_writes: Counter,
    /// Batches in these writes.
    pub log_batches: Counter,
    /// How long one write of the log took, its sync included.
    pub fsync_duration: Histogram,
    /// The time from the arrival of a proposal here until it was applied here.
    pub commit_latency: Histogram,
    /// How often the disk did not answer a write for half an election timeout.
    pub disk_stalls: Counter,
    /// How often requests waited for half an election timeout or longer because the state machine was slow to
    /// apply commands.
    pub apply_stalls: Counter,
    /// How often this node led and was more than a heartbeat interval late to send heartbeats.
    pub late_heartbeats: Counter,
    /// How long one job of the state machine (a flush) took.
    pub flush_duration: Histogram,
    /// Connections on the peer port that were refused or closed because of what they sent, or failed to send
    /// in time.
    pub peer_refused: Counter,
    /// Connections on the peer port that were refused for good: a member came back with other or older data,
    /// or was founded with other members.
    pub impostors_refused: Counter,
    /// Frames of members that were skipped, since this process does not have their Raft group, or since too
    /// many entries of its groups wait for the disk.
    pub frames_skipped: Counter,
    /// Repairs of the state machine that began, or continued after a restart.
    pub repairs_started: Counter,
    /// Repairs of the state machine that were completed.
    pub repairs_completed: Counter,
    /// 1 while the state machine is under repair.
    pub repairing: Gauge,
    /// 1 while that repair cannot make progress.
    pub repair_blocked: Gauge,
    /// 1 while this member cannot use the cluster's witness.
    pub witness_unusable: Gauge,
    /// 1 while this member leads, and commits on fewer [copies](crate::WitnessStatus::copies) than usual.
    pub witness_in_use: Gauge,
    /// 1 while the witness refuses this member its vote, because others have gone on without it.
    pub witness_outdated: Gauge,
    peers: Mutex<BTreeMap<NodeId, Arc<PeerMetrics>>>,
}

impl Metrics {
    /// The traffic with every other member, former ones included, and with every other node whose connection
    /// was accepted.
    pub fn peers(&self) -> BTreeMap<NodeId, Arc<PeerMetrics>> {
        // No code runs under this lock that could leave the map half changed.
        self.peers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The traffic with this member. The first call begins to count it.
    pub(crate) fn peer(&self, id: NodeId) -> Arc<PeerMetrics> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        peers.entry(id).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_call_for_a_peer_begins_to_count_it() {
        let metrics = Metrics::default();
        assert!(metrics.peers().is_empty());
        metrics.peer(NodeId(2)).sent_bytes.add(3);
        metrics.peer(NodeId(2)).sent_bytes.add(4);
        assert_eq!(metrics.peers()[&NodeId(2)].sent_bytes.get(), 7);
    }

    #[test]
    fn durations_fall_into_the_bucket_that_bounds_them() {
        let histogram = Histogram::default();
        for micros in [0, 1_000, 1_001, 8_192_000, 8_193_000] {
            histogram.observe(Duration::from_micros(micros));
        }
        let reading = histogram.read();
        assert_eq!(reading.buckets[0], (0.001, 2), "0 and exactly 1 ms");
        assert_eq!(reading.buckets[1], (0.002, 3), "just above 1 ms");
        assert_eq!(reading.buckets[BUCKETS - 1], (8.192, 4), "exactly the last bound");
        assert_eq!(reading.count, 5, "beyond the last bound");
        assert!((reading.sum - 16.387_001).abs() < 1e-6, "{}", reading.sum);
    }

    #[test]
    fn a_histogram_has_its_own_bounds_and_labels() {
        let histogram = Histogram::with_bounds(&[0.5, 1.0]);
        for millis in [0, 500, 501, 1001] {
            histogram.observe(Duration::from_millis(millis));
        }
        let mut page = crate::MetricsText::default();
        page.histogram_samples("took", "of=\"it\"", &histogram);
        let expected = [
            "took_bucket{of=\"it\",le=\"0.5\"} 2",
            "took_bucket{of=\"it\",le=\"1\"} 3",
            "took_bucket{of=\"it\",le=\"+Inf\"} 4",
            "took_sum{of=\"it\"} 2.002",
            "took_count{of=\"it\"} 4",
        ];
        assert_eq!(page.to_string().lines().collect::<Vec<_>>(), expected);
    }
}
