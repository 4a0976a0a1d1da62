//! A node's metrics in Prometheus' text format. `quorate serve` uses the same names and help texts. Metrics
//! that etcd has, too, have etcd's names, so that dashboards and alerts for etcd work.

use std::fmt::{self, Display, Write as _};

use quorate_base::NodeId;
use quorate_raft::Promote;

use crate::host::census::GroupStats;
use crate::membership::Membership;
use crate::metrics::{Histogram, Metrics, PeerMetrics};
use crate::status::{Role, Status};

/// Metrics in Prometheus' text format; `to_string` gives the text.
/// [`Handle::prometheus`](crate::Handle::prometheus) returns those of a node. A program can add its own:
///
/// ```
/// let mut text = quorate::MetricsText::default();
/// text.gauge("jobs_waiting", "Jobs that nobody has taken yet.", 3);
/// text.family("jobs_total", "counter", "Jobs done.");
/// text.sample("jobs_total", "kind=\"mail\"", 17);
/// assert!(text.to_string().ends_with("jobs_total{kind=\"mail\"} 17\n"));
/// ```
#[derive(Clone, Debug, Default)]
pub struct MetricsText(String);

impl Display for MetricsText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl MetricsText {
    /// All metrics of a node.
    pub(crate) fn of(metrics: &Metrics, status: &Status) -> MetricsText {
        let mut text = MetricsText::default();
        text.etcd_server(metrics, status);
        text.etcd_disk_and_network(metrics, status);
        text.quorate(metrics, status);
        text
    }

    /// Adds the counts of a host with many groups.
    pub(crate) fn with_groups(mut self, stats: &GroupStats, log_bytes: u64) -> MetricsText {
        for (name, help, value) in [
            ("replicas", "Replicas that run on this host.", stats.replicas),
            ("leaders", "Groups that this host leads.", stats.leaders),
            ("asleep", "Replicas whose group is idle.", stats.asleep),
            (
                "leaderless",
                "Replicas without a reachable leader.",
                stats.leaderless,
            ),
            (
                "failed",
                "Replicas that have stopped after an error.",
                stats.failed,
            ),
            (
                "blocked",
                "Replicas whose state machine makes no progress.",
                stats.blocked,
            ),
            (
                "repairing",
                "Replicas whose state is being rebuilt.",
                stats.repairing,
            ),
            (
                "request_bytes",
                "Memory held by unanswered requests.",
                stats.request_bytes,
            ),
        ] {
            self.gauge(&format!("quorate_groups_{name}"), help, value);
        }
        self.gauge("quorate_groups_log_bytes", "Size of the shared log.", log_bytes);
        self
    }

