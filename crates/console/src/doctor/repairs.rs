//! The checks `repairs` and `scrub`: what the members have repaired and kept, and whether they look for damage.

use quorate::Remedy::{ChooseStore, FreeSpace, RestoreBackup};
use quorate_admin::cluster::Member;
use quorate_admin::doctor::Severity::{Critical, Info, Warning};
use quorate_admin::repair::{Repair, RepairKind, RepairState};

use super::storage::is_missing_voter;
use super::{Check, Evidence, counted, on, size};
use crate::repairs::first_sentence;

/// A member with this many repairs in a day probably has failing hardware.
const REPEATED: u64 = 3;

/// Whether the member's store is under repair, and the new one is not in use yet.
pub(super) fn is_without_store(evidence: &Evidence, member: &Member) -> bool {
    let report = evidence.vitals.get(&member.id).and_then(|it| it.repairs.as_ref());
    let is_open = |it: &Repair| it.kind == RepairKind::Store && it.finished.is_none();
    report.is_some_and(|it| it.state != RepairState::Verifying && it.repairs.iter().any(is_open))
}

/// What to do about a repair that needs no decision.
fn waiting_fix(evidence: &Evidence, member: &Member, state: RepairState) -> &'static str {
    let is_full = evidence.vitals.get(&member.id).and_then(|it| it.disk_full) == Some(true);
    if state != RepairState::Waiting || !evidence.cluster.members.iter().any(is_missing_voter) {
        "Wait, and keep the other members running and upgraded."
    } else if is_full {
        // Two voters are no quorum without the damaged one, so its log could not make space for the snapshot.
        "Start the voters that are down. If one is lost, enlarge this member's disk, and then remove that voter."
    } else {
        "Start the voters that are down, or remove those that are lost. This member's log grows while it waits."
    }
}

pub(super) fn repairs(evidence: &Evidence, check: &mut Check) {
    let known = check.inspect(evidence, |it| Some((it.repairs.as_ref()?, it.repair_needs_space)));
    for (member, (report, needs_space)) in known {
        let (name, detail) = (&member.name, report.detail.as_deref().unwrap_or("in progress"));
        for repair in report.repairs.iter().filter(|repair| repair.finished.is_none()) {
            let (task, cause) = (repair.kind.task(), first_sentence(&repair.cause));
            if needs_space == Some(true) && repair.kind != RepairKind::Log {
                let message = format!("{name} cannot {task}: {detail}. Cause: {cause}.");
                let fix = "Enlarge the file system of `--data-dir`, or free space on it: a repair needs twice the \
                           store's size. It then continues by itself. Do not delete files of the log.";
                check.advise(Critical, message, fix, [on(name, FreeSpace)]);
            } else if report.state == RepairState::Blocked {
                let message = format!("{name} cannot {task}: {detail}. Cause: {cause}.");
                let fix = "Stop the damaged members and move their data aside. Then run `quorate recover` on a \
                           member with an intact store, or restore a backup.";
                check.advise(
                    Critical,
                    message,
                    fix,
                    [(ChooseStore, None), (RestoreBackup, None)],
                );
            } else {
                let message = format!("{name} is {}: {detail}. Cause: {cause}.", repair.kind.phrases().0);
                check.add(Warning, message, waiting_fix(evidence, member, report.state));
            }
        }
        for kept in &report.kept {
            let message = format!(
                "{name} keeps {} of displaced data, which may have writes that the cluster lacks: {}",
                size(kept.bytes),
                kept.path
            );
            // The path is not put into the command, where it would need a shell's quoting.
            let fix = "Run `quorate diff PATH` on that member's host. Put back what you need, and then delete the \
                       data.";
            check.add(Warning, message, fix);
        }
        let last = report.repairs.last().filter(|last| last.finished.is_some());
        if let Some(last) = last.filter(|_| report.recent > 0) {
            let (count, done) = (counted(report.recent, "repair"), last.kind.phrases().1);
            let message = format!(
                "{name} needed {count} in the last 24 hours. Most recently, it {done}: {}.",
                first_sentence(&last.cause)
            );
            if report.recent >= REPEATED {
                let fix = "Its disk or memory is probably failing. Move the member to another machine.";
                check.add(Warning, message, fix);
            } else {
                check.add(Info, message, "Check its disk if you do not know the reason.");
            }
        }
    }
    check.pass("No member needed a repair in the last 24 hours.");
}

