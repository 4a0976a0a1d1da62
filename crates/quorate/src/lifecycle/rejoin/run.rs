//! The one loop that starts a member, watches it, and starts it again.

use std::pin::pin;
use std::sync::Arc;

use quorate_base::StateMachine;
use quorate_dir::StartError;
use quorate_net::Transport;

use super::exit::fault_of_node;
use super::{Cause, Exit, Fault, Rejoin};
use crate::config::Config;
use crate::error::Fatal;
use crate::group::handle::Handle;
use crate::lifecycle::join::Joined;

/// A node and whatever a program runs around it, for [`Rejoin::supervise`]. For each start, the methods are called in
/// the order of their declaration.
pub trait Service {
    /// The node's state machine.
    type Machine: StateMachine;

    /// The member as its settings describe it.
    ///
    /// # Errors
    /// If they are invalid.
    fn config(&mut self) -> Result<Config, StartError>;

    /// A transport to the peers. If it `listens`, at the member's peer addresses, it is dropped before the node starts.
    fn transport(&mut self, listens: bool) -> impl Future<Output = Result<Arc<dyn Transport>, StartError>>;

    /// Awaits the admission of an automatic member, which may take long. A server answers health checks meanwhile.
    fn wait<T>(&mut self, admission: impl Future<Output = T>) -> impl Future<Output = Result<T, StartError>> {
        async { Ok(admission.await) }
    }

    /// Called before an initial member starts without data. If the cluster has had data before, as a backup may show, this
    /// returns the message with which to refuse the start. The member then starts only if a majority is running.
    fn earlier_data(&mut self) -> impl Future<Output = Option<String>> {
        async { None }
    }

    /// The program's own objection to the start of an admitted member, which ends the supervision.
    fn objection(&mut self, _joined: Option<&Joined>) -> impl Future<Output = Option<String>> {
        async { None }
    }

    /// Starts the node as the member that has `joined`, or else as the owner of its directory or as an initial member.
    fn start(
        &mut self,
        joined: Option<Joined>,
    ) -> impl Future<Output = Result<Handle<Self::Machine>, StartError>>;

    /// Completes when the node has ended, and its directory and addresses are free. It may be canceled.
    fn ended(&mut self) -> impl Future<Output = Result<(), Fatal>>;

    /// Shuts the node down, and frees its directory and addresses. It is called after `ended` was canceled.
    fn shutdown(&mut self) -> impl Future<Output = Result<(), Fatal>>;
}

impl Config {
    /// Describes the member that [`Service::start`] is to start, given the configuration of [`Service::config`].
    pub fn admit(&mut self, joined: Option<Joined>) {
        // With a token, the directory decides which member this is.
        self.token.get_or_insert(format!("{:x}", self.cluster));
        if let Some(joined) = joined {
            (self.cluster, self.id) = (joined.cluster, joined.id);
            (self.members, self.join) = (joined.members, true);
        }
    }
}

impl Rejoin {
    /// Runs a member until `stop` completes, its node is [shut down](Handle::shutdown), or it cannot come back.
    ///
    /// # Errors
    /// If the node fails for another reason than the loss of its data, or the cluster gives it no new ID.
    pub async fn supervise(
        mut self,
        mut service: impl Service,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Box<Exit>> {
        let mut stop = pin!(stop);
        loop {
            let joined = tokio::select! {
                biased;
                joined = self.admit_service(&mut service) => joined?,
                () = &mut stop => return Ok(()),
            };
            let peers = service
                .transport(false)
                .await
                .map_err(|error| self.cannot_start(error))?;
            // A start is never canceled, since its work on the directory would continue.
            let node = match service.start(joined).await {
                Ok(node) => node,
                Err(error) => {
                    let fault = error.fault();
                    if !fault.is_loss() {
                        return Err(self.cannot_start(error));
                    }
                    self.loss = Some(fault);
                    continue;
                }
            };
            let mut had_leader = false;
            let (ended, is_superseded) = tokio::select! {
                biased;
                ended = service.ended() => (ended, false),
                () = &mut stop => {
                    let ended = service.shutdown().await;
                    return ended.map_err(|fatal| self.stopped(fault_of_node(&node, &fatal), fatal, &node.status()));
                }
                () = self.monitor(&node, peers, &mut had_leader) => (service.shutdown().await, true),
            };
            match ended {
                // Whatever has failed during the shutdown, the next admission must record this.
                _ if is_superseded => {}
                Ok(()) => return Ok(()),
                Err(fatal) => {
                    let (fault, status) = (fault_of_node(&node, &fatal), node.status());
                    if !self.retries(&fault, &status, had_leader) {
                        return Err(self.stopped(fault, fatal, &status));
                    }
                }
            }
        }
    }

    async fn admit_service(&mut self, service: &mut impl Service) -> Result<Option<Joined>, Box<Exit>> {
        let waits = self.is_automatic();
        let config = service.config().map_err(|error| self.cannot_start(error))?;
        let transport = service
            .transport(waits)
            .await
            .map_err(|error| self.cannot_start(error))?;
        let admission = Box::pin(self.admission(&config, transport));
        let admitted = if waits {
            service.wait(admission).await
        } else {
            Ok(admission.await)
        };
        let joined = admitted.map_err(|error| self.cannot_start(error))??;
        let mut objection = None;
        if let Some(supervisor) = self.empty_start.take()
            && let Some(why) = service.earlier_data().await
        {
            // The peers are asked after the backup, which they may have begun a moment ago.
            let transport = service
                .transport(false)
                .await
                .map_err(|error| self.cannot_start(error))?;
            objection = (!self.may_start_empty(&supervisor, &transport).await).then_some(why);
        }
        if objection.is_none() {
            objection = service.objection(joined.as_ref()).await;
        }
        match objection {
            Some(why) => Err(self.exit(
                Fault::new(Cause::Failed, &why),
                StartError::Config(why).into(),
                true,
            )),
            None => Ok(joined),
        }
    }
}
