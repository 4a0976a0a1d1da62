//! The flags that are numbers: times, sizes, how much history is kept, and for how long backups are.

use std::time::Duration;

use quorate_server::{BackupOptions, Keys, MemoryLimit, Place, Retention};

use super::{Result, wrong};
use crate::flags::Values;
use crate::flags::value::{parse_duration, parse_uint};

/// More threads for clients are of no use: the node's own thread is busy before they are.
const MAX_CLIENT_THREADS: usize = 64;

/// How much history is kept. A number alone is of hours or of revisions, depending on the mode. With a unit
/// it is a time.
pub(super) fn auto_compaction(values: &Values) -> Result<Option<Retention>> {
    let given = values.get("auto-compaction-retention");
    let is_periodic = values.get("auto-compaction-mode") == "periodic";
    let retention = match parse_uint(given).filter(|_| !given.is_empty()) {
        Some(hours) if is_periodic => Some(Retention::Time(Duration::from_secs(hours.saturating_mul(3600)))),
        Some(kept) => Some(Retention::Revisions(i64::try_from(kept).unwrap_or(i64::MAX))),
        None if is_periodic => parse_duration(given).map(Retention::Time),
        None => None,
    };
    match retention {
        Some(Retention::Time(Duration::ZERO) | Retention::Revisions(0)) => Ok(None),
        Some(retention) => Ok(Some(retention)),
        None => wrong(format!(
            "--auto-compaction-retention: expected a number or, in periodic mode, a duration such as \
             30m; found {given:?}"
        )),
    }
}

/// As in etcd, a negative number means no limit. So does 0, which [`Values::run_as`] has replaced under etcd's name.
pub(super) fn quota(values: &Values) -> Option<u64> {
    let quota = values.get("quota-backend-bytes").parse().ok();
    quota.filter(|quota| *quota > 0)
}

pub(super) fn backup(values: &Values) -> Result<Option<BackupOptions>> {
    let (url, retention) = (values.get("backup-to"), values.duration("backup-retention"));
    if url.is_empty() {
        return Ok(None);
    }
    if retention.is_zero() {
        return wrong("--backup-retention must not be 0");
    }
    let mut place = Place::new(url).or_else(|error| wrong(format!("--backup-to: {error}")))?;
    let key_file = values.get("backup-key-file");
    if !key_file.is_empty() {
        let keys = Keys::read(key_file.as_ref());
        place = place.with_keys(keys.or_else(|error| wrong(format!("--backup-key-file: {error}")))?);
    }
    if values.is_true("backup-unencrypted") {
        place = place.unencrypted();
    }
    Ok(Some(BackupOptions { place, retention }))
}

pub(super) fn max_concurrent_streams(values: &Values) -> Result<u32> {
    let given = values.number("max-concurrent-streams");
    match u32::try_from(given) {
        Ok(0) => wrong("--max-concurrent-streams must be at least 1"),
        Ok(most) => Ok(most),
        Err(_) => wrong(format!(
            "--max-concurrent-streams={given} must be at most {}",
            u32::MAX
        )),
    }
}

/// A request that crosses threads costs two wake-ups, which pays only with cores to spare for Raft, the log and
/// the store.
fn automatic_client_threads(cores: usize) -> usize {
    if cores < 4 { 1 } else { (cores / 2).min(16) }
}

pub(super) fn client_threads(values: &Values) -> Result<usize> {
    match usize::try_from(values.number("client-threads")) {
        Ok(0) => {
            // This respects CPU affinity and cgroup quotas.
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            Ok(automatic_client_threads(cores))
        }
        Ok(count) if count <= MAX_CLIENT_THREADS => Ok(count),
        _ => wrong(format!("--client-threads must be at most {MAX_CLIENT_THREADS}")),
    }
}

/// 0 is refused, because it turns other periods off, whereas here it would rule out a rollback at once.
pub(super) fn finalize_after(values: &Values) -> Result<Option<Duration>> {
    match values.get("finalize-upgrade-after") {
        "never" => Ok(None),
        given => match parse_duration(given).filter(|period| !period.is_zero()) {
            Some(period) => Ok(Some(period)),
            None => wrong(format!(
                "--finalize-upgrade-after must be a positive duration such as 24h, or 'never', not {given:?}"
            )),
        },
    }
}

