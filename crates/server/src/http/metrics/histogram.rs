//! Durations in the buckets that etcd's series have.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate::MetricsText;

/// The default upper bounds of Prometheus' libraries, in seconds.
pub(crate) const USUAL: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Counts durations. Those above the last bound are in no bucket.
#[derive(Debug)]
pub(crate) struct Histogram<const N: usize> {
    bounds: &'static [f64; N],
    buckets: [AtomicU64; N],
    count: AtomicU64,
    nanos: AtomicU64,
}

impl<const N: usize> Histogram<N> {
    pub fn new(bounds: &'static [f64; N]) -> Histogram<N> {
        Histogram {
            bounds,
            buckets: std::array::from_fn(|_| AtomicU64::new(0)),
            count: AtomicU64::new(0),
            nanos: AtomicU64::new(0),
        }
    }

    pub fn observe(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        if let Some(bucket) = self.bounds.iter().position(|bound| seconds <= *bound) {
            self.buckets[bucket].fetch_add(1, Relaxed);
        }
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos, Relaxed);
        self.count.fetch_add(1, Relaxed);
    }

    /// Adds the samples with these labels.
    pub fn render(&self, page: &mut MetricsText, name: &str, labels: &str) {
        let mut below = 0;
        let bucket = format!("{name}_bucket");
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, count) in self.bounds.iter().zip(&self.buckets) {
            below += count.load(Relaxed);
            page.sample(&bucket, &format!("{labels}{comma}le=\"{bound}\""), below);
        }
        // Other threads count meanwhile, and no bucket may hold more than all.
        let count = self.count.load(Relaxed).max(below);
        page.sample(&bucket, &format!("{labels}{comma}le=\"+Inf\""), count);
        let seconds = self.nanos.load(Relaxed) as f64 / 1e9;
        page.sample(&format!("{name}_sum"), labels, seconds);
        page.sample(&format!("{name}_count"), labels, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_hold_what_is_at_most_their_bound() {
        let histogram = Histogram::new(&[0.5, 1.0]);
        for millis in [0, 500, 501, 1001] {
            histogram.observe(Duration::from_millis(millis));
        }
        let mut page = MetricsText::default();
        histogram.render(&mut page, "took", "of=\"it\"");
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
