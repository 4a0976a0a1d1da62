//! Events that stay in the store until their client takes them. The hub queues a [`Span`] in their place, and the
//! stream's [`Cursor`] turns it into responses, in steps of bounded work and memory.
//!
//! A response may be larger than memory, and its length comes first on the wire. So the cursor reads it twice: to
//! measure it, and to encode it in [slices](Slice). A slice may end inside an event.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::epoch::{Epoch, EventView};
use super::events::{MAX_REVISIONS, charged};
use super::groups::Filter;
use super::outline::Outline;
use super::{Events, Meter, WatchResponse, event_bytes, lock};
use crate::error::Error;
use crate::reserved;
use crate::rules::range::Reader;
use crate::store::chain::Place;
use crate::store::row::Changes;
use crate::types::Event;

/// A step reads about this many times as much as it may encode.
const READ_FACTOR: usize = 8;
/// What a row counts towards that, besides its bytes.
const ROW_BYTES: usize = 256;
/// How many steps a span remembers for its other cursors.
const SHARED_STEPS: usize = 8;

/// The encoding of a protocol. It appends a range of the bytes of an encoded event, as far as there are any, and returns
/// the length of all.
#[derive(Debug)]
pub struct Format(pub fn(&Arc<Event>, Range<usize>, &mut Vec<u8>) -> usize);

/// A part of the encoded events of one response.
#[derive(Clone, Debug)]
pub struct Slice {
    /// Never empty.
    pub bytes: Bytes,
    /// The length of the earlier slices.
    pub offset: usize,
    /// The length of all slices.
    pub total: usize,
}

/// The outline of several spans. Their cursors complete it together.
pub(super) type SharedOutline = Arc<Mutex<Arc<Outline>>>;

/// The events in a part of the history that pass a filter. There may be none.
#[derive(Debug)]
pub struct Span {
    pub(super) places: Range<Place>,
    pub(super) filter: Filter,
    /// Whether its watchers get no reserved keys, whose compactions then do not matter.
    pub(super) hides_reserved: bool,
    pub(super) fragment_bytes: usize,
    pub(super) epoch: Arc<Epoch>,
    pub(super) outline: Option<SharedOutline>,
    pub(super) meter: Meter,
    /// Watchers of the same keys mostly advance together, so one reads for all.
    pub(super) steps: Mutex<VecDeque<Step>>,
}

#[derive(Debug)]
pub(super) struct Step {
    format: &'static Format,
    before: Position,
    after: Position,
    bytes: Bytes,
}

/// The progress of one response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    /// The next event to encode, and how many of its bytes earlier slices have.
    next: Place,
    skip: usize,
    /// How much of `length` has been returned.
    returned: usize,
    /// The first change that has not been measured. The following fields describe the events before it.
    end: Place,
    /// Their encoded length or, without a format, their number.
    length: usize,
    memory: usize,
    revisions: usize,
    last_revision: i64,
    /// The revision before the last one, and the `length` up to its end.
    boundary: Option<(i64, usize)>,
    is_measured: bool,
    is_fragment: bool,
}

impl Position {
    fn at(place: Place) -> Position {
        Position {
            next: place,
            end: place,
            ..Position::default()
        }
    }
}

/// Reads a [`Span`] for one watcher.
#[derive(Debug)]
pub struct Cursor {
    span: Arc<Span>,
    head: WatchResponse,
    format: Option<&'static Format>,
    at: Position,
    /// Without a format, the events that have been measured.
    events: Vec<Arc<Event>>,
    /// Whether the client has only a part of a response or a revision.
    is_inside: bool,
}

impl Cursor {
    /// A cursor for a response whose events are a span. Without a format, it builds each response as a whole.
    pub fn new(mut head: WatchResponse, format: Option<&'static Format>) -> Cursor {
        let span = std::mem::take(&mut head.events)
            .span()
            .expect("the events are a span")
            .clone();
        Cursor {
            at: Position::at(span.places.start),
            span,
            head,
            format,
            events: Vec::new(),
            is_inside: false,
        }
    }

