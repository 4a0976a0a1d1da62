//! `quorate doctor`: prints the findings of the server's checks, and turns them into an exit code. [`bundle`]
//! writes the support file.

mod bundle;

use std::cmp::Reverse;
use std::path::PathBuf;

use quorate_admin::doctor::{Diagnosis, DoctorRequest, Finding, Severity};
use quorate_console::endpoints;

use super::{call, print_json, wants_json};
use crate::args::ClientArgs;
use crate::client::endpoints::{Comparison, compare};
use crate::client::{Cluster, Failure};
use crate::output;
use bundle::Bundle;

const WIDTH: usize = 80;

/// `quorate doctor`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate doctor
  quorate doctor --fail-on critical -o json
  quorate doctor --bundle support.json

One endpoint is enough: it asks the other members. If you give several, the command also checks that they \
belong to one cluster. It needs the root role, but no quorum.

The exit code is 0 if no finding reaches --fail-on, 1 if one does or the request is refused, and 3 if no \
endpoint responds. Findings marked 'info' or 'unknown' never cause a failure.

A bundle has the findings, each member's report, settings and metrics, and the recent events. It has member \
names and addresses, but no key names, values, passwords or tokens.")]
pub struct Args {
    /// Lowest severity that causes exit code 1
    #[arg(long, value_enum, value_name = "SEVERITY", default_value = "warning")]
    fail_on: FailOn,
    /// Also write a support bundle to this new file, as JSON
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum FailOn {
    Warning,
    Critical,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = wants_json(&args.client)?;
    let cluster = Cluster::new(&args.client)?;
    let mut diagnosis = call(&cluster, &DoctorRequest {}).await?;
    if cluster.endpoints().len() > 1 {
        add_comparison(&mut diagnosis, compare(&cluster).await);
    }
    if json {
        print_json(&diagnosis);
    } else {
        output::print(describe(&diagnosis).as_bytes());
    }
    if let Some(path) = &args.bundle {
        Bundle::collect(&cluster, &diagnosis).await?.write(path)?;
        output::report(&format!("wrote {}", path.display()));
        output::report("the bundle has no key names, values, passwords or tokens");
    }
    let threshold = match args.fail_on {
        FailOn::Warning => Severity::Warning,
        FailOn::Critical => Severity::Critical,
    };
    if diagnosis.severity >= threshold {
        return Err(Failure::silent());
    }
    Ok(())
}

/// Adds the check `endpoints`, which only the client can make: a member knows nothing of other clusters.
fn add_comparison(diagnosis: &mut Diagnosis, Comparison { differences, silent }: Comparison) {
    let mut add = |severity, message, fix: Option<&str>| {
        diagnosis.severity = diagnosis.severity.max(severity);
        diagnosis.findings.push(Finding {
            check: "endpoints".to_owned(),
            severity,
            message,
            fix: fix.map(str::to_owned),
        });
    };
    for difference in &differences {
        add(Severity::Critical, format!("{difference}."), Some(endpoints::FIX));
    }
    if !silent.is_empty() {
        let message = format!("Not compared with the other endpoints: {}.", silent.join(", "));
        add(
            Severity::Unknown,
            message,
            Some("Run the command again when they respond."),
        );
    } else if differences.is_empty() {
        add(
            Severity::Ok,
            "The endpoints agree on their cluster.".to_owned(),
            None,
        );
    }
    diagnosis
        .findings
        .sort_by_key(|finding| Reverse(finding.severity));
}

fn describe(diagnosis: &Diagnosis) -> String {
    let findings = &diagnosis.findings;
    let merged = merge_incomplete(findings);
    let groups = merged.chunk_by(|a, b| (a.severity, &a.fix) == (b.severity, &b.fix));
    let mut text = String::new();
    for group in groups {
        text.extend(group.iter().map(describe_finding));
        if let Some(fix) = &group[0].fix {
            text += &paragraph(&format!("{:>23}", "Fix: "), fix);
        }
    }
    let count = |severity| findings.iter().filter(|it| it.severity == severity).count();
    let counts = [
        (Severity::Critical, "critical problem", "critical problems"),
        (Severity::Warning, "warning", "warnings"),
        (Severity::Unknown, "incomplete check", "incomplete checks"),
    ];
    let counts = counts.into_iter().filter(|(severity, ..)| count(*severity) > 0);
    let counts: Vec<_> = counts
        .map(|(it, one, many)| output::counted(count(it), one, many))
        .collect();
    if counts.is_empty() {
        text += "\nNo problems found.\n";
    } else {
        text += &format!("\n{}.\n", counts.join(", "));
    }
    text
}

/// A member that is down leaves most checks incomplete, all for the same reason. They become one finding, so that
/// the problems stay on the screen.
fn merge_incomplete(findings: &[Finding]) -> Vec<Finding> {
    let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
    for finding in findings {
        let is_same = |first: &Finding| {
            [first.severity, finding.severity] == [Severity::Unknown; 2]
                && (&first.message, &first.fix) == (&finding.message, &finding.fix)
        };
        match groups.iter_mut().find(|(first, _)| is_same(first)) {
            Some((_, checks)) => checks.push(&finding.check),
            None => groups.push((finding, vec![&finding.check])),
        }
    }
    let merge = |(first, checks): (&Finding, Vec<&str>)| match checks.len() {
        1 => first.clone(),
        count => Finding {
            check: format!("{count} checks"),
            message: format!("{} This concerns {}.", first.message, checks.join(", ")),
            ..first.clone()
        },
    };
    groups.into_iter().map(merge).collect()
}

fn describe_finding(finding: &Finding) -> String {
    let severity = match finding.severity {
        Severity::Ok => "ok",
        Severity::Info => "info",
        Severity::Unknown => "unknown",
        Severity::Warning => "WARNING",
        Severity::Critical => "CRITICAL",
    };
    let check = output::elide(&output::readable(finding.check.as_bytes()), 12);
    let label = format!("{severity:<9}{check:<14}");
    paragraph(&label, &finding.message)
}

/// Escapes a text and wraps it at 80 columns, with `label` before its first line and as much indentation before
/// the others.
pub fn paragraph(label: &str, text: &str) -> String {
    let indent = label.chars().count();
    let room = WIDTH.saturating_sub(indent).max(20);
    let lines = output::wrap(&output::readable(text.as_bytes()), room);
    format!("{label}{}\n", lines.join(&format!("\n{}", " ".repeat(indent))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_are_incomplete_for_one_reason_share_a_line() {
        let findings = [("disk", "n3"), ("backup", "n2"), ("files", "n3")].map(|(check, member)| Finding {
            check: check.into(),
            severity: Severity::Unknown,
            message: format!("Not checked: {member}."),
            fix: Some("Retry.".into()),
        });
        let text = describe(&Diagnosis {
            severity: Severity::Unknown,
            findings: findings.into(),
        });
        let lines = [
            "unknown  2 checks      Not checked: n3. This concerns disk, files.",
            "unknown  backup        Not checked: n2.",
            "                  Fix: Retry.",
            "",
            "3 incomplete checks.",
        ];
        assert_eq!(Vec::from_iter(text.lines()), lines);
    }

    #[test]
    fn findings_are_escaped_and_fit_80_columns() {
        let finding = Finding {
            check: "certificates".into(),
            severity: Severity::Critical,
            message: format!("n1\x1b[2J\n {} ends", "x".repeat(200)),
            fix: Some("word ".repeat(40)),
        };
        let text = describe(&Diagnosis {
            severity: Severity::Critical,
            findings: vec![finding],
        });
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        assert!(
            text.starts_with("CRITICAL certificates  n1\\u{1b}[2J\\n\n"),
            "{text}"
        );
        assert_eq!(text.matches("word").count(), 40);
        assert!(text.ends_with("\n\n1 critical problem.\n"), "{text}");
    }
}
