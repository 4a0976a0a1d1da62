//! The checks of `quorate doctor`. Each is a pure function of the [`Evidence`], and adds what it finds to a
//! [`Check`]. `docs/reference/diagnostics.md` lists the thresholds. Every alert rule and every condition on the
//! troubleshooting page needs a check, which the tests in `conditions` enforce.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod audit;
mod backup_key;
mod clients;
#[cfg(test)]
mod conditions;
mod conflicts;
mod consensus;
mod failover;
mod history;
mod latency;
mod repairs;
mod services;
mod stability;
mod storage;
#[cfg(test)]
mod tests;
mod upkeep;
mod vitals;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate::Remedy;
use quorate_admin::Id;
use quorate_admin::cluster::{Cluster, ClusterRequest, Member};
use quorate_admin::doctor::{Diagnosis, DoctorRequest, Finding, Severity};
use quorate_admin::upgrade::{Upgrade, UpgradeRequest};
use quorate_admin::wire::Failure;
use quorate_admin::witness::{Witness, WitnessRequest};
use quorate_member::units::format_size as size;
use quorate_member::{Caller, Reporter};

use crate::cluster::health::{alarms, names, reports};
use crate::{Console, Context, Error};
use failover::Probe;
pub(crate) use failover::{PingQuestion, ProbeQuestion};
use history::History;
use vitals::Vitals;
pub(crate) use vitals::VitalsQuestion;

/// A remedy, and the member that the finding names for it: by its name, or by its ID if it has none.
pub type Step = (Remedy, Option<String>);

/// A finding, with the remedies that its fix describes.
#[derive(Clone, Debug)]
pub struct Advice {
    /// What the operator reads.
    pub finding: Finding,
    /// The more drastic ones apply only if the others do not help. A remedy that depends on what a member has logged
    /// is left to that member.
    pub remedies: Vec<Step>,
}

/// A [`Diagnosis`], with the values that its texts describe.
#[derive(Clone, Debug)]
pub struct Examination {
    /// The findings, most severe first.
    pub advice: Vec<Advice>,
    /// The cluster still takes writes if any this many members fail now.
    pub tolerated_failures: usize,
}

impl From<Examination> for Diagnosis {
    fn from(examination: Examination) -> Diagnosis {
        let findings = Vec::from_iter(examination.advice.into_iter().map(|it| it.finding));
        Diagnosis {
            severity: findings.first().map_or(Severity::Ok, |worst| worst.severity),
            findings,
        }
    }
}

/// What the checks judge.
struct Evidence {
    cluster: Cluster,
    /// Of the members that have answered.
    vitals: BTreeMap<Id, Vitals>,
    probes: BTreeMap<Id, Probe>,
    history: History,
    upgrade: Option<Upgrade>,
    witness: Witness,
    witness_advice: Vec<Advice>,
    is_auth_enabled: bool,
}

impl Evidence {
    /// Whether the member's disk is full, or the member has not recovered from that yet. Earlier versions do not
    /// report this. They raise the NOSPACE alarm instead.
    fn is_disk_full(&self, id: Id) -> bool {
        self.vitals.get(&id).is_some_and(|it| it.disk_full == Some(true))
    }
}

type Rule = fn(&Evidence, &mut Check);

const CHECKS: &[(&str, Rule)] = &[
    ("quorum", consensus::quorum),
    ("witness", consensus::witness),
    ("elections", stability::elections),
    ("restarts", stability::restarts),
    ("connections", |it, check| {
        consensus::connections(&it.cluster, check)
    }),
    ("peers", |it, check| {
        conflicts::conflicts(it, check);
        stability::peers(it, check)
    }),
    ("replication", |it, check| {
        stability::joining(it, check);
        consensus::replication(it, check)
    }),
    ("integrity", stability::integrity),
    ("repairs", repairs::repairs),
    ("scrub", repairs::scrub),
    ("disk", |it, check| latency::disk(&it.cluster, check)),
    ("network", |it, check| latency::network(&it.cluster, check)),
    ("requests", clients::requests),
    ("clients", clients::clients),
    ("services", services::services),
    ("memory", clients::memory),
    ("files", clients::files),
    ("space", |it, check| {
        storage::full_disks(it, check);
        storage::space(it, check)
    }),
    ("history", history::history),
    ("backup", |it, check| {
        storage::empty_start(it.vitals.values().find_map(|it| it.abandoned_timeline), check);
        storage::backup(&it.cluster, check);
        backup_key::describe(&it.cluster, check);
    }),
    ("audit", audit::audit),
    ("certificates", |it, check| {
        upkeep::certificates(&it.cluster, check)
    }),
    ("versions", |it, check| upkeep::versions(&it.cluster, check)),
    ("upgrade", |it, check| upkeep::upgrade(it.upgrade.as_ref(), check)),
    ("settings", |it, check| {
        if it.is_auth_enabled {
            upkeep::anonymous_ports(&it.cluster, check);
        }
        upkeep::settings(&it.cluster, check)
    }),
    ("clocks", |it, check| upkeep::clocks(&it.cluster, check)),
];

pub(crate) async fn doctor(ctx: &Context, _: DoctorRequest) -> Result<Diagnosis, Error> {
    Ok(diagnose(&gather(ctx).await?).into())
}

