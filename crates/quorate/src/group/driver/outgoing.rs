//! The views of the state machine that are being sent as snapshots. Their chunks are read on blocking
//! threads. A host with many groups sends only a few at once, and the others wait for a permit.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use quorate_base::{Digest, SnapshotReader, StateMachine};
use quorate_env::JoinSet;
use quorate_env::thread::panic_text;
use quorate_node::event::{Event, StreamId};
use tokio::sync::OwnedSemaphorePermit;

use super::machine::Sharing;
use super::slice::OpenedSnapshot;
use crate::error::Fatal;
use crate::group::handle::Shared;
use crate::group::inbox::Done;
use crate::host::work::{Report, catch_panic, spawn_blocking};

/// An outgoing snapshot. It has no reader while another thread reads a chunk.
struct OpenSnapshot {
    reader: Option<Box<dyn SnapshotReader>>,
    asked: VecDeque<usize>,
    has_begun: bool,
}

/// See the module.
pub(crate) struct OutgoingSnapshots<S: StateMachine> {
    snapshots: BTreeMap<StreamId, OpenSnapshot>,
    shared: Arc<Shared<S>>,
    sharing: Option<Sharing>,
    permits: BTreeMap<StreamId, Permit>,
}

enum Permit {
    /// Dropping the task leaves the queue.
    Awaited {
        _task: JoinSet<()>,
    },
    Held {
        _permit: OwnedSemaphorePermit,
    },
}

impl<S: StateMachine> OutgoingSnapshots<S> {
    pub(crate) fn new(shared: Arc<Shared<S>>, sharing: Option<Sharing>) -> OutgoingSnapshots<S> {
        OutgoingSnapshots {
            snapshots: BTreeMap::new(),
            shared,
            sharing,
            permits: BTreeMap::new(),
        }
    }

    /// Whether a view may be opened now. If not, [`Done::Permit`] follows.
    pub(crate) fn admit(&mut self, stream: StreamId) -> bool {
        let Some(sharing) = &self.sharing else { return true };
        let (snapshots, shared) = (sharing.snapshots.clone(), self.shared.clone());
        let mut _task = JoinSet::new();
        _task.spawn(async move {
            let permit = snapshots
                .acquire_owned()
                .await
                .expect("nobody closes the semaphore");
            shared.inbox.done(Done::Permit(stream, permit));
        });
        self.permits.insert(stream, Permit::Awaited { _task });
        false
    }

    /// Returns whether the view is still wanted.
    pub(crate) fn permitted(&mut self, stream: StreamId, _permit: OwnedSemaphorePermit) -> bool {
        let awaited = self.permits.get_mut(&stream);
        awaited
            .map(|awaited| *awaited = Permit::Held { _permit })
            .is_some()
    }

    /// The state machine has opened a view, or failed to. Returns the event for the node.
    pub(crate) fn opened(&mut self, stream: StreamId, opened: io::Result<OpenedSnapshot>) -> Event {
        let at = match opened {
            Ok((at, reader, digest)) => {
                digest.into_iter().for_each(|digest| self.compute(stream, digest));
                let (reader, asked) = (Some(reader), VecDeque::new());
                self.snapshots.insert(
                    stream,
                    OpenSnapshot {
                        reader,
                        asked,
                        has_begun: false,
                    },
                );
                Some(at)
            }
            Err(error) => {
                tracing::error!(%error, "cannot take a snapshot of the state machine");
                self.shared.repair_after(&error);
                None
            }
        };
        Event::SnapshotOpened { stream, at }
    }

    fn compute(&self, stream: StreamId, digest: Digest) {
        let shared = self.shared.clone();
        drop(spawn_blocking(move || {
            shared.inbox.done(match catch_panic(|| Ok(digest())) {
                Ok(digest) => Done::Digest(stream, digest),
                Err(fatal) => Done::Report(Report::Failed(fatal)),
            });
        }));
    }

    /// A blocking thread has computed the digest of a view.
    pub(crate) fn digested(&self, stream: StreamId, digest: io::Result<u64>) -> Option<u64> {
        // The view of a closed snapshot may show a state that has been repaired since.
        if let (Err(error), true) = (&digest, self.snapshots.contains_key(&stream)) {
            tracing::error!(%error, "cannot compute the digest of the state machine");
            self.shared.repair_after(error);
        }
        digest.ok()
    }

    /// The node asks for a chunk of at most `max` bytes.
    pub(crate) fn read(&mut self, stream: StreamId, max: usize, events: &mut Vec<Event>) {
        match self.snapshots.get_mut(&stream) {
            Some(snapshot) => {
                snapshot.asked.push_back(max);
                self.read_snapshot(stream);
            }
            None => events.push(Event::SnapshotChunk { stream, chunk: None }),
        }
    }

    pub(crate) fn close(&mut self, stream: StreamId) {
        if let Some(reader) = self
            .snapshots
            .remove(&stream)
            .and_then(|snapshot| snapshot.reader)
        {
            self.discard(reader);
        }
        self.permits.remove(&stream);
    }

    /// A reader may delete a file when it is dropped, which must not delay all groups of a host.
    fn discard(&self, reader: Box<dyn SnapshotReader>) {
        if let Some(sharing) = &self.sharing {
            sharing
                .lane
                .put(move || drop(std::panic::catch_unwind(AssertUnwindSafe(|| drop(reader)))));
        }
    }

    /// Reads the next requested chunk on a blocking thread, if the reader is here.
    fn read_snapshot(&mut self, stream: StreamId) {
        let Some(snapshot) = self.snapshots.get_mut(&stream) else {
            return;
        };
        let Some(mut reader) = snapshot.reader.take_if(|_| !snapshot.asked.is_empty()) else {
            return;
        };
        let max = snapshot.asked.pop_front().expect("a chunk was asked for");
        let shared = self.shared.clone();
        let read = move || {
            let read = std::panic::catch_unwind(AssertUnwindSafe(|| reader.read_chunk(max)));
            shared.inbox.done(match read {
                Ok(chunk) => Done::Chunk {
                    stream,
                    reader,
                    chunk,
                },
                Err(panic) => Done::Report(Report::Failed(Fatal::Panic(panic_text(&*panic)))),
            });
        };
        match &self.sharing {
            // The first read may copy the state, so it takes turns with the group's jobs. If all did, a busy group would
            // send one chunk per checkpoint.
            Some(sharing) if std::mem::replace(&mut snapshot.has_begun, true) => {
                sharing.lane.sibling().put(read)
            }
            Some(sharing) => sharing.lane.put(read),
            None => drop(spawn_blocking(read)),
        }
    }

    /// A blocking thread has read a chunk.
    pub(crate) fn chunk_read(
        &mut self,
        stream: StreamId,
        reader: Box<dyn SnapshotReader>,
        chunk: io::Result<bytes::Bytes>,
        events: &mut Vec<Event>,
    ) {
        // The snapshot was closed meanwhile, and nobody needs the chunk.
        let Some(snapshot) = self.snapshots.get_mut(&stream) else {
            return self.discard(reader);
        };
        snapshot.reader = Some(reader);
        if let Err(error) = &chunk {
            tracing::error!(%error, "cannot read a snapshot of the state machine");
            self.shared.repair_after(error);
        }
        events.push(Event::SnapshotChunk {
            stream,
            chunk: chunk.ok(),
        });
        self.read_snapshot(stream);
    }
}
