//! What operators learn about the checks: events, metrics, and the figures that `doctor` judges.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quorate::MetricsText;
use quorate_admin::cluster::EventKind;
use quorate_kv::consul::catalog::{RECORD_PREFIX, Status};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lock;
use super::schedule::{Change, News};
use crate::records::events::CATALOG;
use crate::{Consul, now_millis};

/// For this long, a delegated probe counts as recent.
const RECENT: Duration = Duration::from_secs(300);

/// The state of the checks that a leader runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CheckSummary {
    /// The checks of nodes and listed instances.
    pub checks: u64,
    /// Those that are critical.
    pub critical: u64,
    /// The instances that were removed as unreachable, and may return.
    pub removed: u64,
    /// The instances that have left the catalog because of their checks in the last 15 minutes.
    pub recently_removed: u64,
    /// How long the most overdue check has waited.
    pub delay_ms: u64,
    /// Whether another member has reached a target for the leader in the last five minutes.
    pub is_delegating: bool,
}

impl Consul {
    /// `None` unless this member runs the checks.
    pub fn check_summary(&self) -> Option<CheckSummary> {
        let (monitor, now) = (&self.state.monitor, Instant::now());
        let is_delegating = lock(&monitor.last_delegated).is_some_and(|time| now - time < RECENT);
        monitor.with(self.member.leading_term()?, |schedule| CheckSummary {
            checks: schedule.counts.iter().sum::<usize>() as u64,
            critical: schedule.counts[Status::Critical as usize] as u64,
            removed: schedule.removal.count as u64,
            recently_removed: schedule.removal.recent.len() as u64,
            delay_ms: schedule.delay(now).as_millis() as u64,
            is_delegating,
        })
    }

    /// Adds the series about the checks that this member runs.
    pub fn render_check_metrics(&self, page: &mut MetricsText) {
        let monitor = &self.state.monitor;
        let (counts, delay) = monitor
            .with(self.member.term(), |schedule| {
                (schedule.counts, schedule.delay(Instant::now()))
            })
            .unwrap_or_default();
        let name = "quorate_consul_checks";
        page.family(
            name,
            "gauge",
            "TTL, HTTP, TCP and gRPC checks by status. Only the leader counts them.",
        );
        for (status, count) in Status::ALL.into_iter().zip(counts) {
            page.sample(name, &format!("status=\"{}\"", status.name()), count);
        }
        page.gauge(
            "quorate_consul_check_delay_seconds",
            "How long the most overdue check has waited for its turn.",
            delay.as_secs_f64(),
        );
        page.counter(
            "quorate_consul_checks_delegated_total",
            "Probes whose target the leader could not reach, but another member could.",
            monitor.delegated.load(Relaxed),
        );
    }
}

/// The instance in a row, as `SERVICE/ID on NODE`.
fn name_of(row: &Bytes) -> String {
    let parts = String::from_utf8_lossy(&row[RECORD_PREFIX.len()..]);
    match Vec::from_iter(parts.trim_start_matches("service/").split('\0'))[..] {
        [service, node, id, _] => format!("{service}/{id} on {node}"),
        _ => parts.to_string(),
    }
}

/// Adds the news to the event log.
pub(super) fn record(consul: &Consul, news: News) {
    let outages = news.outages.into_iter().map(|kind| {
        format!("all {kind} checks fail, so their instances stay in the catalog until one recovers")
    });
    let changes = news.changes.into_iter().map(|(change, (count, rows))| {
        let instances = format!("{count} service instance{}", if count == 1 { "" } else { "s" });
        let summary = match change {
            Change::Deregistered => format!("deregistered {instances} that stayed critical"),
            Change::Removed => {
                format!("removed {instances} as unreachable; a response within 24 hours undoes that")
            }
            Change::Returned => format!("restored {instances} that had been unreachable"),
            Change::Abandoned => format!("stopped waiting for {instances}, which must register again"),
            Change::Replaced => format!("deleted {instances} whose address a newer one has taken"),
        };
        let more = if count > rows.len() { " and others" } else { "" };
        format!(
            "{summary}: {}{more}",
            Vec::from_iter(rows.iter().map(name_of)).join(", ")
        )
    });
    for (number, message) in outages.chain(changes).enumerate() {
        tracing::warn!("{message}");
        let key = format!("{CATALOG}{:x}/{}/{number}", consul.id().0, now_millis());
        consul.records.events.record(EventKind::Other, Some(key), message);
    }
}
