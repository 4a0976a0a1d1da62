//! The [`Service`] of a node that a [`Builder`] describes.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use quorate_base::{Disk, StateMachine};
use quorate_dir::StartError;
use quorate_net::Transport;

use super::{Rejoin, RejoinError, Service};
use crate::config::Config;
use crate::error::Fatal;
use crate::group::handle::Handle;
use crate::host::peer::dead_after;
use crate::lifecycle::builder::Builder;
use crate::lifecycle::join::Joined;
use crate::lifecycle::start::Running;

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
        self,
        builder: impl FnMut() -> Builder,
        open: impl FnMut(Arc<dyn Disk>) -> io::Result<S>,
        started: impl FnMut(Handle<S>),
    ) -> Result<(), RejoinError> {
        let service = Library {
            builder,
            open,
            started,
            next: None,
            node: None,
        };
        self.supervise(service, std::future::pending())
            .await
            .map_err(|exit| exit.error)
    }
}

struct Library<S: StateMachine, B, O, F> {
    builder: B,
    open: O,
    started: F,
    next: Option<Builder>,
    node: Option<(Handle<S>, Running)>,
}

impl<S, B, O, F> Service for Library<S, B, O, F>
where
    S: StateMachine,
    B: FnMut() -> Builder,
    O: FnMut(Arc<dyn Disk>) -> io::Result<S>,
    F: FnMut(Handle<S>),
{
    type Machine = S;

    fn config(&mut self) -> Result<Config, StartError> {
        let builder = self.next.insert((self.builder)());
        if builder.resources.disk.is_some() {
            let why =
                "rejoining moves files in the data directory, so it cannot be used with `Builder::disk`";
            return Err(StartError::Config(why.into()));
        }
        Ok(builder.config.clone())
    }

    async fn transport(&mut self, listens: bool) -> Result<Arc<dyn Transport>, StartError> {
        let builder = self.next.as_ref().expect("`config` comes first");
        builder
            .peer_transport(if listens { builder.listeners()? } else { Vec::new() })
            .await
    }

    async fn start(&mut self, joined: Option<Joined>) -> Result<Handle<S>, StartError> {
        let mut builder = self.next.take().expect("`config` comes first");
        builder.config.admit(joined);
        let (node, _) = self.node.insert(builder.start(&mut self.open).await?);
        (self.started)(node.clone());
        Ok(node.clone())
    }

    async fn ended(&mut self) -> Result<(), Fatal> {
        let (_, running) = self.node.as_mut().expect("the node has started");
        let ended = running.await;
        self.node = None;
        ended
    }

    async fn shutdown(&mut self) -> Result<(), Fatal> {
        let (node, running) = self.node.take().expect("the node has started");
        node.shutdown().await;
        running.await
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
            return crate::lifecycle::start::secure(options, &self.config).await?(
                listeners,
                dead_after(&self.config),
            );
        }
        crate::lifecycle::start::plain(listeners, dead_after(&self.config))
    }
}
