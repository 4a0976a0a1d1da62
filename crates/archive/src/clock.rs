//! Protects recorded times from steps of a member's wall clock, which show against its monotonic clock.
//!
//! A step is either an error or the correction of one, and the member cannot tell which. So it keeps counting
//! from the time before the step, and records only upper bounds, until the wall clock has returned or settled.

use crate::Millis;

/// Clocks that differ by at most this much count as equal.
pub(crate) const TOLERANCE: Millis = 2_000;
/// A step that lasts this long is taken for a correction.
const SETTLE: Millis = 60_000;
/// A step that lasts this long is about to settle. The rest of the time covers several rounds of the writer.
const SETTLING: Millis = 45_000;

/// A reading of a member's clocks, from [`Journal::read_clock`](crate::Journal::read_clock).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    pub(crate) time: Millis,
    /// The later of `time` and the wall clock.
    pub(crate) latest: Millis,
    /// The monotonic clock, for intervals.
    pub(crate) steady: Millis,
    /// False shortly after a step.
    pub(crate) is_settled: bool,
    /// `time` is about to jump to the wall clock.
    pub(crate) is_settling: bool,
}

impl Reading {
    /// A reading of a wall clock that is never stepped.
    pub(crate) fn exact(now: Millis) -> Reading {
        Reading {
            time: now,
            latest: now,
            steady: now,
            is_settled: true,
            is_settling: false,
        }
    }

    /// The wall clock, without a step that has not settled yet.
    pub fn time(&self) -> Millis {
        self.time
    }
}

/// See the module. An offset is the wall clock minus the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    trusted_offset: Option<i64>,
    /// The offset after a step, and when it was first seen.
    step: Option<(i64, Millis)>,
}

impl Clock {
    pub(crate) fn read(&mut self, wall: Millis, steady: Millis) -> Reading {
        let offset = wall.wrapping_sub(steady).cast_signed();
        let is_near = |other: i64| other.abs_diff(offset) <= TOLERANCE;
        let trusted = self.trusted_offset.unwrap_or(offset);
        let step = self.step.filter(|(other, _)| is_near(*other));
        let since = step.map_or(steady, |(_, since)| since);
        if is_near(trusted) || steady.saturating_sub(since) >= SETTLE {
            (self.trusted_offset, self.step) = (Some(offset), None);
            return Reading {
                steady,
                ..Reading::exact(wall)
            };
        }
        self.step = Some((offset, since));
        let time = steady.saturating_add_signed(trusted);
        Reading {
            time,
            latest: time.max(wall),
            steady,
            is_settled: false,
            is_settling: steady.saturating_sub(since) >= SETTLING,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_counts_only_once_it_has_lasted() {
        let mut clock = Clock::default();
        let mut read = |wall: Millis, steady: Millis| {
            let reading = clock.read(wall * 1000, steady * 1000);
            (reading.time / 1000, reading.latest / 1000, reading.is_settled)
        };
        assert_eq!(read(5000, 0), (5000, 5000, true));
        assert_eq!(read(8601, 1), (5001, 8601, false), "ahead");
        assert_eq!(read(5002, 2), (5002, 5002, true), "corrected");
        assert_eq!(read(1403, 3), (5003, 5003, false), "behind");
        assert_eq!(read(1462, 62), (5062, 5062, false));
        assert_eq!(read(1463, 63), (1463, 1463, true), "settled");
    }
}
