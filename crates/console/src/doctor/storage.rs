//! The checks of the stored data: space and alarms, the growth of history, and the continuous backup.

use quorate::Remedy::{ChooseStore, FreeSpace, RestoreBackup, Start};
use quorate_admin::cluster::{BackupState, Cluster, Contact, Member, MemberReport, Store};
use quorate_admin::doctor::Severity::{Critical, Info, Unknown, Warning};

use super::repairs::is_without_store;
use super::{Check, Evidence, Step, counted, duration, grade, on, on_each, size};
use crate::cluster::health::{alarms, leaders_report, name, names, reports};

const QUOTA_WARNING_PERCENT: u64 = 80;
const QUOTA_CRITICAL_PERCENT: u64 = 95;
const DISK_WARNING_BYTES: u64 = 1_000_000_000;
pub(super) const DISK_CRITICAL_BYTES: u64 = 200_000_000;
/// The most old revisions in a store that has never been compacted.
const MAX_UNCOMPACTED: i64 = 100_000;
/// The most old revisions in a store that clients compact. Kubernetes keeps up to ten minutes of them.
const MAX_SINCE_COMPACTION: i64 = 5_000_000;
const BACKUP_WARNING_MS: u64 = 60_000;
const BACKUP_CRITICAL_MS: u64 = 300_000;

const FREE_SPACE: &str = "Find what fills the store with `quorate du`, delete what you can, and run \
                          `quorate compaction REVISION` and `quorate defrag --cluster`.";
const ENABLE_COMPACTION: &str = "Unless a client such as Kubernetes compacts, set \
                                 `--auto-compaction-retention=8h`, or another period, on all members.";

pub(super) fn full_disks(evidence: &Evidence, check: &mut Check) {
    for member in &evidence.cluster.members {
        if evidence.is_disk_full(member.id) {
            let name = &member.name;
            let message = format!("The disk of {name} is full, or was full and {name} has not resumed yet.");
            let fix = "If it is still full, enlarge the file system of `--data-dir`, or free space on it. The member \
                       resumes by itself once it has caught up.";
            check.advise(Critical, message, fix, [on(name, FreeSpace)]);
        }
    }
}

pub(super) fn is_missing_voter(member: &Member) -> bool {
    member.contact == Contact::None && !member.learner
}

/// The size that a member compares with its quota.
fn counted_bytes(evidence: &Evidence, member: &Member, store: &Store) -> u64 {
    let exempt = evidence
        .vitals
        .get(&member.id)
        .and_then(|it| it.quota_exempt_bytes);
    store.size_bytes.saturating_sub(exempt.unwrap_or(0))
}

/// What ends the NOSPACE alarm. Either a store has reached its quota, or no majority is running with disk space.
fn no_space_fix(evidence: &Evidence) -> (String, Vec<Step>) {
    let cluster = &evidence.cluster;
    // A member keeps its alarm until its store is below 98% of the quota.
    let is_at_quota = |member: &Member, store: &Store| {
        store
            .quota_bytes
            .is_some_and(|quota| counted_bytes(evidence, member, store) >= quota / 100 * 98)
    };
    let full = names(cluster, |it| evidence.is_disk_full(it.id));
    let Some(full) = full.filter(|_| !reports(cluster).any(|(member, it)| is_at_quota(member, &it.store)))
    else {
        let fix = format!("{FREE_SPACE} The alarm then clears by itself.");
        return (fix, Vec::new());
    };
    let action = match names(cluster, is_missing_voter) {
        Some(down) => format!("Start {down}, or free disk space on {full}."),
        None => format!("Free disk space on {full}. {FREE_SPACE}"),
    };
    let fix = format!(
        "{action} The alarm clears by itself once a majority of the voters is running and has space."
    );
    let mut remedies = on_each(cluster, is_missing_voter, &[Start]);
    remedies.extend(on_each(cluster, |it| evidence.is_disk_full(it.id), &[FreeSpace]));
    (fix, remedies)
}

