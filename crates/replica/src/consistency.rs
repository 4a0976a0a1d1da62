//! Members compare their keys, as etcd's do: at start, at intervals, after compactions. All hash their keys
//! at one revision. A member that differs from the majority has damaged data: it does not start, or the
//! leader raises the CORRUPT alarm for it.

mod leadership;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::Fatal;
use quorate_base::NodeId;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command, HashKv, Kv};
use tokio::task::JoinSet;

use crate::error::Error;
use crate::leases::Refusal;
use crate::peer_requests::{self, Request};
use crate::replica::{Replica, blocking_read};

/// When members compare their keys. Each comparison reads all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsistencyChecks {
    /// A member compares before it serves data.
    pub at_start: bool,
    /// The leader compares this often.
    pub every: Option<Duration>,
    /// The leader looks this often whether there was a compaction, and compares after it.
    pub after_compactions: Option<Duration>,
}

/// What to do when it is not known which member is right.
const UNCLEAR: &str =
    "No majority agrees on a hash: start the remaining members, or compare the keys with a backup";

/// The result of a comparison.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Consistent,
    /// These members differ from a majority.
    Outliers(Vec<NodeId>),
    /// There are differences, and no majority agrees.
    Unclear,
}

/// Compares the known hashes. `members` is the size of the cluster, members without a known hash included.
fn judge(hashes: &BTreeMap<NodeId, u32>, members: usize) -> Verdict {
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    for hash in hashes.values() {
        *counts.entry(*hash).or_default() += 1;
    }
    if counts.len() < 2 {
        return Verdict::Consistent;
    }
    let Some((right, _)) = counts.into_iter().find(|(_, count)| *count > members / 2) else {
        return Verdict::Unclear;
    };
    let outliers = hashes.iter().filter(|(_, hash)| **hash != right);
    Verdict::Outliers(outliers.map(|(id, _)| *id).collect())
}

/// The hash of this member's keys at a revision (0: the latest), after everything that was committed before.
pub(crate) async fn hash(replica: &Replica, revision: i64) -> Result<HashKv, Error> {
    let view = replica.read_unchecked(false, Kv::read_view).await?;
    blocking_read(move || view.hash_kv(revision)).await
}

/// The hashes of the keys that members have at one revision.
struct Hashes {
    revision: i64,
    known: BTreeMap<NodeId, u32>,
    members: usize,
    /// Why others are not compared.
    missing: Vec<(NodeId, String)>,
}

impl Hashes {
    /// Whether to stop asking: no member is missing, or a majority has the same hash.
    fn is_decided(&self) -> bool {
        let equal = |hash: &u32| self.known.values().filter(|other| *other == hash).count();
        self.missing.is_empty() || self.known.values().any(|hash| equal(hash) > self.members / 2)
    }
}

/// Asks all members for the hash of their keys. Only members that have compacted as far as this one are
/// compared.
async fn ask_all(replica: &Arc<Replica>) -> Result<Hashes, Error> {
    let own = hash(replica, 0).await?;
    let membership = replica.membership();
    let all = || membership.voters.iter().chain(membership.learners.keys());
    let mut asked = JoinSet::new();
    for id in all().copied().filter(|id| *id != replica.config.id) {
        let (replica, revision) = (replica.clone(), own.hash_revision);
        asked.spawn(async move {
            let request = Request::Hash { revision };
            let response: Result<HashKv, Refusal> = peer_requests::send(&replica, id, &request).await;
            (id, response)
        });
    }
    let mut hashes = Hashes {
        revision: own.hash_revision,
        known: BTreeMap::from([(replica.config.id, own.hash)]),
        members: all().count(),
        missing: Vec::new(),
    };
    while let Some(Ok((id, response))) = asked.join_next().await {
        let why = match response {
            Ok(other) if other.compact_revision == own.compact_revision => {
                hashes.known.insert(id, other.hash);
                continue;
            }
            Ok(_) => "is at a different compaction revision".to_owned(),
            Err(Refusal::NotLeader | Refusal::NotTaken) => {
                "cannot serve the request at the moment".to_owned()
            }
            Err(Refusal::Failed(error)) => format!("did not respond: {error}"),
        };
        hashes.missing.push((id, why));
    }
    Ok(hashes)
}

/// Compares the keys of the members. Asks again for a while if members are missing and no majority has the
/// same hash: links between members may not be up yet.
async fn compare(replica: &Arc<Replica>) -> Result<Verdict, Error> {
    let until = Instant::now() + replica.cut_off_after();
    let hashes = loop {
        let hashes = ask_all(replica).await;
        if hashes.as_ref().is_ok_and(Hashes::is_decided) || Instant::now() >= until {
            break hashes?;
        }
        tokio::time::sleep(replica.config.heartbeat).await;
    };
    for (member, why) in &hashes.missing {
        tracing::info!(
            member = hex(*member),
            "consistency check skipped a member: it {why}"
        );
    }
    let verdict = judge(&hashes.known, hashes.members);
    let (revision, compared) = (hashes.revision, hashes.known.len());
    match verdict {
        Verdict::Consistent if !hashes.missing.is_empty() => {
            tracing::warn!(
                revision,
                compared,
                "consistency check incomplete: some members were skipped, and the others match"
            );
        }
        Verdict::Consistent => tracing::info!(revision, compared, "consistency check passed"),
        _ => {
            let hashes = hashes.known.iter();
            let hashes: Vec<String> = hashes.map(|(id, hash)| format!("{}: {hash}", hex(*id))).collect();
            tracing::error!(
                revision,
                hashes = hashes.join(", "),
                "consistency check failed: the members' keys differ"
            );
        }
    }
    Ok(verdict)
}

