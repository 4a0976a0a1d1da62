//! The series about the store: its size, its revisions, its watchers, and what was done with keys.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate::MetricsText;
use quorate_kv::{Alarm, Kv, RangeRequest};
use tokio::time::Instant;

use crate::alarm_name;
use crate::audit::AuditLog;
use crate::diagnostics::Diagnostics;
use crate::store::blocking_read;

/// The number of keys. Counting visits all of them, so the pauses between two counts are a hundred times as
/// long as a count, but at most an hour.
#[derive(Clone, Copy, Debug, Default)]
struct KeyCount {
    keys: Option<i64>,
    again: Option<Instant>,
}

/// Counts the keys, and remembers the result.
#[derive(Debug, Default)]
pub(crate) struct KeyCounter {
    keys: Mutex<KeyCount>,
}

impl KeyCounter {
    /// The result of the last count.
    pub fn counted_keys(&self) -> Option<i64> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).keys
    }

    /// The number of keys, counted again if that is due.
    pub async fn keys(&self, diagnostics: &Diagnostics) -> i64 {
        let count = {
            let mut count = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
            if count.again.is_some_and(|again| Instant::now() < again) {
                return count.keys.unwrap_or(0);
            }
            // Other requests for the metrics must not start a count of their own meanwhile.
            count.again = Some(Instant::now() + Duration::from_secs(60));
            *count
        };
        let Ok(view) = diagnostics.unchecked.read_unchecked(true, Kv::read_view).await else {
            return count.keys.unwrap_or(0);
        };
        let begun = Instant::now();
        let all = RangeRequest {
            key: [0][..].into(),
            range_end: [0][..].into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let Ok(found) = blocking_read(move || view.range(&all)).await else {
            return count.keys.unwrap_or(0);
        };
        let pause = (begun.elapsed() * 100).min(Duration::from_secs(3600));
        let counted = KeyCount {
            keys: Some(found.count),
            again: Some(Instant::now() + pause),
        };
        *self.keys.lock().unwrap_or_else(PoisonError::into_inner) = counted;
        found.count
    }
}

impl Diagnostics {
    /// Adds the series of the store and its watchers. The node has its own.
    pub async fn render_metrics(&self, page: &mut MetricsText) {
        render_store(page, self).await;
        self.cluster.render_repairs(page);
        page.gauge(
            "quorate_disk_full",
            "1 if this member's disk is full, or the member has not recovered from that yet.",
            u8::from(self.is_disk_full()),
        );
        self.gate.budget.render(page);
        self.audit_log()
            .map(AuditLog::status)
            .unwrap_or_default()
            .render(page);
        page.gauge(
            "etcd_debugging_mvcc_watch_stream_total",
            "Open watch streams.",
            self.keyspaces.etcd.state.hub.streams(),
        );
        let (synced, behind) = self.keyspaces.etcd.state.hub.watchers();
        page.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", synced + behind);
        page.gauge(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Watchers that are catching up on older events.",
            behind,
        );
    }
}

async fn render_store(page: &mut MetricsText, diagnostics: &Diagnostics) {
    let store = diagnostics.unchecked.node().local(|machine| {
        let kv = machine.kv();
        let revisions = (kv.revision(), kv.compacted_revision());
        let counts = (kv.alarms(), kv.compacted_changes());
        (kv.size(), revisions, counts, kv.auth().revision())
    });
    if let Ok((size, (revision, compacted), (alarms, removed), auth)) = store.await {
        page.counter(
            "etcd_debugging_mvcc_db_compaction_keys_total",
            "Changes of keys that compactions have removed.",
            removed,
        );
        let about = "1 under each alarm that is on.";
        let alarms = diagnostics.with_pending_alarms(alarms);
        page.family("etcd_debugging_server_alarms", "gauge", about);
        for Alarm { member, kind } in &alarms {
            let labels = format!("server_id=\"{member:x}\",alarm_type=\"{}\"", alarm_name(*kind));
            page.sample("etcd_debugging_server_alarms", &labels, 1);
        }
        for (name, help, value) in [
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Bytes the store takes on disk.",
                size.total as i64,
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Bytes of the store that hold data.",
                size.in_use as i64,
            ),
            (
                "etcd_debugging_mvcc_current_revision",
                "The store's revision.",
                revision,
            ),
            (
                "etcd_debugging_mvcc_compact_revision",
                "The compacted revision.",
                compacted,
            ),
            (
                "etcd_debugging_auth_revision",
                "The revision of users and roles.",
                auth as i64,
            ),
            ("quorate_alarms", "Active alarms.", alarms.len() as i64),
        ] {
            page.gauge(name, help, value);
        }
    }
    // Public alerts compare the size with this, so that none fires where there is no quota.
    let quota = diagnostics
        .options
        .quota
        .map_or("+Inf".to_owned(), |quota| quota.to_string());
    let about = "The quota of the store; +Inf: none.";
    page.gauge("etcd_server_quota_backend_bytes", about, quota);
    page.gauge(
        "quorate_quota_exempt_bytes",
        "Part of the store that does not count toward the quota: the deletions of the compacted revision.",
        diagnostics.cluster.quota_exempt_bytes(),
    );
    let operations = &diagnostics.member.store_status.operations;
    operations.timings.render(page);
    let keys = diagnostics.state.key_counter.keys(diagnostics).await;
    page.gauge(
        "etcd_debugging_mvcc_keys_total",
        "Keys. Counted now and then in a large store.",
        keys,
    );
    for (name, help, count) in [
        ("etcd_mvcc_range_total", "Ranges read here.", &operations.ranges),
        ("etcd_mvcc_put_total", "Puts applied here.", &operations.puts),
        (
            "etcd_mvcc_delete_total",
            "Deletes applied here.",
            &operations.deletes,
        ),
        (
            "etcd_mvcc_txn_total",
            "Transactions applied here.",
            &operations.txns,
        ),
        (
            "etcd_debugging_lease_granted_total",
            "Leases granted.",
            &operations.leases_granted,
        ),
        (
            "etcd_debugging_lease_revoked_total",
            "Leases revoked, expired ones included.",
            &operations.leases_revoked,
        ),
        (
            "etcd_debugging_lease_renewed_total",
            "Leases that this member renewed while it led.",
            &operations.leases_renewed,
        ),
        (
            "etcd_debugging_server_lease_expired_total",
            "Leases that expired while this member led.",
            &operations.leases_expired,
        ),
    ] {
        page.counter(name, help, count.load(Relaxed));
    }
}
