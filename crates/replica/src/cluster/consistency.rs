//! Members compare their keys, as etcd's do: at start, at intervals, after compactions, and on request. All hash
//! their keys at one revision. A member that differs from the majority rebuilds its store. If it cannot, or if there
//! is no majority, the CORRUPT alarm is raised.

mod leadership;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use quorate::{Fatal, Reason};
use quorate_admin::Missing;
use quorate_admin::repair::Comparison;
use quorate_base::{Damage, DamageKind, NodeId};
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command, HashKv, Kv};
use tokio::task::JoinSet;

use super::repair::peers;
use super::scrub::millis;
use crate::error::{Code, Error};
use crate::replica::Replica;
use crate::store::blocking_read;
use crate::store::peer_requests::{self, Refusal, RepairQuery, Request};
use crate::{Root, now_millis};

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

/// How often the leader looks whether a periodic comparison is due.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Another member may take this many times as long for its hash as this one.
const HASH_TIME_FACTOR: u32 = 4;
/// The longest pause between two comparisons while no majority agrees.
const MAX_UNDECIDED_PAUSE: Duration = Duration::from_secs(60);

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

/// The hash of a majority of the voters. Learners do not count: they may all have one leader's snapshot, and one that
/// is down must not keep the voters from deciding.
fn majority_hash(hashes: &BTreeMap<NodeId, u32>, voters: &BTreeSet<NodeId>) -> Option<u32> {
    let votes = || voters.iter().filter_map(|id| hashes.get(id).copied());
    votes().find(|hash| votes().filter(|other| other == hash).count() > voters.len() / 2)
}

/// Compares the known hashes.
fn judge(hashes: &BTreeMap<NodeId, u32>, voters: &BTreeSet<NodeId>) -> Verdict {
    if hashes.values().collect::<BTreeSet<_>>().len() < 2 {
        return Verdict::Consistent;
    }
    let Some(right) = majority_hash(hashes, voters) else {
        return Verdict::Unclear;
    };
    let outliers = hashes.iter().filter(|(_, hash)| **hash != right);
    Verdict::Outliers(outliers.map(|(id, _)| *id).collect())
}

type PendingHash = BoxFuture<'static, Result<HashKv, Error>>;

/// The hashes that are being computed, by revision.
#[derive(Debug, Default)]
pub(crate) struct Hashing {
    running: Mutex<BTreeMap<i64, WeakShared<PendingHash>>>,
    /// Held during a comparison that a client has requested, since each one scans every member's store.
    requested: Arc<tokio::sync::Mutex<()>>,
}

/// The hash of this member's keys at a revision (0: the latest), after everything that was committed before. A
/// repeated request joins the computation that the first one began.
pub(crate) async fn hash(replica: &Replica, revision: i64) -> Result<HashKv, Error> {
    let rebuilds = replica.repairs().rebuilds.load(Relaxed);
    let read = replica.read_unchecked(false, |kv| {
        (kv.read_view(), kv.revision(), kv.compacted_revision())
    });
    let (view, latest, compact_revision) = read.await?;
    if revision > latest {
        // The asking member has this revision after the same entries, so one of the two has diverged. No real hash
        // is 0, and all members that lack the revision agree on it.
        replica.repairs().hashed.store(rebuilds, Relaxed);
        return Ok(HashKv {
            hash: 0,
            compact_revision,
            hash_revision: revision,
        });
    }
    let computation = {
        let hashing = &replica.cluster.hashing;
        let mut all = hashing.running.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, running| running.upgrade().is_some());
        let running = all.get(&revision).filter(|_| revision > 0);
        running.and_then(WeakShared::upgrade).unwrap_or_else(|| {
            replica.repairs().hashed.store(rebuilds, Relaxed);
            let new = blocking_read(move || view.hash_kv(revision)).boxed().shared();
            all.extend(new.downgrade().map(|weak| (revision, weak)));
            new
        })
    };
    computation.await
}

/// Repairs the store, whose last hash differed from a majority's. Returns false if that is not possible.
pub(crate) fn repair_divergence(replica: &Replica) -> bool {
    let damage = Damage::new(DamageKind::Diverged, "its keys differ from those of a majority");
    replica.repair_store(damage, replica.repairs().hashed.load(Relaxed))
}

