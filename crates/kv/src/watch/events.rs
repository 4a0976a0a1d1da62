//! [`Events`]: the events of a response. All watchers that get the same events share them, together with
//! their encoded form. The caller chooses the encoding.

use std::ops::Index;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::batch::event_bytes;
use super::cursor::{Slice, Span};
use super::meter::{Charge, Meter};
use crate::types::Event;

/// The maximum number of revisions in a response, as in etcd.
pub(super) const MAX_REVISIONS: usize = 1000;

/// The events of a response, in order. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Events {
    first: Option<Arc<Part>>,
    /// Events that were added while the response waited to be sent.
    joined: Vec<Arc<Part>>,
    /// The approximate memory that they take if nobody shares them.
    bytes: usize,
    revisions: usize,
}

/// Events that were collected together and are encoded together.
#[derive(Debug, Default)]
struct Part {
    list: Vec<Arc<Event>>,
    encoded: OnceLock<Bytes>,
    charge: OnceLock<Arc<Charge>>,
    /// Either of these stands for the events, and `list` is empty.
    span: Option<Arc<Span>>,
    slice: Option<Box<Slice>>,
}

/// Encoded events of at least this size keep their charge while a transport holds them.
const CHARGED_FROM: usize = 1 << 10;

/// Encoded events, and the charge for them.
struct Charged(
    Bytes,
    #[expect(dead_code, reason = "held until the bytes are dropped")] Arc<Charge>,
);

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub(super) fn charged(bytes: Bytes, charge: Arc<Charge>) -> Bytes {
    Bytes::from_owner(Charged(bytes, charge))
}

impl Part {
    fn with_charge(&self, encoded: Bytes) -> Bytes {
        match self.charge.get() {
            Some(charge) if encoded.len() >= CHARGED_FROM => charged(encoded, charge.clone()),
            _ => encoded,
        }
    }
}

impl Events {
    /// Creates events that nobody shares yet.
    pub fn new(list: Vec<Arc<Event>>) -> Events {
        Events {
            bytes: list.iter().map(|event| event_bytes(event)).sum(),
            revisions: by_revision(&list).count(),
            first: Some(Arc::new(Part {
                list,
                ..Part::default()
            })),
            joined: Vec::new(),
        }
    }

    /// Events in the store, which count as `bytes` in their watcher's queue.
    pub(super) fn of_span(span: Span, bytes: usize) -> Events {
        let span = Some(Arc::new(span));
        Events {
            first: Some(Arc::new(Part {
                span,
                ..Part::default()
            })),
            joined: Vec::new(),
            bytes,
            // So they are never joined with others.
            revisions: MAX_REVISIONS,
        }
    }

    /// The events of a response that carries one slice of their encoding.
    pub fn of_slice(slice: Slice) -> Events {
        let slice = Some(Box::new(slice));
        Events {
            first: Some(Arc::new(Part {
                slice,
                ..Part::default()
            })),
            ..Events::default()
        }
    }

    /// Only a hub with a [pool](super::Hub::with_pool) returns spans.
    #[inline]
    pub fn span(&self) -> Option<&Arc<Span>> {
        self.first.as_ref()?.span.as_ref()
    }

    /// Only a cursor with a [format](super::Format) returns slices.
    #[inline]
    pub fn slice(&self) -> Option<&Slice> {
        self.first.as_ref()?.slice.as_deref()
    }

    fn parts(&self) -> impl DoubleEndedIterator<Item = &Arc<Part>> {
        self.first.iter().chain(&self.joined)
    }