    /// Begins a metric of this `kind`: `gauge` or `counter`. Add its samples next.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// Adds one sample, with its labels as the format has them: `kind="mail",urgent="no"`.
    pub fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = writeln!(self.0, "{name}{{{labels}}} {value}");
    }

    /// Adds a gauge with one sample and no labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        let _ = writeln!(self.0, "{name} {value}");
    }

    /// Adds a counter with one sample and no labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, "counter", help);
        let _ = writeln!(self.0, "{name} {value}");
    }

    /// Begins a metric with its kind and help text from `series.txt`.
    fn describe(&mut self, name: &str) {
        let mut series = include_str!("series.txt").lines();
        let found = series.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_once(' '));
        let (kind, help) = found.expect("every series is described");
        self.family(name, kind, help);
    }

    /// Adds a metric of `series.txt` with one sample.
    fn one(&mut self, name: &str, value: impl Display) {
        self.describe(name);
        let _ = writeln!(self.0, "{name} {value}");
    }

    /// Adds a metric of `series.txt` with one sample for each peer.
    fn each_peer(&mut self, name: &str, label: &str, metrics: &Metrics, of: fn(&PeerMetrics) -> u64) {
        self.describe(name);
        for (id, peer) in metrics.peers() {
            self.sample(name, &format!("{label}=\"{:x}\"", id.0), of(&peer));
        }
    }

    fn histogram(&mut self, name: &str, histogram: &Histogram) {
        self.describe(name);
        self.histogram_samples(name, "", histogram);
    }

    /// Adds the buckets, sum and count of a histogram with these labels, after its
    /// [`family`](MetricsText::family).
    pub fn histogram_samples(&mut self, name: &str, labels: &str, histogram: &Histogram) {
        let reading = histogram.read();
        let bucket = format!("{name}_bucket");
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, count) in &reading.buckets {
            self.sample(&bucket, &format!("{labels}{comma}le=\"{bound}\""), count);
        }
        self.sample(&bucket, &format!("{labels}{comma}le=\"+Inf\""), reading.count);
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{labels}}}")
        };
        let _ = write!(
            self.0,
            "{name}_sum{labels} {}\n{name}_count{labels} {}\n",
            reading.sum, reading.count
        );
    }

    /// Adds the node's `etcd_server_…` metrics.
    pub fn etcd_server(&mut self, metrics: &Metrics, status: &Status) {
        let has_leader = u8::from(status.leader.is_some());
        // A learner that is promoted by itself counts as a voter, as in the member list for etcd's clients.
        let is_learner = status.membership.learners.get(&status.id) == Some(&Promote::Never);
        self.one("etcd_server_has_leader", has_leader);
        self.one("etcd_server_is_leader", u8::from(status.is_leader()));
        self.one("etcd_server_is_learner", u8::from(is_learner));
        self.one(
            "etcd_server_leader_changes_seen_total",
            metrics.leader_changes.get(),
        );
        self.one("etcd_server_proposals_committed_total", status.commit.0);
        self.one("etcd_server_proposals_applied_total", status.applied.0);
        self.one("etcd_server_proposals_pending", metrics.proposals_pending.get());
        self.one("etcd_server_proposals_failed_total", metrics.proposals_lost.get());
        self.one(
            "etcd_server_read_indexes_failed_total",
            metrics.reads_failed.get(),
        );
        self.one(
            "etcd_server_slow_read_indexes_total",
            metrics.reads_timed_out.get(),
        );
        self.one(
            "etcd_server_heartbeat_send_failures_total",
            metrics.late_heartbeats.get(),
        );
        self.one(
            "etcd_server_snapshot_apply_in_progress_total",
            u8::from(status.restoring),
        );
        self.describe("etcd_server_id");
        self.sample("etcd_server_id", &format!("server_id=\"{:x}\"", status.id.0), 1);
    }

    /// Adds the node's `etcd_disk_…` and `etcd_network_…` metrics.
    pub fn etcd_disk_and_network(&mut self, metrics: &Metrics, status: &Status) {
        let between = |remote: &NodeId| format!("Local=\"{:x}\",Remote=\"{:x}\"", status.id.0, remote.0);
        self.describe("etcd_network_known_peers");
        for id in status.membership.members.keys() {
            self.sample("etcd_network_known_peers", &between(id), 1);
        }
        for id in &status.membership.removed {
            self.sample("etcd_network_known_peers", &between(id), 0);
        }
        self.describe("etcd_network_active_peers");
        for (id, peer) in &status.peers {
            self.sample(
                "etcd_network_active_peers",
                &between(id),
                u8::from(peer.connected),
            );
        }
        self.histogram("etcd_disk_wal_fsync_duration_seconds", &metrics.fsync_duration);
        self.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            &metrics.flush_duration,
        );
        // A flush lets the log drop entries, as a snapshot does in etcd.
        self.histogram(
            "etcd_debugging_snap_save_total_duration_seconds",
            &metrics.flush_duration,
        );
        self.each_peer("etcd_network_peer_sent_bytes_total", "To", metrics, |peer| {
            peer.sent_bytes.get()
        });
        self.each_peer(
            "etcd_network_peer_received_bytes_total",
            "From",
            metrics,
            |peer| peer.received_bytes.get(),
        );
        self.each_peer("etcd_network_peer_sent_failures_total", "To", metrics, |peer| {
            peer.dropped.get()
        });
    }

    /// Adds the node's `quorate_…` metrics, which etcd does not have.
    pub fn quorate(&mut self, metrics: &Metrics, status: &Status) {
        self.one("quorate_term", status.term.0);
        self.one("quorate_commit_index", status.commit.0);
        self.one("quorate_applied_index", status.applied.0);
        self.one("quorate_durable_index", status.durable.0);
        self.one("quorate_last_log_index", status.last_log.index.0);
        self.one("quorate_last_log_term", status.last_log.term.0);
        let member = |id| member(id, &status.membership);
        self.describe("quorate_leader");
        if let Some(leader) = status.leader {
            self.sample("quorate_leader", &member(leader), 1);
        }
        self.describe("quorate_role");
        for role in [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader] {
            let is_it = u8::from(status.role == role);
            self.sample("quorate_role", &format!("role=\"{}\"", role.as_str()), is_it);
        }
        self.one("quorate_proposals_total", metrics.proposals.get());
        self.one("quorate_reads_total", metrics.reads.get());
        self.one("quorate_log_writes_total", metrics.log_writes.get());
        self.one("quorate_log_batches_total", metrics.log_batches.get());
        self.one("quorate_disk_stalls_total", metrics.disk_stalls.get());
        self.one("quorate_apply_stalls_total", metrics.apply_stalls.get());
        self.one("quorate_peer_refused_total", metrics.peer_refused.get());
        self.one("quorate_impostors_refused_total", metrics.impostors_refused.get());
        self.one("quorate_frames_skipped_total", metrics.frames_skipped.get());
        self.one(
            "quorate_state_repairs_started_total",
            metrics.repairs_started.get(),
        );
        self.one(
            "quorate_state_repairs_completed_total",
            metrics.repairs_completed.get(),
        );
        self.one("quorate_state_repair_in_progress", metrics.repairing.get());
        self.one("quorate_state_repair_blocked", metrics.repair_blocked.get());
        self.one("quorate_witness_unusable", metrics.witness_unusable.get());
        self.one("quorate_witness_in_use", metrics.witness_in_use.get());
        self.one("quorate_witness_member_outdated", metrics.witness_outdated.get());
        self.histogram("quorate_commit_latency_seconds", &metrics.commit_latency);
        self.describe("quorate_peer_connected");
        for (id, peer) in &status.peers {
            self.sample("quorate_peer_connected", &member(*id), u8::from(peer.connected));
        }
        self.describe("quorate_peer_match_index");
        for (id, peer) in &status.peers {
            if let Some(matched) = peer.matched {
                self.sample("quorate_peer_match_index", &member(*id), matched.0);
            }
        }
    }
}

