//! Compares a store with the other members' after a restart, in the background. Its file may have been replaced or
//! changed meanwhile in a way that no checksum shows.
//!
//! One comparison reads the stores of all members, so members that restart together share it: they take turns, and
//! the first one tells the others that it has confirmed their stores.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate::Verdict;
use quorate_base::Backoff;
use tokio::time::{Instant, sleep};

use super::{MAX_CONFIRMATION_PAUSE, check, is_decided};
use crate::cluster::repair::peers;
use crate::store::peer_requests::RepairQuery;
use crate::{Cluster, Lifecycle};

/// The first member's turn comes after this many election timeouts, so that others that are starting take part.
const FIRST_TURN: u32 = 3;
/// After a comparison without a result, a member pauses for at least this many times as long as it took.
const PAUSE_FACTOR: u32 = 4;

/// Completes when the store has been confirmed, or a difference has been acted on.
pub(super) async fn compare(cluster: &Arc<Cluster>) {
    if !cluster.member.store_status.had_data() {
        return;
    }
    let mut backoff = Backoff::new(cluster.member.config.election, MAX_CONFIRMATION_PAUSE);
    let mut lifecycle = cluster.gate.lifecycle.clone();
    while lifecycle.wait_for(|now| *now == Lifecycle::Ready).await.is_ok() {
        wait_for_turn(cluster).await;
        if !is_needed(cluster) {
            return;
        }
        let began = Instant::now();
        match check(cluster).await {
            Ok(audit) if is_decided(cluster, &audit) || audit.verdict != Verdict::Consistent => {
                for &id in audit.confirmed.iter().filter(|id| **id != cluster.id()) {
                    peers::ask(cluster, id, RepairQuery::Confirmed).await;
                }
                return;
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot run the consistency check yet"),
        }
        sleep(backoff.advance().max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}

/// Another member's comparison has confirmed this member's store.
pub(crate) fn confirmed_by_peer(cluster: &Cluster) {
    // Otherwise that was the store of an earlier run.
    if cluster.member.store_status.was_hashed() {
        cluster.state.hashing.is_confirmed.store(true, Relaxed);
    }
}

fn is_needed(cluster: &Cluster) -> bool {
    let is_alone = cluster.member.membership().members.len() == 1;
    // Reading the damage would stop the member after each start.
    let is_beyond_repair = cluster.keeps_corrupt_block() && !cluster.can_repair_store();
    !(cluster.state.hashing.is_confirmed.load(Relaxed) || is_alone || is_beyond_repair)
}

/// Lets the members with lower IDs go first, and then waits for the result of a comparison that is in progress.
async fn wait_for_turn(cluster: &Cluster) {
    let config = &cluster.member.config;
    let earlier = cluster.member.membership().members.range(..cluster.id()).count();
    sleep(config.election * (FIRST_TURN + earlier as u32)).await;
    let began = Instant::now();
    while cluster.member.store_status.is_hashing() {
        sleep(config.heartbeat).await;
    }
    // The result comes when the slowest member has read its store.
    sleep(config.election / 2 + began.elapsed()).await;
}
