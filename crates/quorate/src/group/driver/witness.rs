//! Carries out the node's requests to the witness's store, and publishes the witness's status, events and metrics.
//!
//! Two checks run beside those requests. Each member verifies that it runs at its *registered* address, the one in the
//! membership: otherwise it may be a copy beside its original, and must not use the witness. And the leader *audits*
//! the store.

use std::time::Duration;

use quorate_base::StateMachine;
use quorate_env::JoinSet;
use quorate_node::Node;
use quorate_node::witness::{Problem, Request, WitnessStatus};
use tokio::sync::oneshot;

use super::Context;
use crate::group::events::{EventKind, WitnessEvent};
use crate::group::inbox::Done;
use crate::group::witness::Place;

/// The pause before a member asks again what runs at its registered address.
const ADDRESS_RETRY: Duration = Duration::from_secs(2);

/// The pause after a test of the store that it has not passed.
const AUDIT_RETRY: Duration = Duration::from_secs(60);

/// See the module. Dropping a `JoinSet` cancels its task.
#[derive(Default)]
pub(super) struct WitnessDriver {
    /// The latest request.
    request: Option<JoinSet<()>>,
    /// The callers that wait for a check, with their tickets.
    checks: Vec<(u64, oneshot::Sender<()>)>,
    /// Whether this process has run at its registered address. An update before a planned move does not undo that.
    is_registered: Option<bool>,
    /// Asks whether this process answers at that address.
    address_probe: Option<JoinSet<()>>,
    /// Asks once whether another process does, since a copy may have its original's configuration.
    original_probe: Option<JoinSet<()>>,
    /// Another process has answered as this member.
    is_copy: bool,
    audit: Option<Audit>,
    /// The node's status as of the last publication, without the problems that the checks above have found.
    node_status: Option<WitnessStatus>,
    /// A problem has been reported, and no request has succeeded since.
    was_unusable: bool,
    /// The first turn is over. A witness that appears during that turn was in the log already, and is no news.
    has_started: bool,
}

/// The test of the store behind one record. An earlier release may have accepted an unsafe one, and stores change.
struct Audit {
    id: u64,
    /// A flaw is only reported, because the cluster depends on this witness.
    flaw: Option<Problem>,
    _task: JoinSet<()>,
}

impl WitnessDriver {
    /// Called in each turn, after the node's effects were carried out.
    pub(super) fn carry_out<S: StateMachine>(&mut self, cx: &mut Context<S>) {
        self.check_address(cx);
        self.audit_store(cx);
        if cx.node.raft().leader().is_none() && cx.attachment.links().is_some_and(|links| links.was_refused())
        {
            cx.node.await_starting_peer();
        }
        if let Some(request) = cx.node.take_witness_request() {
            self.send(cx, request);
        }
        if cx.node.witness_status() != self.node_status.as_ref() {
            self.publish(cx);
        }
        // Checks are answered last, because their callers then read the published status.
        let is_over = |(ticket, reply): &mut (u64, oneshot::Sender<()>)| {
            reply.is_closed() || cx.node.has_checked_witness(*ticket)
        };
        for (_, reply) in self.checks.extract_if(.., is_over) {
            let _ = reply.send(());
        }
        self.has_started = true;
    }

    /// Answers once the status reflects a new check of the store.
    pub(super) fn request_check(&mut self, node: &mut Node, reply: oneshot::Sender<()>) {
        self.checks.push((node.check_witness(), reply));
    }

    /// Cancels the previous request, and sends this one.
    fn send<S: StateMachine>(&mut self, cx: &Context<S>, request: Request) {
        let (shared, config) = (cx.shared.clone(), cx.node.raft().config());
        let mut place = Place::new(&shared.witness, request.location, shared.election);
        place.removed.clone_from(&config.removed);
        place.lost = config.witness_id();
        self.request.insert(JoinSet::new()).spawn(async move {
            let reply = place.carry_out(request.operation).await;
            shared.inbox.done(Done::Witness(request.number, Box::new(reply)));
        });
    }

