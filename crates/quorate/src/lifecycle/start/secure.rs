//! The connections of a node whose members connect over TLS, see [`Builder::tls`](crate::Builder::tls).

use std::sync::Arc;

use quorate_dir::StartError;
use quorate_net::Transport;
use quorate_net::tls::{Tls, TlsOptions, TlsTransport};

use super::Connections;
use crate::config::Config;
use crate::host::work::blocking;

pub(crate) async fn secure(options: TlsOptions, config: &Config) -> Result<Connections, StartError> {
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
    let tls = blocking(|| Tls::new(options)).await;
    let tls = tls.map_err(|error| StartError::Config(error.to_string()))?;
    Ok(Box::new(|listeners, dead_after| {
        let transport = TlsTransport::secure(listeners, tls, dead_after);
        let transport = transport.map_err(StartError::io("listen for peers"))?;
        Ok(Arc::new(transport) as Arc<dyn Transport>)
    }))
}
