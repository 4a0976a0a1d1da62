//! Durations as Go writes them: an optional sign, then decimal numbers with units, such as `1m30.5s`.

const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Why a text is not a duration. The messages are Go's, without the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DurationError {
    #[error("time: invalid duration")]
    Invalid,
    #[error("time: missing unit in duration")]
    MissingUnit,
    #[error("time: unknown unit in duration")]
    UnknownUnit,
}

/// Writes milliseconds as Go does.
pub(crate) fn format(millis: u64) -> String {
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

/// Returns nanoseconds.
pub(crate) fn parse(text: &str) -> Result<i64, DurationError> {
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
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit).ok_or(unknown)?;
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
            assert_eq!(parse(text), expected, "{text}");
        }
    }
}