pub(super) fn space(evidence: &Evidence, check: &mut Check) {
    let cluster = &evidence.cluster;
    for alarm in alarms(cluster) {
        let (fix, remedies) = match alarm.as_str() {
            "NOSPACE" => no_space_fix(evidence),
            "CORRUPT" => {
                let fix = "Start any voter that is down, and see the findings of `repairs` and `integrity`. If they \
                           name no member or do not help, the stores may differ without a majority: run `quorate \
                           scrub`, and see \"If no majority agrees\" in the manual.";
                let mut remedies = on_each(cluster, is_missing_voter, &[Start]);
                remedies.push((ChooseStore, None));
                (fix.into(), remedies)
            }
            _ => ("See `quorate alarm list`.".into(), Vec::new()),
        };
        let effect = match alarm.as_str() {
            "CORRUPT" => "writes are rejected, and so are reads at a member whose store is disputed",
            _ => "puts are rejected",
        };
        check.advise(
            Critical,
            format!("The {alarm} alarm is active, so {effect}."),
            fix,
            remedies,
        );
    }
    for (member, MemberReport { store, .. }) in reports(cluster) {
        let name = &member.name;
        if let Some(quota) = store.quota_bytes {
            let percent = counted_bytes(evidence, member, store).saturating_mul(100) / quota.max(1);
            if let Some(severity) = grade(
                percent >= QUOTA_WARNING_PERCENT,
                percent >= QUOTA_CRITICAL_PERCENT,
            ) {
                let message = format!(
                    "The store of {name} takes {percent}% of its quota of {}.",
                    size(quota)
                );
                let fix = format!("{FREE_SPACE} Or raise `--quota-backend-bytes`.");
                check.add(severity, message, fix);
            }
        }
        // Defragmentation writes a second copy of the data.
        let needed = DISK_WARNING_BYTES.max(store.used_bytes);
        if let Some(free) = store.disk_free_bytes
            && let Some(severity) = grade(free < needed, free < DISK_CRITICAL_BYTES)
        {
            let (free, used) = (size(free), size(store.used_bytes));
            let enlarge = "Enlarge the file system of `--data-dir`, or free space on it.";
            let (message, fix) = if is_without_store(evidence, member) {
                // It applies no deletions, which would only lengthen its log.
                (format!("The disk of {name} has {free} free."), enlarge.to_owned())
            } else {
                let message = format!("The disk of {name} has {free} free, and its store holds {used}.");
                (message, format!("{enlarge} {FREE_SPACE}"))
            };
            check.advise(severity, message, fix, [on(name, FreeSpace)]);
        }
        if store.stale || store.disk_free_bytes.is_none() {
            let message = format!("{name} could not measure its store or its disk just now.");
            check.add(
                Unknown,
                message,
                "Run the command again. If this persists, see its log.",
            );
        }
    }
    let stores = || reports(cluster).map(|(_, report)| &report.store);
    let largest = size(stores().map(|store| store.size_bytes).max().unwrap_or(0));
    let free = size(
        stores()
            .filter_map(|store| store.disk_free_bytes)
            .min()
            .unwrap_or(0),
    );
    check.pass(format!(
        "Stores take up to {largest}; disks have at least {free} free."
    ));
}

pub(super) fn history(cluster: &Cluster, is_compacted_daily: bool, check: &mut Check) {
    let current = reports(cluster)
        .map(|(_, it)| &it.store)
        .filter(|store| !store.stale);
    let Some(store) = current.max_by_key(|store| store.revision) else {
        return check.add(
            Unknown,
            "No store could be read just now.",
            "Run the command again.",
        );
    };
    let kept = store.revision - store.compacted_revision;
    // A revision that holds a current key is not history. Until the keys are counted, any revision may.
    let old = store.keys.map_or(0, |keys| kept.saturating_sub_unsigned(keys));
    // The leader compacts, so its setting is the one in effect.
    let is_automatic = match leaders_report(cluster) {
        Some(leader) => leader.store.auto_compaction,
        None => store.auto_compaction,
    };
    let kept = counted(kept.unsigned_abs(), "revision");
    if is_automatic {
        check.pass(format!("Automatic compaction is on; the store keeps {kept}."));
    } else if store.compacted_revision == 0 {
        let severity = if old >= MAX_UNCOMPACTED { Warning } else { Info };
        let message =
            format!("Automatic compaction is off, and no client has ever compacted. The store keeps {kept}.");
        check.add(severity, message, ENABLE_COMPACTION);
    } else if old >= MAX_SINCE_COMPACTION {
        let message = format!("Automatic compaction is off, and the store keeps {kept}.");
        check.add(Warning, message, ENABLE_COMPACTION);
    } else if is_compacted_daily {
        check.pass(format!("A client compacts the history; the store keeps {kept}."));
    } else {
        let responder = name(cluster, cluster.responder);
        let message = format!(
            "Automatic compaction is off, and {responder} has seen no client compact in the last day. The store \
             keeps {kept}."
        );
        check.add(Info, message, ENABLE_COMPACTION);
    }
}

