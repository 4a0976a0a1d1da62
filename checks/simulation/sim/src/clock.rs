//! A machine's monotonic clock, which is all that a node knows of time. It runs too fast or too slow, leaps
//! ahead, and stops while the machine is suspended. It never goes back while a process runs, as on every
//! system. There is no wall clock, since nothing below the runtime reads one.

use crate::trace::Nanos;

/// A monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// The error of the rate in millionths, above -1,000,000.
    drift: i64,
    /// How far it is ahead of true time at its rate.
    ahead: i128,
    /// The time that it shows while it is stopped.
    frozen: Option<Nanos>,
}

impl Clock {
    /// A clock with this error in millionths.
    pub fn new(drift: i64) -> Clock {
        Clock {
            drift,
            ..Clock::default()
        }
    }

    fn at_rate(&self, now: Nanos) -> i128 {
        i128::from(now) + i128::from(now) * i128::from(self.drift) / 1_000_000
    }

    /// The time that it shows at `now`.
    pub fn local(&self, now: Nanos) -> Nanos {
        self.frozen.unwrap_or((self.at_rate(now) + self.ahead) as Nanos)
    }

    /// The first moment at which it shows at least `local`, if it runs on as now.
    pub fn global(&self, local: Nanos) -> Nanos {
        let rate = i128::from(1_000_000 + self.drift);
        let guess = (i128::from(local) - self.ahead) * 1_000_000 / rate;
        let mut guess = guess.max(0) as Nanos;
        let shows = |now: Nanos| self.at_rate(now) + self.ahead;
        while guess > 0 && shows(guess - 1) >= i128::from(local) {
            guess -= 1;
        }
        while shows(guess) < i128::from(local) {
            guess += 1;
        }
        guess
    }

    /// The error of the rate in millionths.
    pub fn drift(&self) -> i64 {
        self.drift
    }

    /// Leaps ahead.
    pub fn leap(&mut self, by: Nanos) {
        self.ahead += i128::from(by);
    }

    /// Stops.
    pub fn stop(&mut self, now: Nanos) {
        self.frozen = Some(self.local(now));
    }

    /// Runs again from the time that it showed, if it was stopped.
    pub fn go_on(&mut self, now: Nanos) {
        if let Some(shown) = self.frozen.take() {
            self.ahead = i128::from(shown) - self.at_rate(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_global_times_convert_into_each_other() {
        for drift in [-500_000, -20_000, 0, 7, 500_000] {
            let mut clock = Clock::new(drift);
            clock.leap(12_345);
            for local in [12_345, 20_000, 1_000_000_007] {
                let now = clock.global(local);
                assert!(clock.local(now) >= local && (now == 0 || clock.local(now - 1) < local));
            }
        }
    }

    #[test]
    fn a_stopped_clock_goes_on_where_it_stopped() {
        let mut clock = Clock::new(250_000);
        clock.stop(1_000);
        assert_eq!((clock.local(1_000), clock.local(9_000)), (1_250, 1_250));
        clock.go_on(9_000);
        assert_eq!((clock.local(9_000), clock.local(10_000)), (1_250, 2_500));
        clock.leap(50);
        assert_eq!(clock.local(10_000), 2_550);
    }
}
