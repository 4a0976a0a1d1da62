//! The checks of what an operator must keep current or equal: certificates, versions, upgrades, settings and
//! clocks.

use std::collections::{BTreeMap, BTreeSet};

use quorate::Remedy;
use quorate_admin::cluster::Cluster;
use quorate_admin::doctor::Severity::{Critical, Info, Unknown, Warning};
use quorate_admin::upgrade::{Upgrade, UpgradeState};

use super::{Check, duration, grade, on};
use crate::cluster::health::{name, names, reports};

const DAY_MS: u64 = 86_400_000;
const CERTIFICATE_WARNING_MS: u64 = 30 * DAY_MS;
const CERTIFICATE_CRITICAL_MS: u64 = 7 * DAY_MS;
const MAX_CLOCK_OFFSET_MS: u64 = 1000;

pub(super) fn certificates(cluster: &Cluster, check: &mut Check) {
    const RENEW: &str = "Issue a new one, for example with `quorate cert renew DIRECTORY`, and install it over the \
                         old one. No restart is needed.";
    const REPLACE_CA: &str = "Follow \"Replace the CA\" in the manual, or install that CA's successor from its \
                              issuer. Then issue new certificates. No restart is needed.";
    const REINSTALL: &str = "Install a correct certificate or CA file before you restart any member: only the open \
                             connections still work. The members reload changed files.";
    let mut all = Vec::new();
    for (member, report) in reports(cluster) {
        for certificate in &report.certificates {
            let port = format!("{}'s {}", member.name, certificate.purpose);
            let left = certificate.expires.saturating_sub(report.time);
            let ca_left = certificate.ca_expires.map(|at| at.saturating_sub(report.time));
            all.push(left);
            // No renewal outlasts the CA, which has a finding of its own.
            if ca_left.is_none_or(|ca_left| left < ca_left) {
                check_expiry(check, &format!("The certificate of {port}"), left, RENEW);
            }
            if let Some(left) = ca_left {
                check_expiry(check, &format!("A CA of {port}"), left, REPLACE_CA);
            }
            let has_expired = left == 0 || ca_left == Some(0);
            if let Some(problem) = certificate.problem.as_ref().filter(|_| !has_expired) {
                let message =
                    format!("New connections will reject the certificate of {port}, because {problem}.");
                check.add(Critical, message, REINSTALL);
            }
        }
    }
    match all.into_iter().min() {
        Some(left) => check.pass(format!(
            "The first member certificate expires in {}.",
            duration(left)
        )),
        None => check.pass("TLS is not configured."),
    }
}

fn check_expiry(check: &mut Check, subject: &str, left: u64, fix: &str) {
    if let Some(severity) = grade(left < CERTIFICATE_WARNING_MS, left < CERTIFICATE_CRITICAL_MS) {
        let when = match left {
            0 => "has expired".to_owned(),
            _ => format!("expires in {}", duration(left)),
        };
        check.add(severity, format!("{subject} {when}."), fix);
    }
}

pub(super) fn versions(cluster: &Cluster, check: &mut Check) {
    let versions: Vec<(&str, &str)> = reports(cluster)
        .map(|(member, report)| (member.name.as_str(), report.version.as_str()))
        .collect();
    if let Some(differences) = differences(&versions) {
        let fix = "Finish the rolling upgrade, one member at a time.";
        let message = format!("Versions differ: {differences}.");
        check.advise(Warning, message, fix, [(Remedy::Upgrade, None)]);
    }
    if let Some((_, version)) = versions.first() {
        check.pass(format!("The members run version {version}."));
    }
}

