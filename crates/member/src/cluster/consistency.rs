//! Schedules comparisons of the members' stores: at start, at intervals, after compactions, after a store was copied,
//! and on request. The node compares the digests and repairs the outliers ([`quorate::Handle::compare_states`]). If an
//! outlier cannot be repaired, or no majority of independent copies exists, the CORRUPT alarm is raised.

mod alarm;
mod leadership;
mod restart;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorate::rejoin::{Cause, Fault};
use quorate::{Absence, Audit, CompareError, Fatal, Verdict};
use quorate_admin::Missing;
use quorate_admin::repair::Comparison;
use quorate_base::{Backoff, NodeId};
use quorate_kv::Kv;
use tokio::time::Instant;

use super::scrub::millis;
use crate::Cluster;
use crate::error::Error;
use crate::{Lifecycle, Root, now_millis};
use alarm::{UNCLEAR, act_on, raise_for_all, remedy, resolve_undecided, retry_alarm};
pub(crate) use alarm::{clear_alarm, raise};
pub(crate) use restart::confirmed_by_peer;

/// How often the leader looks whether a periodic comparison is due.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// A comparison reads the stores of all members, so the pause between two attempts to confirm one doubles up to this.
const MAX_CONFIRMATION_PAUSE: Duration = Duration::from_secs(600);
/// The longest pause between two comparisons while no majority agrees.
const MAX_UNDECIDED_PAUSE: Duration = Duration::from_secs(60);

/// The work that comparisons have in progress.
#[derive(Debug, Default)]
pub(crate) struct Hashing {
    /// Held during a comparison that a client has requested, since each one scans every member's store.
    requested: Arc<tokio::sync::Mutex<()>>,
    alarm_has_failed: tokio::sync::Notify,
    /// A comparison has confirmed this member's store since its start.
    is_confirmed: AtomicBool,
}

fn has_all_voters(cluster: &Cluster, audit: &Audit) -> bool {
    let membership = cluster.member.membership();
    membership.voters.iter().all(|id| audit.digests.contains_key(id))
}

/// Whether waiting for further voters would not change the verdict.
fn is_decided(cluster: &Cluster, audit: &Audit) -> bool {
    !audit.confirmed.is_empty() || has_all_voters(cluster, audit)
}

fn describe(absence: Absence) -> &'static str {
    match absence {
        Absence::Damaged => "it is being repaired",
        Absence::Elsewhere => "it is busy or far behind",
        _ => "it did not respond",
    }
}

/// Compares the members' stores. Tries again for a while if voters are missing and no majority agrees: links between
/// members may not be up yet.
async fn compare(cluster: &Cluster) -> Result<Audit, Error> {
    // Hashing would read the damage that a scrub has found, which stops a member that cannot be repaired.
    if cluster.repairs().history.read(|saved| saved.damage.is_some()) && !cluster.can_repair_store() {
        return Err(Error::Internal("its store is damaged".to_owned()));
    }
    let until = Instant::now() + cluster.member.cut_off_after();
    let mut difference = None;
    let audit = loop {
        match cluster.node().compare_states().await {
            Ok(audit) if is_decided(cluster, &audit) => break audit,
            Ok(audit) if audit.verdict != Verdict::Consistent => difference = Some(audit),
            // A difference stands, even if the member that differed or the quorum is gone by now.
            last if Instant::now() >= until && difference.is_none() => {
                break last.map_err(|error| match error {
                    CompareError::Unavailable(why) => Error::NotExecuted(why),
                    other => Error::Internal(other.to_string()),
                })?;
            }
            _ => {}
        }
        if let Some(audit) = difference.take_if(|_| Instant::now() >= until) {
            break audit;
        }
        tokio::time::sleep(cluster.member.config.heartbeat).await;
    };
    if audit.confirmed.contains(&cluster.id()) {
        cluster.state.hashing.is_confirmed.store(true, Relaxed);
    }
    for (member, absence) in &audit.missing {
        tracing::info!(
            member = hex(*member),
            "consistency check skipped a member: {}",
            describe(*absence)
        );
    }
    let (index, compared) = (audit.at.index.0, audit.digests.len());
    match audit.verdict {
        Verdict::Consistent if !audit.missing.is_empty() => {
            tracing::warn!(
                index,
                compared,
                "consistency check incomplete: some members were skipped, and the others match"
            );
        }
        Verdict::Consistent => tracing::info!(index, compared, "consistency check passed"),
        _ => {
            let digests = audit.digests.iter();
            let digests: Vec<String> = digests
                .map(|(id, digest)| format!("{}: {digest}", hex(*id)))
                .collect();
            tracing::error!(
                index,
                digests = digests.join(", "),
                "consistency check failed: the members' stores differ"
            );
        }
    }
    Ok(audit)
}

