//! The check of the history's size in bytes. A few revisions of a large value can fill a store, so the number of
//! revisions, which [`storage::history`] checks, is not enough.

use std::time::Duration;

use quorate_admin::cluster::{Cluster, Contact, EventKind, Store};
use quorate_admin::doctor::Severity::{Info, Unknown, Warning};
use quorate_member::{Root, now_millis};

use super::{Check, Evidence, size, storage};
use crate::Context;
use crate::cluster::health::{leaders_report, reports};

/// Less history than this is not worth mentioning, unless the quota is very small.
const NOTABLE_BYTES: u64 = 16_000_000;
/// More history than this needs automatic compaction, if it also exceeds the live data.
const WARNING_BYTES: u64 = 1_000_000_000;
const QUOTA_WARNING_PERCENT: u64 = 25;
/// How long the diagnosis waits for a measurement.
const WAIT: Duration = Duration::from_secs(2);
const DAY_MS: u64 = 86_400_000;

/// What is known about the size of the history, which is the same on all members.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum History {
    /// The whole store is too small for its history to matter.
    Small,
    Measured {
        live: u64,
        history: u64,
    },
    /// An earlier measurement, while a new one runs. Without it, a check that runs hourly would never see a result.
    AtLeast {
        live: u64,
        history: u64,
    },
    /// The reason.
    Unmeasured(String),
    /// One of the above, on a member that has seen no compaction in the last day. The compacted revision does not show
    /// that anything still compacts, since a migration and a restore carry it over.
    Uncompacted(Box<History>),
}

fn stores(cluster: &Cluster) -> impl Iterator<Item = &Store> {
    reports(cluster).map(|(_, report)| &report.store)
}

/// The smallest quota, and the part of it that history may take.
fn quota(cluster: &Cluster) -> Option<(u64, u64)> {
    let quota = stores(cluster).filter_map(|store| store.quota_bytes).min()?;
    Some((quota, quota / 100 * QUOTA_WARNING_PERCENT))
}

pub(super) async fn measure(ctx: &Context, root: &Root, cluster: &Cluster, is_intact: bool) -> History {
    let size = measure_size(ctx, root, cluster, is_intact).await;
    let events = ctx
        .handles()
        .recent_events(root, now_millis().saturating_sub(DAY_MS), usize::MAX);
    if events.iter().any(|it| it.event.kind == EventKind::Compaction) {
        size
    } else {
        History::Uncompacted(Box::new(size))
    }
}

/// Measures the history on this member if it may matter. That reads the whole store, so it is not done in a degraded
/// cluster, or on a member that would exit at a corrupt block.
async fn measure_size(ctx: &Context, root: &Root, cluster: &Cluster, is_intact: bool) -> History {
    let notable = quota(cluster).map_or(NOTABLE_BYTES, |(_, allowed)| allowed.min(NOTABLE_BYTES));
    let current = stores(cluster).filter(|store| !store.stale);
    if current
        .map(|store| store.used_bytes)
        .max()
        .is_some_and(|used| used < notable)
    {
        return History::Small;
    }
    if !cluster.has_quorum || cluster.members.iter().any(|it| it.contact == Contact::None) {
        return History::Unmeasured("the cluster is degraded".into());
    }
    if !is_intact {
        return History::Unmeasured("the responding member's store is busy or damaged".into());
    }
    match ctx
        .handles()
        .diagnostics
        .total_usage(root, &ctx.caller, WAIT)
        .await
    {
        Ok(Some(total)) => History::Measured {
            live: total.live_bytes,
            history: total.history_bytes,
        },
        Ok(None) => match ctx.handles().diagnostics.earlier_total_usage(root).await {
            Some(total) => History::AtLeast {
                live: total.live_bytes,
                history: total.history_bytes,
            },
            None => History::Unmeasured("it is still being measured".into()),
        },
        Err(error) => History::Unmeasured(error.to_string()),
    }
}

pub(super) fn history(evidence: &Evidence, check: &mut Check) {
    let cluster = &evidence.cluster;
    // The history is replicated, and only the leader compacts it.
    if leaders_report(cluster).is_some() {
        check.unchecked = None;
    }
    judge_size(cluster, &evidence.history, check);
    if check.findings.iter().all(|it| it.finding.severity < Warning) {
        let is_compacted_daily = !matches!(evidence.history, History::Uncompacted(_));
        storage::history(cluster, is_compacted_daily, check);
    }
}

fn judge_size(cluster: &Cluster, size: &History, check: &mut Check) {
    match size {
        History::Small => {}
        History::Uncompacted(size) => judge_size(cluster, size, check),
        History::Measured { live, history } => judge(cluster, *live, *history, check),
        History::AtLeast { live, history } => {
            judge(cluster, *live, *history, check);
            let message = "The size of the history is from an earlier run, and is being measured again.";
            check.add(Unknown, message, "Run the command again later.");
        }
        History::Unmeasured(why) => {
            let fix = "Run the command again later, or measure it with `quorate du`.";
            check.add(
                Unknown,
                format!("The size of the history is unknown: {why}."),
                fix,
            );
        }
    }
}

fn judge(cluster: &Cluster, live: u64, history: u64, check: &mut Check) {
    let is_automatic = match leaders_report(cluster) {
        Some(leader) => leader.store.auto_compaction,
        None => stores(cluster).all(|store| store.auto_compaction),
    };
    let setting = if is_automatic {
        "shorten `--auto-compaction-retention`"
    } else {
        "set `--auto-compaction-retention`"
    };
    let fix = format!(
        "Find the keys with `quorate du`. Free the space with `quorate compaction REVISION`, and {setting} on \
         all members."
    );
    let sizes = format!(
        "History takes {}, and the current keys {}.",
        size(history),
        size(live)
    );
    if let Some((quota, _)) = quota(cluster).filter(|(_, allowed)| history >= *allowed) {
        let percent = history.saturating_mul(100) / quota.max(1);
        let message = format!(
            "{sizes} History alone is {percent}% of the quota of {}.",
            size(quota)
        );
        check.add(Warning, message, fix);
    } else if !is_automatic && history > live && history >= NOTABLE_BYTES {
        let severity = if history >= WARNING_BYTES { Warning } else { Info };
        check.add(severity, format!("{sizes} Automatic compaction is off."), fix);
    }
}
