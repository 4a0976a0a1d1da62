//! A healthy voter's side of a repair. It pauses its state machine at the entry that the leader has chosen, just
//! long enough to open a view. It reports the view's digest, and sends the view if the damaged member asks.

use std::collections::BTreeMap;

use quorate_base::{Index, LogId, NodeId};
use quorate_marks::reached;
use quorate_raft::SnapMeta;

use super::{Context, RepairMessage, RepairOp, Report, SILENCE};
use crate::event::{Nanos, SnapshotOp, StreamId};

/// A voter gives up if it has not reached the entry after this many election timeouts. The entry may never be
/// committed.
const MAX_WAIT: Nanos = 10;

/// What this member offers to each damaged one.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    offers: BTreeMap<NodeId, Offer>,
    /// The digests that are being computed, and for whom. They cannot be canceled, so a damaged member gets no
    /// new one before its last one has ended.
    digesting: BTreeMap<StreamId, NodeId>,
}

#[derive(Debug)]
struct Offer {
    round: u64,
    index: Index,
    stream: StreamId,
    view: View,
    digest: Option<u64>,
    /// When the damaged member counts as gone.
    expires: Nanos,
}

#[derive(Debug)]
enum View {
    /// The state machine has not reached the entry.
    Awaited {
        until: Nanos,
    },
    Opening,
    Open(SnapMeta),
    /// The snapshot transfer owns the view.
    Sending(LogId),
}

impl Offer {
    fn report(&self) -> Report {
        match (&self.view, self.digest) {
            (View::Open(SnapMeta { last: at, .. }) | View::Sending(at), Some(digest)) => {
                Report::Ready { at: *at, digest }
            }
            _ => Report::Working,
        }
    }

    fn deadline(&self) -> Nanos {
        match self.view {
            View::Awaited { until } => until.min(self.expires),
            _ => self.expires,
        }
    }
}

impl Offers {
    pub(crate) fn is_empty(&self) -> bool {
        self.offers.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.offers.values().map(Offer::deadline).min()
    }

    fn get(&mut self, target: NodeId, round: u64) -> Option<&mut Offer> {
        self.offers.get_mut(&target).filter(|offer| offer.round == round)
    }

    fn is_digesting(&self, target: NodeId) -> bool {
        self.digesting.values().any(|id| *id == target)
    }

    fn by_stream(&mut self, stream: StreamId) -> Option<(NodeId, &mut Offer)> {
        let found = self.offers.iter_mut().find(|(_, offer)| offer.stream == stream);
        found.map(|(target, offer)| (*target, offer))
    }

    pub(crate) fn poll(&mut self, cx: &mut Context, target: NodeId, round: u64) {
        let other = if self.is_digesting(target) {
            Report::Working
        } else {
            Report::Idle
        };
        let report = self.get(target, round).map_or(other, |offer| {
            offer.expires = cx.now + SILENCE * cx.config.election;
            offer.report()
        });
        cx.send(target, RepairMessage::Report(round, report));
    }

    pub(crate) fn inspect(&mut self, cx: &mut Context, target: NodeId, round: u64, index: Index) {
        if self.get(target, round).is_some() || self.is_digesting(target) {
            return;
        }
        self.withdraw(cx, target);
        let until = cx.now + MAX_WAIT * cx.config.election;
        let offer = Offer {
            round,
            index,
            stream: cx.outgoing.next_stream(),
            view: View::Awaited { until },
            digest: None,
            expires: cx.now + SILENCE * cx.config.election,
        };
        self.offers.insert(target, offer);
    }

    /// The driver has opened a view, or could not. Returns false if it is not for a repair.
    pub(crate) fn opened(&mut self, cx: &mut Context, stream: StreamId, at: Option<LogId>) -> bool {
        if at.is_none() {
            self.digesting.remove(&stream);
        }
        let Some((target, offer)) = self.by_stream(stream) else {
            return false;
        };
        let log = cx.raft.log();
        // A snapshot from the leader may have come in between.
        match at.filter(|at| at.index == offer.index && log.contains(*at)) {
            Some(last) => {
                let config = log.config_at(last.index).clone();
                offer.view = View::Open(SnapMeta { last, config });
                cx.send(target, RepairMessage::Report(offer.round, offer.report()));
            }
            None => self.withdraw(cx, target),
        }
        true
    }

    pub(crate) fn digested(&mut self, cx: &mut Context, stream: StreamId, digest: Option<u64>) {
        self.digesting.remove(&stream);
        match self.by_stream(stream) {
            Some((target, offer)) if digest.is_some() => {
                offer.digest = digest;
                cx.send(target, RepairMessage::Report(offer.round, offer.report()));
            }
            Some((target, _)) => self.withdraw(cx, target),
            None => {}
        }
    }

    pub(crate) fn fetch(&mut self, cx: &mut Context, target: NodeId, round: u64) {
        if let Some(offer) = self.get(target, round)
            && let View::Open(meta) = &offer.view
        {
            cx.outgoing
                .serve(cx.now, offer.stream, target, meta.clone(), cx.out);
            offer.view = View::Sending(meta.last);
        }
    }

    pub(crate) fn release(&mut self, cx: &mut Context, target: NodeId, round: u64) {
        if self.get(target, round).is_some() {
            self.withdraw(cx, target);
        }
    }

    /// The entry at which this member has reported its digest in this round, if the view is still open.
    pub(crate) fn reported(&mut self, target: NodeId, round: u64) -> Option<Index> {
        let offer = self.get(target, round)?;
        offer.digest.map(|_| offer.index)
    }

    pub(crate) fn withdraw_all(&mut self, cx: &mut Context) {
        self.digesting.clear();
        while let Some(target) = self.offers.keys().next().copied() {
            reached!("node.repair.source_is_damaged");
            self.withdraw(cx, target);
        }
    }

    fn withdraw(&mut self, cx: &mut Context, target: NodeId) {
        let Some(Offer {
            round, stream, view, ..
        }) = self.offers.remove(&target)
        else {
            return;
        };
        match view {
            View::Awaited { .. } => {}
            View::Opening | View::Open(_) => cx.out.effects.snapshots.push(SnapshotOp::Close { stream }),
            View::Sending(_) => cx.outgoing.close(stream, cx.out),
        }
        cx.send(target, RepairMessage::Report(round, Report::Idle));
    }

    /// Opens the views that are due, ends the offers that are over, and pauses the state machine for the rest.
    pub(crate) fn update(&mut self, cx: &mut Context) {
        let mut over = Vec::new();
        for (target, offer) in &mut self.offers {
            let is_over = match offer.view {
                View::Awaited { .. } => cx.applier.handed() > offer.index,
                View::Sending(_) => !cx.outgoing.is_sending(offer.stream),
                View::Opening | View::Open(_) => false,
            };
            reached!("node.repair.offer_expired", offer.deadline() <= cx.now);
            if is_over || offer.deadline() <= cx.now {
                over.push(*target);
            } else if matches!(offer.view, View::Awaited { .. }) && cx.applier.applied() == offer.index {
                offer.view = View::Opening;
                self.digesting.insert(offer.stream, *target);
                cx.ops.push(RepairOp::Inspect(offer.stream));
            }
        }
        over.into_iter().for_each(|target| self.withdraw(cx, target));
        let waits = |offer: &&Offer| matches!(offer.view, View::Awaited { .. } | View::Opening);
        let pause = self.offers.values().filter(waits).map(|offer| offer.index).min();
        cx.applier.pause_at(pause);
    }
}
