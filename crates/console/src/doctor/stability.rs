//! The checks of faults that a running cluster hides: repeated elections and crashes, a damaged store, and members
//! that the others reject.

use std::collections::BTreeSet;

use quorate::Remedy::{AddAgain, CheckAddresses, RestoreBackup, StopClone};
use quorate_admin::cluster::Contact;
use quorate_admin::doctor::Severity::{Critical, Info, Warning};

use super::vitals::EVENT_WINDOW_MS;
use super::{Check, Evidence, counted, duration, on};
use crate::cluster::health::{names, voter_sets};

/// This many unplanned leader changes are a problem, as for the alert `QuorateLeaderChanges`.
const FAILOVERS_WARNING: u64 = 4;
const CRASHES_WARNING: u64 = 3;
/// A member must learn of the leader within this time, or within three election timeouts if that is longer.
const LEADERLESS_MS: u64 = 10_000;

pub(super) fn elections(evidence: &Evidence, check: &mut Check) {
    let mut terms = BTreeSet::<u64>::new();
    for (member, vitals) in check.inspect(evidence, Some) {
        terms.extend(&vitals.failovers);
        let election = member.report.as_ref().map_or(0, |it| it.election_timeout_ms);
        // Without a quorum, the `quorum` check says this about all members.
        if evidence.cluster.has_quorum && vitals.leaderless_ms >= LEADERLESS_MS.max(3 * election) {
            let (name, time) = (&member.name, duration(vitals.leaderless_ms));
            let message = format!("{name} has known no leader for {time}, and serves only stale reads.");
            let fix = "Check the network between it and the leader, and the logs of both.";
            check.advise(Critical, message, fix, [on(name, CheckAddresses)]);
        }
    }
    let count = terms.len() as u64;
    let (changes, period) = (
        counted(count, "unplanned leader change"),
        duration(EVENT_WINDOW_MS),
    );
    let message = format!("{changes} in the last {period}.");
    if count >= FAILOVERS_WARNING {
        let fix = "See `quorate events` for the cause of each. Check the former leaders for crashes, pauses \
                   and slow disks. On a slow network, raise `--election-timeout`.";
        check.add(Warning, &message, fix);
    }
    check.pass(message);
}

pub(super) fn restarts(evidence: &Evidence, check: &mut Check) {
    let period = duration(EVENT_WINDOW_MS);
    for (member, crashes) in check.inspect(evidence, |vitals| Some(vitals.crashes)) {
        if crashes >= CRASHES_WARNING {
            let name = &member.name;
            let message =
                format!("{name} has restarted after a failure {crashes} times in the last {period}.");
            let fix = "See `quorate events` and its log. If they give no reason, check whether the kernel or a \
                       liveness probe has killed it.";
            check.add(Warning, message, fix);
        }
    }
    check.pass("No member fails repeatedly.");
}

pub(super) fn integrity(evidence: &Evidence, check: &mut Check) {
    let known = check.inspect(evidence, |vitals| {
        // One kind of damage is reported even if the other could not be checked.
        match (vitals.corrupt_block, vitals.suspect) {
            (None | Some(false), None) | (None, Some(false)) => None,
            (corrupt_block, suspect) => Some((corrupt_block == Some(true), suspect == Some(true))),
        }
    });
    for (member, (corrupt_block, suspect)) in known {
        let name = &member.name;
        if corrupt_block {
            let message = format!(
                "The store of {name} has a corrupt block. The member exits whenever it reads that block."
            );
            let mut remedies = vec![(RestoreBackup, None)];
            let fix = if voter_sets(&evidence.cluster) == [[member.id]] {
                "There is no other voter to repair it from. Check its disk. Then restore a backup, or stop the \
                 member and keep its intact keys with `quorate salvage`; `--dry-run` shows what would be lost."
            } else {
                remedies.push(on(name, AddAgain));
                "A repair needs a majority of other voters and `--store-repair-limit` above 0. Check its disk, \
                 and replace the member or restore a backup."
            };
            check.advise(Critical, message, fix, remedies);
        }
        if suspect {
            let message =
                format!("A CORRUPT alarm has named {name}, whose keys may differ from the majority's.");
            let fix = "Run `quorate scrub`, which repairs keys that differ. If it finds none, run `quorate alarm disarm`.";
            check.add(Critical, message, fix);
        }
    }
    check.pass("No member has found damage in its store.");
}

pub(super) fn peers(evidence: &Evidence, check: &mut Check) {
    let down = names(&evidence.cluster, |member| member.contact == Contact::None);
    for (member, recent) in check.inspect(evidence, |vitals| vitals.recent.as_ref()) {
        let name = &member.name;
        if recent.rejected_members > 0 {
            let message = format!(
                "In the last five minutes, {name} has rejected a member whose data was lost, outdated or copied."
            );
            // The count restarts when a member is removed or gets a new ID. So if all members run, this was a
            // second copy of one, or one that has its own data again.
            let (severity, remedy) = if down.is_some() {
                let remedy = "Start it with `--auto-rejoin`: it gets a new ID and fetches the data from the others. \
                              If it is a second copy of a running member, keep it stopped instead.";
                (Critical, remedy)
            } else {
                (
                    Warning,
                    "All members are running now. Make sure that no second copy of it starts again.",
                )
            };
            check.advise(
                severity,
                message,
                format!("The log of {name} names that member. {remedy}"),
                [(StopClone, None)],
            );
        } else if recent.rejected_peer_connections > 0 {
            let connections = counted(recent.rejected_peer_connections, "connection");
            let message =
                format!("{name} has rejected {connections} on its peer port in the last five minutes.");
            let fix = "Its log gives the reason, such as a certificate, another cluster's ID, a different \
                       `--lease-reads` setting, or a client that uses the peer port.";
            // Port scans and removed members are rejected too, so this matters only if a member is missing.
            check.add(if down.is_some() { Warning } else { Info }, message, fix);
        }
    }
    check.pass("No peer connection was rejected recently.");
}

/// A joining member can have a leader and little lag, and still serve no client.
pub(super) fn joining(evidence: &Evidence, check: &mut Check) {
    for member in &evidence.cluster.members {
        if evidence
            .vitals
            .get(&member.id)
            .is_some_and(|vitals| vitals.is_joining)
        {
            let message = format!("{} has never caught up, and serves no clients.", member.name);
            let fix = "Wait for its first catch-up. If `quorate status` shows no progress, check its log and its \
                       connection to the leader.";
            check.add(Warning, message, fix);
        }
    }
}
