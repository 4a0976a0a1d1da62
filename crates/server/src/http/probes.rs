//! Health checks over HTTP: `/health` for load balancers, and `/livez` and `/readyz` with their single checks
//! at paths below them. The checks of `/readyz` also decide when a starting server reports that it is ready.

use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use quorate::MetricsText;
use quorate_kv::{AlarmKind, RangeRequest};
use quorate_member::{Lifecycle, Replica, alarm_name};

use super::{Ctx, TEXT, not_found, text};

/// The longest pause of [`until_ready`] between two attempts.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The query parameters in order. `exclude` may be repeated.
type Parameters = Query<Vec<(String, String)>>;

fn has_value(query: &Parameters, name: &str, value: &str) -> bool {
    query.iter().any(|(n, v)| n == name && v == value)
}

/// Counts the answers of `/health`.
#[derive(Debug, Default)]
pub(crate) struct HealthChecks {
    successes: AtomicU64,
    failures: AtomicU64,
}

impl HealthChecks {
    fn count(&self, healthy: bool) {
        let counted = if healthy { &self.successes } else { &self.failures };
        counted.fetch_add(1, Relaxed);
    }

    /// Adds the series.
    pub fn render(&self, page: &mut MetricsText) {
        for (name, about, count) in [
            (
                "etcd_server_health_success",
                "Answers of /health that said healthy.",
                &self.successes,
            ),
            (
                "etcd_server_health_failures",
                "Answers of /health that said unhealthy.",
                &self.failures,
            ),
        ] {
            page.counter(name, about, count.load(Relaxed));
        }
    }
}

/// `/health` checks alarms first, then the leader, then a read. `serializable=true` restricts it to this
/// member. `exclude=` names an alarm to ignore.
pub(super) async fn health(State(ctx): Ctx, query: Parameters) -> Response {
    let serializable = has_value(&query, "serializable", "true");
    let failure = health_failure(&ctx.replica, &query, serializable).await;
    let healthy = failure.is_none();
    ctx.health_checks.count(healthy);
    let reason = serde_json::Value::from(failure.unwrap_or_default());
    let content = format!(r#"{{"health":"{healthy}","reason":{reason}}}"#);
    match healthy {
        true => text(StatusCode::OK, TEXT, content),
        false => text(StatusCode::SERVICE_UNAVAILABLE, TEXT, content + "\n"),
    }
}

async fn health_failure(replica: &Replica, query: &Parameters, serializable: bool) -> Option<String> {
    if replica.common().lifecycle() == Lifecycle::Repairing {
        // The serializable check serves as a liveness probe, and a restart would only delay the repair.
        let reason = if replica.cluster().is_suspended() {
            "SUSPENDED"
        } else {
            "REPAIRING"
        };
        return (!serializable).then(|| reason.to_owned());
    }
    if replica.common().is_withdrawn() {
        // A restart would not free any space.
        return (!serializable).then(|| "DISK FULL".to_owned());
    }
    match replica.node().local(|machine| machine.kv().alarms()).await {
        Ok(alarms) => {
            for alarm in replica.common().with_pending_alarms(alarms) {
                let name = alarm_name(alarm.kind);
                if !has_value(query, "exclude", name) {
                    return Some(format!("ALARM {name}"));
                }
            }
        }
        Err(error) => return Some(format!("RANGE ERROR:{error}")),
    }
    if !serializable && replica.common().leader().is_none() {
        return Some("RAFT NO LEADER".into());
    }
    if let Err(error) = replica.common().check_joined().await {
        return Some(format!("RANGE ERROR:{error}"));
    }
    read_as_client(replica, serializable)
        .await
        .err()
        .map(|error| format!("RANGE ERROR:{error}"))
}

const LIVEZ: [&str; 1] = ["serializable_read"];
const READYZ: [&str; 4] = [
    "data_corruption",
    "serializable_read",
    "linearizable_read",
    "non_learner",
];

pub(super) async fn livez(State(ctx): Ctx, one: Option<Path<String>>, query: Parameters) -> Response {
    check(&ctx.replica, Probe::Liveness, one.map(|one| one.0), &query).await
}

pub(super) async fn readyz(State(ctx): Ctx, one: Option<Path<String>>, query: Parameters) -> Response {
    check(&ctx.replica, Probe::Readiness, one.map(|one| one.0), &query).await
}

#[derive(Clone, Copy)]
enum Probe {
    Liveness,
    Readiness,
}

/// Runs all checks of a probe, or the one that the path names.
async fn check(replica: &Replica, probe: Probe, one: Option<String>, query: &Parameters) -> Response {
    let all: &[&'static str] = match probe {
        Probe::Liveness => &LIVEZ,
        Probe::Readiness => &READYZ,
    };
    let wanted: Vec<&'static str> = match &one {
        Some(one) => all.iter().copied().filter(|name| *name == one).collect(),
        None => all
            .iter()
            .copied()
            .filter(|name| !has_value(query, "exclude", name))
            .collect(),
    };
    if one.is_some() && wanted.is_empty() {
        return not_found();
    }
    let mut report = String::new();
    let mut failed = false;
    for (name, checked) in wanted.iter().zip(run_all(replica, probe, &wanted).await) {
        match checked {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(error) => {
                failed = true;
                report += &format!("[-]{name} failed: {error}\n");
            }
        }
    }
    if failed {
        return text(StatusCode::SERVICE_UNAVAILABLE, TEXT, report + "\n");
    }
    let report = if query.iter().any(|(name, _)| name == "verbose") {
        report
    } else {
        String::new()
    };
    text(StatusCode::OK, TEXT, report + "ok\n")
}

