//! Sends the events that the hub has left in the store. A task takes the steps of a [`Cursor`] on the worker threads, each
//! when the client has taken the result of the last. It holds no view between steps, and waits for no pool.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Reason;
use quorate_kv::Kv;
use quorate_kv::watch::{Cursor, Events, Slice, StreamId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Ending, WatchSink};
use crate::gate::workers::Work;
use crate::keyspaces::etcd::hub::{HubRequest, queue};
use crate::{Caller, Error, Etcd};

/// The size of a slice.
pub(super) const WINDOW: usize = 256 << 10;
/// The same while the pool for events is full.
const SMALL_WINDOW: usize = 64 << 10;

/// The pause while the node is busy or restores a snapshot.
const RETRY: Duration = Duration::from_millis(100);

/// The sending end of a stream, which the hub and the reading task use in turn.
pub(super) struct Sender<S: WatchSink> {
    pub etcd: Arc<Etcd>,
    pub caller: Arc<Caller>,
    pub sink: Mutex<S>,
    /// Each message with the size of its events. They are boxed, because an empty queue has space for 32.
    pub out: queue::Sender<(Box<S::Message>, usize)>,
    pub ending: Ending,
    /// Has one permit, which a slice holds until the transport drops it.
    pub window: Arc<Semaphore>,
}

struct InFlight {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for InFlight {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<S: WatchSink> Sender<S> {
    pub fn sink(&self) -> MutexGuard<'_, S> {
        self.sink.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the responses of a cursor, and returns the stream to the hub.
    pub async fn read(self: Arc<Self>, id: StreamId, cursor: Cursor) {
        let request = match self.send_all(cursor).await {
            Ok(compacted_from) => HubRequest::Resume(id, compacted_from),
            Err(error) => HubRequest::End(id, Some(error)),
        };
        // A hub that is gone has ended the stream already.
        let _ = self.etcd.state.hub.requests.send(request).await;
    }

    /// Returns the first unsent revision if a compaction has removed it.
    async fn send_all(&self, mut cursor: Cursor) -> Result<Option<i64>, Error> {
        let (gate, mut work) = (&self.etcd.gate, Work::FirstStep);
        // A stream that has ended still completes its response.
        while !cursor.is_done() && (self.ending.get().is_none() || cursor.resumable_at().is_none()) {
            // This comes first: a slice that was sent to a dropped stream stays in the queue, with its permit.
            let Some(slot) = self.out.when_empty().await else {
                break;
            };
            let _permit = self
                .window
                .clone()
                .acquire_owned()
                .await
                .expect("it is never closed");
            let store = gate.admit_local(&self.caller).await?.store();
            let turn = gate.workers.turn(work).await;
            let view = match store.read(true, Kv::event_view).await {
                Err(Error::NotExecuted(reason)) if reason != Reason::Stopped => {
                    drop(turn);
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                view => view?,
            };
            let window = if gate.budget.events_are_full() {
                SMALL_WINDOW
            } else {
                WINDOW
            };
            let step;
            (step, cursor) = turn.run(move || (cursor.step(&view, window), cursor)).await?;
            work = Work::NextStep;
            if let Err(quorate_kv::Error::Compacted) = step {
                // Nothing can follow a part of a response. After this error, clients watch again and learn of the compaction.
                return cursor
                    .resumable_at()
                    .map(Some)
                    .ok_or(Error::NotExecuted(Reason::Timeout));
            }
            let Some(mut response) = step? else { continue };
            if let Some(slice) = response.events.slice() {
                let bytes = Bytes::from_owner(InFlight {
                    bytes: slice.bytes.clone(),
                    _permit,
                });
                response.events = Events::of_slice(Slice { bytes, ..*slice });
            }
            slot.send((Box::new(self.sink().message(response)), 0));
        }
        Ok(None)
    }
}
