//! Which voters could carry on if another failed now. The reports alone do not show that: a follower that is stuck one
//! entry behind looks like a busy one, and a connection looks open for a while after its link was cut. So each member
//! is asked to try both.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::Id;
use quorate_admin::cluster::{Cluster, Member};
use quorate_admin::repair::RepairState;
use quorate_base::NodeId;
use quorate_member::{Lifecycle, Root, Unanswered};
use serde::{Deserialize, Serialize};

use super::Evidence;
use super::consensus::STUCK_MS;
use super::storage::DISK_CRITICAL_BYTES;
use crate::cluster::health::{is_with_leader, voter_sets};
use crate::peers::Question;
use crate::{Console, Error};

/// How long a member may take to apply what the leader has committed.
const CATCH_UP: Duration = Duration::from_millis(1500);

/// Asks a member to catch up with the leader, and to contact these members.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ProbeQuestion {
    peers: Vec<Id>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// It has completed a linearizable read, and serves clients.
    pub is_current: bool,
    pub unreachable: Vec<Id>,
}

impl Question for ProbeQuestion {
    const NAME: &'static str = "probe";
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Probe;

    async fn answer(self, console: &Console, root: &Root) -> Result<Probe, Error> {
        let ping = |id: Id| async move {
            match console.ask(root, NodeId(id.0), PingQuestion {}).await {
                Ok(()) | Err(Error::Unanswered(Unanswered::Unsupported)) => None,
                Err(_) => Some(id),
            }
        };
        let (synced, unreachable) = tokio::join!(
            tokio::time::timeout(CATCH_UP, console.handles.sync()),
            join_all(self.peers.into_iter().map(ping)),
        );
        Ok(Probe {
            is_current: matches!(synced, Ok(Ok(()))) && console.handles.lifecycle() == Lifecycle::Ready,
            unreachable: unreachable.into_iter().flatten().collect(),
        })
    }
}

/// Asks a member only to respond.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PingQuestion {}

impl Question for PingQuestion {
    const NAME: &'static str = "ping";
    type Answer = ();

    async fn answer(self, _: &Console, _: &Root) -> Result<(), Error> {
        Ok(())
    }
}

/// The running voters that the leader is connected to.
fn voters(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    let ids = voter_sets(cluster).concat();
    let members = cluster.members.iter();
    members.filter(move |it| ids.contains(&it.id) && is_with_leader(cluster, it.id))
}

/// Probes the voters. One that does not answer counts as not current.
pub(super) async fn probe(console: &Console, root: &Root, cluster: &Cluster) -> BTreeMap<Id, Probe> {
    if !cluster.has_quorum {
        return BTreeMap::new();
    }
    let peers = Vec::from_iter(voters(cluster).map(|it| it.id));
    let question = &ProbeQuestion { peers: peers.clone() };
    let ask = |id: Id| async move {
        let answer = console.ask(root, NodeId(id.0), question.clone()).await;
        (id, answer.unwrap_or_default())
    };
    join_all(peers.into_iter().map(ask)).await.into_iter().collect()
}

/// The voters that do not count although they run and take entries, each with a sentence that says why. All that
/// remain reach each other, so any majority of them can elect a leader.
pub(super) fn unreliable(evidence: &Evidence) -> BTreeMap<Id, String> {
    let reaches = |from: &Member, to: &Member| {
        let (report, probe) = (from.report.as_ref(), evidence.probes.get(&from.id));
        report.is_none_or(|it| it.raft.connected.contains(&to.id))
            && probe.is_none_or(|it| !it.unreachable.contains(&to.id))
    };
    let is_cut = |a: &Member, b: &Member| a.id != b.id && !(reaches(a, b) && reaches(b, a));
    let cluster = &evidence.cluster;
    let mut candidates = Vec::from_iter(voters(cluster).filter(|it| !evidence.is_disk_full(it.id)));
    // One badly connected voter must not disqualify the others.
    candidates.sort_by_key(|it| voters(cluster).filter(|other| is_cut(it, other)).count());
    let (mut reliable, mut unreliable) = (Vec::<&Member>::new(), BTreeMap::new());
    for voter in candidates {
        if let Some(defect) = defect(evidence, voter) {
            unreliable.insert(voter.id, format!("{} {defect}.", voter.name));
        } else if let Some(other) = reliable.iter().find(|other| is_cut(voter, other)) {
            unreliable.insert(
                voter.id,
                format!("{} is cut off from {}.", voter.name, other.name),
            );
        } else {
            reliable.push(voter);
        }
    }
    unreliable
}

/// Why a witness that has a vote might not give it to whichever half survives, as a sentence.
pub(super) fn doubt_about_witness(evidence: &Evidence) -> Option<String> {
    let (cluster, views) = (&evidence.cluster, &evidence.witness.members);
    if !evidence.witness.has_vote {
        return None;
    }
    if let Some(leader) = views.iter().find(|it| !it.copies.is_empty()) {
        return Some(format!(
            "The witness still relies on {}.",
            leader.copies.join(" and ")
        ));
    }
    if voter_sets(cluster).iter().any(|it| !it.len().is_multiple_of(2)) {
        return Some("The witness has no vote among the former voters.".to_owned());
    }
    let silent = voters(cluster).find(|voter| views.iter().all(|it| it.id != voter.id))?;
    Some(format!("{} has not checked the witness.", silent.name))
}

fn defect(evidence: &Evidence, voter: &Member) -> Option<&'static str> {
    let Some(report) = &voter.report else {
        return Some("has sent no report");
    };
    let (vitals, probe) = (evidence.vitals.get(&voter.id), evidence.probes.get(&voter.id));
    let is_damaged = vitals.is_some_and(|it| {
        let is_in_repair = it
            .repairs
            .as_ref()
            .is_some_and(|it| it.state != RepairState::Healthy);
        is_in_repair || it.corrupt_block == Some(true) || it.suspect == Some(true)
    });
    let is_behind = probe.is_some_and(|it| !it.is_current)
        || vitals.is_some_and(|it| it.is_joining)
        || report.raft.restoring
        || report.apply_stalled_ms >= STUCK_MS;
    if is_damaged {
        Some("is damaged or under repair")
    } else if vitals.is_some_and(|it| it.disputed == Some(true)) {
        Some("has a disputed store, until `quorate scrub` confirms it")
    } else if is_behind {
        Some("has not caught up with the leader")
    } else if probe.is_some() && vitals.is_none() {
        Some("has not reported its health")
    } else {
        let free = report.store.disk_free_bytes?;
        (free < DISK_CRITICAL_BYTES).then_some("has almost no disk space")
    }
}
