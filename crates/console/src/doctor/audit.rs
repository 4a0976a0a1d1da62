//! The check of the audit log: whether every member has one, and whether it is complete.

use quorate_admin::doctor::Severity::{Info, Warning};

use super::vitals::EVENT_WINDOW_MS;
use super::{Check, Evidence, counted, duration};
use crate::cluster::health::names;

/// A busy disk can delay a write for a few seconds.
const MAX_STALL_MS: u64 = 10_000;

/// A cluster without an audit log has no such finding.
pub(super) fn audit(evidence: &Evidence, check: &mut Check) {
    if evidence.vitals.values().all(|vitals| vitals.audit.is_none()) {
        return;
    }
    for (member, status) in check.inspect(evidence, |vitals| Some(vitals.audit.as_ref())) {
        let (name, Some(status)) = (&member.name, status) else {
            continue;
        };
        let fix = "Check its directory and free space, or the program that reads it. Requests are served meanwhile.";
        if let Some(error) = &status.error {
            check.add(
                Warning,
                format!("{name} cannot write its audit log: {error}."),
                fix,
            );
        } else if status.stalled_ms >= MAX_STALL_MS {
            let message = format!(
                "The audit log of {name} has been blocked for {}.",
                duration(status.stalled_ms)
            );
            check.add(Warning, message, fix);
        }
        if let Some(age) = status.last_drop_ms {
            let (lines, ago) = (counted(status.dropped, "line"), duration(age));
            let message = format!("The audit log of {name} has dropped {lines}, most recently {ago} ago.");
            let fix =
                "Its `dropped` events show the gaps. Give it enough space, and a faster disk or reader.";
            check.add(if age < EVENT_WINDOW_MS { Warning } else { Info }, message, fix);
        }
    }
    let lacks_log = |id| evidence.vitals.get(&id).is_some_and(|it| it.audit.is_none());
    if let Some(names) = names(&evidence.cluster, |member| lacks_log(member.id)) {
        let fix = "Each member records only its own clients. Set `--audit-log` on all of them.";
        check.add(Warning, format!("There is no audit log on {names}."), fix);
    }
    check.pass("Every member writes an audit log, and none has dropped a line since it started.");
}

#[cfg(test)]
mod tests {
    use quorate_member::audit::AuditStatus;

    use super::super::tests::Scene;
    use super::*;

    #[test]
    fn each_gap_in_the_audit_log_is_reported() {
        assert_eq!(Scene::healthy().findings("audit"), []);
        let findings = |change: fn(&mut AuditStatus)| {
            let mut scene = Scene::healthy();
            change(scene.vitals.audit.insert(AuditStatus::default()));
            let mut findings = scene.findings("audit");
            let others = findings
                .iter()
                .position(|it| it.message == "There is no audit log on n2, n3.");
            assert_eq!(
                findings.remove(others.expect("n2 and n3 are named")).severity,
                Warning
            );
            Vec::from_iter(findings.into_iter().map(|it| it.severity))
        };
        assert_eq!(findings(|it| it.stalled_ms = MAX_STALL_MS - 1), []);
        assert_eq!(findings(|it| it.stalled_ms = MAX_STALL_MS), [Warning]);
        assert_eq!(findings(|it| it.error = Some("full".into())), [Warning]);
        assert_eq!(
            findings(|it| it.last_drop_ms = Some(EVENT_WINDOW_MS - 1)),
            [Warning]
        );
        assert_eq!(findings(|it| it.last_drop_ms = Some(EVENT_WINDOW_MS)), [Info]);
    }
}
