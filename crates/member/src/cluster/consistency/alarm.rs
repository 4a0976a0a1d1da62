//! The CORRUPT alarm for stores that differ: it is raised even if the first attempt fails, and cleared once all agree.

use std::sync::Arc;

use quorate::{Audit, Verdict};
use quorate_base::{Backoff, NodeId};
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command};

use super::{MAX_CONFIRMATION_PAUSE, MAX_UNDECIDED_PAUSE, check, has_all_voters, hex};
use crate::Cluster;
use crate::cluster::repair::peers;
use crate::error::Error;
use crate::store::peer_requests::RepairQuery;

/// What to do when it is not known which member is right.
pub(super) const UNCLEAR: &str = "No majority of independent copies agrees: start the remaining members, or compare the keys with a \
                       backup and follow \"If no majority agrees\" in the manual";

/// As in etcd, an alarm for this member means the whole cluster.
pub(super) const ALL: NodeId = NodeId(0);

/// Raises the CORRUPT alarm because no majority agrees. Returns whether it is raised.
pub(super) async fn raise_for_all(cluster: &Cluster) -> bool {
    let remember = || cluster.repairs().history.update(|saved| saved.undecided = true);
    // The alarm may be committed even if this member stops meanwhile, or gets an error.
    remember();
    let is_raised = raise(cluster, ALL, UNCLEAR).await;
    // `resolve_undecided` may have looked before the commit.
    remember();
    is_raised
}

/// Acts on the verdict of a comparison. An alarm that fails is left to [`retry_alarm`].
pub(super) async fn act_on(cluster: &Cluster, audit: &Audit) {
    let members = cluster.member.membership();
    let is_settled = |id: NodeId| match id {
        ALL => audit.verdict != Verdict::Undecided && has_all_voters(cluster, audit),
        _ => audit.confirmed.contains(&id) || !members.members.contains_key(&id),
    };
    let history = &cluster.repairs().history;
    history.update(|saved| saved.due_alarms.retain(|id| !is_settled(NodeId(*id))));
    match &audit.verdict {
        Verdict::Consistent => {}
        Verdict::Outliers(outliers) => {
            for &id in outliers {
                report(cluster, id).await;
            }
        }
        _ => report(cluster, ALL).await,
    }
}

/// Has an outlier repaired, or else raises the alarm for it or for [`ALL`].
async fn report(cluster: &Cluster, id: NodeId) {
    let history = &cluster.repairs().history;
    // This comes first, since the member may stop while it waits for a quorum.
    history.update(|saved| saved.due_alarms.insert(id.0));
    let is_reported = if id == ALL {
        raise_for_all(cluster).await
    } else {
        let is_repaired = if id == cluster.id() {
            cluster.can_repair_store()
        } else {
            peers::ask(cluster, id, RepairQuery::Diverged).await
        };
        let remedy = remedy(cluster, id);
        let remedy = format!("{remedy}. The alarm is cleared when the member is removed");
        is_repaired || raise(cluster, id, &remedy).await
    };
    if is_reported {
        history.update(|saved| saved.due_alarms.remove(&id.0));
    } else {
        cluster.state.hashing.alarm_has_failed.notify_one();
    }
}

/// After an alarm has failed, compares again until it is raised or needless. Otherwise the stores would differ
/// unreported until the next scheduled comparison. Never completes.
pub(super) async fn retry_alarm(cluster: &Arc<Cluster>) {
    let due = || cluster.repairs().history.read(|saved| saved.due_alarms.clone());
    let mut status = cluster.member.status.clone();
    loop {
        let mut backoff = Backoff::new(cluster.member.config.heartbeat, MAX_CONFIRMATION_PAUSE);
        while !due().is_empty() && status.wait_for(|now| now.leader.is_some()).await.is_ok() {
            let audit = check(cluster).await;
            if due().contains(&ALL.0) && audit.is_ok_and(|audit| leaves_dispute_open(cluster, &audit)) {
                report(cluster, ALL).await;
            }
            tokio::time::sleep(backoff.advance()).await;
        }
        cluster.state.hashing.alarm_has_failed.notified().await;
    }
}

