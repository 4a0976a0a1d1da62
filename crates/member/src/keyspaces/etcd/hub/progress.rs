//! [`ProgressTimers`]: when the watchers of a stream are told the store's revision although nothing happens.
//! Each stream has an interval of its own, up to a tenth longer than the configured one. So clients that
//! reconnect together are not all told at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_kv::watch::StreamId;
use tokio::time::Instant;

/// The shortest interval, as in etcd.
const SHORTEST: Duration = Duration::from_millis(100);

/// When each stream is due.
#[derive(Debug)]
pub(super) struct ProgressTimers {
    interval: Duration,
    due: BTreeSet<(Instant, StreamId)>,
    streams: BTreeMap<StreamId, Instant>,
}

impl ProgressTimers {
    pub fn new(interval: Duration) -> ProgressTimers {
        if interval < SHORTEST {
            tracing::warn!(asked = ?interval, "the watch progress notification interval is too short: using the minimum of {SHORTEST:?}");
        }
        ProgressTimers {
            interval: interval.max(SHORTEST),
            due: BTreeSet::new(),
            streams: BTreeMap::new(),
        }
    }

    /// Starts the interval of a stream that was opened or told just now.
    pub fn schedule(&mut self, stream: StreamId, now: Instant) {
        self.forget(stream);
        // Multiples of the golden ratio spread evenly, however many streams there are.
        let fraction = stream.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let later = (self.interval / 10).mul_f64(fraction as f64 / 2f64.powi(32));
        // An interval too long for the clock never ends.
        let due = self
            .interval
            .checked_add(later)
            .and_then(|wait| now.checked_add(wait));
        if let Some(due) = due {
            self.due.insert((due, stream));
            self.streams.insert(stream, due);
        }
    }

    /// Forgets a stream that was closed.
    pub fn forget(&mut self, stream: StreamId) {
        if let Some(due) = self.streams.remove(&stream) {
            self.due.remove(&(due, stream));
        }
    }

    /// When the next stream is due.
    pub fn next(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Returns a stream that is due by now and starts its next interval.
    pub fn take(&mut self, now: Instant) -> Option<StreamId> {
        let (_, stream) = *self.due.first().filter(|(due, _)| *due <= now)?;
        self.schedule(stream, now);
        Some(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stream_is_due_once_an_interval_and_not_all_at_once() {
        let (began, second) = (Instant::now(), Duration::from_secs(1));
        let mut timers = ProgressTimers::new(second);
        for n in 0..100 {
            timers.schedule(StreamId(n), began);
        }
        assert_eq!(timers.take(began + second - Duration::from_nanos(1)), None);
        let half = began + second + second / 20;
        let first = std::iter::from_fn(|| timers.take(half)).count();
        assert!((40..60).contains(&first), "{first} of 100 in half the time");
        timers.forget(StreamId(7));
        let all = began + second + second / 10;
        let others = std::iter::from_fn(|| timers.take(all)).count();
        assert!((99..=100).contains(&(first + others)), "{first} and {others}");
        assert!(
            timers.next() >= Some(half + second),
            "and again after an interval"
        );
    }

    #[test]
    fn the_interval_has_a_lower_limit_and_no_upper_one() {
        let began = Instant::now();
        for short in [Duration::ZERO, Duration::from_nanos(1)] {
            let mut timers = ProgressTimers::new(short);
            timers.schedule(StreamId(1), began);
            assert!(timers.next() >= Some(began + SHORTEST));
        }
        let mut timers = ProgressTimers::new(Duration::MAX);
        timers.schedule(StreamId(1), began);
        assert_eq!(timers.next(), None, "and one without an end never ends");
    }
}
