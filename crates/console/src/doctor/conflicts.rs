//! A part of the check `peers`: members whose histories conflict with the cluster's.

use std::collections::BTreeMap;

use quorate_admin::doctor::Severity::Critical;
use quorate_admin::repair::ConflictKind;

use super::{Check, Evidence};

pub(super) fn conflicts(evidence: &Evidence, check: &mut Check) {
    // All members that have met the stranger report it.
    let mut conflicts = BTreeMap::new();
    for member in &evidence.cluster.members {
        let Some(report) = evidence.vitals.get(&member.id).and_then(|it| it.repairs.as_ref()) else {
            continue;
        };
        conflicts.extend(report.conflicts.iter().map(|it| ((it.member, it.kind), &it.name)));
        if report.suspended {
            let message = format!(
                "{} serves nothing: it bootstrapped alone, and another cluster with its cluster ID lists it as a \
                 member. It has probably lost its data directory.",
                member.name
            );
            let fix = "Stop it, and compare its data directory with that cluster: `quorate diff DIR`. Then move the \
                       directory away, and start it with that cluster's `--initial-cluster` and `--auto-rejoin`.";
            check.add(Critical, message, fix);
        }
    }
    for ((id, kind), name) in conflicts {
        let name = if name.is_empty() {
            id.to_string()
        } else {
            name.clone()
        };
        let (message, fix) = match kind {
            ConflictKind::Forked => (
                format!(
                    "{name} has committed entries that the cluster lacks, so it has stopped and keeps its data."
                ),
                "Inspect its data directory with `quorate diff DIR`. Then either move the directory away and start \
                 the member empty, or recover the cluster from it with `quorate recover`.",
            ),
            ConflictKind::Unrelated => (
                format!(
                    "A process of another cluster with the same cluster ID answers at the address of {name}."
                ),
                "Check that the member's peer URL resolves to the right host, and that the member has its own volume.",
            ),
            _ => (
                format!("The history of {name} conflicts with the cluster's."),
                "The logs of the other members give the reason.",
            ),
        };
        check.add(Critical, message, fix);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_admin::Id;
    use quorate_admin::repair::Conflict;

    use super::super::repairs::tests::report;
    use super::super::tests::Scene;
    use super::*;

    pub fn conflict(scene: &mut Scene, kind: ConflictKind) {
        let mut conflict = Conflict::default();
        (conflict.member, conflict.name, conflict.kind) = (Id(3), "n3".into(), kind);
        report(scene).conflicts.push(conflict);
    }

    #[test]
    fn each_conflict_is_critical_and_has_its_remedy() {
        for (kind, remedy) in [
            (ConflictKind::Forked, "quorate diff"),
            (ConflictKind::Unrelated, "resolves"),
            (ConflictKind::Other, "logs"),
        ] {
            let mut scene = Scene::healthy();
            conflict(&mut scene, kind);
            let finding = scene.worst("peers");
            assert_eq!(finding.severity, Critical);
            assert!(finding.message.contains("n3") && finding.fix.unwrap().contains(remedy));
        }
    }

    #[test]
    fn a_suspended_member_is_critical() {
        let mut scene = Scene::healthy();
        report(&mut scene).suspended = true;
        let finding = scene.worst("peers");
        assert_eq!(finding.severity, Critical);
        assert!(finding.message.starts_with("n1 serves nothing"));
    }
}
