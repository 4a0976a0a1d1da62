//! Runs a server under a [`Rejoin`] policy, which starts it again whenever it needs a new ID.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate::rejoin::{Exit, Rejoin, Service};
use quorate::{Config, Fatal, Handle, Joined, StartError, TcpTransport, Transport};
use quorate_backup::member_policy;
use quorate_member::KvMachine;

use crate::{ServeError, Server, ServerConfig, Waiting, listen, start};

/// Most starts are admitted sooner, and then never open the client ports without a node behind them.
const PROBES_AFTER: Duration = Duration::from_millis(500);

/// What a program does beside a [supervised](supervise) server. `()` does nothing.
pub trait Hooks {
    /// Runs while the member waits for its place in the cluster.
    fn waiting(&mut self) -> impl Future<Output = Infallible> {
        std::future::pending()
    }

    /// See [`Service::earlier_data`].
    fn earlier_data(&mut self) -> impl Future<Output = Option<String>> {
        async { None }
    }

    /// Runs before each start. See [`Service::objection`].
    fn objection(&mut self, _joined: Option<&Joined>) -> impl Future<Output = Option<String>> {
        async { None }
    }

    /// Runs from each start until that node ends. `ready` completes when the server answers clients' requests.
    fn serving(
        &mut self,
        _node: Handle<KvMachine>,
        _ready: impl Future<Output = ()>,
    ) -> impl Future<Output = Infallible> {
        std::future::pending()
    }
}

impl Hooks for () {}

/// Serves until `shutdown` completes or the member cannot come back, as `quorate serve` does. `config` describes an
/// initial member, or with [`join`](Config::join) one that is added later. The ID in the data directory takes
/// precedence.
///
/// # Errors
/// As [`Rejoin::supervise`].
pub async fn supervise(
    config: ServerConfig,
    policy: Rejoin,
    hooks: impl Hooks,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Box<Exit>> {
    member_policy(policy)
        .supervise(
            Supervised {
                config,
                hooks,
                server: None,
            },
            shutdown,
        )
        .await
}

struct Supervised<H> {
    config: ServerConfig,
    hooks: H,
    server: Option<Server>,
}

fn start_error(error: ServeError) -> StartError {
    match error {
        ServeError::Listen { address, source } => StartError::Io {
            what: format!("listen for clients on {address}"),
            source,
        },
        ServeError::Node(error) => error,
    }
}

impl<H: Hooks> Service for Supervised<H> {
    type Machine = KvMachine;

    fn config(&mut self) -> Result<Config, StartError> {
        Ok(self.config.node.clone())
    }

    async fn transport(&mut self, listens: bool) -> Result<Arc<dyn Transport>, StartError> {
        if let Some(transport) = &self.config.node.transport {
            return Ok(transport.clone());
        }
        let failed = |what: String| move |source| StartError::Io { what, source };
        let addresses = self.config.node.listen_peers.iter().filter(|_| listens);
        let listeners = addresses.map(|at| listen(*at).map_err(failed(format!("listen for peers on {at}"))));
        let transport = TcpTransport::new(
            listeners.collect::<Result<_, _>>()?,
            (self.config.node.election * 3).max(Duration::from_secs(3)),
        );
        Ok(Arc::new(transport.map_err(failed("listen for peers".into()))?))
    }

    async fn wait<T>(&mut self, admission: impl Future<Output = T>) -> Result<T, StartError> {
        let mut admission = pin!(admission);
        if let Ok(admitted) = tokio::time::timeout(PROBES_AFTER, &mut admission).await {
            return Ok(admitted);
        }
        let probes = Waiting::start(&self.config).map_err(start_error)?;
        let admitted = tokio::select! {
            admitted = admission => admitted,
            never = self.hooks.waiting() => match never {},
        };
        probes.close().await;
        Ok(admitted)
    }

    async fn earlier_data(&mut self) -> Option<String> {
        self.hooks.earlier_data().await
    }

    async fn objection(&mut self, joined: Option<&Joined>) -> Option<String> {
        self.hooks.objection(joined).await
    }

    async fn start(&mut self, joined: Option<Joined>) -> Result<Handle<KvMachine>, StartError> {
        let mut config = self.config.clone();
        // A member that was to join has either done so now, or has data already.
        config.node.join = false;
        config.node.admit(joined);
        let server = start(config).await.map_err(start_error)?;
        Ok(self.server.insert(server).node().clone())
    }

    async fn ended(&mut self) -> Result<(), Fatal> {
        let server = self.server.as_mut().expect("the server has started");
        let (node, ready) = (server.node().clone(), server.until_ready());
        let ended = tokio::select! {
            ended = server.ended() => ended,
            never = self.hooks.serving(node, ready) => match never {},
        };
        self.server = None;
        ended
    }

    async fn shutdown(&mut self) -> Result<(), Fatal> {
        self.server
            .take()
            .expect("the server has started")
            .shutdown()
            .await
    }
}
