//! The driver's timer. Its deadline moves with almost every turn and is rarely reached, so the timer stays registered
//! between turns. It may fire early, which costs an empty turn.

use std::pin::Pin;
use std::time::Duration;

use quorate_node::event::Nanos;
use tokio::time::{Instant, Sleep, sleep_until};

/// A timer that is too early is replaced when it is this close to firing.
const IMMINENT: Nanos = 20_000_000;

/// See the module.
#[derive(Default)]
pub(super) struct Timer(Option<(Nanos, Pin<Box<Sleep>>)>);

impl Timer {
    /// Completes at `deadline` or earlier. Times count from `began`.
    pub(super) fn until(&mut self, began: Instant, now: Nanos, deadline: Nanos) -> Pin<&mut Sleep> {
        self.0.take_if(|(at, sleep)| {
            sleep.is_elapsed() || *at != deadline && !(now + IMMINENT..deadline).contains(at)
        });
        let new = || {
            (
                deadline,
                Box::pin(sleep_until(began + Duration::from_nanos(deadline))),
            )
        };
        self.0.get_or_insert_with(new).1.as_mut()
    }
}
