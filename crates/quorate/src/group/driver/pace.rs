//! Measures how slow the state machine is, for the log and the metrics, and to refuse proposals that would
//! time out.

use std::time::Duration;

use quorate_node::event::Nanos;

/// See the module.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Applying that delays others for this long is reported.
    report_after: Nanos,
    run: Option<Run>,
}

/// Entries applied without a pause, in one slice or several.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    since: Nanos,
    /// When the last entries were applied.
    progressed: Nanos,
    /// The number of entries and the time that they took.
    applied: (u64, Duration),
    /// The same for the slowest slice. One long command says nothing about the next ones.
    slowest: (u64, Duration),
    reported: bool,
}

/// Applying that delays others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    /// How long it has taken so far.
    pub(crate) lasts: Duration,
    /// How many entries were applied in this time.
    pub(crate) applied: u64,
}

impl Pace {
    pub(crate) fn new(report_after: Nanos) -> Pace {
        Pace {
            report_after,
            run: None,
        }
    }

    /// Notes the number of entries that a slice has applied, and how long they took.
    pub(crate) fn applied(&mut self, now: Nanos, slice: (u64, Duration)) {
        if let Some(run) = self.run.as_mut().filter(|_| slice.0 > 0) {
            run.progressed = now;
            run.applied = (run.applied.0 + slice.0, run.applied.1 + slice.1);
            if slice.1 > run.slowest.1 {
                run.slowest = slice;
            }
        }
    }

    /// Ends a turn. `behind` says whether entries wait for the machine or are being applied. Returns the lag
    /// once for each run that takes too long.
    pub(crate) fn end_turn(&mut self, now: Nanos, behind: bool) -> Option<Lag> {
        let mut run = self.run.unwrap_or(Run {
            since: now,
            progressed: now,
            ..Run::default()
        });
        let lasts = now.saturating_sub(run.since);
        let is_new = lasts >= self.report_after && !run.reported;
        run.reported |= is_new;
        self.run = behind.then_some(run);
        is_new.then(|| Lag {
            lasts: Duration::from_nanos(lasts),
            applied: run.applied.0,
        })
    }

    /// When [`end_turn`](Pace::end_turn) would report the current run.
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let run = self.run.filter(|run| !run.reported)?;
        Some(run.since.saturating_add(self.report_after))
    }

    /// How long the machine has not completed an entry although some are waiting.
    pub(crate) fn stalled_for(&self, now: Nanos) -> Nanos {
        self.run.map_or(0, |run| now.saturating_sub(run.progressed))
    }

    /// The expected time to apply this many entries. Zero unless the current run is known to delay others.
    pub(crate) fn delay(&self, entries: u64) -> Duration {
        let slow = self
            .run
            .filter(|run| run.reported && run.applied.0 > run.slowest.0);
        slow.map_or(Duration::ZERO, |run| {
            let each = (run.applied.1 - run.slowest.1).as_secs_f64() / (run.applied.0 - run.slowest.0) as f64;
            Duration::try_from_secs_f64(each * entries as f64).unwrap_or(Duration::MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Nanos = 1_000_000;

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_long_run_is_reported_once_and_predicts_how_long_more_will_take() {
        let mut pace = Pace::new(500 * MS);
        assert_eq!(pace.end_turn(0, true), None);
        let mut turn = |at: Nanos, behind| {
            pace.applied(at * MS, (1, millis(250)));
            (pace.end_turn(at * MS, behind), pace.delay(100))
        };
        assert_eq!(turn(250, true), (None, Duration::ZERO), "not long enough");
        let (lasts, applied) = (millis(500), 2);
        assert_eq!(turn(500, true), (Some(Lag { lasts, applied }), millis(25_000)));
        assert_eq!(turn(750, true), (None, millis(25_000)), "that is known");
        assert_eq!(
            turn(1_000, false),
            (None, Duration::ZERO),
            "nobody waits any more"
        );
        assert_eq!(turn(1_500, true), (None, Duration::ZERO), "another run");
        let (lasts, applied) = (millis(510), 1);
        assert_eq!(
            turn(2_010, false).0,
            Some(Lag { lasts, applied }),
            "although it is over"
        );
    }

    #[test]
    fn one_long_command_is_reported_while_it_runs_and_predicts_nothing() {
        let mut pace = Pace::new(500 * MS);
        assert_eq!(pace.end_turn(100 * MS, true), None);
        assert_eq!(pace.next_deadline(), Some(600 * MS));
        assert!(pace.end_turn(600 * MS, true).is_some());
        assert_eq!((pace.next_deadline(), pace.delay(100)), (None, Duration::ZERO));
        assert_eq!(pace.stalled_for(9_000 * MS), 8_900 * MS);
        pace.applied(9_000 * MS, (1, millis(8_900)));
        pace.applied(9_001 * MS, (1_000, millis(1)));
        assert!(pace.delay(1_000) < millis(2));
        assert_eq!(pace.stalled_for(9_001 * MS), 0);
    }
}
