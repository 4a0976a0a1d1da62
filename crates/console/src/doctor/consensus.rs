//! The checks of Raft itself: the quorum's margin, the connections between members, and their progress.

use quorate::Remedy::{AddAgain, CheckAddresses, RecoverOffline, Start};
use quorate_admin::cluster::{Cluster, Contact, Member, Replication};
use quorate_admin::doctor::Severity::{Critical, Info, Unknown, Warning};

use super::{Check, Evidence, counted, duration, failover, on_each, repairs};
use crate::cluster::health::{
    alarms, leaders_report, margin, margin_without, name, names, reports, voter_sets,
};

/// A member lags if it is more than this many entries behind the leader.
const MAX_LAG: u64 = 10_000;
/// A state machine is stuck if it has applied nothing for this long.
pub(super) const STUCK_MS: u64 = 10_000;

const START_OR_REPLACE: &str = "Start each member that is down; its log says why it stopped. If its \
                                data is lost, start it with `--auto-rejoin`. If its host is lost, use \
                                `quorate member replace`. If it is running, check its peer URL and the network.";
const CHECK_NETWORK: &str = "Check the peer URLs in `quorate member list`, the firewall, and both \
                             members' logs for TLS errors.";

/// How many more voters can fail before puts stop.
#[derive(Default)]
pub(super) struct Tolerance {
    /// If every running voter with disk space does its part. It is negative if there are too few.
    at_best: isize,
    /// What the evidence supports. Only this is promised.
    pub failures: usize,
    /// The reasons for a difference, as sentences.
    doubts: Vec<String>,
}

pub(super) fn tolerance(evidence: &Evidence) -> Tolerance {
    let cluster = &evidence.cluster;
    if !cluster.has_quorum {
        return Tolerance::default();
    }
    let at_best =
        margin_without(cluster, |id| evidence.is_disk_full(id)) + isize::from(evidence.witness.has_vote);
    let (margin, doubts) = if at_best <= 0 {
        (at_best, Vec::new())
    } else if !alarms(cluster).is_empty() {
        (0, vec!["An alarm already stops puts.".to_owned()])
    } else {
        let unreliable = failover::unreliable(evidence);
        let margin = margin_without(cluster, |id| {
            evidence.is_disk_full(id) || unreliable.contains_key(&id)
        });
        let doubt = failover::doubt_about_witness(evidence);
        let witness = isize::from(evidence.witness.has_vote && doubt.is_none());
        (margin + witness, unreliable.into_values().chain(doubt).collect())
    };
    Tolerance {
        at_best,
        failures: margin.max(0).cast_unsigned(),
        doubts,
    }
}

pub(super) fn quorum(evidence: &Evidence, check: &mut Check) {
    let cluster = &evidence.cluster;
    let (margin, sets) = (margin(cluster), voter_sets(cluster));
    let is_down = |member: &Member| member.contact == Contact::None;
    if !cluster.has_quorum {
        let mut remedies = Vec::new();
        let fix = if margin < 0 {
            remedies = on_each(cluster, is_down, &[Start]);
            remedies.extend([(CheckAddresses, None), (RecoverOffline, None)]);
            "Start the members that are down, or repair the network between them. If a majority is lost \
             permanently, restart a survivor with the `--recover-from` flag that the waiting members log, \
             or run `quorate recover` on it."
        } else {
            "An election normally ends within seconds. If this one does not, see `quorate events` and the \
             members' logs."
        };
        let first = if margin < 0 && !evidence.witness.findings.is_empty() {
            "Follow the findings of `witness` first: with a usable witness, half of the voters may be enough. "
        } else {
            ""
        };
        return check.advise(Critical, &cluster.summary, format!("{first}{fix}"), remedies);
    }
    let votes = |member: &Member| sets.iter().any(|voters| voters.contains(&member.id));
    let voters = sets[0].len();
    let full = names(cluster, |it| evidence.is_disk_full(it.id) && votes(it));
    let Tolerance {
        at_best: margin,
        failures,
        doubts,
    } = tolerance(evidence);
    let tolerated = match margin {
        ..0 => "Puts need a majority of the voters with disk space".to_owned(),
        0 if full.is_some() => "One more failure stops puts".to_owned(),
        0 => "One more failure stops the cluster".to_owned(),
        _ if failures == 0 => "One more failure may stop the cluster".to_owned(),
        _ => format!(
            "The cluster tolerates {}",
            counted(failures as u64, "more failure")
        ),
    };
    let severity = if margin <= 0 { Critical } else { Warning };
    let full = full.map(|full| format!("A full disk has put {full} out of service. "));
    if let Some(down) = names(cluster, |it| is_down(it) && votes(it)) {
        let message = format!(
            "No response from {down}. {}{tolerated}.",
            full.unwrap_or_default()
        );
        let remedies = on_each(cluster, |it| is_down(it) && votes(it), &[Start, CheckAddresses]);
        check.advise(severity, message, START_OR_REPLACE, remedies);
    } else if let Some(full) = full {
        let fix = "See the findings of `space`, and restart no other member meanwhile.";
        check.add(severity, format!("{full}{tolerated}."), fix);
    } else if sets.len() > 1 {
        let message = format!("The voters are being changed (joint consensus). {tolerated}.");
        check.add(
            Info,
            message,
            "Wait for the change to end; see `quorate member list`.",
        );
    } else if margin < ((voters - 1) / 2).cast_signed() {
        let message = format!("The leader is not connected to every voter. {tolerated}.");
        check.advise(severity, message, CHECK_NETWORK, [(CheckAddresses, None)]);
    } else if voters == 1 {
        let fix = "For fault tolerance, add two members with `quorate member add`.";
        check.add(Info, "The cluster has one voter and tolerates no failure.", fix);
    } else if voters.is_multiple_of(2) && evidence.witness.url.is_none() {
        let message = format!("{voters} voters tolerate no more failures than {}.", voters - 1);
        let fix = "Use an odd number of voters, or add a witness: see `quorate member add` and `quorate witness add`.";
        check.add(Info, message, fix);
    }
    if !doubts.is_empty() {
        let message = format!("{} {tolerated}.", doubts.join(" "));
        let fix = "See the other findings, and stop no member meanwhile. If this lasts, check the members' logs, \
                   their peer URLs and the network.";
        check.advise(Warning, message, fix, [(CheckAddresses, None)]);
    }
    if let Some(down) = names(cluster, |it| is_down(it) && !votes(it)) {
        let fix = "Start each member that is down, or use `quorate member remove`. If it is running, check its \
                   peer URL, the network and its log. If it rejects the leader, replace the member.";
        let remedies = on_each(
            cluster,
            |it| is_down(it) && !votes(it),
            &[Start, CheckAddresses, AddAgain],
        );
        check.advise(
            Warning,
            format!("No response from {down} (not voting)."),
            fix,
            remedies,
        );
    }
    // Every voter was found to be running, with or without a report.
    check.unchecked = None;
    let failures = counted(failures as u64, "failure");
    check.pass(format!(
        "{voters} voters are running; the cluster tolerates {failures}."
    ));
}

