//! Lets an HTTP client connect to a name as [`quorate_net`] does.
//!
//! The client makes its own connections, and tries the addresses of one family in turn, so a silent one would use up
//! a request's time. If a name has several addresses, this therefore races them, and gives the client the winner first.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_net::{Resolver, connect_to_any};
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// See the module. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RacingResolver {
    resolver: Resolver,
    /// The client passes only a host's name. It has few hosts: the store, and the source of its credentials.
    ports: Arc<Mutex<BTreeMap<String, u16>>>,
}

impl RacingResolver {
    /// Notes the port of a URL that the client is about to request. The addresses of other hosts, such as a proxy, do
    /// not race.
    pub fn expect(&self, url: &str) {
        if let Ok(url) = Url::parse(url)
            && let Some((host, port)) = url.domain().zip(url.port_or_known_default())
        {
            self.ports
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(host.to_owned(), port);
        }
    }
}

impl Resolve for RacingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let port = self
            .ports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(name.as_str())
            .copied();
        let resolver = self.resolver.clone();
        Box::pin(async move {
            // The client replaces the port 0 with the URL's.
            let mut addresses = resolver
                .look_up(name.as_str())
                .await
                .addresses(port.unwrap_or(0))
                .await?;
            if port.is_some() && addresses.len() > 1 {
                let connected = connect_to_any(addresses.clone()).await;
                let winner = connected.map_err(|(_, error)| error)?.peer_addr()?;
                addresses.sort_by_key(|address| *address != winner);
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
