//! `quorate endpoint health`: a linearizable read through each endpoint, all at the same time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::ServerError;
use quorate_proto::etcdserverpb::{AlarmMember, RangeRequest};
use tokio::task::JoinSet;

use super::{EndpointAnswer, cluster_to_ask, print};
use crate::args::cluster::EndpointArgs;
use crate::args::{Form, WriteOut};
use crate::client::etcdctl::json::quoted;
use crate::client::etcdctl::text::{Lines, duration};
use crate::client::{Call, Cluster, Failure, keys, maintenance};
use crate::output;

struct Health {
    endpoint: String,
    took: Duration,
    /// Empty if it is healthy.
    error: String,
    unreachable: bool,
}

/// `quorate endpoint health`
pub async fn health(args: EndpointArgs) -> Result<(), Failure> {
    let cluster = cluster_to_ask(&args).await?;
    let mut asked = JoinSet::new();
    for (at, endpoint) in cluster.endpoints().iter().enumerate() {
        let (endpoint, cluster) = (endpoint.clone(), cluster.clone());
        asked.spawn(async move { (at, health_at(&cluster, &endpoint).await) });
    }
    let mut answers = asked.join_all().await;
    answers.sort_by_key(|(at, _)| *at);
    let answers: Vec<Health> = answers.into_iter().map(|(_, health)| health).collect();
    if args.client.form() == Form::Etcdctl(WriteOut::Simple) {
        answers.iter().for_each(print_sentence);
    } else {
        print(&args.client, &answers)?;
    }
    let unhealthy = answers.iter().filter(|health| !health.is_healthy()).count();
    let endpoints = output::counted(answers.len(), "endpoint", "endpoints");
    let text = format!("{unhealthy} of {endpoints} unhealthy");
    match answers.iter().any(|health| health.unreachable) {
        _ if unhealthy == 0 => Ok(()),
        true => Err(Failure::unreachable(text)),
        false => Err(Failure::refused(text)),
    }
}

async fn health_at(cluster: &Cluster, endpoint: &str) -> Health {
    let start = Instant::now();
    let read = |channel| async move {
        // Any key will do: a majority must confirm the answer.
        let request = RangeRequest {
            key: "health".into(),
            ..RangeRequest::default()
        };
        match keys::kv(channel).range(request).await {
            Err(status) if ServerError::of(&status) == Some(ServerError::PermissionDenied) => Ok(()),
            answer => answer.map(|_| ()),
        }
    };
    let read = cluster.call_at(endpoint, Call::Read, read).await;
    let took = start.elapsed();
    let alarms = match read {
        Ok(()) => maintenance::alarms_at(cluster, endpoint)
            .await
            .map(|answer| answer.alarms),
        Err(fault) => Err(fault),
    };
    let (error, unreachable) = match alarms {
        Ok(alarms) if alarms.is_empty() => (String::new(), false),
        Ok(alarms) => (describe_alarms(&alarms), false),
        Err(fault) => (fault.text(), !fault.is_answer()),
    };
    Health {
        endpoint: cluster.as_written(endpoint).to_owned(),
        took,
        error,
        unreachable,
    }
}

/// Names each kind of alarm once, however many members have raised it.
fn describe_alarms(alarms: &[AlarmMember]) -> String {
    let kinds: BTreeSet<&str> = alarms.iter().map(|alarm| alarm.alarm().as_str_name()).collect();
    format!("alarm {}", Vec::from_iter(kinds).join(", "))
}

/// `-w simple`, which is no table here.
fn print_sentence(health: &Health) {
    let (at, took) = (
        output::readable(health.endpoint.as_bytes()),
        duration(health.took),
    );
    if health.is_healthy() {
        let text = format!("{at} is healthy: successfully committed proposal: took = {took}\n");
        output::print(text.as_bytes());
    } else {
        let error = output::readable(health.error.as_bytes());
        eprintln!("{at} is unhealthy: failed to commit proposal: {error}");
    }
}

impl Health {
    fn is_healthy(&self) -> bool {
        self.error.is_empty()
    }

    fn row_with(&self, is: &str, took: String) -> Vec<String> {
        vec![self.endpoint.clone(), is.to_owned(), took, self.error.clone()]
    }
}

impl EndpointAnswer for Health {
    const HEADINGS: &'static [&'static str] = &["ENDPOINT", "HEALTH", "TOOK", "ERROR"];

    fn for_people(answers: &[Health]) -> String {
        let row = |health: &Health| {
            let is = if health.is_healthy() {
                "healthy"
            } else {
                "unhealthy"
            };
            health.row_with(is, format!("{:.1} ms", health.took.as_secs_f64() * 1e3))
        };
        let rows: Vec<Vec<String>> = answers.iter().map(row).collect();
        output::columns(Health::HEADINGS, &rows)
    }

    fn row(&self) -> Vec<String> {
        self.row_with(&self.is_healthy().to_string(), duration(self.took))
    }

    fn fields(&self, to: &mut Lines) {
        to.text("Endpoint", self.endpoint.as_bytes());
        to.field("Health", self.is_healthy());
        to.field("Took", duration(self.took));
        to.field("Error", &self.error);
    }

    fn etcdctls_json(&self) -> String {
        let error = match self.error.as_str() {
            "" => String::new(),
            error => format!(",\"error\":{}", quoted(error)),
        };
        format!(
            "{{\"endpoint\":{},\"health\":{},\"took\":\"{}\"{error}}}",
            quoted(&self.endpoint),
            self.is_healthy(),
            duration(self.took)
        )
    }

    /// The API has no such message, so both forms are the same.
    fn json(&self) -> String {
        self.etcdctls_json()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::AlarmType::{Corrupt, Nospace};

    use super::*;

    #[test]
    fn an_alarm_of_several_members_is_named_once() {
        let alarms = [(1, Nospace), (2, Corrupt), (3, Nospace)].map(|(member_id, kind)| AlarmMember {
            member_id,
            alarm: kind.into(),
        });
        assert_eq!(describe_alarms(&alarms), "alarm CORRUPT, NOSPACE");
    }
}
