//! What the admin API learns about this process: its clients, peers, certificates, backup and settings.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate::tls::Tls;
use quorate_admin::cluster::Certificate;
use quorate_backup::archive::Backup;
use quorate_base::NodeId;
use quorate_console::{Counts, Environment, OpenFiles};
use quorate_member::Retention;
use rustix::process::{Resource, getrlimit};

use super::{Context, recent};
use crate::open_files::{max_connections, max_probes};

fn certificate(purpose: &str, tls: &Tls, problem: Option<String>) -> Option<Certificate> {
    let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    Some(Certificate {
        purpose: purpose.to_owned(),
        expires: millis(tls.expires()?),
        ca_expires: tls.ca_expires().map(millis),
        problem,
    })
}

impl Environment for Context {
    fn started(&self) -> SystemTime {
        self.started
    }

    fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }

    fn heartbeat(&self) -> Duration {
        self.config.node.heartbeat
    }

    fn election_timeout(&self) -> Duration {
        self.config.node.election
    }

    fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        self.round_trips.medians(tokio::time::Instant::now())
    }

    fn certificates(&self) -> Vec<Certificate> {
        let client = self.config.client_tls.as_ref();
        let client = client.and_then(|tls| certificate("client port", tls, tls.problem_for_clients()));
        let peer = self.config.peer_tls.as_ref().and_then(|tls| {
            let status = self.replica.node().status();
            let own = status.membership.members.get(&status.id);
            let addresses = own.iter().flat_map(|member| &member.addresses);
            let hosts = addresses.filter_map(|at| Some(at.strip_prefix("https://")?.rsplit_once(':')?.0));
            certificate("peer port", tls, tls.problem_for_peers(&Vec::from_iter(hosts)))
        });
        client.into_iter().chain(peer).collect()
    }

    fn backup(&self) -> Option<&Backup> {
        self.backup.as_ref()
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        let config = &self.config;
        let (node, member) = (&config.node, &config.member);
        let retention = match member.auto_compaction {
            None => "0".to_owned(),
            Some(Retention::Time(time)) => duration(time),
            Some(Retention::Revisions(revisions)) => format!("{revisions} revisions"),
        };
        let tokens = if member.auth.jwt.is_some() {
            "jwt"
        } else {
            "simple"
        };
        let location = self.backup.as_ref().map(Backup::location);
        let corrupt_check = member.consistency.every.unwrap_or_default();
        let mut settings = vec![
            ("auth-token", tokens.to_owned()),
            ("auth-token-ttl", member.auth.token_ttl.as_secs().to_string()),
            ("auto-compaction-retention", retention),
            ("backup-to", location.unwrap_or_default()),
            ("corrupt-check-time", duration(corrupt_check)),
            ("election-timeout", node.election.as_millis().to_string()),
            (
                "finalize-upgrade-after",
                member.finalize_after.map_or_else(|| "never".to_owned(), duration),
            ),
            ("heartbeat-interval", node.heartbeat.as_millis().to_string()),
            ("lease-reads", node.leases.to_string()),
            ("max-learners", member.max_learners.to_string()),
            ("max-request-bytes", node.max_proposal.to_string()),
            ("max-txn-ops", member.max_txn_ops.to_string()),
            ("quota-backend-bytes", member.quota.unwrap_or(0).to_string()),
            ("strict-reconfig-check", member.strict_reconfig_check.to_string()),
            ("zookeeper-retention", duration(member.zookeeper_retention)),
            ("consul-retention", duration(member.consul_retention)),
            ("consul-check-networks", config.consul.check_networks.to_string()),
        ];
        if !config.zookeeper_ports.is_empty() {
            settings.push((
                "zookeeper-require-auth",
                config.zookeeper.credentials.are_required.to_string(),
            ));
        }
        if !config.dns_ports.is_empty() {
            settings.push(("consul-dns-anonymous", config.consul.dns_anonymous.to_string()));
        }
        let audit_log = member.audit_log.as_ref();
        settings.extend(audit_log.map(|log| ("audit-log-reads", log.includes_reads().to_string())));
        if let Some(backup) = &config.backup {
            settings.extend([
                ("backup-retention", duration(backup.retention)),
                ("backup-key-file", backup.place.key_ids().join(" ")),
                ("backup-unencrypted", backup.place.is_encryption_off().to_string()),
            ]);
        }
        if !config.consul_ports.is_empty() {
            settings.push(("consul-datacenter", config.consul.datacenter.clone()));
        }
        settings
    }

    fn cluster_token(&self) -> Option<&str> {
        self.config.node.token.as_deref()
    }

    fn recent_counts(&self) -> Option<Counts> {
        Some(recent::counts(self))
    }

    fn open_files(&self) -> Option<OpenFiles> {
        let limit = getrlimit(Resource::Nofile).current;
        let mut files = OpenFiles::default();
        files.open = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
        files.limit = limit.unwrap_or(u64::MAX);
        files.connections = self.connections() as u64;
        let all = max_connections(limit);
        files.max_connections = (all - max_probes(all, &self.config)) as u64;
        Some(files)
    }
}

/// A duration as a flag takes it.
fn duration(time: Duration) -> String {
    match time.as_millis() {
        0 => "0".to_owned(),
        millis if millis % 3_600_000 == 0 => format!("{}h", millis / 3_600_000),
        millis if millis % 60_000 == 0 => format!("{}m", millis / 60_000),
        _ => format!("{}s", time.as_secs_f64()),
    }
}
