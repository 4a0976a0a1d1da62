//! Lets the large writes of one thread take turns. Without that, one large event for many watchers would be written to
//! all of them before the thread reads its next request.
//!
//! A connection needs a turn to write [`LARGE`] bytes or more in one poll. The bytes that it has used return to the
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

/// The queue of one thread. It has a permit for each byte.
#[derive(Clone)]
pub(crate) struct WriteTurns(Arc<Semaphore>);

/// A connection's use of the queue.
pub(super) struct Writer {
    turns: WriteTurns,
    /// The bytes written in this poll.
    pub written: usize,
    state: State,
}

enum State {
    Idle,
    Queued(BoxFuture<'static, OwnedSemaphorePermit>),
    Granted(OwnedSemaphorePermit),
    /// Returns the used bytes when it completes.
    Spent(BoxFuture<'static, ()>),
}

impl Default for WriteTurns {
    fn default() -> WriteTurns {
        WriteTurns(Arc::new(Semaphore::new(ROUND)))
    }
}

impl Writer {
    pub fn new(turns: WriteTurns) -> Writer {
        Writer {
            turns,
            written: 0,
            state: State::Idle,
        }
    }

    /// How many of `length` bytes may be written now. If none, [`end_poll`](Writer::end_poll) arranges the wake-up.
    pub fn poll_allowance(&mut self, cx: &mut Context<'_>, length: usize) -> Poll<usize> {
        if self.written + length < LARGE {
            return Poll::Ready(length);
        }
        self.advance(cx);
        if matches!(self.state, State::Idle) {
            let turn = self.turns.0.clone().acquire_many_owned(TURN);
            self.state = State::Queued(turn.map(|turn| turn.expect("it is never closed")).boxed());
            self.advance(cx);
        }
        match &self.state {
            State::Granted(turn) if self.written < turn.num_permits() => {
                Poll::Ready(length.min(turn.num_permits() - self.written))
            }
            _ => Poll::Pending,
        }
    }

    /// Call this after each poll of the connection.
    pub fn end_poll(&mut self, cx: &mut Context<'_>) {
        let written = std::mem::take(&mut self.written);
        match &mut self.state {
            State::Idle => return,
            State::Granted(_) if written == 0 => return self.leave(),
            State::Granted(turn) => {
                let used = turn.split(written.min(turn.num_permits()));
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

    /// Replaces [`end_poll`](Writer::end_poll) for a connection whose polls are not seen. Its turn lasts for one write.
    pub fn end_write(&mut self) {
        let written = std::mem::take(&mut self.written);
        if let State::Granted(mut turn) = std::mem::replace(&mut self.state, State::Idle) {
            let used = turn.split(written);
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
