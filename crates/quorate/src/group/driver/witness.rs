//! Carries out the node's requests to the witness's store, and publishes the witness's status, events and metrics.

use quorate_base::StateMachine;
use quorate_env::JoinSet;
use quorate_node::witness::{Request, WitnessStatus};

use super::Driver;
use crate::group::events::{EventKind, WitnessEvent};
use crate::group::inbox::Done;
use crate::witness::Place;

/// The driver's part of a witness.
#[derive(Default)]
pub(super) struct Witnessing {
    /// The latest request. Dropping it cancels that.
    request: Option<JoinSet<()>>,
    published: Option<WitnessStatus>,
    /// A problem has been reported, and no request has succeeded since.
    was_unusable: bool,
    /// The first status is that of the log at the start, and no news.
    has_started: bool,
}

impl<S: StateMachine> Driver<S> {
    /// Called after the node's effects were carried out.
    pub(super) fn continue_witness(&mut self) {
        if let Some(Request {
            number,
            location,
            operation,
            ..
        }) = self.node.take_witness_request()
        {
            let shared = self.shared.clone();
            let place = Place::new(&shared.witness, location, shared.election);
            self.witnessing.request.insert(JoinSet::new()).spawn(async move {
                let reply = place.carry_out(operation).await;
                shared.inbox.done(Done::Witness(number, Box::new(reply)));
            });
        }
        if self.node.witness_status() != self.witnessing.published.as_ref() {
            self.publish_witness();
        }
        self.witnessing.has_started = true;
    }

    fn publish_witness(&mut self) {
        let now = self.node.witness_status().cloned();
        let before = std::mem::replace(&mut self.witnessing.published, now.clone());
        self.shared.witness.status.send_replace(now.clone());
        let is_new = before.is_none() && self.witnessing.has_started;
        let is_removed = now.is_none();
        let (before, now) = (before.unwrap_or_default(), now.unwrap_or_default());
        let metrics = &self.shared.metrics;
        metrics.witness_unusable.set(now.problem.is_some().into());
        metrics.witness_in_use.set(now.copies.is_some().into());
        metrics.witness_outdated.set(now.outdated_by.is_some().into());
        let leads = self.node_leads();
        let kind = |status: &WitnessStatus| status.problem.as_ref().map(std::mem::discriminant);
        let events = [
            (is_new && leads, WitnessEvent::Added),
            (is_removed && leads, WitnessEvent::Removed),
            (
                now.problem.is_some() && kind(&now) != kind(&before),
                WitnessEvent::Unusable,
            ),
            (self.witnessing.was_unusable && now.is_ready, WitnessEvent::Usable),
            (
                before.copies.is_none() && now.copies.is_some(),
                WitnessEvent::InUse,
            ),
            (
                before.outdated_by.is_none() && now.outdated_by.is_some(),
                WitnessEvent::Outdated,
            ),
        ];
        self.witnessing.was_unusable =
            !now.is_ready && !is_removed && (self.witnessing.was_unusable || now.problem.is_some());
        for (_, event) in events.into_iter().filter(|(has_happened, _)| *has_happened) {
            self.publish(self.node.raft().term(), EventKind::Witness(event));
        }
    }
}