/// Compares this member's store with those of the others before it serves. If it is outvoted, a repair begins, which
/// cancels this. Without a majority, it raises the alarm and tries again.
///
/// # Errors
/// If the store differs from a majority's, and no repair is possible.
pub(crate) async fn check_at_start(cluster: &Arc<Cluster>) -> Result<(), Fatal> {
    let mut backoff = Backoff::new(cluster.member.config.election, MAX_UNDECIDED_PAUSE);
    let (mut has_differed, mut is_raised) = (false, false);
    loop {
        match compare(cluster).await {
            Ok(audit) => match &audit.verdict {
                Verdict::Outliers(outliers) if outliers.contains(&cluster.id()) => {
                    if !cluster.can_repair_store() {
                        return Err(Fatal::Refused(Fault::new(
                            Cause::Diverged,
                            format!(
                                "its keys differ from those of the other members. {}",
                                remedy(cluster, cluster.id())
                            ),
                        )));
                    }
                    has_differed = true;
                }
                Verdict::Undecided => {
                    tracing::error!(
                        "this member does not serve, because the members' stores differ. {UNCLEAR}"
                    );
                    has_differed = true;
                    is_raised = is_raised || has_all_voters(cluster, &audit) && raise_for_all(cluster).await;
                }
                _ if !has_differed || audit.confirmed.contains(&cluster.id()) => return Ok(()),
                // Once a difference was seen, only a majority ends the wait.
                _ => {}
            },
            Err(error) if !has_differed => {
                tracing::warn!(%error, "cannot run the initial consistency check");
                return Ok(());
            }
            Err(_) => {}
        }
        tokio::time::sleep(backoff.advance()).await;
    }
}

/// Compares until a majority has confirmed this member's store, perhaps after a repair.
pub(crate) async fn until_confirmed(cluster: &Arc<Cluster>) {
    confirm_unless(cluster, std::future::pending()).await;
}

/// `settled` ends only the waits. A comparison may settle it, and must still raise the alarm for another member.
async fn confirm_unless(cluster: &Arc<Cluster>, settled: impl Future<Output = ()>) {
    let mut backoff = Backoff::new(cluster.member.config.heartbeat, MAX_CONFIRMATION_PAUSE);
    let (mut settled, mut pause) = (std::pin::pin!(settled), None);
    loop {
        let ready = async move {
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
            let mut lifecycle = cluster.gate.lifecycle.clone();
            lifecycle.wait_for(|now| *now == Lifecycle::Ready).await.is_ok()
        };
        let is_ready = tokio::select! {
            biased;
            () = &mut settled => return,
            is_ready = ready => is_ready,
        };
        let confirms = |audit: Audit| audit.confirmed.contains(&cluster.id());
        if is_ready && check(cluster).await.is_ok_and(confirms) {
            return;
        }
        pause = Some(backoff.advance());
    }
}

/// Has the store confirmed when it came from a snapshot, since it cannot help to outvote a member until then, and when
/// another member accuses it. Never completes.
async fn confirm_when_in_doubt(cluster: &Arc<Cluster>) {
    let mut status = cluster.node().watch_repair();
    loop {
        let is_accused = quorate_env::select! {
            () = cluster.repairs().accused.notified() => true,
            Ok(()) = async { status.wait_for(|now| now.history.is_copy).await.map(drop) } => false,
        };
        // A repair or another member's comparison may settle it.
        let rebuilt = status.borrow().last.clone();
        tokio::time::sleep(cluster.member.config.election).await;
        let is_settled =
            |now: &quorate::RepairStatus| !now.history.is_copy && (!is_accused || now.last != rebuilt);
        let settled = async {
            if status.wait_for(is_settled).await.is_err() {
                std::future::pending().await
            }
        };
        confirm_unless(cluster, settled).await;
    }
}

