//! A member's repairs. The node rebuilds a damaged store by itself ([`quorate::Handle::watch_repair`]), and repairs its
//! log. This module starts a repair for damage that only the server can see, and reports all repairs as events,
//! metrics and answers of the admin API.
//!
//! | Module | Job |
//! | --- | --- |
//! | `history` | The list of repairs and the position of the scrub, in the file `repair-history` |
//! | `identity` | The end of a rejoin under a new ID |
//! | `peers` | What members tell each other about damage, and the CORRUPT alarm for a blocked repair |
//! | `report` | This member's answer to the admin API, and its metrics |

mod history;
mod identity;
pub(crate) mod peers;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate_admin::repair::RepairKind;
use quorate_base::Damage;
use tokio::sync::Notify;

use super::scrub::Scrubs;
use crate::{Cluster, now_millis};
use history::History;

/// How often the node is asked about repairs of its log.
const LOG_POLL: Duration = Duration::from_secs(1);
/// The period of [`store_limit`](crate::RepairOptions::store_limit).
pub(crate) const LIMIT_PERIOD: Duration = Duration::from_secs(3600);

/// What a member knows about its damage and repairs.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    pub history: History,
    pub scrubs: Scrubs,
    /// How often the store was rebuilt. A finding about an earlier store is outdated.
    pub rebuilds: AtomicU64,
    /// Another member claims that this one differs from the majority.
    pub accused: Notify,
    /// A CORRUPT alarm has named this member, and its keys may differ from the majority's.
    pub is_suspect: AtomicBool,
    /// The member has run before, and found no store at this start.
    pub lost_store: AtomicBool,

    /// The repairs of the log in this run that the history has.
    log_found: AtomicU64,
}

impl Cluster {
    /// Whether the store has a corrupt block that was not repaired.
    pub(crate) fn keeps_corrupt_block(&self) -> bool {
        self.member.store_status.was_damaged() || self.repairs().history.read(|saved| saved.damage.is_some())
    }

    pub(crate) fn repairs(&self) -> &Repairs {
        &self.state.repairs
    }

    /// Records that a repair has begun, unless one of this kind is in progress.
    pub(crate) fn repair_started(&self, kind: RepairKind, cause: &str) {
        if self.repairs().history.start(kind, cause, now_millis()) {
            let (name, doing) = (self.name(), kind.phrases().0);
            self.record_repair_event(format!("{name} is {doing}: {cause}"));
        }
    }

    /// Records that the repair of this kind has ended, if one is in progress.
    pub(crate) fn repair_finished(&self, kind: RepairKind) {
        if let Some(took) = self.repairs().history.finish(kind, now_millis()) {
            let (name, done, seconds) = (self.name(), kind.phrases().1, took.as_secs_f64());
            self.record_repair_event(format!("{name} has {done} in {seconds:.1} s"));
        }
    }

    /// Whether repair is on, and there is another voter.
    pub(crate) fn can_repair_store(&self) -> bool {
        let has_peer = self.member.membership().voters.iter().any(|id| *id != self.id());
        self.options.repair.store_limit > 0 && has_peer
    }

    /// Starts a repair of the store, for damage that was found when it had been rebuilt `rebuilds` times. Returns
    /// false if no repair is possible.
    pub(crate) fn repair_store(&self, damage: Damage, rebuilds: u64) -> bool {
        if !self.can_repair_store() {
            return false;
        }
        if self.repairs().rebuilds.load(Relaxed) == rebuilds {
            self.node().report_damage(damage);
        }
        true
    }

    /// Brings the history up to date with the repairs of the log.
    pub(crate) fn record_log_repairs(&self) {
        let now = self.node().log_repairs();
        let found = self.repairs().log_found.fetch_max(now.found, Relaxed);
        if let Some(damage) = now.last.filter(|_| found < now.found) {
            if found > 0 {
                // An earlier repair has ended since the last look.
                self.repair_finished(RepairKind::Log);
            }
            self.repair_started(RepairKind::Log, &damage.to_string());
        }
        if now.pending.is_none() {
            self.repair_finished(RepairKind::Log);
        }
    }
}

/// Records and saves the repairs until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let log = async {
        loop {
            cluster.record_log_repairs();
            tokio::time::sleep(LOG_POLL).await;
        }
    };
    let others = futures_util::future::join(log, identity::finish(&cluster));
    quorate_env::select! {
        () = record_store_repairs(&cluster) => {}
        _ = others => {}
        () = peers::follow_repairs(&cluster) => {}
        () = cluster.repairs().history.save_changes(&cluster.records.writes) => {}
        () = cluster.stopping() => {}
    }
}

async fn record_store_repairs(cluster: &Cluster) {
    let mut status = cluster.node().watch_repair();
    let mut last = status.borrow().last.clone();
    // While the log has its first entry, the node needs no peer to replace a missing store.
    if cluster.repairs().lost_store.swap(false, Relaxed) && !identity::is_unfinished(cluster).await {
        cluster.repair_started(RepairKind::Store, "the file `store` is missing");
        cluster.serving().await;
        last = status.borrow().last.clone();
    }
    loop {
        let now = status.borrow_and_update().clone();
        if let Some(ended) = now.last.as_ref().filter(|_| now.last != last) {
            // This task may not have seen it in progress.
            cluster.repair_started(RepairKind::Store, &ended.damage.to_string());
            cluster.repair_finished(RepairKind::Store);
        }
        match &now.current {
            Some(repair) => cluster.repair_started(RepairKind::Store, &repair.damage.to_string()),
            // The last process may have ended before it saved the end of its repair.
            None => cluster.repair_finished(RepairKind::Store),
        }
        last = now.last;
        if status.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