async fn run_all(replica: &Replica, probe: Probe, checks: &[&str]) -> Vec<Result<(), String>> {
    let joined = match probe {
        Probe::Liveness => Ok(()),
        // This comes first, since a store that is still being replayed would pass the other checks.
        Probe::Readiness => match replica.common().check_joined().await {
            Ok(()) => replica.common().ready().await,
            refused => refused,
        },
    };
    let mut results = Vec::new();
    for name in checks {
        results.push(match (probe, &joined) {
            (Probe::Liveness, _) => alive(replica).await,
            (Probe::Readiness, Ok(())) => run(replica, name).await,
            (Probe::Readiness, Err(error)) => Err(error.to_string()),
        });
    }
    results
}

/// Completes when `/readyz?exclude=non_learner` succeeds. A learner is promoted only after it has started.
pub(crate) async fn until_ready(replica: Weak<Replica>) {
    let checks = Vec::from_iter(READYZ.into_iter().filter(|name| *name != "non_learner"));
    while let Some(replica) = replica.upgrade() {
        let mut status = replica.node().subscribe();
        if run_all(&replica, Probe::Readiness, &checks)
            .await
            .iter()
            .all(Result::is_ok)
        {
            return;
        }
        // A check may fail at once, and not every cause shows in the status.
        if let Ok(Err(_)) = tokio::time::timeout(RETRY_AFTER, status.changed()).await {
            break;
        }
    }
    // The server has stopped.
    std::future::pending().await
}

/// Reads this member's own state. During a repair or the restore of a snapshot, perhaps for minutes, there is
/// nothing to read, and the member counts as alive. Ending the process for that would only make it begin again.
async fn alive(replica: &Replica) -> Result<(), String> {
    let mut status = replica.node().subscribe();
    tokio::select! {
        biased;
        Ok(_) = status.wait_for(|now| now.restoring) => Ok(()),
        read = read(replica, true) => match read {
            // The read itself may have found the damage.
            Err(_) if replica.node().repair_status().current.is_some() => Ok(()),
            read => read,
        },
    }
}

async fn run(replica: &Replica, check: &str) -> Result<(), String> {
    match check {
        "data_corruption" => {
            let alarms = replica
                .node()
                .local(|machine| machine.kv().alarms())
                .await
                .map_err(|e| e.to_string())?;
            match alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                true => Err("alarm activated: CORRUPT".into()),
                false => Ok(()),
            }
        }
        "serializable_read" => read_as_client(replica, true).await,
        "linearizable_read" => read_as_client(replica, false).await,
        "non_learner" => match replica.common().is_learner() {
            true => Err("not supported for learner".to_owned()),
            false => Ok(()),
        },
        _ => Ok(()),
    }
}

/// A linearizable read also waits until the member serves. A serializable one does not, because kubeadm uses it for
/// liveness, and a restarted member may replay its log for a long time.
async fn read_as_client(replica: &Replica, serializable: bool) -> Result<(), String> {
    read(replica, serializable).await?;
    if !serializable {
        replica.common().ready().await.map_err(|e| e.to_string())?;
    }
    Ok(())
}

/// Reads one key, which need not exist.
async fn read(replica: &Replica, serializable: bool) -> Result<(), String> {
    let range = RangeRequest {
        key: "a".into(),
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let find = move |machine: &crate::KvMachine| machine.kv().range(&range).map(|_| ());
    let result = if serializable {
        replica.node().local(find).await
    } else {
        replica.node().read(find).await
    };
    result.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}
