//! Counts the results of operations: latencies, failures by message, and the longest time without a success.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Significant decimal digits of the latencies.
const DIGITS: u8 = 3;

/// The counts of one thread. Those of all threads are added up at the end.
#[derive(Debug)]
pub struct Tally {
    /// Latencies of the successful operations, in nanoseconds.
    pub latency: Histogram<u64>,
    /// Failed operations, by message.
    pub errors: BTreeMap<String, u64>,
    /// Failed attempts to connect, by message. These include the time before the first operation.
    pub dial_errors: BTreeMap<String, u64>,
    /// The longest time without a success.
    pub longest_gap: Gap,
    /// When the first operation was due and when the last one ended, counted from the start. `None` without
    /// any.
    pub span: Option<(Duration, Duration)>,
    /// Reads that found no key.
    pub not_found: u64,
    /// Writes that each watcher receives.
    pub watched: u64,
    /// Latencies by kind of operation, if there are several kinds.
    pub parts: BTreeMap<&'static str, Histogram<u64>>,
    /// The events that watchers received.
    pub events: Events,
}

/// Events that watchers received.
#[derive(Debug)]
pub struct Events {
    /// Latencies from sending a put to receiving its event, in nanoseconds.
    pub latency: Histogram<u64>,
    /// When the last one arrived.
    pub last: Option<Instant>,
    /// Errors that ended watches, by message. A watch continues where it ended.
    pub errors: BTreeMap<String, u64>,
}

impl Events {
    /// No events yet.
    pub(crate) fn new() -> Events {
        Events {
            latency: histogram(),
            last: None,
            errors: BTreeMap::new(),
        }
    }

    /// Counts an event that arrived at `now`, `latency` after its put was sent.
    pub(crate) fn note(&mut self, latency: Duration, now: Instant) {
        record(&mut self.latency, latency);
        self.last = Some(now);
    }

    fn add(&mut self, other: Events) {
        add(&mut self.latency, &other.latency);
        self.last = self.last.max(other.last);
        sum(&mut self.errors, other.errors);
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new(DIGITS).expect("between 0 and 5 digits are possible")
}

fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
    histogram.record(nanos).expect("the histogram grows as needed");
}

fn add(histogram: &mut Histogram<u64>, other: &Histogram<u64>) {
    histogram.add(other).expect("the histogram grows as needed");
}

fn sum(errors: &mut BTreeMap<String, u64>, others: BTreeMap<String, u64>) {
    for (message, count) in others {
        *errors.entry(message).or_default() += count;
    }
}

/// A time without any success, between two successes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// How long it was.
    pub length: Duration,
    /// The time of the success before it, counted from the start.
    pub begun: Duration,
}

/// The time of the last success of any thread, in nanoseconds from the start. 0 before the first success.
#[derive(Debug, Default)]
pub struct LastSuccess(AtomicU64);

impl LastSuccess {
    /// Records a success, and returns the gap that it ended.
    fn note(&self, now: Duration) -> Gap {
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX).max(1);
        let before = self.0.fetch_max(now, Ordering::Relaxed);
        if before == 0 {
            return Gap::default();
        }
        Gap {
            length: Duration::from_nanos(now.saturating_sub(before)),
            begun: Duration::from_nanos(before),
        }
    }
}

impl Default for Tally {
    fn default() -> Tally {
        Tally::new()
    }
}

impl Tally {
    /// No counts yet.
    pub fn new() -> Tally {
        Tally {
            latency: histogram(),
            errors: BTreeMap::new(),
            dial_errors: BTreeMap::new(),
            longest_gap: Gap::default(),
            span: None,
            not_found: 0,
            watched: 0,
            parts: BTreeMap::new(),
            events: Events::new(),
        }
    }

    /// Counts an operation that was due at `due` and succeeded at `end`, both counted from the start.
    pub(crate) fn success(&mut self, due: Duration, end: Duration, last: &LastSuccess) {
        record(&mut self.latency, end.saturating_sub(due));
        let gap = last.note(end);
        if gap.length > self.longest_gap.length {
            self.longest_gap = gap;
        }
        self.cover(due, end);
    }

    /// Adds the latency of one kind of operation. The caller also calls [`Tally::success`].
    pub(crate) fn part(&mut self, name: &'static str, latency: Duration) {
        record(self.parts.entry(name).or_insert_with(histogram), latency);
    }

    /// Counts an operation that was due at `due` and failed at `end`.
    pub(crate) fn failure(&mut self, due: Duration, end: Duration, message: String) {
        *self.errors.entry(message).or_default() += 1;
        self.cover(due, end);
    }

    /// Adds failed attempts to connect.
    pub(crate) fn refused(&mut self, dial_errors: BTreeMap<String, u64>) {
        sum(&mut self.dial_errors, dial_errors);
    }

    fn cover(&mut self, due: Duration, end: Duration) {
        self.span = Some(match self.span {
            None => (due, end),
            Some((first, last)) => (first.min(due), last.max(end)),
        });
    }

    /// Adds the counts of another thread.
    pub(crate) fn add(&mut self, other: Tally) {
        add(&mut self.latency, &other.latency);
        sum(&mut self.errors, other.errors);
        self.refused(other.dial_errors);
        self.events.add(other.events);
        for (name, part) in other.parts {
            add(self.parts.entry(name).or_insert_with(histogram), &part);
        }
        if other.longest_gap.length > self.longest_gap.length {
            self.longest_gap = other.longest_gap;
        }
        if let Some((first, last)) = other.span {
            self.cover(first, last);
        }
        self.not_found += other.not_found;
        self.watched += other.watched;
    }

    /// Operations that succeeded.
    pub fn succeeded(&self) -> u64 {
        self.latency.len()
    }

    /// Operations that failed.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_longest_gap_lies_between_successes_of_any_thread() {
        let last = LastSuccess::default();
        let (mut a, mut b) = (Tally::new(), Tally::new());
        a.success(ms(0), ms(100), &last);
        b.success(ms(0), ms(110), &last);
        a.failure(ms(110), ms(150), "no".to_owned());
        a.success(ms(150), ms(160), &last);
        // Another thread has already recorded a later success.
        b.success(ms(150), ms(155), &last);
        b.success(ms(155), ms(190), &last);
        a.add(b);
        assert_eq!(
            a.longest_gap,
            Gap {
                length: ms(50),
                begun: ms(110)
            },
            "the time before the first success is none"
        );
        assert_eq!(a.span, Some((ms(0), ms(190))));
        assert_eq!((a.succeeded(), a.failed()), (5, 1));
    }

    #[test]
    fn latency_counts_from_the_time_it_was_due() {
        let mut tally = Tally::new();
        tally.success(ms(5), ms(1005), &LastSuccess::default());
        let max = tally.latency.max();
        assert!(max.abs_diff(1_000_000_000) <= 1_000_000, "{max}");
    }

    #[test]
    fn failures_of_threads_are_added_by_message() {
        let (mut a, mut b) = (Tally::new(), Tally::new());
        for (tally, message) in [(&mut a, "x"), (&mut b, "x")] {
            tally.failure(ms(0), ms(1), message.to_owned());
        }
        b.failure(ms(0), ms(1), "y".to_owned());
        a.add(b);
        assert_eq!(
            a.errors,
            BTreeMap::from([("x".to_owned(), 2), ("y".to_owned(), 1)])
        );
    }
}
