//! The check of Consul's catalog: whether the leader reaches the services, and keeps up with their checks.

use quorate_admin::doctor::Severity::{Critical, Info, Warning};

use super::{Check, Evidence, counted, duration};

/// With fewer checks or instances, one failed service would look like a fault of the cluster.
const MIN_COUNT: u64 = 10;
const CRITICAL_PERCENT: u64 = 90;
const MAX_DELAY_MS: u64 = 10_000;
const CHECK_NETWORK: &str = "Check the routes and firewalls between the members and the services.";

/// A cluster without checks has no such finding.
pub(super) fn services(evidence: &Evidence, check: &mut Check) {
    let summaries = evidence
        .vitals
        .values()
        .filter_map(|vitals| vitals.services.as_ref());
    let Some(it) = summaries
        .max_by_key(|it| it.checks)
        .filter(|it| it.checks + it.removed + it.recently_removed > 0)
    else {
        return;
    };
    // Only the leader knows.
    check.unchecked = None;
    let checks = counted(it.checks, "service check");
    if it.checks >= MIN_COUNT && it.critical * 100 >= it.checks * CRITICAL_PERCENT {
        let fix = format!("{CHECK_NETWORK} `quorate services` shows why the checks fail.");
        check.add(
            Critical,
            format!("{} of {checks} are critical.", it.critical),
            fix,
        );
    }
    let waiting = format!(
        "The leader still probes {}",
        counted(it.removed, "removed instance")
    );
    if it.recently_removed >= MIN_COUNT {
        let message = format!(
            "Failed checks have removed {} instances in 15 minutes. {waiting}.",
            it.recently_removed
        );
        check.add(
            Warning,
            message,
            format!("{CHECK_NETWORK} `quorate events` names the instances."),
        );
    } else if it.removed > 0 {
        let fix = "Nothing, if they have stopped. One that responds within 24 hours returns by itself.";
        check.add(Info, format!("{waiting}."), fix);
    }
    if it.delay_ms > MAX_DELAY_MS {
        let fix = "Lengthen their intervals, shorten their timeouts, or raise `--memory-limit`.";
        check.add(
            Warning,
            format!("Service checks run {} late.", duration(it.delay_ms)),
            fix,
        );
    }
    if it.is_delegating {
        let fix = "Repair the leader's network, or run `quorate move-leader`.";
        check.add(
            Warning,
            "The leader cannot reach services that another member reaches.",
            fix,
        );
    }
    check.pass(format!(
        "The leader runs {checks}, of which {} fail.",
        it.critical
    ));
}
