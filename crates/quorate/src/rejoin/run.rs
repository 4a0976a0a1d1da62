//! Runs a node, and starts it again under a new ID whenever it has lost its data.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use quorate_base::{Disk, StateMachine};

use super::{Admission, Rejoin, RejoinError};
use crate::builder::Builder;
use crate::error::StartError;
use crate::group::handle::Handle;
use crate::host::peer::dead_after;
use crate::host::transport::Transport;

impl Rejoin {
    /// Runs a member until it is [shut down](Handle::shutdown) or cannot come back.
    ///
    /// `builder` describes it as an initial member, and is called before each start. The ID in the data directory
    /// takes precedence. For a member that is added later, list it with at least one running member, and set
    /// [`Config::join`](crate::Config::join). `open` opens the state machine, as for [`Builder::start`].
    /// `started` gets the handle of each start; the earlier handles then fail every request.
    ///
    /// # Errors
    /// If the node fails for another reason than the loss of its data, or the cluster gives it no new ID.
    pub async fn run<S: StateMachine>(
        mut self,
        mut builder: impl FnMut() -> Builder,
        mut open: impl FnMut(Arc<dyn Disk>) -> io::Result<S>,
        mut started: impl FnMut(Handle<S>),
    ) -> Result<(), RejoinError> {
        loop {
            let mut builder = builder();
            if builder.resources.disk.is_some() {
                let why =
                    "rejoining moves files in the data directory, so it cannot be used with `Builder::disk`";
                return Err(StartError::Config(why.into()).into());
            }
            let listening = builder.peer_transport(builder.listeners()?).await?;
            let admission = self.admit(&builder.config, listening).await?;
            let config = &mut builder.config;
            // With a token, the directory decides which member this is.
            config.token.get_or_insert(format!("{:x}", config.cluster));
            if let Admission::Joined(joined) = admission {
                (config.cluster, config.id) = (joined.cluster, joined.id);
                (config.members, config.join) = (joined.members, true);
            }
            let dialing = builder.peer_transport(Vec::new()).await?;
            let (node, mut running) = match builder.start(&mut open).await {
                Ok(started) => started,
                Err(error) if self.start_failed(&error) => continue,
                Err(error) => return Err(error.into()),
            };
            started(node.clone());
            let mut had_leader = false;
            quorate_env::select! {
                ended = &mut running => match ended {
                    Ok(()) => return Ok(()),
                    Err(fatal) if self.ended(&fatal, node.status(), had_leader) => {}
                    Err(fatal) => return Err(fatal.into()),
                },
                () = self.watch(&node, dialing, &mut had_leader) => {
                    node.shutdown().await;
                    running.await?;
                }
            }
        }
    }
}

impl Builder {
    /// Sockets that listen where the node will.
    #[allow(clippy::disallowed_methods, reason = "a simulation binds no socket")]
    fn listeners(&self) -> Result<Vec<TcpListener>, StartError> {
        let listeners: io::Result<_> = match &self.resources.listeners[..] {
            [] => self.config.listen_peers.iter().map(TcpListener::bind).collect(),
            bound => bound.iter().map(TcpListener::try_clone).collect(),
        };
        listeners.map_err(StartError::io("listen for peers"))
    }

    /// A transport like the node's, which accepts on these sockets.
    async fn peer_transport(&self, listeners: Vec<TcpListener>) -> Result<Arc<dyn Transport>, StartError> {
        if let Some(transport) = &self.config.transport {
            return Ok(transport.clone());
        }
        #[cfg(feature = "tls")]
        if let Some(options) = self.tls.clone() {
            return crate::start::secure(options, &self.config).await?(listeners, dead_after(&self.config));
        }
        crate::start::plain(listeners, dead_after(&self.config))
    }
}
