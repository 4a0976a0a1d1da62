//! Watches a running node: looks for its cluster's successor, and finds out why it has no leader.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use quorate_base::StateMachine;
use quorate_net::Transport;
use quorate_node::supervisor::Running;
use quorate_raft::Change;
use quorate_raft::witness::Witness;
use tokio::time::{sleep, timeout};

use super::survey::{self, Contacts};
use super::{Cause, Rejoin, describe};
use crate::error::Fatal;
use crate::group::handle::Handle;
use crate::host::work::Report;
use crate::membership::Membership;
use crate::status::Status;

/// A member surveys the others after this many election timeouts without a leader.
const LEADERLESS: u32 = 3;

impl Rejoin {
    /// Completes when the node must be shut down because its cluster has a successor or a fork that leads.
    pub(super) async fn monitor<S: StateMachine>(
        &mut self,
        node: &Handle<S>,
        transport: Arc<dyn Transport>,
        had_leader: &mut bool,
    ) {
        let features = self.features;
        node.shared().is_supervised.send_replace(true);
        let proven = tokio::select! {
            biased;
            cause = meet_successor(node, &transport, features) => Some(cause),
            () = self.diagnose(node, &transport, had_leader) => None,
        };
        let status = node.status();
        // Without a proof, the member may return to its cluster if that gets a leader again.
        if let Some(cause) = proven {
            let fault = describe(cause, &status.membership.members);
            tracing::warn!("stopping: {}", fault.evidence);
            self.loss = Some(fault);
        }
        self.last_run = Some(status);
    }

    /// A suspended member leads its own cluster, but does not serve. This never completes.
    async fn report_suspensions<S: StateMachine>(&mut self, node: &Handle<S>) {
        let fault = describe(Cause::Suspended, &node.status().membership.members);
        let mut status = node.watch_repair();
        while status.wait_for(|now| now.history.is_suspended).await.is_ok() {
            self.reporter.report(&fault, self.is_automatic());
            if status.wait_for(|now| !now.history.is_suspended).await.is_err() {
                break;
            }
            self.reporter.reset();
        }
        std::future::pending().await
    }

    /// Reports why the node has no leader. Completes if another cluster expects it, and the policy is automatic.
    async fn diagnose<S: StateMachine>(
        &mut self,
        node: &Handle<S>,
        transport: &Arc<dyn Transport>,
        had_leader: &mut bool,
    ) {
        let (mut status, patience) = (node.subscribe(), node.shared().election * LEADERLESS);
        loop {
            // The leader also talks to a member that it has just removed.
            let is_listed = |now: &Status| now.membership.members.contains_key(&now.id);
            let led = status.wait_for(|now| reaches_leader(node, now) && is_listed(now));
            if timeout(patience, led).await.is_ok() {
                *had_leader = true;
                self.reporter.reset();
                let is_alone = node.status().membership.members.len() == 1;
                tokio::select! {
                    biased;
                    () = async { drop(status.wait_for(|now| !reaches_leader(node, now)).await) } => {}
                    () = self.report_suspensions(node), if is_alone => {}
                }
                continue;
            }
            let (own, before) = (running(node, self.features), node.status());
            let membership = &before.membership;
            let mut contacts = Contacts::new(&own.addresses);
            contacts.extend(
                membership
                    .members
                    .values()
                    .flat_map(|member| member.addresses.clone()),
            );
            if membership.members.is_empty() || has_unlisted_leader(&before) {
                contacts.extend(self.first_contacts.clone());
            }
            let survey = contacts
                .survey(transport, &|_, _| true, &|view| {
                    view.leads && view.cluster == own.view.cluster
                })
                .await;
            // The status has no connection to an unlisted leader, so only the survey can show that it is gone.
            let now = node.status();
            let is_led = |cause: &Cause| {
                let has_found_its_leader = matches!(cause, Cause::NoLeader | Cause::OutdatedPeers);
                reaches_leader(node, &now) && (!has_unlisted_leader(&now) || has_found_its_leader)
            };
            match own.diagnose(&survey.replies).filter(|cause| !is_led(cause)) {
                Some(Cause::Superseded) if self.is_automatic() => return,
                Some(cause) => self
                    .reporter
                    .report(&describe(cause, &membership.members), self.is_automatic()),
                None => self.reporter.reset(),
            }
        }
    }
}

