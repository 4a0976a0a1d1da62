//! The checks of what clients experience: failed and slow requests, refused connections, and the limits on memory
//! and open files. A client's own mistake is only advice, because it is not a fault of the cluster.

use std::cmp::Reverse;

use quorate_admin::doctor::Severity::{Info, Warning};

use super::{Check, Evidence, counted, duration, grade, size};
use crate::Counts;

/// The codes that the alert `QuorateFailedCalls` counts.
pub(super) const FAILURE_CODES: [&str; 6] = [
    "Unknown",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];
/// Fewer failures than this do not make a rate. One leader change can fail a few calls on an idle member.
const MIN_FAILURES: u64 = 10;
const FAILED_CALLS_PERCENT: u64 = 5;
const SLOW_WRITES_PERCENT: u64 = 1;
const MEMORY_WAIT_MS: u64 = 10_000;
/// Connections use the reserve of the memory limit, which is about this large.
const CONNECTION_MEMORY_PERCENT: u64 = 20;
/// A client with more of the limit is named even if no other client is affected.
const CLIENT_MEMORY_PERCENT: u64 = 10;
const FILES_WARNING_PERCENT: u64 = 80;
/// Soon after this, the listener refuses an address that has most of the connections.
const CONNECTIONS_CRITICAL_PERCENT: u64 = 90;

fn exceeds(part: u64, percent: u64, all: u64) -> bool {
    u128::from(part) * 100 > u128::from(all) * u128::from(percent)
}

/// Describes the calls that ended with the selected codes, if they are frequent.
fn frequent_errors(recent: &Counts, is_selected: impl Fn(&str) -> bool) -> Option<(String, String)> {
    let mut errors: Vec<_> = recent.calls.iter().collect();
    errors.retain(|(code, count)| **count > 0 && is_selected(code));
    errors.sort_by_key(|(_, count)| Reverse(**count));
    let count: u64 = errors.iter().map(|(_, count)| **count).sum();
    let all: u64 = recent.calls.values().sum();
    let codes: Vec<_> = errors
        .iter()
        .map(|(code, count)| format!("{count} {code}"))
        .collect();
    (count >= MIN_FAILURES && exceeds(count, FAILED_CALLS_PERCENT, all))
        .then(|| (format!("{count} of {all} gRPC calls"), codes.join(", ")))
}

pub(super) fn requests(evidence: &Evidence, check: &mut Check) {
    for (member, recent) in check.inspect(evidence, |vitals| vitals.recent.as_ref()) {
        let on = format!("On {} in the last five minutes", member.name);
        if let Some((calls, codes)) = frequent_errors(recent, |code| FAILURE_CODES.contains(&code)) {
            let fix = "Resolve the other findings first. `quorate top` shows the busiest clients.";
            check.add(Warning, format!("{on}, {calls} failed: {codes}."), fix);
        }
        let is_rejection = |code: &str| !["OK", "Canceled"].contains(&code) && !FAILURE_CODES.contains(&code);
        if let Some((calls, codes)) = frequent_errors(recent, is_rejection) {
            let fix = "Check the clients' logs for missing permissions, oversized requests or compacted \
                       revisions.";
            check.add(Info, format!("{on}, {calls} were rejected: {codes}."), fix);
        }
        let (failed, all) = (recent.consul_failures, recent.consul_requests);
        if failed >= MIN_FAILURES && exceeds(failed, FAILED_CALLS_PERCENT, all) {
            let fix = "`quorate top` shows the errors and their clients.";
            check.add(
                Warning,
                format!("{on}, {failed} of {all} Consul requests got a 5xx status."),
                fix,
            );
        }
        let (slow, all) = (recent.slow_writes, recent.writes);
        if slow >= MIN_FAILURES && exceeds(slow, SLOW_WRITES_PERCENT, all) {
            let fix = "See the `disk`, `network` and `replication` checks, and find large or frequent writes \
                       with `quorate top`.";
            let message = format!("{on}, {slow} of {all} writes took more than a second.");
            check.add(Warning, message, fix);
        }
    }
    check.pass("Failed gRPC calls and slow writes are rare or absent.");
}

pub(super) fn clients(evidence: &Evidence, check: &mut Check) {
    for (member, recent) in check.inspect(evidence, |vitals| vitals.recent.as_ref()) {
        let on = format!("On {} in the last five minutes", member.name);
        if recent.failed_handshakes > 0 {
            let connections = counted(recent.failed_handshakes, "client connection");
            let message = format!("{on}, {connections} failed the TLS handshake or used the wrong scheme.");
            let fix = "Its log has the address and the reason of failed handshakes. Check the clients' \
                       certificates, and whether their endpoints need `https://` or `http://`.";
            let is_frequent = recent.failed_handshakes >= MIN_FAILURES;
            check.add(if is_frequent { Warning } else { Info }, message, fix);
        }
        if recent.zookeeper_disconnects >= MIN_FAILURES {
            let count = recent.zookeeper_disconnects;
            let fix = "Its log has the clients and the reasons, after `closed a ZooKeeper connection`.";
            check.add(
                Warning,
                format!("{on}, {count} ZooKeeper connections could not be served."),
                fix,
            );
        }
        if recent.zookeeper_anonymous > 0 {
            let connections = counted(recent.zookeeper_anonymous, "anonymous ZooKeeper connection");
            let fix = "Give the clients SASL users or certificates, or admit anyone with \
                       `--zookeeper-require-auth=false`. The member's log has their addresses.";
            check.add(Warning, format!("{on}, the member refused {connections}."), fix);
        }
        if recent.refused_origins > 0 {
            let requests = counted(recent.refused_origins, "request");
            let message = format!("{on}, the origin check refused {requests} from web pages.");
            let fix = "If you trust the page, allow its origin with `--cors`, or the console's name with \
                       `--host-whitelist`.";
            check.add(Info, message, fix);
        }
    }
    check.pass("No client failed a handshake or an origin check recently.");
}

