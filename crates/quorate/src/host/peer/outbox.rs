//! The frames that wait to be written to one peer on one connection. The queue is bounded. What does not fit
//! goes back to the sender: Raft can do without a message, but has to know that it was not sent.
//!
//! Group 0 has limits of its own, and its messages go first. Among the other groups, only frames with a payload
//! are limited by their bytes, so a busy group cannot crowd out another's votes and heartbeats.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_node::groups::{Content, Envelope, HOST};
use quorate_node::message::PeerMessage;
use quorate_raft::message::Body;
use tokio::sync::Notify;

use super::requests::{RequestFrame, RequestQueue};

/// The most frames that may wait.
const MAX_ITEMS: usize = 8192;
/// The most bytes that may wait. A longer frame still passes if nothing else waits.
const MAX_BYTES: usize = 32 << 20;
/// The most frames of other groups than 0 that may wait.
const MAX_ENVELOPES: usize = 1 << 16;
/// The bytes of a frame besides its payload, roughly.
const OVERHEAD: usize = 64;

/// A frame before it is encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Message(PeerMessage),
    Request(RequestFrame),
    Envelope(Envelope),
}

/// Whether the message only tells the commit index. The next entries bring it as well, so the answers to
/// clients of this member go first.
pub(crate) fn is_commit(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft(message) if matches!(message.body, Body::Commit { .. }))
}

impl Item {
    /// The message for a node, if it has one.
    pub(crate) fn message(&self) -> Option<&PeerMessage> {
        match self {
            Item::Message(message) => Some(message),
            Item::Envelope(envelope) => match &envelope.content {
                Content::Message(message) => Some(message),
                _ => None,
            },
            Item::Request(_) => None,
        }
    }

    /// About how many bytes of memory it holds.
    fn weight(&self) -> usize {
        let payload = match (self.message(), self) {
            (Some(PeerMessage::Append { entries, .. }), _) => {
                entries.iter().map(|entry| entry.len() + 8).sum()
            }
            (Some(PeerMessage::Forward { command, .. }), _) => command.len(),
            (Some(PeerMessage::SnapshotChunk { bytes, .. }), _) => bytes.len(),
            (
                _,
                Item::Request(
                    RequestFrame::Request { request: bytes, .. }
                    | RequestFrame::Answer {
                        answer: Some(bytes), ..
                    },
                ),
            ) => bytes.len(),
            _ => 0,
        };
        payload + OVERHEAD
    }
}

/// What waits of group 0, or of all other groups.
#[derive(Clone, Copy, Default)]
struct Usage {
    items: usize,
    bytes: usize,
}

#[derive(Default)]
struct State {
    open: bool,
    items: Vec<Item>,
    root: Usage,
    groups: Usage,
    /// The writer was not woken for the items that wait: see [`Outbox::wake`].
    asleep: bool,
    /// All bytes that were ever taken.
    taken: u64,
    /// The frames taken last may not be written yet.
    writing: bool,
}

/// The queue, see the module.
#[derive(Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    ready: Notify,
    /// Signalled when nothing waits and nothing is being written.
    idle: Notify,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code runs under this lock that could leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the item, or gives it back if there is no connection or no room.
    #[expect(
        clippy::result_large_err,
        reason = "what does not fit is given back, and rarely"
    )]
    pub(crate) fn push(&self, item: Item) -> Result<(), Item> {
        let weight = item.weight();
        let mut state = self.lock();
        let is_open = state.open;
        let (usage, max_items, is_exempt) = match &item {
            Item::Envelope(envelope) if envelope.group != HOST => {
                (&mut state.groups, MAX_ENVELOPES, weight == OVERHEAD)
            }
            _ => (&mut state.root, MAX_ITEMS, false),
        };
        let is_too_long = !is_exempt && usage.bytes > 0 && usage.bytes + weight > MAX_BYTES;
        if !is_open || usage.items >= max_items || is_too_long {
            return Err(item);
        }
        usage.items += 1;
        usage.bytes += weight;
        let unnoticed = state.items.is_empty() || state.asleep;
        state.asleep = unnoticed && matches!(&item, Item::Message(message) if is_commit(message));
        let wake = unnoticed && !state.asleep;
        state.items.push(item);
        drop(state);
        if wake {
            self.ready.notify_one();
        }
        Ok(())
    }

    /// Wakes the writer for a commit index that was pushed without waking it.
    pub(crate) fn wake(&self) {
        if std::mem::take(&mut self.lock().asleep) {
            self.ready.notify_one();
        }
    }

    /// Accepts items from now on.
    pub(crate) fn open(&self) {
        self.lock().open = true;
    }

    /// Accepts no more items, and returns those that wait.
    pub(crate) fn close(&self) -> Vec<Item> {
        self.lock().open = false;
        self.take()
    }

    /// Takes the items that wait, perhaps none.
    pub(crate) fn take(&self) -> Vec<Item> {
        let mut state = self.lock();
        if state.root.items > 0 && state.groups.items > 0 {
            let first: Vec<Item> = state
                .items
                .extract_if(.., |item| matches!(item, Item::Message(_)))
                .collect();
            state.items.splice(..0, first);
        }
        state.taken +=
            (std::mem::take(&mut state.root).bytes + std::mem::take(&mut state.groups).bytes) as u64;
        state.asleep = false;
        std::mem::take(&mut state.items)
    }

    /// Waits for items and takes them. The caller has written those that it took before.
    pub(crate) async fn wait(&self) -> Vec<Item> {
        loop {
            let items = self.take();
            let found = !items.is_empty();
            self.lock().writing = found;
            if found {
                return items;
            }
            self.idle.notify_one();
            self.ready.notified().await;
        }
    }

    /// How many bytes were ever taken to be written.
    pub(crate) fn taken(&self) -> u64 {
        self.lock().taken
    }

    fn is_idle(&self) -> bool {
        let state = self.lock();
        state.items.is_empty() && !state.writing
    }

    /// Waits until all queued items are written, while another task [`wait`](Outbox::wait)s for more.
    pub(crate) async fn drained(&self) {
        self.wake();
        loop {
            if self.is_idle() {
                return;
            }
            self.idle.notified().await;
        }
    }
}

