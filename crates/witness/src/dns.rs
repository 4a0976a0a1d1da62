//! Lets an HTTP client use the [`Resolver`], which keeps working while name servers fail.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quorate::net::Resolver;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// The client races IPv6 against IPv4, but tries the addresses of one family in turn. So each connection begins
/// with another address, and a retry does not wait for the same silent one.
#[derive(Debug, Default)]
pub struct RotatingResolver {
    resolver: Resolver,
    connections: AtomicUsize,
}

impl Resolve for RotatingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let (resolver, turn) = (self.resolver.clone(), self.connections.fetch_add(1, Relaxed));
        Box::pin(async move {
            // The client replaces the port 0 with the URL's.
            let mut addresses = resolver.look_up(name.as_str()).await.addresses(0).await?;
            let first = turn % addresses.len();
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
