//! The `quorate_zookeeper_*` series.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate::MetricsText;

use crate::Frontend;

/// The kinds of reasons for which a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Disconnect {
    /// The client closed its session or its socket.
    Client,
    Moved,
    Shutdown,
    Expired,
    Silent,
    Authentication,
    FutureZxid,
    Occupied,
    Protocol,
    Memory,
    Unavailable,
}

const LABELS: [(Disconnect, &str); 11] = [
    (Disconnect::Client, "client"),
    (Disconnect::Moved, "moved"),
    (Disconnect::Shutdown, "shutdown"),
    (Disconnect::Expired, "expired"),
    (Disconnect::Silent, "silent"),
    (Disconnect::Authentication, "authentication"),
    (Disconnect::FutureZxid, "future_zxid"),
    (Disconnect::Occupied, "occupied"),
    (Disconnect::Protocol, "protocol"),
    (Disconnect::Memory, "memory"),
    (Disconnect::Unavailable, "unavailable"),
];

impl Disconnect {
    /// Whether this is normal, and deserves no warning.
    pub fn is_routine(self) -> bool {
        matches!(
            self,
            Disconnect::Client | Disconnect::Moved | Disconnect::Shutdown
        )
    }
}

/// How many connections have ended, by reason.
#[derive(Debug, Default)]
pub(crate) struct Disconnects([AtomicU64; LABELS.len()]);

impl Disconnects {
    pub fn count(&self, reason: Disconnect) {
        self.0[reason as usize].fetch_add(1, Relaxed);
    }
}

impl Frontend {
    /// How many connections were closed because this member could not serve them.
    pub fn unserved_connections(&self) -> u64 {
        use Disconnect::{FutureZxid, Memory, Occupied, Unavailable};
        let counts = [FutureZxid, Memory, Occupied, Unavailable]
            .map(|reason| self.shared.disconnects.0[reason as usize].load(Relaxed));
        counts.iter().sum()
    }

    /// How many connections were closed because their client had not authenticated.
    pub fn refused_anonymous(&self) -> u64 {
        self.shared.refused_anonymous.load(Relaxed)
    }

    /// Adds this front end's series to a page of metrics.
    pub async fn render_metrics(&self, page: &mut MetricsText) {
        if let Some(totals) = self.shared.totals.get().await {
            for (name, help, value) in [
                ("nodes", "Nodes in the ZooKeeper tree.", totals.nodes),
                (
                    "ephemeral_nodes",
                    "Ephemeral nodes in the ZooKeeper tree.",
                    totals.ephemerals,
                ),
                (
                    "sessions",
                    "ZooKeeper sessions in the whole cluster.",
                    totals.sessions,
                ),
            ] {
                page.gauge(&format!("quorate_zookeeper_{name}"), help, value);
            }
        }
        let now = self.shared.lock().sessions.statistics();
        for (name, help, value) in [
            (
                "connections",
                "Open connections of ZooKeeper clients.",
                now.connections,
            ),
            (
                "outstanding_requests",
                "ZooKeeper requests received and not yet answered.",
                now.outstanding,
            ),
            (
                "watches",
                "ZooKeeper watches, counted once per connection and path.",
                now.watches,
            ),
            (
                "watch_bytes",
                "Memory used by ZooKeeper watches.",
                now.watch_bytes,
            ),
        ] {
            page.gauge(&format!("quorate_zookeeper_{name}"), help, value);
        }
        let help = "Notifications of changes sent to ZooKeeper watchers.";
        page.counter("quorate_zookeeper_notifications_total", help, now.notifications);

        let name = "quorate_zookeeper_requests_total";
        page.family(
            name,
            "counter",
            "Answered ZooKeeper requests. The kind is read, write or other.",
        );
        for (kind, count) in [
            ("read", now.reads),
            ("write", now.writes),
            ("other", now.requests - now.reads - now.writes),
        ] {
            page.sample(name, &format!("kind=\"{kind}\""), count);
        }
        let name = "quorate_zookeeper_request_seconds_total";
        page.family(
            name,
            "counter",
            "Total time from the arrival of ZooKeeper requests to their replies.",
        );
        page.sample(name, "", now.total_latency_ms as f64 / 1e3);

        let name = "quorate_zookeeper_disconnects_total";
        let reasons = LABELS.map(|(_, label)| label).join(", ");
        page.family(
            name,
            "counter",
            &format!("Closed connections of ZooKeeper clients. Reasons: {reasons}."),
        );
        for (reason, label) in LABELS {
            page.sample(
                name,
                &format!("reason=\"{label}\""),
                self.shared.disconnects.0[reason as usize].load(Relaxed),
            );
        }
    }
}
