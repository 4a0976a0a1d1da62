//! The growing pause between the attempts of a retry loop. It only computes lengths: the caller owns the clock, and
//! adds jitter if it needs any.

use std::ops::Add;

/// Pauses that double up to a limit. `T` is a `Duration`, or a number in the caller's unit of time.
///
/// ```
/// let mut backoff = quorate_base::Backoff::new(10, 50);
/// assert_eq!([(); 5].map(|()| backoff.advance()), [10, 20, 40, 50, 50]);
/// backoff.reset();
/// assert_eq!(backoff.peek(), 10);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Backoff<T> {
    first: T,
    max: T,
    next: T,
}

impl<T: Copy + Ord + Add<Output = T>> Backoff<T> {
    /// Starts at `first`. No later pause is longer than `max`. Twice either value must fit into `T`.
    pub const fn new(first: T, max: T) -> Backoff<T> {
        Backoff {
            first,
            max,
            next: first,
        }
    }

    /// The pause that [`advance`](Backoff::advance) will return.
    pub const fn peek(&self) -> T {
        self.next
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn advance(&mut self) -> T {
        let pause = self.next;
        self.next = self.max.min(pause + pause);
        pause
    }

    /// Starts again at the first pause.
    pub const fn reset(&mut self) {
        self.next = self.first;
    }
}