pub(super) fn memory(evidence: &Evidence, check: &mut Check) {
    const RAISE_LIMIT: &str =
        "Make clients read in pages and send smaller requests, or raise `--memory-limit`.";
    let known = check.inspect(evidence, |vitals| Some((vitals.recent.as_ref()?, vitals)));
    for (member, (recent, vitals)) in known {
        let (name, wait) = (&member.name, vitals.memory_wait_ms);
        let limit = vitals.memory_limit.unwrap_or(u64::MAX);
        let crowded = vitals
            .connection_bytes
            .filter(|bytes| exceeds(*bytes, CONNECTION_MEMORY_PERCENT, limit));
        if let Some(bytes) = crowded {
            let message = format!(
                "On {name}, client connections take about {}. Under load, it may exceed its memory limit of {}.",
                size(bytes),
                size(limit)
            );
            check.add(
                Warning,
                message,
                "Spread the clients over the members, or give the member more memory.",
            );
        }
        let is_short = crowded.is_some() || recent.memory_refusals > 0 || wait > 0;
        if let Some(largest) = &vitals.largest_client
            && (is_short || exceeds(largest.bytes, CLIENT_MEMORY_PERCENT, limit))
        {
            let message = format!(
                "On {name}, the client {} holds the most memory: {}, with {}.",
                largest.client.as_deref().unwrap_or("on a Unix socket"),
                size(largest.bytes),
                counted(largest.connections, "connection")
            );
            let fix = "Check whether it reads slowly or leaks connections. `quorate top` lists the others.";
            check.add(Info, message, fix);
        }
        if recent.memory_refusals > 0 {
            let requests = counted(recent.memory_refusals, "request");
            let message =
                format!("{name} has refused {requests} for lack of memory in the last five minutes.");
            check.add(Warning, message, RAISE_LIMIT);
        }
        if wait >= MEMORY_WAIT_MS {
            let message = format!(
                "On {name}, requests have been queuing for memory for {}.",
                duration(wait)
            );
            check.add(Warning, message, RAISE_LIMIT);
        }
        if recent.stalled_connections > 0 {
            let connections = counted(recent.stalled_connections, "stalled client stream");
            let message = format!("{name} has ended {connections} in the last five minutes, to free memory.");
            let fix = "Its log has the addresses. A client must read every open stream, or cancel it.";
            check.add(Warning, message, fix);
        }
    }
    compare_memory_limits(evidence, check);
    check.pass("No request was refused or held up for memory recently.");
}

/// The default limit follows the machine's memory, so small differences are normal.
fn compare_memory_limits(evidence: &Evidence, check: &mut Check) {
    let members = evidence.cluster.members.iter();
    let limits =
        members.filter_map(|member| Some((evidence.vitals.get(&member.id)?.memory_limit?, &member.name)));
    if let (Some((low, smallest)), Some((high, largest))) = (limits.clone().min(), limits.max())
        && low < high / 10 * 9
    {
        let message = format!(
            "{smallest} has a memory limit of {}, but {largest} has {}. After a failover, {smallest} may refuse \
             requests that {largest} serves.",
            size(low),
            size(high)
        );
        check.add(Info, message, "Give all members the same `--memory-limit`.");
    }
}

pub(super) fn files(evidence: &Evidence, check: &mut Check) {
    const RAISE_LIMIT: &str = "Raise `LimitNOFILE` or the container's open file limit, and restart the member. \
                               Look for a client that leaks connections.";
    for (member, files) in check.inspect(evidence, |vitals| vitals.files) {
        let name = &member.name;
        let (connections, most) = (files.connections, files.max_connections);
        let is_high = |used, limit| exceeds(used, FILES_WARNING_PERCENT, limit);
        if let Some(severity) = grade(
            is_high(connections, most),
            exceeds(connections, CONNECTIONS_CRITICAL_PERCENT, most),
        ) {
            let message = format!(
                "{name} has {connections} client connections, and its open file limit allows {most}. Near the \
                 limit, new connections are refused or wait."
            );
            check.add(severity, message, RAISE_LIMIT);
        } else if is_high(files.open, files.limit) {
            let message = format!(
                "{name} has {} open files, and may have {}.",
                files.open, files.limit
            );
            check.add(Warning, message, RAISE_LIMIT);
        }
    }
    check.pass("No member is near its open file limit.");
}
