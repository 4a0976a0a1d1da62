//! The bounded queue between the hub and one client's stream. The hub adds nothing to a full queue until the
//! reader tells it that there is room again.

use std::task::{Context, Poll};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

pub(crate) struct Sender<T>(mpsc::Sender<T>);

#[derive(Debug)]
pub(crate) struct Receiver<T>(mpsc::Receiver<T>);

pub(crate) fn queue<T>(length: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel(length);
    (Sender(sender), Receiver(receiver))
}

impl<T> Sender<T> {
    /// The number of items that the reader has not taken.
    pub fn unread(&self) -> usize {
        self.0.max_capacity() - self.0.capacity()
    }

    /// Waits until the reader has taken all items, and reserves a slot. `None` if nobody reads any more.
    pub async fn when_empty(&self) -> Option<mpsc::Permit<'_, T>> {
        self.0.reserve_many(self.0.max_capacity()).await.ok()?.next()
    }

    /// Queues the items that `next` returns, as far as there is room. Returns `false` if nobody reads any
    /// more.
    pub fn fill(&self, mut next: impl FnMut() -> Option<T>) -> bool {
        loop {
            match self.0.try_reserve() {
                Ok(room) => match next() {
                    Some(item) => room.send(item),
                    None => return true,
                },
                Err(TrySendError::Full(())) => return true,
                Err(TrySendError::Closed(())) => return false,
            }
        }
    }
}

impl<T> Receiver<T> {
    /// Takes the next item. Afterwards the reader must ask whether [the hub waits](Receiver::hub_waits).
    pub fn poll_take(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_recv(cx)
    }

    /// Whether the queue was full until the last item was taken. Then the hub waits until it is told that
    /// there is room. Ask after taking an item. Before that, the hub could still fill the queue, and nobody
    /// would tell it of the room.
    pub fn hub_waits(&self) -> bool {
        self.0.capacity() == 1
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Both ends of a queue, which take their steps one after the other.
    struct Both {
        hub: Sender<u32>,
        reader: Receiver<u32>,
        /// How many items were made, queued and read.
        counts: [u32; 3],
        /// How many signals of room are on their way to the hub.
        signals: u32,
    }

    impl Both {
        fn fill(&mut self) {
            let [made, queued, _] = &mut self.counts;
            let next = || {
                let more = *queued < *made;
                *queued += u32::from(more);
                more.then_some(*queued)
            };
            assert!(self.hub.fill(next));
        }

        fn publish(&mut self) {
            self.counts[0] += 1;
            self.fill();
        }

        fn receive_signal(&mut self) {
            if self.signals > 0 {
                self.signals -= 1;
                self.fill();
            }
        }

        /// Reads one item. Returns `false` if there is none. `meanwhile` runs before the reader asks whether
        /// the hub waits.
        fn read(&mut self, meanwhile: impl FnOnce(&mut Both)) -> bool {
            let taken = self.reader.poll_take(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(item) = taken else { return false };
            self.counts[2] += 1;
            assert_eq!(item, Some(self.counts[2]), "in order");
            meanwhile(self);
            self.signals += u32::from(self.reader.hub_waits());
            true
        }
    }

    #[test]
    fn a_reader_gets_everything_however_its_steps_and_the_hubs_meet() {
        const STEPS: u32 = 7;
        for order in 0..5_u32.pow(STEPS) {
            let (hub, reader) = queue(2);
            let mut both = Both {
                hub,
                reader,
                counts: [4, 0, 0],
                signals: 0,
            };
            both.fill();
            for step in 0..STEPS {
                match order / 5_u32.pow(step) % 5 {
                    0 => both.publish(),
                    1 => both.receive_signal(),
                    2 => drop(both.read(|_| ())),
                    3 => drop(both.read(Both::publish)),
                    _ => drop(both.read(Both::receive_signal)),
                }
            }
            // From here on only the reader's signals wake the hub.
            while both.read(|_| ()) || both.signals > 0 {
                both.receive_signal();
            }
            let [made, _, read] = both.counts;
            assert_eq!(read, made, "order {order}");
        }
    }
}
