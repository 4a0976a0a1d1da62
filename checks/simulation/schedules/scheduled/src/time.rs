//! Virtual time, which the scheduler advances.

use std::ops::Add;
pub use std::time::Duration;

use crate::WORLD;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub(crate) u64);

impl Instant {
    pub fn now() -> Instant {
        Instant(WORLD.with_borrow(|world| world.now))
    }

    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(Instant::now().0 - self.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(
            self.0
                .saturating_add(duration.as_micros().try_into().unwrap_or(u64::MAX)),
        )
    }
}
