//! Settings that etcd has renamed and that are accepted under both names. Two different values for one
//! setting are refused, since either choice would silently discard the other value.

use super::errors::FlagError;
use super::table::{Support, TABLE};
use super::value::parse_bool;
use super::{Values, find};

/// Flags that became feature gates.
const GATES: [(&str, &str); 4] = [
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    ("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    (
        "experimental-enable-lease-checkpoint-persist",
        "LeaseCheckpointPersist",
    ),
];

/// The settings whose two names disagree. Flags without effect are not compared: no value of theirs is used.
pub fn conflicts(values: &Values) -> Vec<FlagError> {
    let given = |name: &str| format!("{}={}", values.called(name), values.get(name));
    let mut errors = Vec::new();
    for old in TABLE
        .iter()
        .filter(|flag| flag.support == Support::AsEtcd && values.is_set(flag.name))
    {
        let value = values.get(old.name);
        if let Some(new) = old.name.strip_prefix("experimental-").and_then(find)
            && values.is_set(new.name)
            && !new.kind.same(value, values.get(new.name))
        {
            errors.push(FlagError::Conflict {
                old: given(old.name),
                new: given(new.name),
            });
        }
        if let Some((_, gate)) = GATES.iter().find(|(flag, _)| *flag == old.name)
            && let Some(is_on) = gate_value(values.get("feature-gates"), gate)
            && Some(is_on) != parse_bool(value)
        {
            let new = format!("{}={gate}={is_on}", values.called("feature-gates"));
            errors.push(FlagError::Conflict {
                old: given(old.name),
                new,
            });
        }
    }
    errors
}

/// The value of a gate that the list names. [`crate::settings`] reports a malformed list.
pub fn gate_value(list: &str, gate: &str) -> Option<bool> {
    let mut settings = list.rsplit(',').filter_map(|setting| setting.split_once('='));
    let (_, value) = settings.find(|(name, _)| *name == gate)?;
    parse_bool(&value.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(line: &str, env: &[(&str, &str)]) -> Option<String> {
        let env = env
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        let parsed = Values::parse(line.split(' ').map(str::to_owned), env);
        parsed.err().map(|errors| errors.to_string())
    }

    #[test]
    fn different_values_under_both_names_are_refused() {
        for name in [
            "warning-unary-request-duration",
            "watch-progress-notify-interval",
            "corrupt-check-time",
            "compact-hash-check-time",
        ] {
            let both = |new| refusal(&format!("--experimental-{name}=1m --{name}={new}"), &[]);
            let expected = format!("--experimental-{name}=1m conflicts with --{name}=2s");
            assert!(both("2s").expect(name).starts_with(&expected), "{name}");
            assert_eq!(both("60s"), None);
        }
        let env = [("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h")];
        let text = refusal("--corrupt-check-time=0", &env).expect("refused");
        assert!(
            text.starts_with("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=1h"),
            "{text}"
        );
    }

    #[test]
    fn a_flag_must_agree_with_the_gate_that_replaced_it() {
        for (flag, gate) in GATES {
            for (old, new) in [(true, false), (false, true), (true, true), (false, false)] {
                let line = format!("--{flag}={old} --feature-gates=AllBeta=false,{gate}={new}");
                assert_eq!(refusal(&line, &[]).is_some(), old != new, "{line}");
            }
        }
    }

    #[test]
    fn every_experimental_flag_with_an_effect_has_a_successor() {
        for flag in TABLE.iter().filter(|flag| flag.support == Support::AsEtcd) {
            if let Some(new) = flag.name.strip_prefix("experimental-") {
                let is_gate = GATES.iter().any(|(old, _)| *old == flag.name);
                assert!(is_gate || find(new).is_some(), "--{}", flag.name);
            }
        }
    }
}