impl RequestQueue for Outbox {
    fn send(&self, frame: RequestFrame) -> bool {
        self.push(Item::Request(frame)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_base::{Index, Term};
    use quorate_raft::Message;

    use super::*;

    fn request(id: u64, len: usize) -> Item {
        Item::Request(RequestFrame::Request {
            id,
            request: Bytes::from(vec![0; len]),
        })
    }

    #[tokio::test]
    async fn a_commit_index_does_not_wake_the_writer() {
        let outbox = Outbox::default();
        outbox.open();
        let commit = || {
            let message = Message {
                term: Term(1),
                body: Body::Commit { index: Index(1) },
            };
            Item::Message(PeerMessage::Raft(message))
        };
        let now = std::time::Duration::ZERO;
        let mut writer = std::pin::pin!(outbox.wait());
        assert!(tokio::time::timeout(now, &mut writer).await.is_err());
        outbox.push(commit()).unwrap();
        assert!(tokio::time::timeout(now, &mut writer).await.is_err(), "asleep");
        outbox.wake();
        assert_eq!(writer.await.len(), 1);

        let mut writer = std::pin::pin!(outbox.wait());
        assert!(tokio::time::timeout(now, &mut writer).await.is_err());
        outbox.push(commit()).unwrap();
        outbox.push(request(1, 0)).unwrap();
        assert_eq!(writer.await.len(), 2, "another frame takes it along");
    }

    #[tokio::test]
    async fn it_is_drained_when_what_was_taken_is_written() {
        let outbox = Outbox::default();
        outbox.open();
        outbox.drained().await;
        outbox.push(request(1, 0)).unwrap();
        let mut drained = std::pin::pin!(outbox.drained());
        let now = std::time::Duration::ZERO;
        assert!(tokio::time::timeout(now, &mut drained).await.is_err());
        assert_eq!(outbox.wait().await.len(), 1);
        assert!(
            tokio::time::timeout(now, &mut drained).await.is_err(),
            "being written"
        );
        // The writer comes for more when it has written.
        tokio::select! {
            _ = outbox.wait() => unreachable!("there is no more"),
            () = &mut drained => {}
        }
    }

    #[test]
    fn a_closed_or_full_outbox_gives_items_back() {
        let outbox = Outbox::default();
        assert_eq!(outbox.push(request(1, 0)), Err(request(1, 0)), "closed at first");
        outbox.open();
        outbox
            .push(request(2, MAX_BYTES))
            .expect("a long one passes alone");
        assert!(outbox.push(request(3, 0)).is_err(), "but nothing beside it");
        assert_eq!(outbox.take(), [request(2, MAX_BYTES)]);
        for id in 0..MAX_ITEMS as u64 {
            outbox.push(request(id, 0)).unwrap();
        }
        assert!(outbox.push(request(0, 0)).is_err(), "full by number");
        assert_eq!(outbox.close().len(), MAX_ITEMS);
        assert!(outbox.push(request(0, 0)).is_err(), "closed again");
    }
}