pub(super) fn scrub(evidence: &Evidence, check: &mut Check) {
    for (member, report) in check.inspect(evidence, |vitals| vitals.repairs.as_ref()) {
        let name = &member.name;
        if report.scrub.overdue {
            let message = format!("{name} has not completed a scrub for twice its `--scrub-interval`.");
            let fix = "Run `quorate scrub`. If the interval is too short for its disk, raise it.";
            check.add(Warning, message, fix);
        } else if report.scrub.interval_ms.is_none() {
            let message =
                format!("{name} does not scrub, so damage stays hidden until a request needs the block.");
            check.add(
                Info,
                message,
                "Set `--scrub-interval`, or run `quorate scrub` regularly.",
            );
        }
    }
    check.pass("All members are scrubbed on schedule.");
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_admin::doctor::Severity;
    use quorate_admin::repair::{KeptData, MemberRepairs};

    use super::super::tests::Scene;
    use super::*;

    pub fn healthy() -> MemberRepairs {
        let mut report = MemberRepairs::default();
        (report.state, report.scrub.interval_ms) = (RepairState::Healthy, Some(1));
        report
    }

    pub fn report(scene: &mut Scene) -> &mut MemberRepairs {
        scene.vitals.repairs.as_mut().unwrap()
    }

    /// Adds a repair, which has ended if the state is healthy.
    pub fn repair(scene: &mut Scene, state: RepairState, recent: u64) {
        let (report, mut repair) = (report(scene), Repair::default());
        repair.kind = RepairKind::Store;
        repair.finished = (state == RepairState::Healthy).then_some(1);
        (report.state, report.recent, report.repairs) = (state, recent, vec![repair]);
    }

    pub fn keep(scene: &mut Scene) {
        let mut kept = KeptData::default();
        (kept.path, kept.bytes) = ("/data/quorate-kept-1".into(), 3 << 20);
        report(scene).kept.push(kept);
    }

    #[test]
    fn kept_data_is_a_warning_that_names_the_command() {
        let mut scene = Scene::healthy();
        keep(&mut scene);
        let finding = scene.worst("repairs");
        assert_eq!(finding.severity, Warning);
        assert!(finding.message.starts_with("n1 keeps 3.0 MiB") && finding.message.ends_with("kept-1"));
        assert!(finding.fix.unwrap().contains("quorate diff"));
    }

    #[test]
    fn a_rejoin_that_needs_space_is_critical() {
        let mut scene = Scene::healthy();
        repair(&mut scene, RepairState::Waiting, 1);
        report(&mut scene).repairs[0].kind = RepairKind::Identity;
        scene.vitals.repair_needs_space = Some(true);
        let finding = scene.worst("repairs");
        assert_eq!(finding.severity, Critical);
        assert!(finding.message.starts_with("n1 cannot rejoin with a new ID"));

        repair(&mut scene, RepairState::Healthy, 1);
        report(&mut scene).repairs[0].kind = RepairKind::Identity;
        assert!(
            scene
                .worst("repairs")
                .message
                .contains("it rejoined with a new ID")
        );
    }

    #[test]
    fn a_repair_that_needs_space_says_so() {
        let mut scene = Scene::healthy();
        repair(&mut scene, RepairState::Waiting, 1);
        scene.vitals.repair_needs_space = Some(true);
        let finding = scene.worst("repairs");
        assert_eq!(finding.severity, Critical);
        assert!(finding.fix.unwrap().contains("free space"));
    }

    #[test]
    fn only_a_repair_that_waits_for_a_missing_voter_suggests_its_removal() {
        for (state, is_missing, is_full, expected) in [
            (RepairState::Waiting, false, false, "Wait, and"),
            (RepairState::Rebuilding, true, false, "Wait, and"),
            (RepairState::Waiting, true, false, "or remove those that are lost"),
            (RepairState::Waiting, true, true, "and then remove that voter"),
        ] {
            let mut scene = Scene::healthy();
            repair(&mut scene, state, 1);
            scene.vitals.disk_full = Some(is_full);
            if is_missing {
                scene.members[2].contact = quorate_admin::cluster::Contact::None;
            }
            let fix = scene.worst("repairs").fix.unwrap();
            assert!(fix.contains(expected), "{fix}");
        }
    }

    #[test]
    fn deleting_keys_is_no_remedy_for_a_member_without_a_store() {
        for (state, helps) in [(RepairState::Healthy, true), (RepairState::Waiting, false)] {
            let mut scene = Scene::healthy();
            repair(&mut scene, state, 1);
            scene.members[0].report.as_mut().unwrap().store.disk_free_bytes = Some(0);
            assert_eq!(scene.worst("space").fix.unwrap().contains("quorate du"), helps);
        }
    }

    #[test]
    fn a_member_that_waits_for_a_repair_is_not_catching_up() {
        let mut scene = Scene::healthy();
        repair(&mut scene, RepairState::Blocked, 1);
        scene.members[0].report.as_mut().unwrap().raft.restoring = true;
        let message = scene.worst("replication").message;
        assert_eq!(message, "n1 applies no entries until its store is repaired.");
    }

    #[test]
    fn a_cause_ends_with_its_first_sentence() {
        let mut scene = Scene::healthy();
        repair(&mut scene, RepairState::Healthy, 1);
        let truncated = format!("{:x<300}", "it has diverged: ");
        for cause in ["it has diverged. Another process runs from a", &truncated] {
            report(&mut scene).repairs[0].cause = cause.into();
            assert!(scene.worst("repairs").message.ends_with(": it has diverged."));
        }
    }

    #[test]
    fn a_repair_is_graded_by_its_state_and_frequency() {
        for (state, recent, severity) in [
            (RepairState::Healthy, 0, Severity::Ok),
            (RepairState::Healthy, REPEATED - 1, Info),
            (RepairState::Healthy, REPEATED, Warning),
            (RepairState::Rebuilding, 1, Warning),
            (RepairState::Blocked, 0, Critical),
        ] {
            let mut scene = Scene::healthy();
            repair(&mut scene, state, recent);
            assert_eq!(scene.worst("repairs").severity, severity, "{state:?}, {recent}");
        }
    }
}