/// The hashes of the keys that members have at one revision.
struct Hashes {
    revision: i64,
    known: BTreeMap<NodeId, u32>,
    voters: BTreeSet<NodeId>,
    /// Why others are not compared.
    missing: Vec<(NodeId, String)>,
}

impl Hashes {
    /// Whether a majority has the same hash as this member.
    fn confirm(&self, id: NodeId) -> bool {
        majority_hash(&self.known, &self.voters).is_some_and(|right| self.known.get(&id) == Some(&right))
    }

    fn has_all_voters(&self) -> bool {
        self.voters.iter().all(|id| self.known.contains_key(id))
    }

    /// Whether to stop asking: no voter is missing, or a majority has the same hash.
    fn is_decided(&self) -> bool {
        self.has_all_voters() || majority_hash(&self.known, &self.voters).is_some()
    }
}

/// Asks all members for the hash of their keys. Only members that have compacted as far as this one are
/// compared.
async fn ask_all(replica: &Arc<Replica>) -> Result<Hashes, Error> {
    let began = Instant::now();
    // Normally this member hashes first, so that not all are busy at once. But the other keyspaces may be compacted past
    // the revision within seconds.
    let (revision, own) = if replica.member.store_status.keyspaces_are_separate.load(Relaxed) {
        (replica.read_unchecked(false, |kv| kv.revision()).await?, None)
    } else {
        let own = hash(replica, 0).await?;
        (own.hash_revision, Some(own))
    };
    let until = Arc::new(std::sync::OnceLock::new());
    let membership = replica.member.membership();
    let all = || membership.voters.iter().chain(membership.learners.keys());
    let mut asked = JoinSet::new();
    for id in all().copied().filter(|id| *id != replica.member.config.id) {
        let (replica, until) = (replica.clone(), until.clone());
        asked.spawn(async move {
            let request = Request::Hash { revision };
            loop {
                match peer_requests::send::<HashKv>(replica.own_store(), id, &request).await {
                    // The hash of a large store takes longer than a request may.
                    Err(Refusal::Failed(Error::OutcomeUnknown(Reason::Timeout)))
                        if until.get().is_none_or(|until| Instant::now() < *until) => {}
                    response => return (id, response),
                }
            }
        });
    }
    let own = match own {
        Some(own) => own,
        None => hash(replica, revision).await?,
    };
    until.get_or_init(|| Instant::now() + began.elapsed() * HASH_TIME_FACTOR);
    let mut hashes = Hashes {
        revision: own.hash_revision,
        known: BTreeMap::from([(replica.member.config.id, own.hash)]),
        voters: membership.voters.iter().copied().collect(),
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
            Err(Refusal::Failed(Error::Forwarded {
                code: Code::Unknown, ..
            })) => "is busy or being repaired".to_owned(),
            Err(Refusal::Failed(error)) => format!("did not respond: {error}"),
        };
        hashes.missing.push((id, why));
    }
    Ok(hashes)
}

/// Compares the keys of the members. Asks again for a while if members are missing and no majority has the
/// same hash: links between members may not be up yet.
async fn compare(replica: &Arc<Replica>) -> Result<(Verdict, Hashes), Error> {
    let until = Instant::now() + replica.member.cut_off_after();
    let hashes = loop {
        let hashes = ask_all(replica).await;
        if hashes.as_ref().is_ok_and(Hashes::is_decided) || Instant::now() >= until {
            break hashes?;
        }
        tokio::time::sleep(replica.member.config.heartbeat).await;
    };
    for (member, why) in &hashes.missing {
        tracing::info!(
            member = hex(*member),
            "consistency check skipped a member: it {why}"
        );
    }
    let verdict = judge(&hashes.known, &hashes.voters);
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
    Ok((verdict, hashes))
}