pub(super) fn upgrade(upgrade: Option<&Upgrade>, check: &mut Check) {
    let retry = "Run the command again when there is a leader.";
    let Some(upgrade) = upgrade else {
        return check.add(Unknown, "The state of the upgrade is not known.", retry);
    };
    let on_all = |names: &[String], remedy: Remedy| names.iter().map(|it| on(it, remedy.clone())).collect();
    let (severity, fix, remedies) = match upgrade.state {
        UpgradeState::Finalized => return check.pass("No upgrade is in progress."),
        _ if upgrade.stale => (Unknown, retry, Vec::new()),
        UpgradeState::Mixed => (
            Info,
            "Upgrade the remaining members, or roll the others back.",
            on_all(&upgrade.older, Remedy::Upgrade),
        ),
        UpgradeState::Reversible if !upgrade.unreachable.is_empty() => (
            Info,
            "Start or remove the members that are down. Then you can run `quorate upgrade finalize`.",
            on_all(&upgrade.unreachable, Remedy::Start),
        ),
        UpgradeState::Reversible => (
            Info,
            "When you no longer want to roll back, run `quorate upgrade finalize`.",
            Vec::new(),
        ),
    };
    check.advise(severity, &upgrade.summary, fix, remedies);
}

/// The ports whose clients have no Quorate user, while authentication is enabled.
pub(super) fn anonymous_ports(cluster: &Cluster, check: &mut Check) {
    let with_false = |flag: &str| {
        names(cluster, |member| {
            let value = member.report.as_ref().and_then(|it| it.settings.get(flag));
            value.is_some_and(|value| value == "false")
        })
    };
    if let Some(names) = with_false("zookeeper-require-auth") {
        let fix = "Give the clients SASL users or certificates, and set `--zookeeper-require-auth=true`.";
        check.add(
            Warning,
            format!("Authentication is enabled, but anyone can use the ZooKeeper port of {names}."),
            fix,
        );
    }
    if let Some(names) = with_false("consul-dns-anonymous") {
        let fix =
            "Let anyone look up services with `--consul-dns-anonymous`, or remove `--listen-consul-dns`.";
        check.add(
            Warning,
            format!(
                "Authentication is enabled, so the DNS port of {names} refuses all queries for services."
            ),
            fix,
        );
    }
}

pub(super) fn settings(cluster: &Cluster, check: &mut Check) {
    let flags: BTreeSet<&String> = reports(cluster).flat_map(|(_, it)| it.settings.keys()).collect();
    for flag in &flags {
        // A member of another version may not report this flag.
        let values: Vec<(&str, &str)> = reports(cluster)
            .filter_map(|(member, report)| Some((member.name.as_str(), report.settings.get(*flag)?.as_str())))
            .collect();
        if let Some(differences) = differences(&values) {
            let fix = format!("Set the same `--{flag}` on all members, and restart them one at a time.");
            check.add(Warning, format!("`--{flag}` differs: {differences}."), fix);
        }
    }
    check.pass(format!("None of the {} compared settings differs.", flags.len()));
}

/// Says which members have which value. `None` if all have the same.
fn differences(values: &[(&str, &str)]) -> Option<String> {
    let mut members: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for &(member, value) in values {
        let value = if value.is_empty() { "not set" } else { value };
        members.entry(value).or_default().push(member);
    }
    let describe = |(value, members): (&&str, &Vec<&str>)| format!("{value} on {}", members.join(", "));
    (members.len() > 1).then(|| members.iter().map(describe).collect::<Vec<_>>().join("; "))
}

pub(super) fn clocks(cluster: &Cluster, check: &mut Check) {
    let responder = name(cluster, cluster.responder);
    for member in &cluster.members {
        let offset = member.clock_offset_ms.unwrap_or(0);
        if offset.unsigned_abs() > MAX_CLOCK_OFFSET_MS {
            let (name, by) = (&member.name, duration(offset.unsigned_abs()));
            let direction = if offset > 0 { "ahead of" } else { "behind" };
            let message = format!("The clock of {name} is at least {by} {direction} that of {responder}.");
            let fix =
                "Synchronize the hosts' clocks with NTP. Backups, events and certificates rely on them.";
            check.add(Warning, message, fix);
        }
    }
    match names(cluster, |it| {
        it.id != cluster.responder && it.clock_offset_ms.is_some()
    }) {
        Some(_) => check.pass("No clock offset of more than a second was found."),
        None => check.pass("There is no other clock to compare with."),
    }
}
