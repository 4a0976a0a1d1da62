//! Sizes and durations as text, for the member, its front ends and the command line. Durations are Go's: an optional
//! sign, then decimal numbers with units, such as `1m30.5s`.

use std::time::Duration;

/// Go's units in nanoseconds, and then days.
const UNITS: [(&str, i128); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];
const GO_UNITS: &[(&str, i128)] = UNITS.split_at(8).0;

/// Why a text is not a duration. The messages are Go's, without the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number is missing, malformed or too large.
    #[error("time: invalid duration")]
    Invalid,
    /// A number has no unit.
    #[error("time: missing unit in duration")]
    MissingUnit,
    /// A unit does not exist.
    #[error("time: unknown unit in duration")]
    UnknownUnit,
}

/// Formats a number of bytes in B, KiB, MiB and so on, in at most 9 columns.
pub fn format_size(bytes: u64) -> String {
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64;
    for unit in ["KiB", "MiB", "GiB"] {
        value /= 1024.0;
        if value < 999.95 {
            return format!("{value:.1} {unit}");
        }
    }
    format!("{:.1} TiB", value / 1024.0)
}

/// Writes milliseconds as Go does.
pub fn format_duration(millis: u64) -> String {
    let (hours, minutes, seconds) = (
        millis / 3_600_000,
        millis / 60_000 % 60,
        (millis % 60_000) as f64 / 1000.0,
    );
    match millis {
        1..1000 => format!("{millis}ms"),
        0..60_000 => format!("{seconds}s"),
        60_000..3_600_000 => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Go's `time.ParseDuration`. Returns nanoseconds.
///
/// # Errors
/// If Go refuses the text.
pub fn parse_duration(text: &str) -> Result<i64, DurationError> {
    parse_with(GO_UNITS, text)
}

/// Parses the duration of a flag, which has no sign and may have days of 24 hours.
pub fn parse_flag_duration(text: &str) -> Option<Duration> {
    if text.starts_with(['-', '+']) {
        return None;
    }
    let nanos = parse_with(&UNITS, text).ok()?;
    Some(Duration::from_nanos(nanos.unsigned_abs()))
}

fn parse_with(units: &[(&str, i128)], text: &str) -> Result<i64, DurationError> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.len() + fraction.len() == 0 || fraction.contains('.') {
            return Err(DurationError::Invalid);
        }
        let unknown = if unit.is_empty() {
            DurationError::MissingUnit
        } else {
            DurationError::UnknownUnit
        };
        let (_, nanos) = units.iter().find(|(name, _)| *name == unit).ok_or(unknown)?;
        let fraction = &fraction[..fraction.len().min(18)];
        let digits = |text: &str| {
            format!("0{text}")
                .parse::<i64>()
                .map_err(|_| DurationError::Invalid)
        };
        total += i128::from(digits(whole)?) * nanos
            + i128::from(digits(fraction)?) * nanos / 10_i128.pow(fraction.len() as u32);
        let nanos = i64::try_from(total).map_err(|_| DurationError::Invalid)?;
        if after.is_empty() {
            return Ok(if text.starts_with('-') { -nanos } else { nanos });
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::DurationError::*;
    use super::*;

    #[test]
    fn durations_follow_go() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("15.0s", Ok(15_000_000_000)),
            ("1m.5s", Ok(60_500_000_000)),
            ("-1µs", Ok(-1000)),
            ("0.333333333333333333333333h", Ok(1_199_999_999_999)),
            ("", Err(Invalid)),
            (".s", Err(Invalid)),
            ("9999999h", Err(Invalid)),
            ("99999999999999999999999999999999999999999h", Err(Invalid)),
            ("10", Err(MissingUnit)),
            ("1d", Err(UnknownUnit)),
        ] {
            assert_eq!(parse_duration(text), expected, "{text}");
        }
    }

    #[test]
    fn flags_have_days_and_no_sign() {
        assert_eq!(parse_flag_duration("1d12h"), Some(Duration::from_secs(129_600)));
        assert_eq!(parse_flag_duration("0"), Some(Duration::ZERO));
        for text in ["", "5", "5 s", "1.2.3s", "-5s", "+5s"] {
            assert_eq!(parse_flag_duration(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_size_has_at_most_three_digits_before_the_point() {
        let sizes = [999, 1000, 1_023_948, 1_023_949, 2 << 30, 3 << 40].map(format_size);
        assert_eq!(
            sizes,
            ["999 B", "1.0 KiB", "999.9 KiB", "1.0 MiB", "2.0 GiB", "3.0 TiB"]
        );
    }
}