/// Compares this member's keys with those of the others before it serves them. If they differ, it never completes,
/// since a repair begins. Without a majority, it raises the alarm and tries again.
///
/// # Errors
/// If the keys differ from a majority's, and no repair is possible.
pub(crate) async fn check_at_start(replica: &Arc<Replica>) -> Result<(), Fatal> {
    let (mut pause, mut has_differed, mut is_raised) = (replica.member.config.election, false, false);
    loop {
        match compare(replica).await {
            Ok((Verdict::Outliers(outliers), _)) if outliers.contains(&replica.member.config.id) => {
                if repair_divergence(replica) {
                    std::future::pending::<()>().await;
                }
                return Err(Fatal::Refused(format!(
                    "its keys differ from those of the other members. {}",
                    remedy(replica, replica.member.config.id)
                )));
            }
            Ok((Verdict::Unclear, hashes)) => {
                tracing::error!("this member does not serve, because the members' keys differ. {UNCLEAR}");
                has_differed = true;
                is_raised = is_raised || hashes.has_all_voters() && raise_for_all(replica).await;
            }
            Ok((_, hashes)) if !has_differed || hashes.confirm(replica.id()) => return Ok(()),
            Err(error) if !has_differed => {
                tracing::warn!(%error, "cannot run the initial consistency check");
                return Ok(());
            }
            // Once a difference was seen, only a majority ends the wait.
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(pause).await;
        pause = MAX_UNDECIDED_PAUSE.min(pause * 2);
    }
}

/// Compares the members' keys at intervals and after compactions, while this member leads.
pub(crate) async fn run(replica: Arc<Replica>) {
    let checks = replica.options.consistency;
    let periodic = async {
        while let Some(every) = checks.every {
            tokio::time::sleep(every.min(POLL_INTERVAL)).await;
            // The time is saved, so restarts do not postpone a comparison.
            let compared = replica.repairs().history.read(|saved| saved.compared);
            if now_millis().abs_diff(compared) >= millis(every) {
                check_as_leader(&replica).await;
            }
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
    let mut status = replica.member.status.clone();
    tokio::select! {
        () = periodic => {}
        () = after_compactions => {}
        () = resolve_undecided(&replica) => {}
        () = leadership::avoid_while_damaged(&replica) => {}
        _ = status.wait_for(|now| now.stopping) => {}
    }
}

async fn check_as_leader(replica: &Arc<Replica>) {
    if replica.leader() == Some(replica.member.config.id)
        && let Err(error) = check(replica).await
    {
        tracing::warn!(%error, "cannot run the consistency check");
    }
}

/// Compares the members' keys, and has those repaired that differ.
async fn check(replica: &Arc<Replica>) -> Result<(Verdict, Hashes), Error> {
    let (verdict, hashes) = compare(replica).await?;
    let history = &replica.repairs().history;
    history.update(|saved| saved.compared = now_millis());
    match &verdict {
        Verdict::Consistent => {}
        Verdict::Outliers(outliers) => {
            for &id in outliers {
                let is_repaired = if id == replica.id() {
                    repair_divergence(replica)
                } else {
                    peers::ask(replica, id, RepairQuery::Diverged).await
                };
                if !is_repaired {
                    let remedy = remedy(replica, id);
                    let remedy = format!("{remedy}. The alarm is cleared when the member is removed");
                    raise(replica, id, &remedy).await;
                }
            }
        }
        Verdict::Unclear => drop(raise_for_all(replica).await),
    }
    Ok((verdict, hashes))
}

impl Replica {
    /// Compares the members' keys now. Those that differ from a majority are repaired.
    ///
    /// # Errors
    /// If this member cannot hash its own keys, which takes a leader.
    pub async fn compare_keys(self: &Arc<Self>, _root: &Root) -> Result<Comparison, Error> {
        let turn = self.cluster.hashing.requested.clone().lock_owned().await;
        let replica = self.clone();
        // The scans continue if the client leaves, so its turn must, too.
        let checked = tokio::spawn(async move {
            let _turn = turn;
            check(&replica).await
        });
        let failed = |error| Error::Internal(format!("etcdserver: the comparison failed: {error}"));
        let (verdict, hashes) = checked.await.map_err(failed)??;
        let mut comparison = Comparison::default();
        comparison.revision = hashes.revision;
        comparison.compared = hashes.known.keys().map(|id| self.member_name(*id)).collect();
        comparison.compared.sort();
        comparison.different = match verdict {
            Verdict::Consistent => Vec::new(),
            Verdict::Outliers(outliers) => outliers.into_iter().map(|id| self.member_name(id)).collect(),
            Verdict::Unclear => comparison.compared.clone(),
        };
        let missing = hashes.missing.into_iter().map(|(id, why)| Missing {
            member: self.member_name(id),
            error: format!("it {why}"),
        });
        comparison.missing = missing.collect();
        comparison.missing.sort_by(|a, b| a.member.cmp(&b.member));
        Ok(comparison)
    }

    /// Whether this member's keys are now those of a majority. It reads all keys on all members.
    pub(crate) async fn matches_majority(self: &Arc<Self>) -> bool {
        ask_all(self).await.is_ok_and(|hashes| hashes.confirm(self.id()))
    }
}

/// As in etcd, an alarm for this member means the whole cluster.
const ALL: NodeId = NodeId(0);

/// Raises the CORRUPT alarm because no majority agrees. Returns whether it is raised.
async fn raise_for_all(replica: &Replica) -> bool {
    let is_raised = raise(replica, ALL, UNCLEAR).await;
    // Even after an error, the alarm may have been committed.
    replica.repairs().history.update(|saved| saved.undecided = true);
    is_raised
}

/// Compares again while an alarm that this member raised for the whole cluster is on: a voter that was down may
/// return and decide. Clears the alarm once all voters agree. Never completes.
async fn resolve_undecided(replica: &Arc<Replica>) {
    let (history, mut pause) = (&replica.repairs().history, replica.member.cut_off_after());
    loop {
        tokio::time::sleep(pause).await;
        if !history.read(|saved| saved.undecided) {
            pause = replica.member.cut_off_after();
            continue;
        }
        pause = MAX_UNDECIDED_PAUSE.min(pause * 2);
        let is_resolved = match has_alarm(replica, ALL).await {
            Ok(true) => {
                let agree =
                    matches!(check(replica).await, Ok((Verdict::Consistent, all)) if all.has_all_voters());
                agree && clear_alarm(replica, ALL).await.is_ok()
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
async fn has_alarm(replica: &Replica, id: NodeId) -> Result<bool, Error> {
    let (member, kind) = (id.0, AlarmKind::Corrupt);
    replica
        .read_unchecked(false, move |kv| kv.alarms().contains(&Alarm { member, kind }))
        .await
}

/// Clears the CORRUPT alarm for a member, if it is on.
pub(crate) async fn clear_alarm(replica: &Replica, id: NodeId) -> Result<(), Error> {
    if has_alarm(replica, id).await? {
        tracing::info!(
            member = hex(id),
            "the damage is repaired: clearing the CORRUPT alarm"
        );
        let alarm = Command::Alarm {
            action: AlarmAction::Deactivate,
            member: id.0,
            kind: Some(AlarmKind::Corrupt),
        };
        replica.gate.propose_own(&alarm).await?;
    }
    Ok(())
}

/// Raises the CORRUPT alarm for a member. Returns whether it is raised.
pub(crate) async fn raise(replica: &Replica, id: NodeId, remedy: &str) -> bool {
    let (member, kind) = (id.0, AlarmKind::Corrupt);
    let raised = replica
        .read_unchecked(true, move |kv| kv.alarms().contains(&Alarm { member, kind }))
        .await;
    if raised != Ok(false) {
        return raised.is_ok();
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
    let proposed = replica.gate.propose_own(&alarm).await;
    proposed
        .inspect_err(|error| tracing::warn!(%error, "cannot raise the CORRUPT alarm yet"))
        .is_ok()
}

fn remedy(replica: &Replica, id: NodeId) -> String {
    let members = replica.member.membership();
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
            super::judge(&hashes.collect(), &(1..=members).map(NodeId).collect())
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
        assert_eq!(
            judge(&[8, 7, 7, 8, 8], 3),
            Verdict::Outliers(vec![NodeId(1), NodeId(4), NodeId(5)]),
            "learners do not outvote voters"
        );
    }

    #[test]
    fn members_are_asked_again_while_those_that_are_missing_could_decide() {
        let decide = |hashes: &[u32], members: usize| {
            let known: BTreeMap<_, _> = (1..).map(NodeId).zip(hashes.iter().copied()).collect();
            let missing = (known.len()..members).map(|id| (NodeId(id as u64), String::new()));
            Hashes {
                revision: 1,
                missing: missing.collect(),
                known,
                voters: (1..=members as u64).map(NodeId).collect(),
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
