//! `quorate endpoint status`, and `quorate status`: each endpoint's member, role, term and indexes.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb::StatusResponse;
use serde_json::json;

use super::{EndpointAnswer, ask_each, cluster_to_ask, print};
use crate::args::cluster::EndpointArgs;
use crate::client::etcdctl::json::{encode, quoted};
use crate::client::etcdctl::text::{Lines, size};
use crate::client::{Failure, members};
use crate::output;

/// The member and the kind of an alarm, which a server gives as `memberID:6234764781676093978 alarm:NOSPACE`.
fn alarm(error: &str) -> Option<(u64, &str)> {
    let (member, kind) = error.trim().strip_prefix("memberID:")?.split_once(" alarm:")?;
    Some((member.parse().ok()?, kind))
}

struct Status {
    url: String,
    /// The endpoint as the options name it, which may be without a scheme.
    written: String,
    answer: StatusResponse,
}

/// `quorate endpoint status`, and `quorate status`.
pub async fn status(args: EndpointArgs) -> Result<(), Failure> {
    let cluster = cluster_to_ask(&args).await?;
    let (answers, failed) = ask_each(&cluster, async |endpoint| {
        Ok(Status {
            url: endpoint.to_owned(),
            written: cluster.as_written(endpoint).to_owned(),
            answer: members::status_at(&cluster, endpoint).await?,
        })
    })
    .await;
    print(&args.client, &answers)?;
    failed.result()
}

impl Status {
    fn member(&self) -> u64 {
        self.answer.header.as_ref().map_or(0, |header| header.member_id)
    }

    /// The endpoint without its scheme.
    fn host(&self) -> &str {
        self.url.split_once("://").map_or(&self.url, |(_, host)| host)
    }

    /// A row for people. `furthest` is the highest commit index of the members that answered.
    fn short_row(&self, furthest: u64) -> Vec<String> {
        let status = &self.answer;
        let behind = match furthest.saturating_sub(status.raft_applied_index) {
            0 => "-".to_owned(),
            entries => entries.to_string(),
        };
        vec![
            self.host().to_owned(),
            format!("{:x}", self.member()),
            status.version.clone(),
            output::size(status.db_size),
            members::role(status).to_owned(),
            status.raft_term.to_string(),
            behind,
        ]
    }
}

impl EndpointAnswer for Status {
    const HEADINGS: &'static [&'static str] = &[
        "ENDPOINT",
        "ID",
        "VERSION",
        "STORAGE VERSION",
        "DB SIZE",
        "IN USE",
        "PERCENTAGE NOT IN USE",
        "QUOTA",
        "IS LEADER",
        "IS LEARNER",
        "RAFT TERM",
        "RAFT INDEX",
        "RAFT APPLIED INDEX",
        "ERRORS",
        "DOWNGRADE TARGET VERSION",
        "DOWNGRADE ENABLED",
    ];

    /// These fit into 80 columns with short names. `-o json` has all figures.
    fn for_people(answers: &[Status]) -> String {
        let headings = ["ENDPOINT", "MEMBER", "VERSION", "STORE", "ROLE", "TERM", "BEHIND"];
        let furthest = answers.iter().map(|status| status.answer.raft_index).max();
        let furthest = furthest.unwrap_or_default();
        let rows: Vec<Vec<String>> = answers.iter().map(|status| status.short_row(furthest)).collect();
        let mut text = output::columns(&headings, &rows);
        // All members know all alarms.
        let mut alarms = BTreeSet::new();
        for status in answers {
            for error in &status.answer.errors {
                match alarm(error) {
                    Some(alarm) => drop(alarms.insert(alarm)),
                    None => {
                        text += &output::readable(format!("{}: {error}", status.host()).as_bytes());
                        text.push('\n');
                    }
                }
            }
        }
        for (member, kind) in alarms {
            text += &format!("{member:x}: alarm {kind}\n");
        }
        text
    }

    fn row(&self) -> Vec<String> {
        let status = &self.answer;
        let in_use = (status.db_size_in_use * 100)
            .checked_div(status.db_size)
            .unwrap_or(100);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        vec![
            self.written.clone(),
            format!("{:x}", self.member()),
            status.version.clone(),
            status.storage_version.clone(),
            size(status.db_size),
            size(status.db_size_in_use),
            format!("{}%", 100 - in_use),
            size(status.db_size_quota),
            (status.leader == self.member()).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    }

    fn fields(&self, to: &mut Lines) {
        let status = &self.answer;
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        to.header(status.header.as_ref());
        to.text("Version", status.version.as_bytes());
        to.text("StorageVersion", status.storage_version.as_bytes());
        to.field("DBSize", status.db_size);
        to.field("DBSizeInUse", status.db_size_in_use);
        to.field("DBSizeQuota", status.db_size_quota);
        to.field("Leader", status.leader);
        to.field("IsLearner", status.is_learner);
        to.field("RaftIndex", status.raft_index);
        to.field("RaftAppliedIndex", status.raft_applied_index);
        to.field("Errors", format_args!("[{}]", status.errors.join(" ")));
        to.text("Endpoint", self.written.as_bytes());
        to.text("DowngradeTargetVersion", downgrade.target_version.as_bytes());
        to.field("DowngradeEnabled", downgrade.enabled);
    }

    fn etcdctls_json(&self) -> String {
        let (endpoint, status) = (quoted(&self.written), encode(&self.answer));
        format!("{{\"Endpoint\":{endpoint},\"Status\":{status}}}")
    }

    fn json(&self) -> String {
        let status = quorate_proto::json::encode(&self.answer);
        let (endpoint, status) = (json!(self.url), String::from_utf8_lossy(&status));
        format!("{{\"Endpoint\":{endpoint},\"Status\":{status}}}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alarm_is_shown_once_and_with_the_id_of_the_table() {
        let errors = [
            "etcdserver: no leader",
            "memberID:6234764781676093978 alarm:NOSPACE ",
            "memberID:17 alarm:NOSPACE ",
        ];
        let status = |port| Status {
            url: format!("http://127.0.0.1:{port}"),
            written: String::new(),
            answer: StatusResponse {
                errors: errors.map(str::to_owned).into(),
                ..StatusResponse::default()
            },
        };
        let text = Status::for_people(&[status(1), status(2)]);
        let (_, below) = text.split_once("127.0.0.1:1: ").expect("the first error");
        assert_eq!(
            below,
            "etcdserver: no leader\n\
             127.0.0.1:2: etcdserver: no leader\n\
             11: alarm NOSPACE\n\
             5686558925eb621a: alarm NOSPACE\n"
        );
    }
}
