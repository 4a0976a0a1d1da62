//! The checks of `quorate doctor`. Each is a pure function of the members' reports, and adds what it finds to a
//! [`Check`]. `docs/operations/monitoring.md` lists the thresholds.

mod consensus;
mod latency;
mod storage;
#[cfg(test)]
mod tests;
mod upkeep;

use std::cmp::Reverse;

use quorate_admin::cluster::{Cluster, ClusterRequest};
use quorate_admin::doctor::{Diagnosis, DoctorRequest, Finding, Severity};

use crate::cluster::health::{names, reports};
use crate::{Context, Error};

type Rule = fn(&Cluster, &mut Check);

const CHECKS: [(&str, Rule); 12] = [
    ("quorum", consensus::quorum),
    ("connections", consensus::connections),
    ("replication", consensus::replication),
    ("disk", latency::disk),
    ("network", latency::network),
    ("space", storage::space),
    ("history", storage::history),
    ("backup", storage::backup),
    ("certificates", upkeep::certificates),
    ("versions", upkeep::versions),
    ("settings", upkeep::settings),
    ("clocks", upkeep::clocks),
];

pub(crate) async fn doctor(ctx: &Context, _: DoctorRequest) -> Result<Diagnosis, Error> {
    Ok(diagnose(&crate::cluster::cluster(ctx, ClusterRequest {}).await?))
}

fn diagnose(cluster: &Cluster) -> Diagnosis {
    let mut findings = Vec::new();
    for (name, rule) in CHECKS {
        let mut check = Check {
            name,
            findings: Vec::new(),
            unchecked: names(cluster, |member| member.report.is_none()),
        };
        if reports(cluster).next().is_some() {
            rule(cluster, &mut check);
        } else {
            let fix = "Run the command again, or give another member in `--endpoints`.";
            // Monitoring must not take silence for health.
            let severity = if name == "quorum" {
                Severity::Critical
            } else {
                Severity::Unknown
            };
            check.add(severity, "No member has sent a report in time.", fix);
        }
        findings.append(&mut check.findings);
    }
    findings.sort_by_key(|finding| Reverse(finding.severity));
    Diagnosis {
        severity: findings.first().map_or(Severity::Ok, |worst| worst.severity),
        findings,
    }
}

/// The findings of one check.
struct Check {
    name: &'static str,
    findings: Vec<Finding>,
    /// The names of the members about which the check knows nothing.
    unchecked: Option<String>,
}

impl Check {
    fn add(&mut self, severity: Severity, message: impl Into<String>, fix: impl Into<String>) {
        self.findings.push(Finding {
            check: self.name.to_owned(),
            severity,
            message: message.into(),
            fix: Some(fix.into()),
        });
    }

    /// Records that the check has passed, unless it has found something.
    fn pass(&mut self, message: impl Into<String>) {
        if !self.findings.is_empty() {
            return;
        }
        let mut message = message.into();
        if let Some(unchecked) = &self.unchecked {
            message += &format!(" Not checked: {unchecked}.");
        }
        self.findings.push(Finding {
            check: self.name.to_owned(),
            severity: Severity::Ok,
            message,
            fix: None,
        });
    }
}

/// The severity of a value that is over neither, one or both of its thresholds.
fn grade(is_warning: bool, is_critical: bool) -> Option<Severity> {
    if is_critical {
        Some(Severity::Critical)
    } else {
        is_warning.then_some(Severity::Warning)
    }
}

/// A count with its noun, whose plural ends in `s`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration, rounded down to a convenient unit.
fn duration(millis: u64) -> String {
    match millis / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A size in the decimal units that the command line uses.
fn size(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB")];
    let unit = units.into_iter().find(|(unit, _)| bytes as f64 >= *unit);
    let (unit, name) = unit.unwrap_or((1e3, "kB"));
    format!("{:.1} {name}", bytes as f64 / unit)
}