/// Ends a node without a supervisor when its cluster has a successor, or a fork that leads. It would otherwise serve an
/// outdated state forever, and together with other former members even accept writes.
pub(crate) async fn stop_if_superseded<S: StateMachine>(
    node: Handle<S>,
    transport: Arc<dyn Transport>,
    features: u32,
) {
    let mut is_supervised = node.shared().is_supervised.subscribe();
    let search = async {
        // A supervisor gets the handle only after the start.
        sleep(node.shared().election).await;
        meet_successor(&node, &transport, features).await
    };
    let cause = tokio::select! {
        biased;
        _ = is_supervised.wait_for(|is_supervised| *is_supervised) => return,
        cause = search => cause,
    };
    let fault = describe(cause, &node.status().membership.members);
    node.shared().reports()(Report::Failed(Fatal::Refused(fault)));
}

/// Completes when the cluster's successor, or the leader of a fork, answers at the address of a member. Neither accepts
/// a Raft connection from this member, so only the members without one are asked.
async fn meet_successor<S: StateMachine>(
    node: &Handle<S>,
    transport: &Arc<dyn Transport>,
    features: u32,
) -> Cause {
    let election = node.shared().election;
    let mut pause = election / 4;
    // The members of a fork. Its leader may be a clone, at an address that only they have registered.
    let mut forked = OnceLock::<Membership>::new();
    loop {
        // A successor that has kept places for the members connects to them as soon as it starts.
        let _ = timeout(pause, node.shared().met_other_cluster.notified()).await;
        let now = node.status();
        let absent = now.peers.iter().filter(|(_, peer)| !peer.connected);
        let addresses = absent
            .filter_map(|(id, _)| now.membership.members.get(id))
            .flat_map(|it| it.addresses.clone());
        let mut addresses = Vec::from_iter(addresses);
        let is_unknown = |address: &String| {
            now.membership
                .members
                .values()
                .all(|it| !it.addresses.contains(address))
        };
        let others = forked.take().into_iter().flat_map(|it| it.members.into_values());
        addresses.extend(others.flat_map(|it| it.addresses).filter(is_unknown));
        if !addresses.is_empty() {
            let own = running(node, features);
            // If both halves lead, the witness has not decided between them.
            let leads_half = node.witness().is_some_and(|it| it.copies.is_some());
            let found = OnceLock::new();
            survey::finds(transport, addresses, &own.addresses, &|view| {
                if own.is_succeeded_by(view) {
                    found.get_or_init(|| Cause::Superseded);
                } else if (own.is_contradicted_by(view)
                    && (leads_half || !reaches_leader(node, &node.status())))
                    || (leads_half && own.is_overtaken_by(view))
                {
                    found.get_or_init(|| Cause::Contradicted);
                } else if own.is_split_from(view) {
                    forked.get_or_init(|| Membership::of(&view.config));
                }
                found.get().is_some()
            })
            .await;
            if let Some(cause) = found.into_inner() {
                return cause;
            }
        }
        // A stranger that keeps connecting must not cause a flood of questions.
        sleep(election / 20).await;
        pause = election;
    }
}

fn running<S: StateMachine>(node: &Handle<S>, features: u32) -> Running {
    let (now, repairs, mut own) = (node.status(), node.repair_status(), Running::default());
    let view = &mut own.view;
    (view.cluster, view.member, view.last) = (now.cluster, now.id, now.last_log);
    (view.config, view.has_served) = (config_with_witness(node, &now), true);
    view.history = node.shared().repair.history.borrow().clone();
    view.is_damaged = repairs.current.is_some();
    (own.history, own.features) = (repairs.history.id, features);
    own.conflicts = repairs.history.conflicts.into_iter().collect();
    own.addresses = now
        .membership
        .members
        .get(&now.id)
        .map(|it| it.addresses.clone())
        .unwrap_or_default();
    own
}

/// The public membership lacks the witness. Any identity stands for its vote.
fn config_with_witness<S: StateMachine>(node: &Handle<S>, status: &Status) -> quorate_raft::Membership {
    let (config, witness) = (
        status.membership.to_config(),
        Witness {
            location: "",
            id: Some(1),
        },
    );
    let with_witness = node
        .witness()
        .and_then(|_| config.after(&[Change::witness(Some(witness))]).ok());
    with_witness.unwrap_or(config)
}

/// Whether this member has heard from a leader that its log does not have yet, as while it joins.
fn has_unlisted_leader(status: &Status) -> bool {
    status
        .leader
        .is_some_and(|id| !status.membership.members.contains_key(&id))
}

/// A learner never campaigns, so it remembers its last leader for as long as no other appears. If all voters were wiped,
/// that leader may even accept its connection, in a new cluster with the same IDs.
fn reaches_leader<S: StateMachine>(node: &Handle<S>, status: &Status) -> bool {
    let is_connected = |id| status.peers.get(&id).is_none_or(|peer| peer.connected);
    let wiped = node.shared().wiped_leader.load(Relaxed);
    status.leader.is_some_and(|id| id.0 != wiped && is_connected(id))
}