/// Compares the members' keys after a restart and, while this member leads, at intervals and after compactions.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let checks = cluster.options.consistency;
    let periodic = async {
        while let Some(every) = checks.every {
            tokio::time::sleep(every.min(POLL_INTERVAL)).await;
            // The time is saved, so restarts do not postpone a comparison.
            let compared = cluster.repairs().history.read(|saved| saved.compared);
            if now_millis().abs_diff(compared) >= millis(every) {
                check_as_leader(&cluster).await;
            }
        }
        std::future::pending().await
    };
    let after_restart = async {
        if checks.every.is_some() {
            restart::compare(&cluster).await;
        }
        std::future::pending().await
    };
    let compacted = || async {
        cluster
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
                check_as_leader(&cluster).await;
            }
        }
        std::future::pending().await
    };
    let mut status = cluster.member.status.clone();
    quorate_env::select! {
        () = periodic => {}
        () = after_restart => {}
        () = after_compactions => {}
        () = resolve_undecided(&cluster) => {}
        () = retry_alarm(&cluster) => {}
        () = confirm_when_in_doubt(&cluster) => {}
        () = leadership::avoid_while_damaged(&cluster) => {}
        _ = status.wait_for(|now| now.stopping) => {}
    }
}

async fn check_as_leader(cluster: &Arc<Cluster>) {
    if cluster.leader() == Some(cluster.member.config.id)
        && let Err(error) = check(cluster).await
    {
        tracing::warn!(%error, "cannot run the consistency check");
    }
}

/// Compares the members' stores, and raises the alarm for differences that are not repaired.
async fn check(cluster: &Arc<Cluster>) -> Result<Audit, Error> {
    let audit = compare(cluster).await?;
    let history = &cluster.repairs().history;
    history.update(|saved| saved.compared = now_millis());
    act_on(cluster, &audit).await;
    Ok(audit)
}

impl Cluster {
    /// Compares the members' stores now, including leases, users and roles. Those that a majority of independent copies
    /// outvotes are repaired.
    ///
    /// # Errors
    /// If this member cannot hash its own store, which takes a leader.
    pub async fn compare_keys(self: &Arc<Self>, _root: &Root) -> Result<Comparison, Error> {
        let turn = self.state.hashing.requested.clone().lock_owned().await;
        let revision = self.read_unchecked(false, Kv::revision).await?;
        let cluster = self.clone();
        // The scans continue if the client leaves, so its turn must, too.
        let checked = quorate_env::spawn(async move {
            let _turn = turn;
            check(&cluster).await
        });
        let failed = |error| Error::Internal(format!("etcdserver: the comparison failed: {error}"));
        let audit = checked.await.map_err(failed)??;
        let mut comparison = Comparison {
            revision,
            compared: audit.digests.keys().map(|id| self.member_name(*id)).collect(),
            ..Comparison::default()
        };
        comparison.compared.sort();
        comparison.different = match audit.verdict {
            Verdict::Consistent => Vec::new(),
            Verdict::Outliers(outliers) => outliers.into_iter().map(|id| self.member_name(id)).collect(),
            _ => comparison.compared.clone(),
        };
        let missing = audit.missing.into_iter().map(|(id, absence)| Missing {
            member: self.member_name(id),
            error: describe(absence).to_owned(),
        });
        comparison.missing = missing.collect();
        comparison.missing.sort_by(|a, b| a.member.cmp(&b.member));
        Ok(comparison)
    }
}

/// An id as `member list` shows it.
fn hex(id: NodeId) -> String {
    format!("{:x}", id.0)
}

#[cfg(test)]
mod tests;
