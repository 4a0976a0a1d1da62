//! What has happened on this member in the last five minutes, for `quorate doctor`. The counters are totals since
//! the start, so [`sample`] records them regularly, and the result is the difference from the oldest sample.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_console::Counts;
use quorate_member::Caller;

use super::Context;

const INTERVAL: Duration = Duration::from_secs(5);
/// This many samples cover five minutes.
const SAMPLES: usize = 60;
/// A write is slow if it takes longer. This is the bound of a bucket.
const SLOW_WRITE_SECONDS: f64 = 1.024;

/// The samples, and the counters that have no other place.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// Client connections that failed their TLS handshake or used the wrong scheme.
    pub failed_handshakes: Arc<AtomicU64>,
    /// Requests that were refused because of their origin.
    pub refused_origins: AtomicU64,
    /// The totals when this member began to serve. Calls that fail while it starts or joins are not a fault.
    at_start: OnceLock<Counts>,
    /// The rejected members and peer connections up to the last removal of a member.
    at_removal: Mutex<(u64, u64)>,
    /// The oldest first.
    samples: Mutex<VecDeque<Counts>>,
}

impl Recent {
    fn samples(&self) -> MutexGuard<'_, VecDeque<Counts>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn at_removal(&self) -> MutexGuard<'_, (u64, u64)> {
        self.at_removal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops counting the rejections among these totals.
    fn forget_rejections(&self, totals: &Counts) {
        *self.at_removal() = (totals.rejected_members, totals.rejected_peer_connections);
    }

    fn record(&self, totals: Counts) {
        let mut samples = self.samples();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(totals);
    }

    /// The recent part of these totals. In the first five minutes, that is all of them.
    fn window(&self, totals: Counts) -> Counts {
        let samples = self.samples();
        let oldest = samples.front().filter(|_| samples.len() == SAMPLES);
        let mut earlier = oldest.cloned().unwrap_or_default();
        let (members, connections) = *self.at_removal();
        earlier.rejected_members = earlier.rejected_members.max(members);
        earlier.rejected_peer_connections = earlier.rejected_peer_connections.max(connections);
        totals.since(&earlier)
    }
}

/// The counts of the last five minutes.
pub(super) fn counts(ctx: &Context) -> Counts {
    ctx.recent.window(totals_while_serving(ctx))
}

/// Samples until the server ends.
pub(crate) async fn sample(ctx: Arc<Context>) {
    let start = async {
        while ctx
            .replica
            .common()
            .admit_read(&Caller::default(), true)
            .await
            .is_err()
        {
            tokio::time::sleep(ctx.config.node.heartbeat).await;
        }
        ctx.recent.at_start.get_or_init(|| totals(&ctx));
    };
    let regularly = async {
        loop {
            ctx.recent.record(totals_while_serving(&ctx));
            tokio::time::sleep(INTERVAL).await;
        }
    };
    // Every remedy for a rejected member removes its ID. A member that is still rejected afterwards counts again.
    let removals = async {
        let mut status = ctx.replica.node().subscribe();
        loop {
            let known = status.borrow().membership.removed.len();
            if status
                .wait_for(|now| now.membership.removed.len() != known)
                .await
                .is_err()
            {
                return;
            }
            ctx.recent.forget_rejections(&totals(&ctx));
        }
    };
    tokio::select! {
        _ = async { tokio::join!(start, regularly, removals) } => {}
        () = ctx.replica.common().stopping() => {}
    }
}

fn totals_while_serving(ctx: &Context) -> Counts {
    let mut totals = totals(ctx);
    let served = totals.since(ctx.recent.at_start.get().unwrap_or(&totals));
    (totals.calls, totals.writes, totals.slow_writes) = (served.calls, served.writes, served.slow_writes);
    (totals.consul_requests, totals.consul_failures) = (served.consul_requests, served.consul_failures);
    totals.zookeeper_disconnects = served.zookeeper_disconnects;
    totals
}

fn totals(ctx: &Context) -> Counts {
    let (node, budget) = (ctx.replica.node().metrics(), ctx.replica.common().budget());
    let latency = node.commit_latency.read();
    let mut buckets = latency.buckets.iter();
    let fast = buckets.rfind(|(bound, _)| *bound <= SLOW_WRITE_SECONDS);
    let calls = ctx.etcd.calls_by_code();
    let mut totals = Counts::default();
    totals.calls = calls.map(|(code, count)| (code.to_owned(), count)).collect();
    totals.writes = latency.count;
    totals.slow_writes = latency.count - fast.map_or(0, |(_, count)| *count);
    totals.memory_refusals = budget.refusals();
    totals.stalled_connections = budget.stalled_connections();
    totals.rejected_members = node.impostors_refused.get();
    totals.rejected_peer_connections = node.peer_refused.get();
    totals.failed_handshakes = ctx.recent.failed_handshakes.load(Relaxed);
    totals.refused_origins = ctx.recent.refused_origins.load(Relaxed);
    (totals.consul_requests, totals.consul_failures) = ctx.consul_responses.totals();
    totals.zookeeper_disconnects = ctx.zookeeper.as_ref().map_or(0, |it| it.unserved_connections());
    totals.zookeeper_anonymous = ctx.zookeeper.as_ref().map_or(0, |it| it.refused_anonymous());
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_forgotten_when_a_member_is_removed() {
        let totals = |count| {
            let mut totals = Counts::default();
            (totals.rejected_members, totals.rejected_peer_connections) = (count, count);
            totals
        };
        let recent = Recent::default();
        recent.forget_rejections(&totals(3));
        assert_eq!(recent.window(totals(3)), totals(0));
        assert_eq!(recent.window(totals(4)), totals(1));
    }

    #[test]
    fn counts_are_forgotten_after_five_minutes() {
        let totals = |count| {
            let mut totals = Counts::default();
            totals.failed_handshakes = count;
            totals.calls.insert("Unavailable".into(), count);
            totals
        };
        let recent = Recent::default();
        (1..SAMPLES).for_each(|_| recent.record(totals(3)));
        assert_eq!(recent.window(totals(4)), totals(4));
        recent.record(totals(4));
        assert_eq!(recent.window(totals(4)), totals(1));
        (1..SAMPLES).for_each(|_| recent.record(totals(4)));
        assert_eq!(recent.window(totals(4)), totals(0));
    }
}
