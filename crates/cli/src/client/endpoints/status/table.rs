//! The table of `quorate status`, and the errors and alarms below it.

use std::collections::BTreeSet;

use quorate_admin::cluster::Member;
use quorate_admin::doctor::Severity;
use quorate_admin::upgrade::UpgradeState;

use super::{Status, details};
use crate::admin::doctor::paragraph;
use crate::client::members;
use crate::output;

const HEADINGS: [&str; 8] = [
    "ENDPOINT", "MEMBER", "VERSION", "STORE", "QUOTA", "ROLE", "TERM", "BEHIND",
];
const QUOTA: usize = 4;

/// The member and the kind of an alarm that names a member.
fn alarm(error: &str) -> Option<(u64, &str)> {
    let (member, kind) = quorate_client::parse_alarm(error)?;
    Some((member?, kind))
}

/// A member's name, or its ID if the name is unknown.
fn name(members: &[Member], id: u64) -> String {
    let named = members.iter().find(|it| it.id.0 == id && !it.name.is_empty());
    named.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
}

fn row(status: &Status) -> Vec<String> {
    let quota = status.report().map(|report| match report.store.quota_bytes {
        Some(bytes) => output::size(i64::try_from(bytes).unwrap_or(i64::MAX)),
        None => "none".to_owned(),
    });
    let behind = match status.behind {
        0 => "-".to_owned(),
        entries => entries.to_string(),
    };
    vec![
        status.host().to_owned(),
        name(&status.members, status.member()),
        // Without a report, only the version of etcd's API is known.
        status.report().map_or_else(
            || format!("API {}", status.answer.version),
            |report| report.version.clone(),
        ),
        output::size(status.answer.db_size),
        quota.unwrap_or_else(|| "?".to_owned()),
        members::role(&status.answer).to_owned(),
        status.answer.raft_term.to_string(),
        behind,
    ]
}

/// `NAME…:PORT` for a host in a domain.
fn without_domain(endpoint: &str) -> Option<String> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let (name, _) = host
        .split_once('.')
        .filter(|(name, _)| name.parse::<u8>().is_err())?;
    Some(format!("{name}…:{port}"))
}

/// Shortens the endpoints and the names, whichever are longer, until the table is at most `room` wide.
fn fit(headings: &[&str], rows: &mut [Vec<String>], room: usize) {
    let width = |at: usize| {
        let cells = rows.iter().map(|row| row[at].chars().count());
        cells.fold(headings[at].len(), usize::max)
    };
    let fixed: usize = (2..headings.len()).map(|at| width(at) + 2).sum();
    let room = room.saturating_sub(fixed + 2).max(16);
    let for_name = width(1).min((room / 2).max(room.saturating_sub(width(0))));
    // In Kubernetes, only the first labels of the hosts differ.
    let short = Vec::from_iter(rows.iter().map(|row| without_domain(&row[0])));
    let are_distinct = BTreeSet::from_iter(short.iter().flatten()).len() == rows.len();
    for (row, short) in rows.iter_mut().zip(short) {
        let short = short.filter(|_| are_distinct && row[0].chars().count() > room - for_name);
        row[0] = output::elide(short.as_ref().unwrap_or(&row[0]), room - for_name);
        row[1] = output::elide(&row[1], for_name);
    }
}

/// The whole output, with a table of at most `room` columns.
pub(super) fn describe(answers: &[Status], room: usize) -> String {
    let mut headings = HEADINGS.to_vec();
    let mut rows = output::readable_cells(&answers.iter().map(row).collect::<Vec<_>>());
    if answers.iter().all(|status| status.report().is_none()) {
        headings.remove(QUOTA);
        rows.iter_mut().for_each(|row| drop(row.remove(QUOTA)));
    }
    fit(&headings, &mut rows, room);
    let mut text = output::table(&headings, &rows, output::styled());
    // All members know all alarms.
    let mut alarms = BTreeSet::new();
    for status in answers {
        for error in &status.answer.errors {
            match alarm(error) {
                Some(alarm) => drop(alarms.insert(alarm)),
                None => text += &paragraph("", &format!("{}: {error}", status.host())),
            }
        }
    }
    let members = answers.first().map_or(&[][..], |status| &status.members);
    for (member, kind) in alarms {
        text += &paragraph("", &format!("{}: alarm {kind}", name(members, member)));
    }
    if let Some(backup) = details::backup(members) {
        text += &paragraph("Backup: ", &backup);
    }
    if let Some(witness) = answers.first().and_then(|status| status.witness.as_ref()) {
        text += &paragraph("", &witness.summary);
        let problems = witness
            .findings
            .iter()
            .filter(|finding| finding.severity >= Severity::Warning);
        text.extend(problems.map(|finding| paragraph("PROBLEM: ", &finding.message)));
    }
    let upgrade = answers.first().and_then(|status| status.upgrade.as_ref());
    if let Some(upgrade) = upgrade.filter(|upgrade| upgrade.state != UpgradeState::Finalized) {
        text += &paragraph("", &upgrade.summary);
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_admin::Id;
    use quorate_proto::etcdserverpb::{ResponseHeader, StatusResponse};

    use super::*;

    fn status(host: &str, name: &str, errors: &[&str]) -> Status {
        let member = Member {
            id: Id(17),
            name: name.into(),
            ..Member::default()
        };
        Status {
            url: format!("http://{host}"),
            written: String::new(),
            upgrade: None,
            witness: None,
            answer: StatusResponse {
                header: Some(ResponseHeader {
                    member_id: 17,
                    ..ResponseHeader::default()
                }),
                errors: errors.iter().map(|error| (*error).to_owned()).collect(),
                ..StatusResponse::default()
            },
            behind: 0,
            members: vec![member].into(),
        }
    }

    #[test]
    fn each_alarm_is_shown_once_and_with_its_members_name_if_known() {
        let errors = [
            "etcdserver: no leader",
            "memberID:6234764781676093978 alarm:NOSPACE ",
            "memberID:17 alarm:NOSPACE ",
        ];
        let text = describe(
            &["127.0.0.1:1", "127.0.0.1:2"].map(|host| status(host, "n1", &errors)),
            80,
        );
        let (_, below) = text.split_once("127.0.0.1:1: ").expect("the first error");
        assert_eq!(
            below,
            "etcdserver: no leader\n\
             127.0.0.1:2: etcdserver: no leader\n\
             n1: alarm NOSPACE\n\
             5686558925eb621a: alarm NOSPACE\n"
        );
    }

    #[test]
    fn the_pods_of_a_release_stay_distinct() {
        let pods = ["production-quorate-0", "production-quorate-1"];
        let rows = pods.map(|pod| status(&format!("{pod}.quorate-members.default.svc:2379"), pod, &[]));
        let text = describe(&rows, 80);
        assert!(text.contains("-0…:2379") && text.contains("-1…:2379"), "{text}");
    }

    #[test]
    fn long_endpoints_and_names_are_shortened_to_fit() {
        let host = "quorate-0.quorate.a-namespace.svc.cluster.local:2379";
        for name in ["quorate-0".to_owned(), "x".repeat(90)] {
            let text = describe(&[status(host, &name, &[])], 80);
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(text.contains("\nquorate-0") && text.contains(":2379  "), "{text}");
            assert!(describe(&[status(host, &name, &[])], 200).contains(&format!("{host}  {name}")));
        }
    }
}