/// The labels of a member: its id and its name. Without a name, the id stands for it.
fn member(id: NodeId, membership: &Membership) -> String {
    let name = membership.members.get(&id).map_or("", |member| &member.name);
    let id = format!("{:x}", id.0);
    let name = if name.is_empty() { &id } else { name };
    format!("member=\"{id}\",member_name=\"{}\"", escaped(name))
}

/// Any text as the value of a label.
fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    text.replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::membership::Member;
    use crate::status::PeerStatus;

    #[test]
    fn every_series_is_described_once_before_its_samples() {
        let metrics = Metrics::default();
        metrics.peer(NodeId(2)).sent_bytes.add(3);
        let peer = PeerStatus {
            connected: true,
            matched: None,
        };
        let named = |id, name| (NodeId(id), Member::new(name, "there:1"));
        let membership = Membership {
            members: [named(10, "one"), named(2, "\"two\"\n\\"), named(3, "")].into(),
            removed: [NodeId(4)].into(),
            ..Membership::default()
        };
        let status = Status {
            id: NodeId(10),
            leader: Some(NodeId(2)),
            peers: [(NodeId(2), peer), (NodeId(3), peer)].into(),
            membership: Arc::new(membership),
            ..Status::default()
        };
        let text = MetricsText::of(&metrics, &status).to_string();
        let mut described = BTreeSet::new();
        let mut last = "";
        for line in text.lines() {
            if let Some(help) = line.strip_prefix("# HELP ") {
                last = help.split(' ').next().unwrap();
                assert!(described.insert(last), "{last} is there twice");
            } else {
                let line = line.strip_prefix("# TYPE ").unwrap_or(line);
                assert!(line.starts_with(last), "{line} stands under {last}");
            }
        }
        for line in [
            "etcd_server_has_leader 1",
            "etcd_server_id{server_id=\"a\"} 1",
            "etcd_network_active_peers{Local=\"a\",Remote=\"2\"} 1",
            "etcd_network_peer_sent_bytes_total{To=\"2\"} 3",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0",
            "etcd_network_known_peers{Local=\"a\",Remote=\"a\"} 1",
            "etcd_network_known_peers{Local=\"a\",Remote=\"4\"} 0",
            r#"quorate_leader{member="2",member_name="\"two\"\n\\"} 1"#,
            "quorate_role{role=\"follower\"} 1",
            "quorate_peer_connected{member=\"3\",member_name=\"3\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }
}