/// `abandoned` is a timeline that the cluster's ID had before the cluster started empty.
pub(super) fn empty_start(abandoned: Option<u64>, check: &mut Check) {
    if let Some(timeline) = abandoned {
        let message = format!(
            "This cluster started empty, but its backup has earlier data in timeline {timeline:016x}."
        );
        let fix = "Run `quorate backup status --from LOCATION`: other timelines may have earlier data too. Then \
                   stop all members and run `quorate restore --from LOCATION --backup ID`. To keep the cluster \
                   as it is, move the earlier timelines out of the archive, or delete them with `quorate backup \
                   prune`.";
        check.advise(Critical, message, fix, [(RestoreBackup, None)]);
    }
}

pub(super) fn backup(cluster: &Cluster, check: &mut Check) {
    let configured = || reports(cluster).filter_map(|(member, it)| Some((member, it, it.backup.as_ref()?)));
    if configured().next().is_none() {
        let scope = if check.unchecked.is_some() {
            " on any member that reported"
        } else {
            ""
        };
        let fix = "For point-in-time recovery, set `--backup-to` on all members. Otherwise run \
                   `quorate snapshot save` regularly.";
        return check.add(Info, format!("No continuous backup is configured{scope}."), fix);
    }
    let writers = configured().filter(|(_, _, backup)| backup.writing);
    if let Some((member, report, backup)) = writers.max_by_key(|(_, report, _)| report.raft.term) {
        for (other, _, backup) in configured().filter(|(_, _, backup)| !backup.writing) {
            if let Some(error) = &backup.error {
                let message = format!("{} could not use the backup: {error}", other.name);
                let fix = "Give all members the same `--backup-to`, and check that it is mounted on each.";
                check.add(Warning, message, fix);
            }
        }
        return written_backup(&member.name, report.time, backup, check);
    }
    let leader = cluster.leader.filter(|_| cluster.has_quorum);
    let Some(leader) = leader.map(|leader| name(cluster, leader)) else {
        let message = "No member that reported writes the backup, because none of them leads.";
        return check.add(Warning, message, "Restore the quorum first.");
    };
    match leaders_report(cluster).map(|report| &report.backup) {
        Some(None) => {
            let message = format!("No member writes the backup: the leader, {leader}, has no `--backup-to`.");
            check.add(Critical, message, "Set the same `--backup-to` on all members.");
        }
        Some(Some(BackupState {
            error: Some(error), ..
        })) => {
            let message = format!("{leader} cannot start the backup: {error}");
            check.add(Critical, message, "See its log, and restart it.");
        }
        Some(Some(_)) => {
            let message = format!("The leader, {leader}, has not begun to write the backup.");
            check.add(Unknown, message, "Run the command again.");
        }
        None => {
            let message = format!("The leader, {leader}, sent no report, so the backup's age is unknown.");
            check.add(Unknown, message, "Use `quorate backup status --from LOCATION`.");
        }
    }
}

/// `now` is the writer's own clock.
fn written_backup(writer: &str, now: u64, backup: &BackupState, check: &mut Check) {
    let age = now.saturating_sub(backup.complete_until.or(backup.writing_since).unwrap_or(now));
    let state = match backup.complete_until {
        Some(_) => format!("The latest restorable state is {} old.", duration(age)),
        None => format!(
            "{writer} has completed no backup since it began to lead {} ago.",
            duration(age)
        ),
    };
    let fix = "Check that the location in `--backup-to` is reachable, writable and not full. The writer's log \
               has the details, and `quorate backup status` shows what can be restored.";
    let severity = grade(
        age > BACKUP_WARNING_MS || backup.error.is_some(),
        age > BACKUP_CRITICAL_MS,
    );
    match (severity, &backup.error) {
        (Some(severity), Some(error)) => {
            check.add(
                severity,
                format!("{state} An attempt on {writer} failed: {error}"),
                fix,
            );
        }
        (Some(severity), None) => check.add(severity, &state, fix),
        (None, _) if backup.complete_until.is_none() => check.add(Unknown, &state, "Run the command again."),
        (None, _) => {}
    }
    if backup.gaps > 0 {
        let message = format!(
            "The backup has {}: some revisions cannot be restored.",
            counted(backup.gaps, "gap")
        );
        let fix = "List them with `quorate backup status --from LOCATION`. Later revisions can be restored.";
        check.add(Warning, message, fix);
    }
    // Only the writer matters.
    check.unchecked = None;
    check.pass(state);
}
