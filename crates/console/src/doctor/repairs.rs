//! The checks `repairs` and `scrub`: what the members have repaired, and whether they look for damage.

use quorate_admin::doctor::Severity::{Critical, Info, Warning};
use quorate_admin::repair::RepairState;

use super::{Check, Evidence, counted};

/// A member with this many repairs in a day probably has failing hardware.
const REPEATED: u64 = 3;

pub(super) fn repairs(evidence: &Evidence, check: &mut Check) {
    for (member, report) in check.inspect(evidence, |vitals| vitals.repairs.as_ref()) {
        let (name, detail) = (&member.name, report.detail.as_deref().unwrap_or("in progress"));
        for repair in report.repairs.iter().filter(|repair| repair.finished.is_none()) {
            let (kind, cause) = (repair.kind.as_str(), &repair.cause);
            if report.state == RepairState::Blocked {
                let message = format!("{name} cannot repair its {kind}: {detail}. Cause: {cause}.");
                let fix = "Stop the damaged members and move their data aside. Then run `quorate recover` on a \
                           member with an intact store, or restore a backup.";
                check.add(Critical, message, fix);
            } else {
                let message = format!("{name} is repairing its {kind}: {detail}. Cause: {cause}.");
                let fix = "Wait, and keep the other members running and upgraded.";
                check.add(Warning, message, fix);
            }
        }
        let last = report.repairs.last().filter(|last| last.finished.is_some());
        if let Some(last) = last.filter(|_| report.recent > 0) {
            let (count, kind) = (counted(report.recent, "repair"), last.kind.as_str());
            let message = format!(
                "{name} needed {count} in the last 24 hours, most recently of its {kind}: {}.",
                last.cause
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
    use quorate_admin::repair::{MemberRepairs, Repair};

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
        repair.finished = (state == RepairState::Healthy).then_some(1);
        (report.state, report.recent, report.repairs) = (state, recent, vec![repair]);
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
