//! `quorate endpoint status`, and `quorate status`: each endpoint's member, role, term and indexes. [`details`]
//! adds what etcd's status lacks, and [`table`] has the default format.

mod details;
mod repairs;
mod table;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::cluster::{Member, MemberReport};
use quorate_admin::upgrade::Upgrade;
use quorate_admin::witness::Witness;
use quorate_proto::etcdserverpb::StatusResponse;
use serde_json::json;

use super::{EndpointAnswer, ask_each, compare, expand, print};
use crate::admin::doctor::paragraph;
use crate::args::Form;
use crate::args::cluster::EndpointArgs;
use crate::client::etcdctl::json::{encode, quoted};
use crate::client::etcdctl::text::{Lines, size};
use crate::client::{Cluster, Failure, members};
use crate::output;

/// How long a member may take to apply a committed entry without being shown as behind.
const APPLY_ALLOWANCE: Duration = Duration::from_millis(200);

struct Status {
    url: String,
    /// The endpoint as the options name it, which may be without a scheme.
    written: String,
    answer: StatusResponse,
    /// See [`measure_lag`].
    behind: u64,
    /// All members of the cluster, if they are known.
    members: Arc<[Member]>,
    upgrade: Option<Upgrade>,
    witness: Option<Witness>,
}

/// `quorate endpoint status`, and `quorate status`.
pub async fn status(args: EndpointArgs) -> Result<(), Failure> {
    let form = args.client.form();
    let is_etcdctls = matches!(form, Form::Etcdctl(_));
    let given = Cluster::new(&args.client)?;
    let cluster = match expand(&given, &args).await {
        Err(failure) if failure.is_unreachable() && !is_etcdctls => {
            locally_known(&given).await.ok_or(failure)?
        }
        cluster => cluster?,
    };
    let (mut answers, failed) = ask_each(&cluster, async |endpoint| {
        Ok(Status {
            url: endpoint.to_owned(),
            written: cluster.as_written(endpoint).to_owned(),
            answer: members::local_status_at(&cluster, endpoint).await?,
            behind: 0,
            members: Arc::default(),
            upgrade: None,
            witness: None,
        })
    })
    .await;
    if form == Form::People {
        let ask_again = async |endpoint: &str| members::local_status_at(&cluster, endpoint).await.ok();
        measure_lag(&mut answers, &ask_again).await;
    }
    let (mut repairs, mut differences) = (String::new(), Vec::new());
    if !is_etcdctls && !answers.is_empty() {
        let responding: Vec<String> = answers.iter().map(|status| status.url.clone()).collect();
        let responding = cluster.at(&responding);
        let mut compared = responding.clone();
        if args.cluster {
            // The list of members came from only one of the given endpoints.
            compared.add_endpoints(given.endpoints());
        }
        let (members, upgrade, witness, comparison);
        (members, upgrade, witness, repairs, comparison) = tokio::join!(
            details::members(&responding),
            details::upgrade(&responding),
            details::witness(&responding),
            repairs::describe(&responding),
            compare(&compared)
        );
        differences = comparison.differences;
        let members: Arc<[Member]> = members.into();
        for status in &mut answers {
            status.members = if differences.is_empty() {
                members.clone()
            } else {
                details::members(&cluster.at(std::slice::from_ref(&status.url)))
                    .await
                    .into()
            };
            status.upgrade.clone_from(&upgrade);
            status.witness.clone_from(&witness);
        }
    }
    if args.cluster && form == Form::People {
        answers.sort_by_key(|status| status.details().map(|member| member.name.clone()));
    }
    print(&args.client, &answers)?;
    if form == Form::People {
        output::print(repairs.as_bytes());
    }
    for difference in differences {
        if form == Form::People {
            output::print(paragraph("PROBLEM: ", &difference).as_bytes());
        } else {
            output::report(&format!("warning: {difference}"));
        }
    }
    failed.result()
}

/// For `--cluster` without a quorum: the members as one endpoint knows them.
async fn locally_known(cluster: &Cluster) -> Option<Cluster> {
    let members = details::members(cluster).await;
    let urls: Vec<String> = members
        .into_iter()
        .flat_map(|member| member.client_urls)
        .collect();
    if urls.is_empty() {
        return None;
    }
    output::report("warning: no quorum confirmed the member list, so it may be out of date");
    Some(cluster.at(&urls))
}

/// Counts the entries that were committed when the endpoints were asked, and that a member has still not
/// applied a moment later. One round of answers cannot tell that: under any write load, the first endpoint
/// lacks what was committed before the last one answered, and every member has entries that it is about to
/// apply.
async fn measure_lag(answers: &mut [Status], ask_again: &impl AsyncFn(&str) -> Option<StatusResponse>) {
    let committed = answers.iter().map(|status| status.answer.raft_index).max();
    let behind = |answer: &StatusResponse| committed.unwrap_or(0).saturating_sub(answer.raft_applied_index);
    let suspects = answers.iter_mut().filter(|status| behind(&status.answer) > 0);
    join_all(suspects.map(|status| async move {
        tokio::time::sleep(APPLY_ALLOWANCE).await;
        let later = ask_again(&status.url).await;
        status.behind = behind(later.as_ref().unwrap_or(&status.answer));
    }))
    .await;
}

impl Status {
    fn member(&self) -> u64 {
        self.answer.header.as_ref().map_or(0, |header| header.member_id)
    }

    /// The endpoint without its scheme.
    fn host(&self) -> &str {
        self.url.split_once("://").map_or(&self.url, |(_, host)| host)
    }

    fn details(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id.0 == self.member())
    }

    fn report(&self) -> Option<&MemberReport> {
        self.details()?.report.as_ref()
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

    fn for_people(answers: &[Status]) -> String {
        table::describe(answers, output::width(&std::io::stdout()).unwrap_or(80))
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
        let mut json = format!("{{\"Endpoint\":{endpoint},\"Status\":{status}");
        if let Some(member) = self.details() {
            json += &format!(",\"Name\":{}", json!(member.name));
        }
        if let Some(report) = self.report() {
            let (quota, backup) = (json!(report.store.quota_bytes), json!(report.backup));
            json += &format!(",\"Quota\":{quota},\"Backup\":{backup}");
        }
        if let Some(upgrade) = &self.upgrade {
            json += &format!(",\"Upgrade\":{}", json!(upgrade));
        }
        if let Some(witness) = &self.witness {
            json += &format!(",\"Witness\":{}", json!(witness));
        }
        json + "}"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(committed: u64, applied: u64) -> StatusResponse {
        StatusResponse {
            raft_index: committed,
            raft_applied_index: applied,
            ..StatusResponse::default()
        }
    }

    #[tokio::test]
    async fn writes_between_the_answers_do_not_count_as_lag() {
        let first = [
            ("leader", 10, 10),
            ("stuck", 11, 4),
            ("gone", 11, 9),
            ("follower", 11, 11),
        ];
        let mut answers = first.map(|(url, committed, applied)| Status {
            url: url.into(),
            written: String::new(),
            answer: answer(committed, applied),
            behind: 0,
            members: Arc::default(),
            upgrade: None,
            witness: None,
        });
        let ask_again = async |endpoint: &str| match endpoint {
            "leader" => Some(answer(30, 29)),
            "stuck" => Some(answer(30, 4)),
            _ => None,
        };
        measure_lag(&mut answers, &ask_again).await;
        assert_eq!(answers.map(|status| status.behind), [0, 7, 2, 0]);
    }
}
