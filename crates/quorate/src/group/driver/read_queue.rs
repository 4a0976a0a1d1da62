//! The reads that wait for the state machine. A slice takes them one at a time, so that the driver can still
//! time out the others while one read, a command or a restore takes long.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_node::event::Nanos;

use crate::error::{ReadError, Reason};
use crate::group::inbox::ReadFn;

/// The most reads that may wait from earlier turns. A restore can take minutes, and clients retry.
const MAX_READS: usize = 4096;

/// See the module.
pub(crate) struct ReadQueue<S>(Mutex<State<S>>);

struct State<S> {
    /// Each read with its deadline.
    reads: VecDeque<(ReadFn<S>, Nanos)>,
    /// No read has an earlier deadline.
    deadline: Option<Nanos>,
    /// Whether too many reads were left at the start of this turn.
    is_full: bool,
}

impl<S> ReadQueue<S> {
    pub(crate) fn new() -> ReadQueue<S> {
        ReadQueue(Mutex::new(State {
            reads: VecDeque::new(),
            deadline: None,
            is_full: false,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        // No read runs under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().reads.is_empty()
    }

    /// Queues reads that fail if they still wait at `until`, or refuses them if the queue is full.
    pub(crate) fn push(&self, reads: Vec<ReadFn<S>>, until: Nanos) {
        if reads.is_empty() {
            return;
        }
        let mut state = self.lock();
        if state.is_full {
            drop(state);
            return reads
                .into_iter()
                .for_each(|read| read(Err(ReadError(Reason::Busy))));
        }
        state.deadline = Some(state.deadline.map_or(until, |first| first.min(until)));
        state.reads.extend(reads.into_iter().map(|read| (read, until)));
    }

    /// Takes the oldest read.
    pub(crate) fn pop(&self) -> Option<ReadFn<S>> {
        let mut state = self.lock();
        let (read, _) = state.reads.pop_front()?;
        if state.reads.is_empty() {
            state.deadline = None;
        }
        Some(read)
    }

    /// When to [`expire`](ReadQueue::expire).
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.lock().deadline
    }

    /// Begins a turn. Fails the reads whose deadline has passed.
    pub(crate) fn expire(&self, now: Nanos, why: Reason) {
        let mut state = self.lock();
        state.is_full = state.reads.len() >= MAX_READS;
        if state.deadline.is_none_or(|first| now < first) {
            return;
        }
        let expired: VecDeque<_>;
        (expired, state.reads) = state.reads.drain(..).partition(|(_, until)| now >= *until);
        state.is_full = state.reads.len() >= MAX_READS;
        state.deadline = state.reads.iter().map(|(_, until)| *until).min();
        drop(state);
        expired
            .into_iter()
            .for_each(|(read, _)| read(Err(ReadError(why))));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn ask(queue: &ReadQueue<u8>, until: Nanos) -> Receiver<Result<u8, ReadError>> {
        let (sender, answer) = channel();
        let read = move |state: Result<&u8, ReadError>| sender.send(state.copied()).unwrap();
        queue.push(vec![Box::new(read)], until);
        answer
    }

    #[test]
    fn reads_expire_at_their_deadline_and_the_rest_stays_in_order() {
        let queue = ReadQueue::new();
        assert_eq!(queue.next_deadline(), None);
        let [first, second, third] = [20, 10, 30].map(|until| ask(&queue, until));
        assert_eq!(queue.next_deadline(), Some(10));
        queue.expire(9, Reason::Timeout);
        assert!(second.try_recv().is_err());
        queue.expire(10, Reason::Timeout);
        assert_eq!(second.try_recv(), Ok(Err(ReadError(Reason::Timeout))));
        assert_eq!(queue.next_deadline(), Some(20));
        for state in [1, 2] {
            queue.pop().unwrap()(Ok(&state));
        }
        assert_eq!((first.try_recv(), third.try_recv()), (Ok(Ok(1)), Ok(Ok(2))));
        assert_eq!((queue.next_deadline(), queue.is_empty()), (None, true));
    }

    #[test]
    fn a_burst_is_taken_but_a_backlog_refuses_reads() {
        let queue = ReadQueue::new();
        let answers: Vec<_> = (0..2 * MAX_READS).map(|_| ask(&queue, 10)).collect();
        queue.expire(0, Reason::Timeout);
        assert_eq!(ask(&queue, 10).try_recv(), Ok(Err(ReadError(Reason::Busy))));
        assert!(answers.iter().all(|answer| answer.try_recv().is_err()));
        queue.expire(10, Reason::Timeout);
        assert!(answers.iter().all(|answer| answer.try_recv().is_ok()));
        assert!(ask(&queue, 20).try_recv().is_err(), "there is room again");
    }
}