    /// The events.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.parts().flat_map(|part| &part.list)
    }

    /// The revision of the first event.
    #[inline]
    pub fn first_revision(&self) -> Option<i64> {
        let first = self.first.as_ref()?.list.first();
        first
            .map(|event| event.kv.mod_revision)
            .or_else(|| Some(self.span()?.places.start.0))
    }

    /// The number of events.
    pub fn len(&self) -> usize {
        self.parts().map(|part| part.list.len()).sum()
    }

    /// Whether there are no events.
    pub fn is_empty(&self) -> bool {
        self.parts().all(|part| part.list.is_empty())
    }

    /// The approximate memory that they take if nobody shares them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges new events and their encoded form to a meter, once for all who share them.
    pub(super) fn charge(&self, meter: &Meter) {
        if let Some(part) = &self.first {
            part.charge.get_or_init(|| Arc::new(meter.charge(2 * self.bytes)));
        }
    }

    /// Whether both share the same events in memory, which is more than being equal.
    pub fn is_same(&self, other: &Events) -> bool {
        self.parts().map(Arc::as_ptr).eq(other.parts().map(Arc::as_ptr))
    }

    /// Whether the events added last are shared with the end of `other`.
    pub(super) fn ends_with(&self, other: &Events) -> bool {
        let last = |events: &Events| events.parts().next_back().map(Arc::as_ptr);
        last(self) == last(other)
    }

    /// Adds later events, if all fit into one response.
    pub(super) fn join(&mut self, later: &Events, limit: usize) -> bool {
        let (bytes, revisions) = (self.bytes + later.bytes, self.revisions + later.revisions);
        if bytes > limit || revisions > MAX_REVISIONS {
            return false;
        }
        self.joined.extend(later.parts().cloned());
        (self.bytes, self.revisions) = (bytes, revisions);
        true
    }

    /// The encoded events, part by part. Each part is encoded once, for all who share it. These must agree on
    /// whether they want `prev_kv`.
    pub fn encoded(&self, encode: impl Fn(&[Arc<Event>]) -> Bytes) -> impl Iterator<Item = Bytes> {
        self.parts().map(move |part| {
            part.encoded
                .get_or_init(|| part.with_charge(encode(&part.list)))
                .clone()
        })
    }
}

/// The events of each revision.
fn by_revision(list: &[Arc<Event>]) -> impl Iterator<Item = &[Arc<Event>]> {
    list.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision)
}

/// The events of one response to a watcher.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub(super) events: Events,
    /// More of the same revision follows.
    pub(super) fragment: bool,
}

impl Piece {
    /// Splits events into pieces of about `limit` bytes. A larger revision is a piece of its own. With
    /// `fragments` it becomes several pieces of at least one event.
    pub(super) fn cut(list: Vec<Arc<Event>>, fragments: bool, limit: usize) -> Vec<Piece> {
        let whole = Events::new(list);
        let small = whole.bytes <= limit && whole.revisions <= MAX_REVISIONS;
        if small || whole.revisions == 1 && !fragments {
            return vec![Piece {
                events: whole,
                fragment: false,
            }];
        }
        let mut pieces = Vec::new();
        let list = whole.first.iter().flat_map(|part| by_revision(&part.list));
        for (list, revisions) in gather(list, limit, MAX_REVISIONS) {
            if !fragments || revisions > 1 {
                pieces.push((list, false));
                continue;
            }
            let mut parts = gather(list.chunks(1), limit, usize::MAX).into_iter().peekable();
            while let Some((part, _)) = parts.next() {
                pieces.push((part, parts.peek().is_some()));
            }
        }
        let piece = |(list, fragment)| Piece {
            events: Events::new(list),
            fragment,
        };
        pieces.into_iter().map(piece).collect()
    }

    /// The revision of the last event.
    pub(super) fn last_revision(&self) -> Option<i64> {
        self.events.iter().next_back().map(|event| event.kv.mod_revision)
    }
}

/// Joins chunks into lists of at most `limit` bytes and `max_chunks` chunks. A list has at least one chunk.
/// Returns each list with the number of its chunks.
fn gather<'a>(
    chunks: impl Iterator<Item = &'a [Arc<Event>]>,
    limit: usize,
    max_chunks: usize,
) -> Vec<(Vec<Arc<Event>>, usize)> {
    let mut lists: Vec<(Vec<Arc<Event>>, usize)> = Vec::new();
    let mut bytes = 0;
    for chunk in chunks {
        let size: usize = chunk.iter().map(|event| event_bytes(event)).sum();
        match lists.last_mut() {
            Some((list, count)) if bytes + size <= limit && *count < max_chunks => {
                list.extend_from_slice(chunk);
                *count += 1;
                bytes += size;
            }
            _ => {
                lists.push((chunk.to_vec(), 1));
                bytes = size;
            }
        }
    }
    lists
}

/// The event at an index. Panics if there is none, like a slice.
impl Index<usize> for Events {
    type Output = Arc<Event>;

    fn index(&self, at: usize) -> &Arc<Event> {
        self.iter().nth(at).expect("there are as many events")
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Events) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Events {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_events_stay_charged_until_their_bytes_are_dropped() {
        let event = Event {
            kind: crate::EventKind::Put,
            sub: 0,
            kv: crate::KeyValue::default(),
            prev_kv: None,
        };
        let (meter, events) = (Meter::default(), Events::new(vec![Arc::new(event)]));
        events.charge(&meter);
        let encoded: Vec<_> = events.encoded(|_| vec![0; CHARGED_FROM].into()).collect();
        drop(events);
        assert!(meter.bytes() > 0);
        drop(encoded);
        assert_eq!(meter.bytes(), 0);
    }
}
