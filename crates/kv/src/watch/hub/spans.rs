//! Decides which events wait in memory, and which stay in the store as a [`Span`]. Neither waits for memory that
//! another stream holds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::Hub;
use crate::store::chain::Place;
use crate::watch::cursor::SharedOutline;
use crate::watch::events::Piece;
use crate::watch::stream::Kind;
use crate::watch::{Epoch, EventBatch, Events, HistoryPart, MIN_WINDOW, Outline, Span, StreamId};

/// This many spans fill a watcher's queue.
const QUEUED_SPANS: usize = 4;

/// The next events of a group's watchers.
#[derive(Default)]
pub(super) struct Offer {
    /// The events in memory, if they are.
    pub(super) pieces: Vec<Piece>,
    /// The same events in the store, if there are too many or memory is short.
    span: Option<Piece>,
}

impl Hub {
    /// Limits the events in memory: new ones to half as much again as `bytes`, and those from history to `bytes`.
    /// Other events are queued as spans, which the caller must read before it takes a stream's next response.
    #[doc(hidden)]
    pub fn with_pool(self, bytes: usize) -> Hub {
        Hub {
            pool: Some(bytes),
            ..self
        }
    }

    /// The most bytes of events that a watcher gets in memory at once. It allows for two versions of the largest value.
    #[doc(hidden)]
    pub fn max_delivery(&self) -> usize {
        let bytes = self
            .options
            .stream_bytes
            .max(self.options.fragment_bytes.saturating_mul(2));
        self.pool.map_or(usize::MAX, |pool| bytes.min(pool))
    }

    /// Offers some events to a group. They are also offered as a span once the meter has reached `limit`.
    pub(super) fn offer(
        &self,
        group: u64,
        pieces: Vec<Piece>,
        epoch: Option<&Arc<Epoch>>,
        limit: Option<usize>,
    ) -> Offer {
        let span = epoch.zip(limit).and_then(|(epoch, limit)| {
            let bytes: usize = pieces.iter().map(|piece| piece.events.bytes()).sum();
            // The pieces themselves have been charged already.
            if bytes <= self.max_delivery() && self.meter.bytes() < limit + 2 * bytes {
                return None;
            }
            let first = pieces.first()?.events.iter().next()?;
            let last = pieces.last()?.events.iter().next_back()?;
            let places = (first.kv.mod_revision, first.sub)..(last.kv.mod_revision, last.sub + 1);
            Some(self.span(group, places, epoch, None))
        });
        Offer { pieces, span }
    }

    /// Offers a part of history to the watchers of a group that want it from `next` on.
    pub(super) fn offer_history(&self, part: &HistoryPart, group: u64, next: i64) -> Offer {
        if !part.is_oversized {
            return self.offer(
                group,
                self.read(&part.history, group, next),
                Some(&part.epoch),
                self.pool,
            );
        }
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
        let (is_changed, shared) = (outline.matcher(), Arc::new(Mutex::new(outline.clone())));
        let groups = self.groups.iter().filter(|group| is_changed(&group.filter.scope));
        let affected: Vec<u64> = groups.flat_map(|group| &group.synced).copied().collect();
        let mut spans = BTreeMap::new();
        for key in affected {
            let watcher = &self.watchers[&key];
            let (group, next) = (watcher.group, watcher.next.max(self.revision + 1));
            if next <= batch.revision {
                let places = (next, 0)..(batch.revision + 1, 0);
                let span = spans
                    .entry((group, next))
                    .or_insert_with(|| [self.span(group, places, epoch, Some(&shared))]);
                self.deliver(key, span, next, batch.revision);
            }
        }
    }

    /// Like [`history`](Hub::history), for a hub with a [pool](Hub::with_pool).
    #[doc(hidden)]
    pub fn catch_up(&mut self, part: &HistoryPart) {
        self.observe(&part.horizons);
        let id = (part.history.from, part.epoch.horizons);
        if part.is_oversized && self.oversized.as_ref().is_none_or(|(last, _)| *last != id) {
            self.oversized = Some((id, Arc::new(Mutex::new(Arc::new(Outline::unread(id.0))))));
        }
        self.history_for(&part.history, Some(part), |_| true);
    }

    /// The span that was last taken from a stream is compacted from `revision` on. Its watcher falls back to that
    /// revision, and loses the queued responses that would claim more.
    #[doc(hidden)]
    pub fn rewind(&mut self, id: StreamId, revision: i64) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        let key = stream.last_watcher;
        stream.retain(|queued| queued.watcher != key && queued.kind != Kind::Progress);
        stream.update_full(self.options.stream_bytes);
        if std::mem::take(&mut stream.progress) {
            self.waiting.insert(id);
        }
        if let Some(watcher) = self.watchers.get_mut(&key) {
            (watcher.queued, watcher.notified) = (0, false);
            if watcher.synced {
                self.unsync(key, revision);
            } else {
                self.advance(key, revision);
            }
        }
        self.update_readers(id);
        self.cancel_compacted();
        self.answer_waiting();
    }
}