    /// Whether all responses have been returned.
    pub fn is_done(&self) -> bool {
        self.at.next >= self.span.places.end
    }

    /// The revision to which the watcher can be [rewound](super::Hub::rewind), unless its client has a part of it.
    pub fn resumable_at(&self) -> Option<i64> {
        (!self.is_inside).then_some(self.at.next.0)
    }

    /// Takes a step. It may return a response, whose events are a slice of about `window` bytes if there is a format.
    ///
    /// # Errors
    /// If the store cannot be read or was rebuilt, or the events are compacted and their epoch has lost its view.
    pub fn step(&mut self, latest: &EventView, window: usize) -> Result<Option<WatchResponse>, Error> {
        let kept = self.span.epoch.kept();
        let view = kept.as_deref().unwrap_or(latest);
        let reader = view.view.reader();
        let is_intact = self
            .span
            .epoch
            .is_intact(view, self.at.next.0, self.span.hides_reserved);
        if !is_intact || reader.latest < self.head.revision {
            return Err(Error::Compacted);
        }
        if self.span.extend_outline(reader, window)? {
            return Ok(None);
        }
        let offset = self.at.returned;
        let events = if let Some(format) = self.format {
            let bytes = self.next_slice(reader, format, window)?;
            let total = self.at.length;
            (!bytes.is_empty()).then(|| Events::of_slice(Slice { bytes, offset, total }))
        } else {
            self.measure(reader, window)?;
            self.events.truncate(self.at.length);
            (self.at.is_measured && self.at.length > 0).then(|| {
                self.at.returned = self.at.length;
                Events::new(std::mem::take(&mut self.events))
            })
        };
        let at = self.at;
        self.is_inside |= events.is_some();
        if at.is_measured && at.returned == at.length {
            (self.at, self.is_inside) = (Position::at(at.end), at.is_fragment);
        }
        Ok(events.map(|events| WatchResponse {
            revision: if self.span.places.contains(&at.end) {
                at.last_revision
            } else {
                self.head.revision
            },
            fragment: at.is_fragment,
            events,
            ..self.head.clone()
        }))
    }

    /// The next bytes of the response. There are none while it is being measured.
    fn next_slice(
        &mut self,
        reader: Reader<'_>,
        format: &'static Format,
        window: usize,
    ) -> Result<Bytes, Error> {
        let before = self.at;
        let is_same = |step: &&Step| step.before == before && std::ptr::eq(step.format, format);
        if let Some(step) = lock(&self.span.steps).iter().find(is_same) {
            self.at = step.after;
            return Ok(step.bytes.clone());
        }
        if !self.at.is_measured {
            self.measure(reader, window)?;
        }
        let bytes = if self.at.is_measured && self.at.length > 0 {
            self.encode(reader, format, window)?
        } else {
            Bytes::new()
        };
        let mut steps = lock(&self.span.steps);
        steps.push_front(Step {
            format,
            before,
            after: self.at,
            bytes: bytes.clone(),
        });
        steps.truncate(SHARED_STEPS.min(2 * (Arc::strong_count(&self.span) - 1)));
        Ok(bytes)
    }

    /// Looks for the end of the response, by the rules of [`Piece::cut`](super::events::Piece::cut).
    fn measure(&mut self, reader: Reader<'_>, window: usize) -> Result<(), Error> {
        let Cursor {
            span,
            at,
            format,
            events,
            ..
        } = self;
        at.end = span.scan(reader, at.end..span.places.end, window, |event| {
            let has_events = at.length > 0;
            if event.kv.mod_revision != at.last_revision {
                at.boundary = has_events.then_some((at.last_revision, at.length));
                (at.last_revision, at.revisions) = (event.kv.mod_revision, at.revisions + 1);
            }
            at.memory += event_bytes(&event);
            let is_full = at.memory > span.fragment_bytes || at.revisions > MAX_REVISIONS;
            if is_full && has_events && (at.boundary.is_some() || span.filter.fragment) {
                at.is_measured = true;
                return ControlFlow::Break(());
            }
            if let Some(format) = format {
                at.length += format.0(&event, 0..0, &mut Vec::new());
            } else {
                at.length += 1;
                events.push(event);
            }
            ControlFlow::Continue(())
        })?;
        if !at.is_measured {
            at.is_measured = at.end == span.places.end;
        } else if let Some((revision, length)) = at.boundary {
            (at.end, at.last_revision, at.length) = ((at.last_revision, 0), revision, length);
        } else {
            at.is_fragment = true;
        }
        Ok(())
    }

