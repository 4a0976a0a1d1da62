//! Decides which source members receive the new member's clients. The proxy forwards bytes, so a client makes its
//! TLS handshake with the source member, and waits for as long as that member hangs. A member therefore receives
//! clients only while probes show that they would be served there.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_client::proxy::{Condition, Proxy};
use quorate_client::{Call, Cluster};
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};

use super::old::{Member, State, state};
use super::probe::{self, CertificateProblem, PROBE_LIMIT};
use super::{Error, Event, Reporter, SourceCluster, SourceTraits, Target};

/// The pause between two probes of a member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a member may fail its probes before its clients are disconnected. An election takes less.
const DISCONNECT_AFTER: Duration = Duration::from_secs(5);

/// How often a certificate is checked for a renewal. etcd logs every handshake that fails.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(60);

/// The time limit of the first check of a certificate, which can refuse the migration.
const FIRST_CERTIFICATE_LIMIT: Duration = Duration::from_secs(10);

/// Probes the source members, and tells the proxy their conditions.
pub struct Monitor(Vec<Monitored>);

impl Monitor {
    /// Probes each member once. `proxy` has the source's endpoints, in the same order. `hosts` are the names by
    /// which clients with TLS reach the new member.
    ///
    /// # Errors
    /// If no member's certificate is valid for all of `hosts`.
    pub async fn new(
        source: &SourceCluster,
        traits: &SourceTraits,
        target: &Target,
        hosts: &[String],
        proxy: &Arc<Proxy>,
    ) -> Result<Monitor, Error> {
        let monitored = |(position, member): (usize, &Member)| {
            let uses_tls = member.endpoint.starts_with("https://") && !hosts.is_empty();
            Monitored {
                position,
                endpoint: member.endpoint.clone(),
                cluster: member.cluster.clone(),
                alarm: member.alarm,
                is_sole_target: target.members.len() == 1,
                hosts: hosts.to_vec(),
                proxy: proxy.clone(),
                reporter: source.reporter.clone(),
                certificate: uses_tls.then(|| CertificateProblem::Unchecked(ErrorKind::NotConnected.into())),
                certificate_due: uses_tls.then(Instant::now),
                last_served: Instant::now(),
                rejects_writes: false,
                is_avoided: false,
            }
        };
        let mut members: Vec<_> = source.members.iter().enumerate().map(monitored).collect();
        join_all(
            members
                .iter_mut()
                .map(|member| member.check_certificate(FIRST_CERTIFICATE_LIMIT)),
        )
        .await;
        // A switchover that has begun forwards no clients, and must be able to finish.
        if !traits.is_switching && members.iter().all(|member| member.certificate.is_some()) {
            let problem = |member: Monitored| Some((member.endpoint, member.certificate?));
            return Err(Error::NoValidCertificate {
                hosts: hosts.to_vec(),
                members: members.into_iter().filter_map(problem).collect(),
            });
        }
        join_all(members.iter_mut().map(Monitored::probe)).await;
        Ok(Monitor(members))
    }

    /// Probes for as long as it is polled. Poll it on a thread of its own: the copy blocks its thread for minutes.
    pub async fn run(self) {
        let probes = self.0.into_iter().map(|mut member| async move {
            loop {
                sleep(PROBE_INTERVAL).await;
                member.probe().await;
            }
        });
        join_all(probes).await;
    }
}

/// A source member, and the results of its probes.
struct Monitored {
    /// Its position in the proxy.
    position: usize,
    endpoint: String,
    cluster: Cluster,
    /// See [`Member::alarm`].
    alarm: u64,
    /// Whether the new cluster has only one member.
    is_sole_target: bool,
    hosts: Vec<String>,
    proxy: Arc<Proxy>,
    reporter: Reporter,
    certificate: Option<CertificateProblem>,
    /// When to check the certificate next. `None`: clients see no certificate.
    certificate_due: Option<Instant>,
    last_served: Instant,
    /// Whether it has a `CORRUPT` alarm. Another new member may have switched over, so its reads may be stale.
    rejects_writes: bool,
    /// Whether [`Event::MemberAvoided`] is the last event about it.
    is_avoided: bool,
}

impl Monitored {
    async fn probe(&mut self) {
        let read = probe::read(&self.cluster, &self.endpoint, false).await;
        if read.is_ok() {
            self.last_served = Instant::now();
            self.check_certificate(PROBE_LIMIT).await;
            self.check_alarms().await;
        }
        let condition = match read {
            _ if self.certificate.is_some() || self.rejects_writes => Condition::Excluded,
            Ok(()) => Condition::Healthy,
            Err(_) => Condition::Unhealthy,
        };
        self.proxy.set_condition(self.position, condition);

        let outage = read
            .err()
            .filter(|_| self.last_served.elapsed() >= DISCONNECT_AFTER);
        // If no member is healthy, the probes themselves may be at fault, and clients are disconnected only once.
        let is_abandoned = outage.is_some() && (!self.is_avoided || self.proxy.has_healthy_member());
        if is_abandoned || self.rejects_writes {
            self.proxy.disconnect(self.position);
        }

        let endpoint = &self.endpoint;
        let reason = self
            .certificate
            .as_ref()
            .map(|problem| problem as &dyn std::error::Error);
        match reason.or(outage.as_ref().map(|fault| fault as _)) {
            Some(reason) if !self.is_avoided => {
                self.is_avoided = true;
                (self.reporter)(Event::MemberAvoided { endpoint, reason });
            }
            None if self.is_avoided && condition == Condition::Healthy => {
                self.is_avoided = false;
                (self.reporter)(Event::MemberRestored(endpoint));
            }
            _ => {}
        }
    }

    /// Checks the certificate if that is due. A check without a result is repeated at the next probe.
    async fn check_certificate(&mut self, limit: Duration) {
        use CertificateProblem::Unchecked;
        if self.certificate_due.is_none_or(|due| Instant::now() < due) {
            return;
        }
        match probe::certificate(self.cluster.dialer(), &self.endpoint, &self.hosts, limit).await {
            Err(Unchecked(error)) => {
                if let Some(Unchecked(previous)) = &mut self.certificate {
                    *previous = error;
                }
            }
            result => {
                self.certificate = result.err();
                self.certificate_due = Some(Instant::now() + CERTIFICATE_INTERVAL);
            }
        }
    }

    /// Updates `rejects_writes`, if the member reports its status.
    async fn check_alarms(&mut self) {
        let call = |channel| async move { MaintenanceClient::new(channel).status(StatusRequest {}).await };
        let status = self.cluster.call_at(&self.endpoint, Call::Read, call);
        if let Ok(Ok(status)) = timeout(PROBE_LIMIT, status).await {
            self.rejects_writes = match state(&status.get_ref().errors, self.alarm) {
                State::Serving => false,
                // A sole new member stops forwarding before it pauses writes, and may resume both at any moment.
                State::Paused => !self.is_sole_target,
                State::Taken | State::Corrupt => true,
            };
        }
    }
}