/// Whether a majority agrees only as copies of one store. The member that has differed is missing, and may be right.
pub(super) fn leaves_dispute_open(cluster: &Cluster, audit: &Audit) -> bool {
    let voters = &cluster.member.membership().voters;
    let compared = voters.iter().filter(|id| audit.digests.contains_key(id)).count();
    audit.verdict == Verdict::Consistent
        && audit.confirmed.is_empty()
        && 2 * compared > voters.len()
        && cluster.node().repair_status().history.is_disputed
}

/// Compares again while an alarm that this member raised for the whole cluster is on: a voter that was down may
/// return and decide. Clears the alarm once all voters agree. Never completes.
pub(super) async fn resolve_undecided(cluster: &Arc<Cluster>) {
    let history = &cluster.repairs().history;
    let mut backoff = Backoff::new(cluster.member.cut_off_after(), MAX_UNDECIDED_PAUSE);
    loop {
        tokio::time::sleep(backoff.advance()).await;
        if !history.read(|saved| saved.undecided) {
            backoff.reset();
            continue;
        }
        let is_resolved = match has_alarm(cluster, ALL).await {
            Ok(true) => {
                let is_unanimous =
                    |audit: Audit| audit.verdict == Verdict::Consistent && has_all_voters(cluster, &audit);
                let agree = check(cluster).await.is_ok_and(is_unanimous);
                agree && clear_alarm(cluster, ALL).await.is_ok()
            }
            Ok(false) => true,
            Err(_) => false,
        };
        if is_resolved {
            history.update(|saved| saved.undecided = false);
        }
    }
}

/// Whether the CORRUPT alarm is on for a member, by a linearizable read.
async fn has_alarm(cluster: &Cluster, id: NodeId) -> Result<bool, Error> {
    let (member, kind) = (id.0, AlarmKind::Corrupt);
    cluster
        .read_unchecked(false, move |kv| kv.alarms().contains(&Alarm { member, kind }))
        .await
}

/// Clears the CORRUPT alarm for a member, if it is on.
pub(crate) async fn clear_alarm(cluster: &Cluster, id: NodeId) -> Result<(), Error> {
    if has_alarm(cluster, id).await? {
        tracing::info!(
            member = hex(id),
            "the damage is repaired: clearing the CORRUPT alarm"
        );
        let alarm = Command::Alarm {
            action: AlarmAction::Deactivate,
            member: id.0,
            kind: Some(AlarmKind::Corrupt),
        };
        cluster.gate.propose_own(&alarm).await?;
    }
    Ok(())
}

/// Raises the CORRUPT alarm for a member. Returns whether it is raised.
pub(crate) async fn raise(cluster: &Cluster, id: NodeId, remedy: &str) -> bool {
    let (member, kind) = (id.0, AlarmKind::Corrupt);
    let raised = cluster
        .read_unchecked(true, move |kv| kv.alarms().contains(&Alarm { member, kind }))
        .await;
    if raised != Ok(false) {
        return raised.is_ok();
    }
    tracing::error!(
        member = hex(id),
        "raising the CORRUPT alarm: writes, and reads from disputed stores, are refused until `quorate alarm disarm` \
         clears it. {remedy}"
    );
    let alarm = Command::Alarm {
        action: AlarmAction::Activate,
        member,
        kind: Some(kind),
    };
    let proposed = cluster.gate.propose_own(&alarm).await;
    proposed
        .inspect_err(|error| tracing::warn!(%error, "cannot raise the CORRUPT alarm yet"))
        .is_ok()
}

pub(super) fn remedy(cluster: &Cluster, id: NodeId) -> String {
    let members = cluster.member.membership();
    let name = members.members.get(&id).map(|member| member.name.clone());
    // The id stands in for a name that a shell or the option parser would not read as one plain word.
    let is_plain = |name: &String| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    let name = name.filter(is_plain).unwrap_or_else(|| hex(id));
    format!(
        "Stop it and replace it with `quorate member replace {name} --name NEW --peer-urls URL`, or remove \
         it and add it again with an empty data directory"
    )
}
