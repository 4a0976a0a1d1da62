//! Starts a node whose members connect over TLS, see [`Builder::tls`](crate::Builder::tls).

use std::io;
use std::sync::Arc;

use quorate_base::{Disk, StateMachine};

use super::{Resources, Running, start_over};
use crate::config::Config;
use crate::error::StartError;
use crate::group::handle::Handle;
use crate::host::tls::{Tls, TlsOptions, TlsTransport};
use crate::host::transport::Transport;

/// Like [`start_with`](super::start_with), over TLS.
pub(crate) async fn start_secure<S: StateMachine>(
    options: TlsOptions,
    config: Config,
    resources: Resources,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    let missing = if config.transport.is_some() {
        Some("a custom transport does its own encryption: set either the transport or `tls`, not both")
    } else if options.identity.is_none() {
        Some("members need a certificate for TLS: set `TlsOptions::identity`")
    } else if options.authorities.is_none() && !options.any_server {
        Some("no CA is configured for the members' certificates: set `TlsOptions::authorities`")
    } else {
        None
    };
    if let Some(why) = missing {
        return Err(StartError::Config(why.to_owned()));
    }
    let tls = Tls::new(options).map_err(|error| StartError::Config(error.to_string()))?;
    let connections = |listeners, dead_after| {
        let transport = TlsTransport::secure(listeners, tls, dead_after);
        let transport = transport.map_err(StartError::io("listen for peers"))?;
        Ok(Arc::new(transport) as Arc<dyn Transport>)
    };
    start_over(connections, config, resources, open).await
}
