//! The checks of disk and network latency. A delay of a heartbeat interval slows every write noticeably,
//! and one of half an election timeout causes elections.

use quorate_admin::cluster::{Cluster, Contact};
use quorate_admin::doctor::Severity::{Unknown, Warning};

use super::{Check, counted, grade};
use crate::cluster::health::{is_running, name, reports};

const FASTER_DISK: &str = "Put `--data-dir` on a faster or dedicated disk. Otherwise raise \
                           `--heartbeat-interval` and `--election-timeout` on all members.";

pub(super) fn disk(cluster: &Cluster, check: &mut Check) {
    for (member, report) in reports(cluster) {
        let (name, heartbeat, election) = (&member.name, report.heartbeat_ms, report.election_timeout_ms);
        // The percentile is rounded up to a power of two, so only half of it is certain.
        let slow = report.sync_p99_ms.unwrap_or(0.0) / 2.0;
        if let Some(severity) = grade(slow >= heartbeat as f64, slow >= election as f64 / 2.0) {
            let message = format!(
                "On {name}, at least 1% of the log syncs in the last five minutes took more than {slow} ms. \
                 The heartbeat interval is {heartbeat} ms, and the election timeout {election} ms."
            );
            check.add(severity, message, FASTER_DISK);
        } else if report.disk_stalls > 0 {
            let times = counted(report.disk_stalls, "time");
            let message = format!(
                "On {name}, a log write took more than half the election timeout {times} in the last \
                 five minutes."
            );
            check.add(Warning, message, FASTER_DISK);
        }
    }
    let measured = reports(cluster).filter_map(|(_, report)| report.sync_p99_ms);
    match measured.max_by(f64::total_cmp) {
        Some(slowest) => check.pass(format!("99% of recent log syncs took at most {slowest} ms.")),
        None => check.pass("No log sync was measured in the last five minutes."),
    }
}

pub(super) fn network(cluster: &Cluster, check: &mut Check) {
    let mut slowest = None::<f64>;
    for (member, report) in reports(cluster) {
        let (heartbeat, election) = (report.heartbeat_ms, report.election_timeout_ms);
        let trips = report
            .round_trips_ms
            .iter()
            .filter(|(peer, _)| is_running(cluster, **peer));
        let Some((peer, &time)) = trips.max_by(|a, b| a.1.total_cmp(b.1)) else {
            continue;
        };
        slowest = Some(slowest.map_or(time, |slowest| slowest.max(time)));
        if let Some(severity) = grade(time >= heartbeat as f64, time >= election as f64 / 2.0) {
            let message = format!(
                "A round trip from {} to {} takes {time:.0} ms. The heartbeat interval is {heartbeat} ms, \
                 and the election timeout {election} ms.",
                member.name,
                name(cluster, *peer)
            );
            let fix = format!(
                "Check the network and the load on both hosts. If this latency is normal, set \
                 `--heartbeat-interval={:.0}` and `--election-timeout={:.0}` on all members.",
                (time * 1.5).ceil(),
                (time * 1.5).ceil() * 10.0
            );
            check.add(severity, message, fix);
        }
    }
    let running = cluster.members.iter().filter(|it| it.contact != Contact::None);
    match slowest {
        Some(slowest) => check.pass(format!("The slowest median round trip is {slowest:.1} ms.")),
        None if cluster.members.len() == 1 => check.pass("The cluster has no other member."),
        None => {
            let fix = if running.count() > 1 {
                "Run the command again in a few seconds."
            } else if cluster.has_quorum {
                "Start the other members first."
            } else {
                "Restore the quorum first."
            };
            check.add(
                Unknown,
                "No round trip between running members was measured.",
                fix,
            );
        }
    }
}
