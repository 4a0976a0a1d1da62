//! The views of the state machine that are being sent as snapshots. Their chunks are read on blocking
//! threads.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use quorate_base::{SnapshotReader, StateMachine};
use quorate_node::event::{Event, StreamId};

use super::slice::OpenedSnapshot;
use crate::error::Fatal;
use crate::group::handle::Shared;
use crate::group::inbox::Done;
use crate::host::work::{Report, panic_text};

/// An outgoing snapshot. It has no reader while another thread reads a chunk.
struct OpenSnapshot {
    reader: Option<Box<dyn SnapshotReader>>,
    asked: VecDeque<usize>,
}

/// See the module.
pub(crate) struct OutgoingSnapshots<S: StateMachine> {
    snapshots: BTreeMap<StreamId, OpenSnapshot>,
    shared: Arc<Shared<S>>,
}

impl<S: StateMachine> OutgoingSnapshots<S> {
    pub(crate) fn new(shared: Arc<Shared<S>>) -> OutgoingSnapshots<S> {
        OutgoingSnapshots {
            snapshots: BTreeMap::new(),
            shared,
        }
    }

    /// The state machine has opened a view, or failed to. Returns the event for the node.
    pub(crate) fn opened(&mut self, stream: StreamId, opened: io::Result<OpenedSnapshot>) -> Event {
        let at = match opened {
            Ok((at, reader)) => {
                let (reader, asked) = (Some(reader), VecDeque::new());
                self.snapshots.insert(stream, OpenSnapshot { reader, asked });
                Some(at)
            }
            Err(error) => {
                tracing::error!(%error, "cannot take a snapshot of the state machine");
                None
            }
        };
        Event::SnapshotOpened { stream, at }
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
        self.snapshots.remove(&stream);
    }

    /// Reads the next requested chunk on a blocking thread, if the reader is here.
    fn read_snapshot(&mut self, stream: StreamId) {
        let Some(snapshot) = self.snapshots.get_mut(&stream) else {
            return;
        };
        if snapshot.reader.is_none() || snapshot.asked.is_empty() {
            return;
        }
        let (Some(mut reader), Some(max)) = (snapshot.reader.take(), snapshot.asked.pop_front()) else {
            return;
        };
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || {
            let read = std::panic::catch_unwind(AssertUnwindSafe(|| reader.read_chunk(max)));
            shared.inbox.done(match read {
                Ok(chunk) => Done::Chunk {
                    stream,
                    reader,
                    chunk,
                },
                Err(panic) => Done::Report(Report::Failed(Fatal::Panic(panic_text(&*panic)))),
            });
        });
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
            return;
        };
        snapshot.reader = Some(reader);
        if let Err(error) = &chunk {
            tracing::error!(%error, "cannot read a snapshot of the state machine");
        }
        events.push(Event::SnapshotChunk {
            stream,
            chunk: chunk.ok(),
        });
        self.read_snapshot(stream);
    }
}
