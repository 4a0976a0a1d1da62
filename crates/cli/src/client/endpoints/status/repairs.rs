//! The lines of `quorate status` about damage, repairs, kept data and conflicting histories.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_admin::repair::{ConflictKind, MemberRepairs, RepairState, RepairsRequest};

use crate::admin::doctor::paragraph;
use crate::admin::time;
use crate::client::Cluster;
use crate::output;

/// How long the request may delay the status. A member waits a second for a hung peer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A paragraph for each member that is damaged, or was repaired in the last 24 hours. Empty if no endpoint says:
/// etcd, earlier versions and users without the `root` role provide no answer.
pub(super) async fn describe(cluster: &Cluster) -> String {
    let asked = cluster.client().admin(&RepairsRequest {}, &|_| ());
    let Ok(Ok(repairs)) = tokio::time::timeout(TIMEOUT, asked).await else {
        return String::new();
    };
    let lines = repairs.members.iter().filter_map(sentence);
    let text: String = lines.map(|line| paragraph("Repair: ", &line)).collect();
    text + &histories(&repairs.members)
}

/// A paragraph for each conflict and each piece of kept data.
fn histories(members: &[MemberRepairs]) -> String {
    // Several members report the same conflict.
    let mut problems = BTreeSet::new();
    for member in members {
        for conflict in &member.conflicts {
            let id = conflict.member.to_string();
            let name = if conflict.name.is_empty() {
                &id
            } else {
                &conflict.name
            };
            problems.insert(match conflict.kind {
                ConflictKind::Forked => format!("{name} has committed entries that the cluster lacks"),
                ConflictKind::Unrelated => format!("another cluster answers at the address of {name}"),
                _ => format!("the history of {name} conflicts with the cluster's"),
            });
        }
    }
    let problem = |it| paragraph("PROBLEM: ", &format!("{it}; run `quorate doctor`"));
    let mut text: String = problems.iter().map(problem).collect();
    for member in members {
        for kept in &member.kept {
            let size = output::size(kept.bytes.try_into().unwrap_or(i64::MAX));
            let line = format!(
                "{} keeps {size} in {}; inspect it with `quorate diff`",
                member.name, kept.path
            );
            text += &paragraph("Kept: ", &line);
        }
    }
    text
}

fn sentence(member: &MemberRepairs) -> Option<String> {
    let (name, detail) = (&member.name, member.detail.as_deref().unwrap_or_default());
    let open = member.repairs.iter().rfind(|repair| repair.finished.is_none());
    let task = open.map_or("repair its store", |repair| repair.kind.task());
    Some(match member.state {
        RepairState::Healthy => {
            let last = member.repairs.last().filter(|_| member.recent > 0)?;
            format!("{name} {} at {}", last.kind.phrases().1, time(last.finished?))
        }
        RepairState::Damaged => format!("{name} is DAMAGED, and no repair is possible: {detail}"),
        RepairState::Blocked => format!("{name} CANNOT {task}: {detail}"),
        _ => format!(
            "{name} is {}: {detail}",
            open.map_or("repairing its store", |repair| repair.kind.phrases().0)
        ),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_conflict_is_stated_once() {
        let forked = json!({ "member": "3", "name": "n3", "kind": "forked" });
        let members = json!([
            { "name": "n1", "conflicts": [forked], "kept": [{ "path": "/d/\u{1b}", "bytes": 5 }] },
            { "name": "n2", "conflicts": [forked, { "member": "a4", "kind": "unrelated" }] },
            { "name": "of an earlier version" },
        ]);
        assert_eq!(
            histories(&serde_json::from_value::<Vec<_>>(members).unwrap()),
            "PROBLEM: another cluster answers at the address of a4; run `quorate doctor`\n\
             PROBLEM: n3 has committed entries that the cluster lacks; run `quorate doctor`\n\
             Kept: n1 keeps 5 B in /d/\\u{1b}; inspect it with `quorate diff`\n"
        );
    }
}
