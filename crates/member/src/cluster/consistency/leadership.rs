//! Keeps a member that may be damaged from leading, whatever its election priority: a leader sends its keys to new
//! members. The node does the same during a repair. This covers the time before one, and damage that has none.
//!
//! A CORRUPT alarm makes the member that it names a suspect. So does the file `store.suspect`, in which version 0.1.2
//! recorded such an alarm. A suspect compares its store until a majority confirms it or outvotes it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_base::Backoff;
use quorate_env::fs;
use quorate_kv::{Alarm, AlarmKind};
use tokio::time::Instant;

use super::clear_alarm;
use crate::{Cluster, Error, Root, now_millis};

const MARKER: &str = "store.suspect";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A comparison reads all keys of all members, so the pause between two doubles up to this.
const MAX_COMPARISON_PAUSE: Duration = Duration::from_secs(3600);

impl Cluster {
    /// Whether a CORRUPT alarm names this member, or did so and no comparison has cleared it since.
    ///
    /// # Errors
    /// None in this version.
    pub async fn is_suspect(&self, _root: &Root) -> Result<bool, Error> {
        Ok(self.repairs().is_suspect.load(Relaxed))
    }

    /// Whether this member's store has differed in a comparison, and none has confirmed it since.
    pub fn is_disputed(&self, _root: &Root) -> bool {
        self.node().watch_repair().borrow().history.is_disputed
    }
}

/// Runs until it is dropped.
pub(super) async fn avoid_while_damaged(cluster: &Arc<Cluster>) {
    let marker = cluster.member.config.data_dir.join(MARKER);
    let mut suspicion = fs::exists(&marker).then(Suspicion::new);
    let (mut alarmed, mut avoiding) = (false, false);
    loop {
        // A member that is too busy to answer keeps its last decision.
        let is_named = is_named_by_alarm(cluster).await.unwrap_or(alarmed);
        if is_named && !alarmed {
            suspicion = Some(Suspicion::new());
        }
        alarmed = is_named;
        let is_suspect = alarmed || suspicion.is_some();
        cluster.repairs().is_suspect.store(is_suspect, Relaxed);
        let damaged = is_suspect || cluster.keeps_corrupt_block();
        if damaged && !avoiding {
            tracing::warn!("this member's store may be damaged, so it avoids becoming the leader");
        }
        // It may have been elected or been given leadership all the same.
        if damaged != avoiding || damaged && cluster.member.status.borrow().is_leader() {
            cluster.node().avoid_leading(damaged);
            avoiding = damaged;
        }
        if let Some(pending) = &mut suspicion
            && pending.is_refuted(cluster).await
            && clear_alarm_after_repair(cluster).await.is_ok()
        {
            tracing::info!("this member's keys match those of a majority");
            suspicion = None;
            let marker = marker.clone();
            // There may be none. If one stays, the next start compares once more.
            let _ = cluster.records.writes.run(move || fs::remove_file(&marker)).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An alarm may outlive the repair that it called for, through a restart or a late commit. Without a repair, an
/// operator has raised it, and must clear it.
async fn clear_alarm_after_repair(cluster: &Cluster) -> Result<(), Error> {
    if cluster.repairs().history.has_rebuilt_store(now_millis()) {
        clear_alarm(cluster, cluster.id()).await?;
    }
    Ok(())
}

async fn is_named_by_alarm(cluster: &Cluster) -> Result<bool, Error> {
    let (member, kind) = (cluster.member.config.id.0, AlarmKind::Corrupt);
    let is_named = cluster.read_unchecked(true, move |kv| kv.alarms().contains(&Alarm { member, kind }));
    Ok(cluster.member.store_status.corrupt_alarm() && is_named.await?)
}

/// No comparison has cleared this member yet.
struct Suspicion {
    next_comparison: Instant,
    backoff: Backoff<Duration>,
}

impl Suspicion {
    fn new() -> Suspicion {
        Suspicion {
            next_comparison: Instant::now(),
            backoff: Backoff::new(2 * POLL_INTERVAL, MAX_COMPARISON_PAUSE),
        }
    }

    /// Compares the keys if that is due. Returns whether a majority has the same as this member.
    async fn is_refuted(&mut self, cluster: &Arc<Cluster>) -> bool {
        if Instant::now() < self.next_comparison {
            return false;
        }
        // This fails at once during a repair, and then costs the others nothing.
        let Ok(audit) = cluster.node().compare_states().await else {
            return false;
        };
        self.next_comparison = Instant::now() + self.backoff.advance();
        audit.confirmed.contains(&cluster.id())
    }
}

#[cfg(test)]
mod tests;