/// The retention of a keyspace. Unlike etcd's it cannot be turned off, so 0 is refused.
pub(super) fn retention(values: &Values, flag: &'static str) -> Result<Duration> {
    let retention = values.duration(flag);
    if retention < Duration::from_secs(1) {
        return wrong(format!("{} must be at least 1s", values.called(flag)));
    }
    Ok(retention)
}

/// A whole number with an optional unit. Kubernetes' units, such as `Mi` and `G`, are accepted too.
fn size(given: &str) -> Option<u64> {
    let (number, unit) = given.split_at(given.find(|c: char| !c.is_ascii_digit()).unwrap_or(given.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (prefix, base) = unit
        .strip_suffix('i')
        .filter(|prefix| !prefix.is_empty())
        .map_or((unit, 1000), |prefix| (prefix, 1024));
    let factor = ["", "k", "m", "g", "t"]
        .into_iter()
        .zip(0..)
        .find(|(known, _)| *known == prefix);
    factor.and_then(|(_, power)| number.parse::<u64>().ok()?.checked_mul(u64::pow(base, power)))
}

/// Bytes per second.
pub(super) fn copy_rate(values: &Values) -> Result<u64> {
    let given = values.get("store-copy-rate");
    match size(given) {
        Some(rate) if rate >= 1 << 20 => Ok(rate),
        _ => wrong(format!(
            "--store-copy-rate: expected a size of at least 1MiB, such as 500MiB or 1GB; found {given:?}"
        )),
    }
}

pub(crate) fn memory_limit(values: &Values) -> Result<Option<MemoryLimit>> {
    let given = values.get("memory-limit");
    if given.is_empty() {
        return Ok(None);
    }
    match size(given).map(MemoryLimit::new) {
        Some(Ok(limit)) => Ok(Some(limit)),
        Some(Err(_)) => wrong(format!(
            "--memory-limit={given} must be at least {}",
            MemoryLimit::MIN
        )),
        None => wrong(format!(
            "--memory-limit: expected a size such as 512MiB or 2GB; found {given:?}"
        )),
    }
}

/// As in etcd, the defaults count unless both are above 0.
pub(super) fn keep_alive(values: &Values) -> (Duration, Duration) {
    let [interval, timeout] =
        ["grpc-keepalive-interval", "grpc-keepalive-timeout"].map(|flag| values.duration(flag));
    match interval.is_zero() || timeout.is_zero() {
        true => (Duration::from_secs(2 * 3600), Duration::from_secs(20)),
        // The least that etcd's gRPC library accepts.
        false => (interval.max(Duration::from_secs(1)), timeout),
    }
}

/// etcd's rules for the two intervals.
pub(super) fn timing(values: &Values) -> Result<(Duration, Duration)> {
    let (heartbeat, election) = (
        values.number("heartbeat-interval"),
        values.number("election-timeout"),
    );
    if heartbeat == 0 || election == 0 {
        return wrong("--heartbeat-interval and --election-timeout must be at least 1 (millisecond)");
    }
    if election < heartbeat.saturating_mul(5) {
        return wrong(format!(
            "--election-timeout={election} must be at least 5 times --heartbeat-interval={heartbeat}"
        ));
    }
    if election > 50_000 {
        return wrong(format!(
            "--election-timeout={election} must be at most 50000 (milliseconds)"
        ));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

pub(super) fn max_learners(values: &Values) -> Result<usize> {
    let given = values.get("max-learners");
    match given.parse::<usize>() {
        Ok(most) => Ok(most),
        Err(_) => wrong(format!("--max-learners={given} must not be negative")),
    }
}

/// The flag has two names. The newer one wins if both are set.
pub(super) fn progress_interval(values: &Values) -> Duration {
    let names = [
        "watch-progress-notify-interval",
        "experimental-watch-progress-notify-interval",
    ];
    let set = names
        .into_iter()
        .map(|name| values.duration(name))
        .find(|interval| !interval.is_zero());
    set.unwrap_or(Duration::from_secs(600))
}

pub(super) fn slow_request(values: &Values) -> Duration {
    let names = [
        "warning-unary-request-duration",
        "experimental-warning-unary-request-duration",
    ];
    let mut given = names.iter().map(|name| values.duration(name));
    given
        .find(|given| !given.is_zero())
        .unwrap_or(Duration::from_millis(300))
}

pub(super) fn max_request_bytes(values: &Values) -> Result<usize> {
    // One request becomes one log entry, and one frame between peers. Heartbeats wait behind it.
    const MOST: u64 = 128 << 20;
    match values.number("max-request-bytes") {
        0 => wrong("--max-request-bytes must be at least 1"),
        n if n > MOST => wrong(format!("--max-request-bytes={n} must be at most {MOST}")),
        n => Ok(n as usize),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn the_memory_limit_is_a_size() {
        let limit = |given: &str| {
            let settings = settings(&[&format!("--memory-limit={given}")]).map_err(|error| error.to_string());
            settings.map(|settings| settings.server.member.memory_limit.map(MemoryLimit::bytes))
        };
        assert_eq!(limit(""), Ok(None));
        for given in ["512MiB", "512Mi", "512 mib", "536870912", "524288KiB"] {
            assert_eq!(limit(given), Ok(Some(512 << 20)), "{given}");
        }
        assert_eq!(limit("2GB"), Ok(Some(2_000_000_000)));
        for given in ["512", "0", "191MiB"] {
            assert!(limit(given).unwrap_err().contains("at least 192MiB"), "{given}");
        }
        for given in ["1.5GiB", "-1", "GiB", "5i", "1PiB", "99999999999TiB"] {
            assert!(limit(given).unwrap_err().contains("expected a size"), "{given}");
        }
    }

    #[test]
    fn history_is_kept_for_hours_or_for_revisions() {
        let kept = |mode: &str, retention: &str| {
            let (mode, retention) = (
                format!("--auto-compaction-mode={mode}"),
                format!("--auto-compaction-retention={retention}"),
            );
            auto_compaction(&values(&[&mode, &retention]))
        };
        let minutes = |minutes: u64| Ok(Some(Retention::Time(Duration::from_secs(minutes * 60))));
        assert_eq!(
            (kept("periodic", "8"), kept("periodic", "30m")),
            (minutes(480), minutes(30))
        );
        assert_eq!(kept("revision", "1000"), Ok(Some(Retention::Revisions(1000))));
        assert_eq!(
            (kept("periodic", "0"), kept("revision", "0")),
            (Ok(None), Ok(None))
        );
        for (mode, wrong) in [("revision", "30m"), ("periodic", "-1"), ("periodic", "")] {
            kept(mode, wrong).expect_err(wrong);
        }
        assert_eq!(
            settings(&["--quota-backend-bytes=-1"])
                .unwrap()
                .server
                .member
                .quota,
            None
        );
        assert_eq!(
            settings(&["--quota-backend-bytes=8589934592"])
                .unwrap()
                .server
                .member
                .quota,
            Some(8 << 30)
        );
    }

    #[test]
    fn the_copy_rate_is_a_size_of_at_least_a_mebibyte() {
        let rate = |args| settings(args).unwrap().server.member.repair.copy_rate;
        assert_eq!(rate(&[]), quorate_member::RepairOptions::default().copy_rate);
        assert_eq!(rate(&["--store-copy-rate=1GB"]), 1_000_000_000);
        for wrong in ["0", "256", "fast", "-1"] {
            assert!(refusal(&[&format!("--store-copy-rate={wrong}")]).contains("at least 1MiB"));
        }
    }

    #[test]
    fn keep_alive_has_defaults_unless_both_are_given() {
        let seconds = |args: &[&str]| {
            let (interval, timeout) = keep_alive(&values(args));
            (interval.as_secs(), timeout.as_secs())
        };
        let (interval, timeout) = ("--grpc-keepalive-interval=0", "--grpc-keepalive-timeout=3s");
        assert_eq!(
            (seconds(&[]), seconds(&[interval, timeout])),
            ((7200, 20), (7200, 20))
        );
        assert_eq!(seconds(&["--grpc-keepalive-interval=10ms", timeout]), (1, 3));
        assert!(refusal(&["--max-concurrent-streams=0"]).contains("at least 1"));
        assert!(refusal(&["--max-concurrent-streams=4294967296"]).contains("at most"));
    }

    #[test]
    fn client_threads_are_used_from_four_cores() {
        assert_eq!(
            [1, 3, 4, 9, 32, 128].map(automatic_client_threads),
            [1, 1, 2, 4, 16, 16]
        );
    }
}
