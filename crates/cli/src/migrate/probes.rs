//! Answers health checks on the ports of `--listen-metrics-urls` until the server takes them over.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;

use quorate::tls::Tls;
use quorate_server::{MigrationStatus, ServerConfig, Serves, Waiting, listen_for_clients};

use crate::client::Failure;
use crate::flags::Values;
use crate::serve;
use crate::settings::Settings;

/// The metrics ports of a member that has not switched over.
pub struct Probes {
    listeners: Vec<Arc<TcpListener>>,
    server: Waiting,
}

impl Probes {
    /// Listens on the current runtime. `config` was made from the member's `flags`.
    pub fn start(
        flags: &[String],
        config: &ServerConfig,
        status: impl Fn() -> MigrationStatus + Send + Sync + 'static,
    ) -> Result<Probes, Failure> {
        let ports = config.ports.iter().filter(|port| port.serves == Serves::Metrics);
        // An address may be listed both with and without TLS.
        let addresses: BTreeSet<_> = ports.filter_map(|port| port.address.port()).collect();
        let listen = |address| {
            let listener = listen_for_clients(address).map(Arc::new);
            listener.map_err(|error| Failure::refused(format!("cannot listen on {address}: {error}")))
        };
        let mut config = config.clone();
        config.listeners = addresses.into_iter().map(listen).collect::<Result<_, _>>()?;
        config.client_tls = client_tls(flags)?;
        let server = Waiting::for_switchover(&config, status);
        Ok(Probes {
            server: server.map_err(|error| Failure::refused(error.to_string()))?,
            listeners: config.listeners,
        })
    }

    /// Stops answering. Further probes wait at the returned sockets for the server.
    pub async fn close(self) -> Vec<Arc<TcpListener>> {
        self.server.close().await;
        self.listeners
    }
}

fn client_tls(flags: &[String]) -> Result<Option<Arc<Tls>>, Failure> {
    let usage = |error: &dyn std::fmt::Display| Failure::usage(error.to_string());
    let values = Values::parse(flags.to_vec(), serve::environment()?).map_err(|error| usage(&error))?;
    let settings = Settings::new(&values, false).map_err(|error| usage(&error))?;
    let tls = settings.client_tls.map(Tls::new).transpose();
    Ok(tls.map_err(|error| usage(&error))?.map(Arc::new))
}
