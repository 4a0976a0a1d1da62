//! A part of the check `peers`: members whose histories conflict with the cluster's.

use std::collections::BTreeMap;

use quorate::Remedy::{CheckAddresses, CheckVolumes, MoveAway, RecoverOffline};
use quorate_admin::doctor::Severity::Critical;
use quorate_admin::repair::ConflictKind;

use super::{Check, Evidence, on};

pub(super) fn conflicts(evidence: &Evidence, check: &mut Check) {
    // All members that have met the stranger report it.
    let mut conflicts = BTreeMap::new();
    for member in &evidence.cluster.members {
        let Some(report) = evidence.vitals.get(&member.id).and_then(|it| it.repairs.as_ref()) else {
            continue;
        };
        conflicts.extend(report.conflicts.iter().map(|it| ((it.member, it.kind), &it.name)));
    }
    for ((id, kind), name) in conflicts {
        let name = if name.is_empty() {
            id.to_string()
        } else {
            name.clone()
        };
        let (message, fix, mut remedies) = match kind {
            ConflictKind::Forked => (
                format!(
                    "{name} has committed entries that the cluster lacks, so it serves nothing and keeps its data."
                ),
                "Stop its process, and run `quorate diff DIR` on its data directory. To continue without those writes, \
                 move the directory away and start it with `--auto-rejoin`. To continue from them instead, stop all \
                 members and run `quorate recover --keep-members` on that directory.",
                vec![on(&name, MoveAway), on(&name, RecoverOffline)],
            ),
            ConflictKind::Unrelated => (
                format!(
                    "A process of another cluster with the same cluster ID answers at the address of {name}."
                ),
                "Check that its peer URL resolves to the right host, and that all members have their own volumes \
                 mounted. If it has started with an empty disk, stop it, run `quorate diff DIR`, move the directory \
                 away, and start it with `--auto-rejoin`.",
                vec![
                    on(&name, CheckAddresses),
                    (CheckVolumes, None),
                    on(&name, MoveAway),
                ],
            ),
            _ => (
                format!("The history of {name} conflicts with the cluster's."),
                "The logs of the other members give the reason.",
                Vec::new(),
            ),
        };
        // A conflict is mutual, so the member that reports it may be the one that is in the wrong.
        let caution = if evidence.cluster.has_quorum {
            ""
        } else {
            remedies.retain(|(remedy, _)| matches!(remedy, CheckAddresses | CheckVolumes));
            "The responding member has no quorum, and may itself have the wrong data: run `quorate doctor` at the other \
             members before you move any. "
        };
        check.advise(Critical, message, format!("{caution}{fix}"), remedies);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_admin::Id;
    use quorate_admin::repair::Conflict;

    use super::super::repairs::tests::report;
    use super::super::tests::Scene;
    use super::*;
    use crate::cluster::health::tests::silence;

    pub fn conflict(scene: &mut Scene, kind: ConflictKind) {
        let conflict = Conflict {
            member: Id(3),
            name: "n3".into(),
            kind,
        };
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
    fn a_member_without_a_quorum_does_not_advise_moving_the_data_of_others() {
        let mut scene = Scene::healthy();
        conflict(&mut scene, ConflictKind::Unrelated);
        assert!(!scene.worst("peers").fix.unwrap().contains("itself"));
        for id in [2, 3] {
            silence(&mut scene.members, id, quorate_admin::cluster::Contact::None);
        }
        let findings = scene.findings("peers");
        let conflict = findings
            .iter()
            .find(|it| it.message.contains("another cluster"))
            .unwrap();
        assert!(
            conflict
                .fix
                .as_ref()
                .unwrap()
                .starts_with("The responding member has no quorum")
        );
    }
}