/// Compares this member's keys with those of the others before it serves them.
///
/// # Errors
/// If they differ, and it is not clear that another member is to blame.
pub(crate) async fn check_at_start(replica: &Arc<Replica>) -> Result<(), Fatal> {
    let why = match compare(replica).await {
        Ok(Verdict::Outliers(outliers)) if outliers.contains(&replica.config.id) => {
            format!(
                "its keys differ from those of the other members. {}",
                remedy(replica, replica.config.id)
            )
        }
        Ok(Verdict::Unclear) => format!("the members' keys differ. {UNCLEAR}"),
        Ok(Verdict::Consistent | Verdict::Outliers(_)) => return Ok(()),
        Err(error) => {
            tracing::warn!(%error, "cannot run the initial consistency check");
            return Ok(());
        }
    };
    Err(Fatal::Refused(why))
}

/// Compares the members' keys at intervals and after compactions, while this member leads.
pub(crate) async fn run(replica: Arc<Replica>) {
    let checks = replica.options.consistency;
    let periodic = async {
        while let Some(every) = checks.every {
            tokio::time::sleep(every).await;
            check_as_leader(&replica).await;
        }
        std::future::pending().await
    };
    let compacted = || async {
        replica
            .read_unchecked(true, Kv::compacted_revision)
            .await
            .unwrap_or(-1)
    };
    let after_compactions = async {
        let mut checked = compacted().await;
        while let Some(every) = checks.after_compactions {
            tokio::time::sleep(every).await;
            let now = compacted().await;
            if now > checked {
                checked = now;
                check_as_leader(&replica).await;
            }
        }
        std::future::pending().await
    };
    let mut status = replica.status.clone();
    tokio::select! {
        () = periodic => {}
        () = after_compactions => {}
        () = leadership::avoid_while_damaged(&replica) => {}
        _ = status.wait_for(|now| now.stopping) => {}
    }
}

async fn check_as_leader(replica: &Arc<Replica>) {
    if replica.leader() != Some(replica.config.id) {
        return;
    }
    match compare(replica).await {
        Ok(Verdict::Consistent) => {}
        Ok(Verdict::Outliers(outliers)) => {
            for id in outliers {
                let remedy = format!(
                    "{}. The alarm is cleared when the member is removed",
                    remedy(replica, id)
                );
                raise(replica, id, &remedy).await;
            }
        }
        // As in etcd, member 0 means the whole cluster.
        Ok(Verdict::Unclear) => raise(replica, NodeId(0), UNCLEAR).await,
        Err(error) => tracing::warn!(%error, "cannot run the consistency check"),
    }
}

async fn raise(replica: &Replica, id: NodeId, remedy: &str) {
    let (member, kind) = (id.0, AlarmKind::Corrupt);
    let raised = replica
        .read_unchecked(true, move |kv| kv.alarms().contains(&Alarm { member, kind }))
        .await;
    if raised.unwrap_or(false) {
        return;
    }
    tracing::error!(
        member = hex(id),
        "raising the CORRUPT alarm: writes are refused until `quorate alarm disarm` clears it. {remedy}"
    );
    let alarm = Command::Alarm {
        action: AlarmAction::Activate,
        member,
        kind: Some(kind),
    };
    if let Err(error) = replica.propose_own(&alarm).await {
        tracing::warn!(%error, "cannot raise the CORRUPT alarm yet");
    }
}

fn remedy(replica: &Replica, id: NodeId) -> String {
    let members = replica.membership();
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

/// An id as `member list` shows it.
fn hex(id: NodeId) -> String {
    format!("{:x}", id.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_is_right() {
        let judge = |hashes: &[u32], members| {
            let hashes = (1..).map(NodeId).zip(hashes.iter().copied());
            super::judge(&hashes.collect(), members)
        };
        assert_eq!(judge(&[7], 3), Verdict::Consistent);
        assert_eq!(judge(&[7, 7, 7], 3), Verdict::Consistent);
        assert_eq!(judge(&[7, 8, 7], 3), Verdict::Outliers(vec![NodeId(2)]));
        assert_eq!(
            judge(&[7, 8, 9, 7, 7], 5),
            Verdict::Outliers(vec![NodeId(2), NodeId(3)])
        );
        assert_eq!(judge(&[7, 8], 2), Verdict::Unclear);
        assert_eq!(judge(&[7, 8], 3), Verdict::Unclear, "one does not answer");
        assert_eq!(judge(&[7, 8, 9], 3), Verdict::Unclear);
    }

    #[test]
    fn members_are_asked_again_while_those_that_are_missing_could_decide() {
        let decide = |hashes: &[u32], members| {
            let known: BTreeMap<_, _> = (1..).map(NodeId).zip(hashes.iter().copied()).collect();
            let missing = (known.len()..members).map(|id| (NodeId(id as u64), String::new()));
            Hashes {
                revision: 1,
                missing: missing.collect(),
                known,
                members,
            }
            .is_decided()
        };
        assert!(!decide(&[7], 3), "nobody else has answered");
        assert!(!decide(&[7, 8], 3), "the third tells who is right");
        assert!(decide(&[7, 7], 3));
        assert!(decide(&[7, 8, 9], 3));
        assert!(decide(&[7], 1));
    }
}