    fn encode(&mut self, reader: Reader<'_>, format: &Format, window: usize) -> Result<Bytes, Error> {
        let Cursor { span, at, .. } = self;
        let wanted = window.min(at.length - at.returned);
        let mut out = Vec::with_capacity(wanted);
        at.next = span.scan(reader, at.next..at.end, window, |event| {
            let end = at.skip + wanted - out.len();
            if format.0(&event, at.skip..end, &mut out) > end {
                at.skip = end;
                return ControlFlow::Break(());
            }
            at.skip = 0;
            ControlFlow::Continue(())
        })?;
        at.returned += out.len();
        if at.next == at.end && at.returned < at.length || at.returned == at.length && at.skip > 0 {
            return Err(Error::Storage(
                "events have changed since they were measured".to_owned(),
            ));
        }
        out.shrink_to_fit();
        let charge = Arc::new(span.meter.charge(out.len()));
        Ok(charged(out.into(), charge))
    }
}

impl Span {
    /// Visits events until `visit` breaks or the step has read enough. Returns the first place that it has not passed.
    fn scan(
        &self,
        reader: Reader<'_>,
        mut places: Range<Place>,
        window: usize,
        mut visit: impl FnMut(Arc<Event>) -> ControlFlow<()>,
    ) -> Result<Place, Error> {
        let (filter, mut read) = (&self.filter, 0);
        let outline = self.outline.as_ref().map(|outline| lock(outline).clone());
        while let Some(run) = match &outline {
            Some(outline) => outline.next_run(&filter.scope, places.clone()),
            None => (!places.is_empty()).then(|| places.clone()),
        } {
            for row in reader
                .layers
                .range::<Changes>(&(Bound::Included(run.start), Bound::Excluded(run.end)))?
            {
                let row = row?;
                if read > READ_FACTOR * window {
                    return Ok(row.key);
                }
                let (key, _) = row.changed_key()?;
                read += ROW_BYTES + key.len();
                if !filter.scope.contains(key) || self.hides_reserved && reserved::is_key(key) {
                    continue;
                }
                let event = reader.past_event(row.key, row.value()?, filter.prev_kv, &self.epoch.horizons)?;
                read += event_bytes(&event);
                if filter.matches(&event, self.hides_reserved) && visit(Arc::new(event)).is_break() {
                    return Ok(row.key);
                }
            }
            places.start = run.end;
        }
        Ok(places.end)
    }

    /// Reads more of an incomplete outline. Returns `false` if there is none. No lock is held during a read.
    fn extend_outline(&self, reader: Reader<'_>, window: usize) -> Result<bool, Error> {
        let Some(shared) = &self.outline else {
            return Ok(false);
        };
        let before = lock(shared).clone();
        let Some(from) = before.unread else {
            return Ok(false);
        };
        let (mut outline, mut read) = (Outline::clone(&before), 0);
        outline.unread = None;
        for row in reader
            .layers
            .range::<Changes>(&(Bound::Included(from), Bound::Excluded(self.places.end)))?
        {
            let row = row?;
            if read > READ_FACTOR * window {
                outline.unread = Some(row.key);
                break;
            }
            let (key, _) = row.changed_key()?;
            read += ROW_BYTES + key.len();
            outline.add(row.key, key);
        }
        let mut shared = lock(shared);
        if Arc::ptr_eq(&shared, &before) {
            *shared = Arc::new(outline);
        }
        Ok(true)
    }
}
