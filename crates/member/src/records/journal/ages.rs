//! How old the revisions from before this member's start are, at least. Compaction cannot be undone, and the recorded
//! times come from a clock that may have been wrong. A step of that clock looks like a long pause between two records.
//! So each pause counts only up to a tenth of the retention, which bounds the effect of a step. A cluster that
//! writes more rarely than that keeps about ten more revisions.

use std::time::Duration;

use quorate_admin::Millis;

use super::log::Log;

/// Points are at least this many milliseconds apart, and at least 1 % of their age.
const MIN_SPACING: Millis = 100;
/// A pause counts for at most this fraction of the retention.
const PAUSES: u32 = 10;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// Revisions, newest first, each with the time from its record to that of the previous point, or to the start.
    points: Vec<(i64, Millis)>,
}

impl Ages {
    /// `now` is the time of the start. This reads the whole log.
    pub fn of(log: &Log, now: Millis) -> Ages {
        let (mut points, mut later, mut age) = (Vec::new(), now, 0);
        for record in log.records_backward() {
            let time = record.stamp.time;
            let pause = later.saturating_sub(time);
            if pause >= MIN_SPACING.max(age / 100) {
                points.push((record.last, pause));
                (later, age) = (time, age + pause);
            }
            // The clock was set back after this record.
            later = later.max(time);
        }
        Ages { points }
    }

    /// The last revision that is older than `retention` after the member has run for `uptime`. `None` once the
    /// member has run for the whole retention.
    pub fn expired(&self, retention: Duration, uptime: Duration) -> Option<i64> {
        let mut missing = retention.checked_sub(uptime).filter(|it| !it.is_zero())?;
        let is_expired = |(_, pause): &&(i64, Millis)| {
            missing = missing.saturating_sub(Duration::from_millis(*pause).min(retention / PAUSES));
            missing.is_zero()
        };
        self.points.iter().find(is_expired).map(|(revision, _)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::super::block::{Record, Stamp};
    use super::*;

    const HOUR: i64 = 3600;

    /// The true age in seconds of what has expired after an hour. There was one revision per second for a day, and
    /// `error` gives the clock's error in seconds at each true age.
    fn expired_age(uptime: u64, error: impl Fn(i64) -> i64) -> Option<i64> {
        let (mut log, start) = (Log::default(), 24 * HOUR);
        let time = |second: i64| (1_800_000_000 + second + error(start - second)) as Millis * 1000;
        for last in 1..start {
            let stamp = Stamp {
                time: time(last),
                late: None,
            };
            log.push(
                last - 1,
                Record {
                    last,
                    stamp,
                    user: &[],
                },
            );
        }
        let (retention, uptime) = (Duration::from_secs(HOUR as u64), Duration::from_secs(uptime));
        Some(start - Ages::of(&log, time(start)).expired(retention, uptime)?)
    }

    #[test]
    fn history_expires_by_the_time_before_and_after_the_start() {
        assert!((HOUR..HOUR + 60).contains(&expired_age(0, |_| 0).unwrap()));
        assert!((600..610).contains(&expired_age(3000, |_| 0).unwrap()));
        assert_eq!(expired_age(3600, |_| 0), None);
    }

    #[test]
    fn a_step_of_the_clock_costs_at_most_a_tenth_of_the_retention() {
        for step in [-1_800_000_000, -2 * HOUR, -60, 60, 2 * HOUR, 1_000_000_000] {
            for since in [0, 10, 1000, 3000] {
                let age = expired_age(0, |age| if age > since { step } else { 0 });
                assert!(
                    age.is_none_or(|age| age >= HOUR * 9 / 10),
                    "{step} s at {since}: {age:?}"
                );
            }
        }
    }
}
