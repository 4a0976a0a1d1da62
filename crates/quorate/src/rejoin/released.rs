//! The steps of [`Rejoin::supervise`], for programs that run their own loop: [`Rejoin::admit`] before each start,
//! [`Rejoin::watch`] while the node runs, and [`Rejoin::start_failed`] or [`Rejoin::ended`] afterwards.

use std::sync::Arc;

use quorate_base::StateMachine;
use quorate_node::supervisor::Action;

use super::admit::PAUSES;
use super::survey::Contacts;
use super::{Admission, Fault, Rejoin, RejoinError, directory, wording};
use crate::config::Config;
use crate::error::{Fatal, StartError};
use crate::group::handle::Handle;
use crate::group::membership::Membership;
use crate::group::status::Status;
use crate::host::transport::Transport;
use crate::host::work::blocking;
use crate::recover::RecoverError;

impl Rejoin {
    /// Decides how the node with this configuration starts. An automatic policy waits, and logs why, until it
    /// can. `transport` must listen at the member's peer addresses, and the node must not be running. Dropping
    /// the future is safe.
    ///
    /// # Errors
    /// If the member cannot come back, or with a manual policy cannot come back now.
    pub async fn admit(
        &mut self,
        config: &Config,
        transport: Arc<dyn Transport>,
    ) -> Result<Admission, RejoinError> {
        let joined = self
            .admission(config, transport)
            .await
            .map_err(|exit| exit.error)?;
        Ok(joined.map_or(Admission::Configured, Admission::Joined))
    }

    /// Waits until it is known whether to recover the cluster from this stopped member, and returns that. It is
    /// not needed if a quorum can run, or if another member has recovered it. It is safe once so many members
    /// [wait](Rejoin::await_recovery) that the rest is no quorum, and none of them has a newer log.
    /// `transport` need not listen.
    ///
    /// # Errors
    /// If the member's log cannot be read.
    pub async fn needs_recovery(
        &mut self,
        config: &Config,
        transport: Arc<dyn Transport>,
    ) -> Result<bool, RecoverError> {
        let dir = config.data_dir.clone();
        let source = blocking(move || directory::read_source(&dir)).await?;
        let (own, members) = (&source.view, Membership::of(&source.view.config).members);
        let described = [members.get(&own.member), config.members.get(&config.id)];
        let mut contacts = Contacts::new(&Vec::from_iter(
            described
                .into_iter()
                .flatten()
                .flat_map(|it| it.addresses.clone()),
        ));
        contacts.extend(
            members
                .values()
                .chain(config.members.values())
                .flat_map(|it| it.addresses.clone()),
        );
        loop {
            let survey = contacts
                .survey(&transport, &|_, _| true, &|view| {
                    view.leads && view.cluster == own.cluster
                })
                .await;
            let cause = match source.decide(&survey.replies) {
                Action::Wait(cause) => cause,
                action => return Ok(action == Action::Recover),
            };
            self.reporter.log_unreachable(survey.failures);
            self.reporter.report(&wording::describe(cause, &members), true);
            tokio::time::sleep(PAUSES.1).await;
        }
    }

    /// Notes why the node did not start. Returns whether its data is the reason, so that
    /// [`admit`](Rejoin::admit) should be called again.
    pub fn start_failed(&mut self, error: &StartError) -> bool {
        let fault = Fault::of_start(error);
        let is_loss = fault.is_loss();
        if is_loss {
            self.loss = Some(fault);
        }
        is_loss
    }

    /// Notes why the node has ended, and its last status. Returns whether [`admit`](Rejoin::admit) should be
    /// called again. `had_leader` says whether the node was a member with a leader since it started.
    pub fn ended(&mut self, fatal: &Fatal, status: Status, had_leader: bool) -> bool {
        self.retries(&Fault::of_fatal(fatal), &status, had_leader)
    }

    /// Looks after a running node. While the cluster has no quorum, this logs how to recover. With an automatic
    /// policy it completes when the cluster was recovered from another member: shut the node down then, and call
    /// [`admit`](Rejoin::admit). `transport` need not listen. `had_leader` is set for [`ended`](Rejoin::ended).
    pub async fn watch<S: StateMachine>(
        &mut self,
        node: &Handle<S>,
        transport: Arc<dyn Transport>,
        had_leader: &mut bool,
    ) {
        self.monitor(node, transport, had_leader, self.is_automatic())
            .await;
    }
}
