//! Decides which events wait in memory, and which stay in the store as a [`Span`]. Neither waits for memory that
//! another stream holds.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::Hub;
use crate::store::chain::Place;
use crate::types::Event;
use crate::watch::by_key::ByKey;
use crate::watch::cursor::SharedOutline;
use crate::watch::events::Piece;
use crate::watch::stream::Kind;
use crate::watch::{Epoch, EventBatch, Events, HistoryPart, MIN_WINDOW, Outline, Span, StreamId};

/// This many spans fill a watcher's queue.
const QUEUED_SPANS: usize = 4;

/// New events or a part of history, from which the offers to all groups are made.
pub(super) struct Source<'a> {
    pub(super) by_key: ByKey<'a>,
    through: i64,
    /// The epoch for spans, and the reading of the meter from which they are offered. `None` if there are no spans.
    spans: Option<(&'a Arc<Epoch>, usize)>,
    outline: OnceCell<SharedOutline>,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        events: &'a [Arc<Event>],
        through: i64,
        hides_reserved: bool,
        spans: Option<(&'a Arc<Epoch>, usize)>,
    ) -> Source<'a> {
        Source {
            by_key: ByKey::new(events, hides_reserved),
            through,
            spans,
            outline: OnceCell::new(),
        }
    }

    fn outline(&self) -> &SharedOutline {
        let outline = || Arc::new(Mutex::new(Arc::new(Outline::of(self.by_key.events))));
        self.outline.get_or_init(outline)
    }
}

/// The next events of a group's watchers.
#[derive(Default)]
pub(super) struct Offer {
    /// The events in memory, if they are.
    pieces: Vec<Piece>,
    /// The same events in the store, if there are too many or memory is short.
    span: Option<Piece>,
}

impl Hub {
    /// Limits the events in memory: new ones to half as much again as `bytes`, and those from history to `bytes`.
    /// Other events are queued as spans, which the caller must read before it takes a stream's next response.
    pub fn with_pool(self, bytes: usize) -> Hub {
        Hub {
            pool: Some(bytes),
            ..self
        }
    }

    /// The most bytes of events that a watcher gets in memory at once. It allows for two versions of the largest value.
    pub fn max_delivery(&self) -> usize {
        let bytes = self
            .options
            .stream_bytes
            .max(self.options.fragment_bytes.saturating_mul(2));
        self.pool.map_or(usize::MAX, |pool| bytes.min(pool))
    }

    /// Offers a group its events from the revision `next` on. The pool is asked first, so that many overlapping groups
    /// build no lists that would not be kept.
    pub(super) fn offer(&self, source: &Source<'_>, group: u64, next: i64) -> Offer {
        let filter = &self.groups[group].filter;
        let bytes = source.by_key.bytes(filter);
        if bytes == 0 {
            return Offer::default();
        }
        let is_short = |(_, limit): &(_, usize)| bytes > self.max_delivery() || self.meter.bytes() >= *limit;
        let epoch = source.spans.filter(is_short).map(|(epoch, _)| epoch);
        if let Some(epoch) = epoch.filter(|_| bytes > MIN_WINDOW) {
            let places = (next, 0)..(source.through + 1, 0);
            return Offer {
                pieces: Vec::new(),
                span: Some(self.span(group, places, epoch, Some(source.outline()))),
            };
        }
        let events = source.by_key.select(filter, next);
        let span = epoch
            .zip(events.first().zip(events.last()))
            .map(|(epoch, (first, last))| {
                let places = (first.kv.mod_revision, first.sub)..(last.kv.mod_revision, last.sub + 1);
                self.span(group, places, epoch, Some(source.outline()))
            });
        let pieces = self.pieces(events, filter.fragment);
        Offer { pieces, span }
    }

    /// Offers a group the revision `next`, whose events were too many to read.
    pub(super) fn offer_oversized(&self, part: &HistoryPart, group: u64, next: i64) -> Offer {
        let outline = self.oversized.as_ref().map(|(_, outline)| outline);
        let span = Some(self.span(group, (next, 0)..(next + 1, 0), &part.epoch, outline));
        Offer {
            span,
            ..Offer::default()
        }
    }