impl Console {
    /// Runs `doctor` without a transport.
    ///
    /// # Errors
    /// If the caller is not `root`, or this member lacks the state to decide that.
    pub async fn examine(self, caller: Caller) -> Result<Examination, Failure> {
        let ctx = Context {
            console: self,
            caller,
            progress: Reporter::default(),
        };
        Ok(diagnose(&gather(&ctx).await?))
    }
}

async fn gather(ctx: &Context) -> Result<Evidence, Error> {
    let root = ctx.root().await?;
    let probed = async {
        let cluster = crate::cluster::cluster(ctx, ClusterRequest {}).await?;
        let probes = failover::probe(&ctx.console, &root, &cluster).await;
        Ok::<_, Error>((cluster, probes))
    };
    let (probed, vitals, upgrade, witness) = tokio::join!(
        probed,
        ctx.console.ask_all(&root, VitalsQuestion {}),
        crate::upgrade::upgrade(ctx, UpgradeRequest {}),
        crate::witness::examine(ctx, WitnessRequest { check: true }),
    );
    let (mut cluster, probes) = probed?;
    let answers = vitals.answers.into_iter();
    let vitals: BTreeMap<Id, Vitals> = answers.map(|(member, it)| (Id(member.id.0), it)).collect();
    let own = vitals.get(&cluster.responder);
    let is_intact = own.is_some_and(|own| own.corrupt_block == Some(false));
    let history = history::measure(ctx, &root, &cluster, is_intact).await;
    let (witness, witness_advice) = witness?;
    // With a slow witness or member, the reports are now several seconds old.
    if ctx.handles().has_alarm() && alarms(&cluster).is_empty() {
        let later = crate::cluster::cluster(ctx, ClusterRequest {}).await?;
        // The probes belong to the earlier reports, but under an alarm no failure is tolerated anyway.
        if !alarms(&later).is_empty() {
            cluster = later;
        }
    }
    Ok(Evidence {
        cluster,
        vitals,
        probes,
        history,
        upgrade: upgrade.ok(),
        witness,
        witness_advice,
        is_auth_enabled: crate::session::session(ctx, Default::default())
            .await?
            .auth_enabled,
    })
}

fn diagnose(evidence: &Evidence) -> Examination {
    let cluster = &evidence.cluster;
    let mut findings = Vec::new();
    for &(name, rule) in CHECKS {
        let mut check = Check {
            name,
            findings: Vec::new(),
            unchecked: names(cluster, |member| member.report.is_none()),
        };
        if reports(cluster).next().is_some() {
            rule(evidence, &mut check);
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
    findings.sort_by_key(|it| Reverse(it.finding.severity));
    Examination {
        advice: findings,
        tolerated_failures: consensus::tolerance(evidence).failures,
    }
}

/// The findings of one check.
struct Check {
    name: &'static str,
    findings: Vec<Advice>,
    /// The names of the members about which the check knows nothing.
    unchecked: Option<String>,
}

impl Check {
    fn add(&mut self, severity: Severity, message: impl Into<String>, fix: impl Into<String>) {
        self.advise(severity, message, fix, []);
    }

    /// Adds a finding whose fix describes these remedies.
    fn advise(
        &mut self,
        severity: Severity,
        message: impl Into<String>,
        fix: impl Into<String>,
        remedies: impl IntoIterator<Item = Step>,
    ) {
        let finding = Finding {
            check: self.name.to_owned(),
            severity,
            message: message.into(),
            fix: Some(fix.into()),
        };
        let remedies = Vec::from_iter(remedies);
        self.findings.push(Advice { finding, remedies });
    }

    /// Selects a part of each member's vitals. The members that lack it count as unchecked.
    fn inspect<'a, T>(
        &mut self,
        evidence: &'a Evidence,
        select: impl Fn(&'a Vitals) -> Option<T>,
    ) -> Vec<(&'a Member, T)> {
        let of = |member: &Member| evidence.vitals.get(&member.id).and_then(&select);
        self.unchecked = names(&evidence.cluster, |member| of(member).is_none());
        let members = evidence.cluster.members.iter();
        members.filter_map(|member| Some((member, of(member)?))).collect()
    }

    /// Records that the check has passed, unless it has found something or has not covered every member.
    fn pass(&mut self, message: impl Into<String>) {
        if let Some(unchecked) = &self.unchecked {
            if self
                .findings
                .iter()
                .all(|it| it.finding.severity < Severity::Unknown)
            {
                let fix = "Run the command again when all members respond and are upgraded.";
                self.add(Severity::Unknown, format!("Not checked: {unchecked}."), fix);
            }
        } else if self.findings.is_empty() {
            let finding = Finding {
                check: self.name.to_owned(),
                severity: Severity::Ok,
                message: message.into(),
                fix: None,
            };
            self.findings.push(Advice {
                finding,
                remedies: Vec::new(),
            });
        }
    }
}

/// A remedy for the member with this name.
pub(crate) fn on(name: &str, remedy: Remedy) -> Step {
    (remedy, Some(name.to_owned()))
}

/// These remedies for each member that meets a condition.
fn on_each(cluster: &Cluster, condition: impl Fn(&Member) -> bool, remedies: &[Remedy]) -> Vec<Step> {
    let members = cluster.members.iter().filter(|member| condition(member));
    members
        .flat_map(|member| remedies.iter().map(|it| on(&member.name, it.clone())))
        .collect()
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
pub(crate) fn duration(millis: u64) -> String {
    match millis / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
