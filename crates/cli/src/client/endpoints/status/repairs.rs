//! The lines of `quorate status` about damage and repairs.

use std::time::Duration;

use quorate_admin::repair::{MemberRepairs, RepairState, RepairsRequest};

use crate::admin::doctor::paragraph;
use crate::admin::time;
use crate::client::Cluster;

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
    lines.map(|line| paragraph("Repair: ", &line)).collect()
}

fn sentence(member: &MemberRepairs) -> Option<String> {
    let (name, detail) = (&member.name, member.detail.as_deref().unwrap_or_default());
    let open = member.repairs.iter().rfind(|repair| repair.finished.is_none());
    let kind = open.map_or("store", |repair| repair.kind.as_str());
    Some(match member.state {
        RepairState::Healthy => {
            let last = member.repairs.last().filter(|_| member.recent > 0)?;
            format!(
                "{name} repaired its {} at {}",
                last.kind.as_str(),
                time(last.finished?)
            )
        }
        RepairState::Damaged => format!("{name} is DAMAGED, and no repair is possible: {detail}"),
        RepairState::Blocked => format!("{name} CANNOT repair its {kind}: {detail}"),
        _ => format!("{name} is repairing its {kind}: {detail}"),
    })
}