    /// Finds out whether this process runs at its registered address, which may be another name for the configured one.
    fn check_address<S: StateMachine>(&mut self, cx: &mut Context<S>) {
        if cx.node.witness_status().is_none() || self.is_registered == Some(true) {
            return;
        }
        let id = cx.node.raft().id();
        let (Some(links), Some(member)) = (cx.attachment.links(), cx.members.membership.members.get(&id))
        else {
            return;
        };
        let listed = &member.addresses;
        if self.original_probe.is_none() {
            let (links, shared, listed) = (links.clone(), cx.shared.clone(), listed.clone());
            self.original_probe.insert(JoinSet::new()).spawn(async move {
                if links.is_original_at(&listed).await {
                    shared.inbox.done(Done::OriginalFound);
                }
            });
        }
        let is_listed = cx
            .members
            .own_addresses(id)
            .iter()
            .all(|own| listed.contains(own));
        if listed.is_empty() || (is_listed && !self.is_copy) {
            return self.address_checked(cx, true);
        }
        cx.node.set_registered(false);
        if self.address_probe.is_none() {
            let (links, shared, listed) = (links.clone(), cx.shared.clone(), listed.clone());
            let is_retry = self.is_registered.is_some();
            self.address_probe.insert(JoinSet::new()).spawn(async move {
                if is_retry {
                    tokio::time::sleep(ADDRESS_RETRY).await;
                }
                let is_there = links.is_this_process_at(&listed).await;
                shared.inbox.done(Done::AddressChecked(is_there));
            });
        }
    }

    /// Another process runs as this member at its registered address. That overrides any earlier result.
    pub(super) fn original_found<S: StateMachine>(&mut self, cx: &mut Context<S>) {
        self.is_copy = true;
        self.is_registered = None;
        self.address_checked(cx, false);
    }

    pub(super) fn address_checked<S: StateMachine>(&mut self, cx: &mut Context<S>, is_there: bool) {
        let is_registered = is_there || self.is_registered == Some(true);
        self.is_registered = Some(is_registered);
        self.address_probe = None;
        cx.node.set_registered(is_registered);
        self.publish(cx);
    }

    /// As the leader, tests the store of each new record until it passes.
    fn audit_store<S: StateMachine>(&mut self, cx: &Context<S>) {
        let Some(status) = cx.node.witness_status() else {
            self.audit = None;
            return;
        };
        let id = cx.node.raft().config().witness_id();
        self.audit.take_if(|audit| Some(audit.id) != id);
        let is_due = self.audit.is_none() && status.is_ready && cx.is_leader();
        let Some(id) = id.filter(|_| is_due) else { return };
        let (shared, mut task) = (cx.shared.clone(), JoinSet::new());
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
        self.audit = Some(Audit {
            id,
            flaw: None,
            _task: task,
        });
    }

    pub(super) fn audited<S: StateMachine>(&mut self, cx: &Context<S>, id: u64, flaw: Option<Problem>) {
        if let Some(audit) = self.audit.as_mut().filter(|audit| audit.id == id) {
            audit.flaw = flaw;
            self.publish(cx);
        }
    }

    fn publish<S: StateMachine>(&mut self, cx: &Context<S>) {
        self.node_status = cx.node.witness_status().cloned();
        let mut now = self.node_status.clone();
        let unregistered = (self.is_registered == Some(false)).then_some(Problem::Unregistered);
        let flaw = unregistered.or_else(|| self.audit.as_ref()?.flaw.clone());
        if let Some((status, flaw)) = now.as_mut().zip(flaw) {
            (status.is_ready, status.problem) = (false, Some(flaw));
        }
        // The status comes before the events, whose descriptions are taken from it.
        let before = cx.shared.witness.status.send_replace(now.clone());
        let is_new = before.is_none() && self.has_started;
        let is_removed = now.is_none();
        let (before, now) = (before.unwrap_or_default(), now.unwrap_or_default());
        let metrics = &cx.shared.metrics;
        metrics.witness_unusable.set(now.problem.is_some().into());
        metrics.witness_in_use.set(now.copies.is_some().into());
        metrics.witness_outdated.set(now.outdated_by.is_some().into());

        let publish = |event| cx.publish(EventKind::Witness(event));
        let problem = |status: &WitnessStatus| status.problem.as_ref().map(std::mem::discriminant);
        if is_new && cx.is_leader() {
            publish(WitnessEvent::Added);
        }
        if is_removed && cx.is_leader() {
            publish(WitnessEvent::Removed);
        }
        if now.problem.is_some() && problem(&now) != problem(&before) {
            publish(WitnessEvent::Unusable);
        }
        if self.was_unusable && now.is_ready {
            publish(WitnessEvent::Usable);
        }
        if before.copies.is_none() && now.copies.is_some() {
            publish(WitnessEvent::InUse);
        }
        if before.outdated_by.is_none() && now.outdated_by.is_some() {
            publish(WitnessEvent::Outdated);
        }
        self.was_unusable = !now.is_ready && !is_removed && (self.was_unusable || now.problem.is_some());
    }
}
