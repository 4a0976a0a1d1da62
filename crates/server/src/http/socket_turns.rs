//! Lets the large reads and writes of one thread take turns. Without that, one large event for many watchers would be
//! written to all of them before the thread reads its next request.
//!
//! A connection needs a turn to move [`LARGE`] bytes or more in one poll. The bytes that it has used return to the
//! queue after the runtime has polled its sockets. A turn lasts for one poll, so a client that does not read holds none.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate::when_woken;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const LARGE: usize = 16 << 10;
/// The bytes of one turn.
const TURN: u32 = 256 << 10;
/// The bytes of all turns between two polls of the sockets.
pub(super) const ROUND: usize = 2 * TURN as usize;

/// The queues of one thread, for reads and for writes. Each has a permit for each byte.
#[derive(Clone)]
pub(crate) struct SocketTurns([Arc<Semaphore>; 2]);

/// A connection's use of one queue.
pub(super) struct Direction {
    queue: Arc<Semaphore>,
    /// The bytes read or written in this poll.
    pub moved: usize,
    state: State,
}

enum State {
    Idle,
    Queued(BoxFuture<'static, OwnedSemaphorePermit>),
    Granted(OwnedSemaphorePermit),
    /// Returns the used bytes when it completes.
    Spent(BoxFuture<'static, ()>),
}

impl Default for SocketTurns {
    fn default() -> SocketTurns {
        SocketTurns(std::array::from_fn(|_| Arc::new(Semaphore::new(ROUND))))
    }
}

impl Direction {
    pub fn both(turns: SocketTurns) -> [Direction; 2] {
        turns.0.map(|queue| Direction {
            queue,
            moved: 0,
            state: State::Idle,
        })
    }

    /// How many of `length` bytes may be moved now. If none, [`end_poll`](Direction::end_poll) arranges the wake-up.
    pub fn poll_allowance(&mut self, cx: &mut Context<'_>, length: usize) -> Poll<usize> {
        if self.moved + length < LARGE {
            return Poll::Ready(length);
        }
        self.advance(cx);
        if matches!(self.state, State::Idle) {
            let turn = self.queue.clone().acquire_many_owned(TURN);
            self.state = State::Queued(turn.map(|turn| turn.expect("it is never closed")).boxed());
            self.advance(cx);
        }
        match &self.state {
            State::Granted(turn) if self.moved < turn.num_permits() => {
                Poll::Ready(length.min(turn.num_permits() - self.moved))
            }
            _ => Poll::Pending,
        }
    }

    /// Call this after each poll of the connection.
    pub fn end_poll(&mut self, cx: &mut Context<'_>) {
        let moved = std::mem::take(&mut self.moved);
        match &mut self.state {
            State::Idle => return,
            State::Granted(_) if moved == 0 => return self.leave(),
            State::Granted(turn) => {
                let used = turn.split(moved.min(turn.num_permits()));
                // The connection's streams may wake it before the sockets are polled.
                self.state = State::Spent(when_woken(tokio::task::yield_now()).map(|()| drop(used)).boxed());
            }
            State::Queued(_) | State::Spent(_) => {}
        }
        let was_queued = matches!(self.state, State::Queued(_));
        self.advance(cx);
        if was_queued && matches!(self.state, State::Granted(_)) {
            // The next poll uses the turn, or returns it.
            cx.waker().wake_by_ref();
        }
    }

    /// Replaces [`end_poll`](Direction::end_poll) for a connection whose polls are not seen. Its turn lasts for one write.
    pub fn end_write(&mut self) {
        let moved = std::mem::take(&mut self.moved);
        if let State::Granted(mut turn) = std::mem::replace(&mut self.state, State::Idle) {
            let used = turn.split(moved);
            tokio::spawn(tokio::task::yield_now().map(|()| drop(used)));
        }
    }

    /// Gives up the turn, or the place in the queue.
    pub fn leave(&mut self) {
        self.state = State::Idle;
    }

    fn advance(&mut self, cx: &mut Context<'_>) {
        let next = match &mut self.state {
            State::Queued(turn) => turn.poll_unpin(cx).map(State::Granted),
            State::Spent(round) => round.poll_unpin(cx).map(|()| State::Idle),
            State::Idle | State::Granted(_) => return,
        };
        if let Poll::Ready(next) = next {
            self.state = next;
        }
    }
}