/// A cluster without a witness gets no finding.
pub(super) fn witness(evidence: &Evidence, check: &mut Check) {
    let witness = &evidence.witness;
    if witness.url.is_some() {
        check.findings.clone_from(&evidence.witness_advice);
        let has_tried = |id| {
            witness
                .members
                .iter()
                .any(|it| it.id == id && (it.ready || it.problem.is_some()))
        };
        check.unchecked = names(&evidence.cluster, |member| !has_tried(member.id));
        check.pass(&witness.summary);
    }
}

pub(super) fn connections(cluster: &Cluster, check: &mut Check) {
    for (member, report) in reports(cluster) {
        let is_missing = |other: &Member| {
            let is_known = [
                &report.raft.voters,
                &report.raft.outgoing_voters,
                &report.raft.learners,
            ]
            .iter()
            .any(|ids| ids.contains(&other.id));
            let is_running = other.contact != Contact::None;
            other.id != member.id && is_known && is_running && !report.raft.connected.contains(&other.id)
        };
        if let Some(others) = names(cluster, is_missing) {
            let message = format!("{} has no connection to a running member: {others}.", member.name);
            let remedies = on_each(cluster, is_missing, &[CheckAddresses]);
            check.advise(Warning, message, CHECK_NETWORK, remedies);
        }
    }
    check.pass("No connection between running members is missing.");
}

pub(super) fn replication(evidence: &Evidence, check: &mut Check) {
    let cluster = &evidence.cluster;
    let leader = leaders_report(cluster);
    // The leader's report may be missing. Its followers know nearly the same commit index.
    let commit = reports(cluster).map(|(_, it)| it.raft.commit).max().unwrap_or(0);
    for member in cluster.members.iter().filter(|it| it.contact != Contact::None) {
        let (name, report) = (&member.name, member.report.as_ref());
        let followed = leader.and_then(|it| it.raft.followers.iter().find(|it| it.id == member.id));
        let stalled = report.map_or(0, |report| report.apply_stalled_ms);
        let reached = report
            .map(|it| it.raft.applied)
            .or(followed.map(|it| it.match_index));
        let lag = reached.map_or(0, |reached| commit.saturating_sub(reached));
        // Raft also reports `restoring` while a damaged store is out of use.
        if repairs::is_without_store(evidence, member) {
            let message = format!("{name} applies no entries until its store is repaired.");
            check.add(Info, message, "See the findings of `repairs`.");
        } else if report.is_some_and(|report| report.raft.restoring)
            || followed.is_some_and(|follower| follower.state == Replication::Snapshot)
        {
            let fix = "Wait until `quorate status` shows that it has caught up, and restart no other member \
                       meanwhile.";
            check.add(Warning, format!("{name} is catching up from a snapshot."), fix);
        } else if stalled >= STUCK_MS {
            let message = format!(
                "{name} has not applied its committed entries for {}.",
                duration(stalled)
            );
            let fix = "Check its disk and its log. If it does not recover, restart it.";
            check.add(Critical, message, fix);
        } else if lag > MAX_LAG {
            let fix = "If the lag in `quorate status` does not shrink, check its disk, CPU and network, or \
                       find the source of the writes with `quorate top`.";
            check.add(Warning, format!("{name} is {lag} entries behind."), fix);
        }
    }
    if !cluster.has_quorum {
        let responder = name(cluster, cluster.responder);
        let message = format!("{responder} knows no leader with a quorum, so lag cannot be measured.");
        check.add(Unknown, message, "Restore the quorum first.");
    }
    check.pass(format!(
        "No member is stuck, or more than {MAX_LAG} entries behind."
    ));
}
