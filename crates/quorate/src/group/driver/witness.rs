//! Carries out the node's requests to the witness's store, and publishes the witness's status, events and metrics.

use std::time::Duration;

use quorate_base::StateMachine;
use quorate_env::JoinSet;
use quorate_node::witness::{Problem, Request, WitnessStatus};
use tokio::sync::oneshot;

use super::{Attachment, Driver};
use crate::group::events::{EventKind, WitnessEvent};
use crate::group::inbox::Done;
use crate::group::witness::Place;
use crate::membership::Member;

/// The pause before a member asks again what runs at its registered address.
const ADDRESS_RETRY: Duration = Duration::from_secs(2);

/// The pause after a test of the store that it has not passed.
const AUDIT_RETRY: Duration = Duration::from_secs(60);

/// The driver's part of a witness.
#[derive(Default)]
pub(super) struct Witnessing {
    /// The latest request. Dropping it cancels that.
    request: Option<JoinSet<()>>,
    /// The callers that wait for a check, with their tickets.
    checks: Vec<(u64, oneshot::Sender<()>)>,
    /// Whether this process has run at its registered address. An update before a planned move does not undo that.
    is_registered: Option<bool>,
    address_probe: Option<JoinSet<()>>,
    /// Asks once what runs at that address, since a copy may have its original's configuration.
    original_probe: Option<JoinSet<()>>,
    is_copy: bool,
    audit: Option<Audit>,
    /// The node's status when it was last published.
    taken: Option<WitnessStatus>,
    pub published: Option<WitnessStatus>,
    /// A problem has been reported, and no request has succeeded since.
    was_unusable: bool,
    /// The first status is that of the log at the start, and no news.
    has_started: bool,
}

/// The test of the store behind one record. An earlier release may have accepted an unsafe one, and stores change.
struct Audit {
    id: u64,
    /// It is only reported, because the cluster depends on this witness.
    flaw: Option<Problem>,
    _task: JoinSet<()>,
}

impl<S: StateMachine> Driver<S> {
    /// Called after the node's effects were carried out.
    pub(super) fn continue_witness(&mut self) {
        self.check_address();
        self.audit_store();
        if let Attachment::Root(root) = &self.attachment
            && self.node.raft().leader().is_none()
            && root.links.was_refused()
        {
            self.node.await_starting_peer();
        }
        if let Some(Request {
            number,
            location,
            operation,
            ..
        }) = self.node.take_witness_request()
        {
            let shared = self.shared.clone();
            let mut place = Place::new(&shared.witness, location, shared.election);
            place.removed.clone_from(&self.node.raft().config().removed);
            place.lost = self.node.raft().config().witness_id();
            self.witnessing.request.insert(JoinSet::new()).spawn(async move {
                let reply = place.carry_out(operation).await;
                shared.inbox.done(Done::Witness(number, Box::new(reply)));
            });
        }
        if self.node.witness_status() != self.witnessing.taken.as_ref() {
            self.publish_witness();
        }
        let checks = &mut self.witnessing.checks;
        for (_, reply) in checks.extract_if(.., |it| it.1.is_closed() || self.node.has_checked_witness(it.0))
        {
            let _ = reply.send(());
        }
        self.witnessing.has_started = true;
    }

    pub(super) fn check_witness(&mut self, reply: oneshot::Sender<()>) {
        self.witnessing.checks.push((self.node.check_witness(), reply));
    }

    /// Finds out whether this process runs at its registered address, which may be another name for the configured one.
    fn check_address(&mut self) {
        let is_open = self.node.witness_status().is_some() && self.witnessing.is_registered != Some(true);
        let (true, Attachment::Root(root)) = (is_open, &self.attachment) else {
            return;
        };
        let id = self.node.raft().id();
        let Some(Member {
            addresses: listed, ..
        }) = self.members.membership.members.get(&id)
        else {
            return;
        };
        self.witnessing.original_probe.get_or_insert_with(|| {
            let (links, shared, listed) = (root.links.clone(), self.shared.clone(), listed.clone());
            let mut task = JoinSet::new();
            task.spawn(async move {
                if links.is_original_at(&listed).await {
                    shared.inbox.done(Done::OriginalFound);
                }
            });
            task
        });
        let is_listed = self
            .members
            .own_addresses(id)
            .iter()
            .all(|it| listed.contains(it));
        if listed.is_empty() || (is_listed && !self.witnessing.is_copy) {
            return self.address_checked(true);
        }
        self.node.set_registered(false);
        if self.witnessing.address_probe.is_none() {
            let (links, shared, listed) = (root.links.clone(), self.shared.clone(), listed.clone());
            let is_retry = self.witnessing.is_registered.is_some();
            self.witnessing
                .address_probe
                .insert(JoinSet::new())
                .spawn(async move {
                    if is_retry {
                        tokio::time::sleep(ADDRESS_RETRY).await;
                    }
                    let is_there = links.is_this_process_at(&listed).await;
                    shared.inbox.done(Done::AddressChecked(is_there));
                });
        }
    }

    pub(super) fn original_found(&mut self) {
        (self.witnessing.is_copy, self.witnessing.is_registered) = (true, None);
        self.address_checked(false);
    }

    pub(super) fn address_checked(&mut self, is_there: bool) {
        let is_registered = is_there || self.witnessing.is_registered == Some(true);
        (self.witnessing.is_registered, self.witnessing.address_probe) = (Some(is_registered), None);
        self.node.set_registered(is_registered);
        self.publish_witness();
    }

    fn audit_store(&mut self) {
        let Some(status) = self.node.witness_status() else {
            self.witnessing.audit = None;
            return;
        };
        let id = self.node.raft().config().witness_id();
        self.witnessing.audit.take_if(|it| Some(it.id) != id);
        let is_due = self.witnessing.audit.is_none() && status.is_ready && self.node_leads();
        let Some(id) = id.filter(|_| is_due) else { return };
        let (shared, mut task) = (self.shared.clone(), JoinSet::new());
        let place = Place::new(&shared.witness, status.location.clone(), shared.election);
        task.spawn(async move {
            while let Err(failure) = place.audit(id).await {
                if let Some(problem) = failure.verdict() {
                    shared.inbox.done(Done::Audited(id, Some(problem)));
                }
                tokio::time::sleep(AUDIT_RETRY).await;
            }
            shared.inbox.done(Done::Audited(id, None));
        });
        self.witnessing.audit = Some(Audit {
            id,
            flaw: None,
            _task: task,
        });
    }

    pub(super) fn audited(&mut self, id: u64, flaw: Option<Problem>) {
        if let Some(audit) = self.witnessing.audit.as_mut().filter(|it| it.id == id) {
            audit.flaw = flaw;
            self.publish_witness();
        }
    }

    fn publish_witness(&mut self) {
        self.witnessing.taken = self.node.witness_status().cloned();
        let mut now = self.witnessing.taken.clone();
        let unregistered = (self.witnessing.is_registered == Some(false)).then_some(Problem::Unregistered);
        let flaw = unregistered.or_else(|| self.witnessing.audit.as_ref()?.flaw.clone());
        if let Some((status, flaw)) = now.as_mut().zip(flaw) {
            (status.is_ready, status.problem) = (false, Some(flaw));
        }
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