    /// The form of an offer that a watcher gets.
    pub(super) fn choose<'a>(&self, key: u64, offer: &'a Offer) -> &'a [Piece] {
        let Some(span) = &offer.span else {
            return &offer.pieces;
        };
        let stream = &self.streams[&self.watchers[&key].stream];
        let added: usize = offer
            .pieces
            .iter()
            .map(|piece| stream.added_memory(&piece.events))
            .sum();
        if added > 0 && stream.queued + added <= MIN_WINDOW.min(self.options.stream_bytes / 4) {
            &offer.pieces
        } else {
            std::slice::from_ref(span)
        }
    }

    fn span(
        &self,
        group: u64,
        places: Range<Place>,
        epoch: &Arc<Epoch>,
        outline: Option<&SharedOutline>,
    ) -> Piece {
        let filter = &self.groups[group].filter;
        let span = Span {
            places,
            filter: filter.clone(),
            hides_reserved: self.horizons.has_reserved_keys && !filter.is_reserved,
            fragment_bytes: self.options.fragment_bytes,
            epoch: epoch.clone(),
            outline: outline.cloned(),
            meter: self.meter.clone(),
            steps: Mutex::default(),
        };
        Piece {
            events: Events::of_span(span, self.options.queue_bytes / QUEUED_SPANS),
            fragment: false,
        }
    }

    /// Delivers a batch without events. If its keys are known, only their watchers are affected.
    pub(super) fn deliver_gap(&mut self, batch: &EventBatch) {
        let (Some(outline), Some(epoch), Some(_)) = (&batch.outline, &batch.epoch, self.pool) else {
            // The store may have been replaced.
            self.oversized = None;
            return self.fall_behind(batch.revision);
        };
        let shared = Arc::new(Mutex::new(outline.clone()));
        let groups = self.groups.matcher.find(&outline.bounds());
        let affected: Vec<u64> = groups
            .iter()
            .flat_map(|id| &self.groups[*id].synced)
            .copied()
            .collect();
        let mut spans = BTreeMap::new();
        for key in affected {
            let watcher = &self.watchers[&key];
            let (group, next) = (watcher.group, watcher.next.max(self.revision + 1));
            if next <= batch.revision {
                let places = (next, 0)..(batch.revision + 1, 0);
                let span = spans
                    .entry((group, next))
                    .or_insert_with(|| [self.span(group, places, epoch, Some(&shared))]);
                self.deliver(key, span, batch.revision);
            }
        }
    }

    /// Like [`history`](Hub::history), for a hub with a [pool](Hub::with_pool).
    pub fn catch_up(&mut self, part: &HistoryPart) {
        self.observe(&part.horizons);
        let id = (part.history.from, part.epoch.horizons);
        if part.is_oversized && self.oversized.as_ref().is_none_or(|(last, _)| *last != id) {
            self.oversized = Some((id, Arc::new(Mutex::new(Arc::new(Outline::unread(id.0))))));
        }
        self.history_for(&part.history, Some(part));
    }

    /// The span that was last taken from a stream is compacted from `revision` on. Its watcher falls back to that
    /// revision, and loses the queued responses that would claim more.
    pub fn rewind(&mut self, id: StreamId, revision: i64) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        let key = stream.last_watcher;
        stream.retain(|queued| queued.watcher != key && queued.kind != Kind::Progress);
        stream.update_full(self.options.stream_bytes);
        if std::mem::take(&mut stream.progress) {
            self.await_progress(id);
        }
        if let Some(watcher) = self.watchers.get_mut(&key) {
            (watcher.queued, watcher.notified) = (0, false);
            if watcher.synced {
                self.unsync(key, revision);
            } else {
                self.wake(key);
                self.advance(key, revision);
            }
        }
        self.update_readers(id);
        self.cancel_compacted();
        self.answer_waiting();
    }
}
