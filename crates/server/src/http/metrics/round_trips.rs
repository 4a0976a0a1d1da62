//! How long a message to another member and its answer take together. etcd measures this over HTTP. Here the
//! message goes over the connections that also carry Raft's messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Histogram, MetricsText, PeerRequestError};
use quorate_base::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::http::Context;

/// The bounds of etcd's buckets in seconds.
const BOUNDS: [f64; 16] = [
    0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.0128, 0.0256, 0.0512, 0.1024, 0.2048, 0.4096,
    0.8192, 1.6384, 3.2768,
];
/// The pause between two measurements. etcd measures about as often.
const PAUSE: Duration = Duration::from_secs(5);

/// The measured times, for each other member that has ever answered.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<NodeId, Arc<Histogram>>>);

impl RoundTrips {
    fn to(&self, peer: NodeId) -> Arc<Histogram> {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Histogram::with_bounds(&BOUNDS));
        peers.entry(peer).or_insert_with(new).clone()
    }

    pub(super) fn render(&self, page: &mut MetricsText) {
        let name = "etcd_network_peer_round_trip_time_seconds";
        let about = "How long a small message to a peer and its answer took.";
        page.family(name, "histogram", about);
        let peers = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (peer, histogram) in peers {
            page.histogram_samples(name, &format!("To=\"{:x}\"", peer.0), &histogram);
        }
    }
}

/// Measures until the server ends.
pub(crate) async fn measure(ctx: Arc<Context>) {
    let mut status = ctx.replica.node().subscribe();
    // These tasks run side by side, so a member that does not answer does not delay the measurement of the
    // others.
    let mut asking = JoinSet::new();
    loop {
        let peers = status.borrow().peers.clone();
        let connected = peers.into_iter().filter(|(_, peer)| peer.connected);
        for (peer, _) in connected {
            asking.spawn(ask(ctx.clone(), peer));
        }
        let ended = status.wait_for(|now| now.stopping);
        if tokio::time::timeout(PAUSE, ended).await.is_ok() {
            return;
        }
        while asking.try_join_next().is_some() {}
    }
}

async fn ask(ctx: Arc<Context>, peer: NodeId) {
    let begun = Instant::now();
    // An empty request names no kind of request, so members of every release refuse it at once.
    let answer = ctx.replica.node().ask(peer, Bytes::new()).await;
    if let Ok(_) | Err(PeerRequestError::Refused) = answer {
        ctx.round_trips.to(peer).observe(begun.elapsed());
    }
}
