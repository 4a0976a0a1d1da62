//! The flags that say when members compare their keys, and scrub and repair their stores. etcd has moved its own
//! twice, so each of those has several names.

use std::time::Duration;

use quorate_member::RepairOptions;
use quorate_server::ConsistencyChecks;

use super::{Result, wrong};
use crate::flags::{Values, gate_value};

/// etcd's feature gates without which a set-up works as well, and why.
const WITHOUT_EFFECT: [(&str, &str); 7] = [
    ("AllBeta", "none of etcd's beta gates applies to Quorate"),
    ("DistributedTracing", "distributed tracing is not implemented"),
    (
        "FastLeaseKeepAlive",
        "renewals of known leases never wait for other requests",
    ),
    ("PriorityRequest", "requests are not prioritized"),
    (
        "SetMemberLocalAddr",
        "the operating system chooses the source address of peer connections",
    ),
    (
        "StopGRPCServiceOnDefrag",
        "defragmentation does not block requests",
    ),
    ("TxnModeWriteWithSharedBuffer", "it tunes etcd's storage backend"),
];

/// Why a gate has no effect, if it is one of those.
fn without_effect(gate: &str) -> Option<&'static str> {
    let found = WITHOUT_EFFECT.iter().find(|(name, _)| *name == gate);
    found.map(|(_, why)| *why)
}

/// When to compare.
pub(super) fn checks(values: &Values) -> Result<ConsistencyChecks> {
    let gates = gates(values.get("feature-gates"))?;
    let is_on = |gate, old| gates.contains(&gate) || values.is_true(old);
    let time = |name, old| match values.is_set(old) && !values.is_set(name) {
        true => values.duration(old),
        false => values.duration(name),
    };
    let after_compactions = is_on("CompactHashCheck", "experimental-compact-hash-check-enabled");
    let every = time("corrupt-check-time", "experimental-corrupt-check-time");
    let look = time("compact-hash-check-time", "experimental-compact-hash-check-time");
    Ok(ConsistencyChecks {
        at_start: is_on("InitialCorruptCheck", "experimental-initial-corrupt-check"),
        every: Some(every).filter(|every| !every.is_zero()),
        after_compactions: after_compactions.then_some(look.max(Duration::from_secs(1))),
    })
}

/// When to scrub, and how often and how fast to repair.
pub(super) fn repair(values: &Values) -> Result<RepairOptions> {
    let mut options = RepairOptions::default();
    options.scrub_interval = Some(values.duration("scrub-interval")).filter(|interval| !interval.is_zero());
    options.store_limit = u32::try_from(values.number("store-repair-limit")).unwrap_or(u32::MAX);
    options.copy_rate = super::limits::copy_rate(values)?;
    Ok(options)
}

/// Whether the leader takes lease checkpoints. They are always persisted, as in etcd 3.6, so either of etcd's two
/// settings enables them, unless the first is off. [`checks`] reports a malformed list of gates.
pub(super) fn lease_checkpoints(values: &Values) -> bool {
    let gate = |name| gate_value(values.get("feature-gates"), name);
    let flag = |name| values.is_set(name).then(|| values.is_true(name));
    let enabled = gate("LeaseCheckpoint").or(flag("experimental-enable-lease-checkpoint"));
    let persisted = gate("LeaseCheckpointPersist").or(flag("experimental-enable-lease-checkpoint-persist"));
    enabled.unwrap_or(persisted == Some(true) || gate("AllAlpha") == Some(true))
}

/// The gates that `AllAlpha` switches on, unless they are named themselves.
const CHECKS: [&str; 4] = [
    "InitialCorruptCheck",
    "CompactHashCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
];

/// The gates that are switched on.
fn gates(list: &str) -> Result<Vec<&str>> {
    let (mut on, mut off, mut all) = (Vec::new(), Vec::new(), false);
    for gate in list.split(',').filter(|gate| !gate.is_empty()) {
        let (name, value) = gate.split_once('=').unwrap_or((gate, ""));
        let value = match value.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => true,
            "false" | "f" | "0" => false,
            _ => {
                return wrong(format!(
                    "--feature-gates: expected NAME=true or NAME=false, found {gate:?}"
                ));
            }
        };
        match (name, without_effect(name)) {
            ("AllAlpha", _) => all = value,
            _ if CHECKS.contains(&name) && value => on.push(name),
            _ if CHECKS.contains(&name) => off.push(name),
            (_, Some(_)) if !value => {}
            (_, Some(why)) => tracing::warn!("--feature-gates: {name} has no effect: {why}"),
            _ => return wrong(format!("--feature-gates: unknown feature gate {name:?}")),
        }
    }
    if all {
        on.extend(CHECKS.iter().filter(|check| !off.contains(check)));
    }
    Ok(on)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(args: &[&str]) -> Result<ConsistencyChecks> {
        let args = args.iter().map(|arg| (*arg).to_owned());
        super::checks(&Values::parse(args, []).expect("flags parse"))
    }

    #[test]
    fn all_names_of_lease_checkpoints_count() {
        for (arg, is_on) in [
            ("--name=a", false),
            ("--experimental-enable-lease-checkpoint", true),
            ("--experimental-enable-lease-checkpoint-persist", true),
            ("--feature-gates=LeaseCheckpoint=true", true),
            ("--feature-gates=LeaseCheckpointPersist=true", true),
            ("--feature-gates=AllAlpha=true", true),
            ("--feature-gates=AllAlpha=true,LeaseCheckpoint=false", false),
        ] {
            let values = Values::parse([arg.to_owned()], []).expect("flags parse");
            assert_eq!(lease_checkpoints(&values), is_on, "{arg}");
        }
    }

    #[test]
    fn all_names_of_the_checks_count() {
        let daily = Some(Duration::from_secs(24 * 3600));
        assert_eq!(checks(&[]).expect("valid").every, daily);
        for off in ["--corrupt-check-time=0s", "--experimental-corrupt-check-time=0s"] {
            assert_eq!(checks(&[off]), Ok(ConsistencyChecks::default()), "{off}");
        }
        for at_start in [
            "--experimental-initial-corrupt-check",
            "--feature-gates=InitialCorruptCheck=true,TxnModeWriteWithSharedBuffer=false",
        ] {
            assert!(checks(&[at_start]).expect("valid").at_start, "{at_start}");
        }
        for every in ["--corrupt-check-time=2h", "--experimental-corrupt-check-time=2h"] {
            let hours = Some(Duration::from_secs(7200));
            assert_eq!(checks(&[every]).expect("valid").every, hours, "{every}");
        }
        assert_eq!(checks(&["--feature-gates=LeaseCheckpoint=true"]), checks(&[]));
        let after = checks(&[
            "--feature-gates=CompactHashCheck=true",
            "--compact-hash-check-time=5s",
        ]);
        assert_eq!(
            after.expect("valid").after_compactions,
            Some(Duration::from_secs(5))
        );
        let all =
            checks(&["--feature-gates=CompactHashCheck=false,AllAlpha=true,AllBeta=true"]).expect("valid");
        assert!(all.at_start && all.after_compactions.is_none());
        assert!(without_effect("PriorityRequest").is_some());
        for wrong in ["Nonsense=true", "InitialCorruptCheck", "LeaseCheckpoint=maybe"] {
            checks(&[&format!("--feature-gates={wrong}")]).expect_err(wrong);
        }
    }
}
