//! The accepted connections that have not identified themselves yet. Anybody can open connections and send
//! nothing, so their number is bounded. If there is one too many, the host with the most connections loses
//! its oldest. So a flood from a few hosts pushes out its own connections, and a peer that speaks at once
//! gets in.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// The places for such connections.
#[derive(Debug)]
pub struct PendingConnections {
    places: usize,
    waiting: Mutex<Waiting>,
}

/// By number, so the oldest is first.
#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    connections: BTreeMap<u64, PendingConnection>,
}

#[derive(Debug)]
struct PendingConnection {
    host: String,
    /// Dropped when another connection needs the place.
    _stays: oneshot::Sender<()>,
}

/// The place of one connection. Dropping it makes room.
pub struct Place {
    pending_connections: Arc<PendingConnections>,
    number: u64,
    lost: oneshot::Receiver<()>,
}

impl PendingConnections {
    /// Admits this many connections at a time.
    pub fn new(places: usize) -> Arc<PendingConnections> {
        Arc::new(PendingConnections {
            places,
            waiting: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a place to a connection from `address`. If all are taken, another connection loses its place.
    pub fn enter(self: &Arc<PendingConnections>, address: &str) -> Place {
        let (stays, lost) = oneshot::channel();
        let mut waiting = self.lock();
        if waiting.connections.len() >= self.places {
            waiting.remove_one();
        }
        let number = waiting.next;
        waiting.next += 1;
        let connection = PendingConnection {
            host: host_of(address),
            _stays: stays,
        };
        waiting.connections.insert(number, connection);
        Place {
            pending_connections: self.clone(),
            number,
            lost,
        }
    }
}

impl Waiting {
    fn remove_one(&mut self) {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for connection in self.connections.values() {
            *counts.entry(&connection.host).or_default() += 1;
        }
        let most = counts.values().max().copied();
        let oldest = self
            .connections
            .iter()
            .find(|(_, connection)| Some(counts[&*connection.host]) == most);
        if let Some(number) = oldest.map(|(number, _)| *number) {
            self.connections.remove(&number);
        }
    }
}

impl Place {
    /// Resolves when another connection needs the place.
    pub async fn lost(&mut self) {
        // Nothing is ever sent.
        let _ = (&mut self.lost).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.pending_connections.lock().connections.remove(&self.number);
    }
}

/// The IP address of `address`, or all of it if it is of another kind.
pub fn host_of(address: &str) -> String {
    let known = address.parse::<SocketAddr>();
    known.map_or_else(|_| address.to_owned(), |known| known.ip().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_of_the_host_with_the_most_connections_loses_its_place() {
        let pending_connections = PendingConnections::new(4);
        let addresses = [
            "10.0.0.1:1",
            "10.0.0.2:1",
            "10.0.0.2:2",
            "[::1]:1",
            "10.0.0.3:1",
            "10.0.0.4:1",
        ];
        let mut places: Vec<Place> = addresses
            .iter()
            .map(|address| pending_connections.enter(address))
            .collect();
        let lost: Vec<bool> = places
            .iter_mut()
            .map(|place| place.lost.try_recv() == Err(oneshot::error::TryRecvError::Closed))
            .collect();
        assert_eq!(lost, [true, true, false, false, false, false]);
        assert_eq!(pending_connections.lock().connections.len(), 4);
        drop(places);
        assert_eq!(pending_connections.lock().connections.len(), 0);
    }
}
