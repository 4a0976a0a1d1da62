//! A part of the check `peers`: members whose histories conflict with the cluster's.

use std::collections::{BTreeMap, BTreeSet};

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
    }
    // A conflict is mutual. Advice about the majority's data would come from the very member that is in the wrong.
    let is_voter = |id| {
        evidence
            .cluster
            .members
            .iter()
            .any(|it| it.id == id && !it.learner)
    };
    let voters = evidence.cluster.members.iter().filter(|it| !it.learner).count();
    let opponents = BTreeSet::from_iter(conflicts.keys().map(|(id, _)| *id).filter(|id| is_voter(*id)));
    if opponents.len() > voters / 2 {
        return check.add(Critical, "The data of the responding member conflicts with that of a majority of the voters.".to_owned(),
    "Check that all members have their own volumes mounted, and run `quorate doctor` at another member \
             before you move any data or recover the cluster.");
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
                    "{name} has committed entries that the cluster lacks, so it serves nothing and keeps its data."
                ),
                "Stop its process, and run `quorate diff DIR` on its data directory. To continue without those writes, \
                 move the directory away and start it with `--auto-rejoin`. To continue from them instead, stop all \
                 members and run `quorate recover --keep-members` on that directory.",
            ),
            ConflictKind::Unrelated => (
                format!(
                    "A process of another cluster with the same cluster ID answers at the address of {name}."
                ),
                "Check that its peer URL resolves to the right host, and that all members have their own volumes \
                 mounted. If it has started with an empty disk, stop it, run `quorate diff DIR`, move the directory \
                 away, and start it with `--auto-rejoin`.",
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
}

#[cfg(test)]
mod tests {
    use quorate_admin::Id;
    use quorate_admin::repair::Conflict;

    use super::super::repairs::tests::report;
    use super::super::tests::Scene;
    use super::*;

    #[test]
    fn a_member_that_conflicts_with_a_majority_does_not_advise_moving_their_data() {
        let mut scene = Scene::healthy();
        for (id, advises_moving) in [(2, true), (3, false)] {
            let mut conflict = Conflict::default();
            (conflict.member, conflict.kind) = (Id(id), ConflictKind::Unrelated);
            report(&mut scene).conflicts.push(conflict);
            let finding = scene.worst("peers");
            assert_eq!(finding.severity, Critical);
            assert_eq!(
                finding.fix.unwrap().contains("move the directory"),
                advises_moving
            );
        }
    }
}
