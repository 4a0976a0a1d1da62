//! How long a message to another member and its answer take together. etcd measures this over HTTP. Here the
//! message goes over the connections that also carry Raft's messages.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Histogram, MetricsText, PeerRequestError, Status};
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
/// How long a measurement counts as recent.
const RECENT: Duration = Duration::from_secs(60);
/// The most recent measurements that are kept, for all peers together.
const MAX_RECENT: usize = 256;

/// The measured times, for each other member that has ever answered.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    histograms: Mutex<BTreeMap<NodeId, Arc<Histogram>>>,
    /// When each measurement ended, its peer and its result; the oldest first.
    recent: Mutex<VecDeque<(Instant, NodeId, Duration)>>,
}

impl RoundTrips {
    fn observe(&self, peer: NodeId, elapsed: Duration, now: Instant) {
        let mut peers = self.histograms.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Histogram::with_bounds(&BOUNDS));
        peers.entry(peer).or_insert_with(new).observe(elapsed);
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == MAX_RECENT {
            recent.pop_front();
        }
        recent.push_back((now, peer, elapsed));
    }

    /// The median of the recent measurements, for each peer that has any.
    pub fn medians(&self, now: Instant) -> BTreeMap<NodeId, Duration> {
        let mut by_peer: BTreeMap<NodeId, Vec<Duration>> = BTreeMap::new();
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        for (_, peer, elapsed) in recent.iter().filter(|(at, ..)| now - *at <= RECENT) {
            by_peer.entry(*peer).or_default().push(*elapsed);
        }
        let median = |(peer, mut times): (NodeId, Vec<Duration>)| {
            times.sort_unstable();
            (peer, times[(times.len() - 1) / 2])
        };
        by_peer.into_iter().map(median).collect()
    }

    pub(super) fn render(&self, page: &mut MetricsText) {
        let name = "etcd_network_peer_round_trip_time_seconds";
        let about = "How long a small message to a peer and its answer took.";
        page.family(name, "histogram", about);
        let peers = self
            .histograms
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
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
        let peers = connected(&status.borrow());
        for peer in &peers {
            asking.spawn(ask(ctx.clone(), *peer));
        }
        // A new connection is measured at once, so that a new cluster can be diagnosed.
        let changed = status.wait_for(|now| now.stopping || connected(now) != peers);
        let ended = async { changed.await.map_or(true, |now| now.stopping) };
        if tokio::time::timeout(PAUSE, ended).await == Ok(true) {
            return;
        }
        while asking.try_join_next().is_some() {}
    }
}

fn connected(status: &Status) -> Vec<NodeId> {
    let connected = status.peers.iter().filter(|(_, peer)| peer.connected);
    connected.map(|(id, _)| *id).collect()
}

async fn ask(ctx: Arc<Context>, peer: NodeId) {
    let begun = Instant::now();
    // An empty request names no kind of request, so members of every release refuse it at once.
    let answer = ctx.replica.node().ask(peer, Bytes::new()).await;
    if let Ok(_) | Err(PeerRequestError::Refused) = answer {
        ctx.round_trips.observe(peer, begun.elapsed(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_ignores_outliers_and_old_measurements() {
        let (trips, start, peer) = (RoundTrips::default(), Instant::now(), NodeId(2));
        for millis in [900, 2, 1] {
            trips.observe(peer, Duration::from_millis(millis), start);
        }
        assert_eq!(trips.medians(start)[&peer], Duration::from_millis(2));
        assert!(trips.medians(start + RECENT + PAUSE).is_empty());
    }
}
