//! Parses IDs, revisions and times in every form in which a command or the console prints them.

use std::num::ParseIntError;

use chrono::{DateTime, FixedOffset, Local, NaiveDateTime, NaiveTime, TimeZone, Utc};
use clap::builder::{StringValueParser, TypedValueParser};
use quorate_admin::Millis;

use crate::backup::shown_exactly;
use crate::flags::value::parse_duration;
use crate::output;

/// An ID in hexadecimal, or in decimal as etcd's JSON has it. Text that is valid as both is hexadecimal.
pub fn id(text: &str) -> Option<u64> {
    let hex = u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16);
    hex.or_else(|_| text.parse()).ok()
}

/// A revision, with or without thousands separators.
pub fn revision(text: &str) -> Result<i64, ParseIntError> {
    let mut groups = text.split(',').map(str::len);
    if matches!(groups.next(), Some(1..=3)) && groups.all(|digits| digits == 3) {
        text.replace(',', "").parse()
    } else {
        text.parse()
    }
}

/// A parser for revisions of at least `min`.
pub fn revision_from(min: i64) -> impl TypedValueParser<Value = i64> {
    StringValueParser::new()
        .try_map(|text| revision(&text))
        .try_map(move |revision| {
            (revision >= min)
                .then_some(revision)
                .ok_or_else(|| format!("the revision must be at least {min}"))
        })
}

/// A time in RFC 3339 or as the console shows it. Without a date it is today's. Without a zone it is local, which
/// causes a warning: the browser that showed it may be in another zone.
pub fn time(text: &str) -> Option<Millis> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return time.timestamp_millis().try_into().ok();
    }
    if let Some((clock, zone)) = split_zone(text) {
        return wall_clock(clock, &Utc::now().with_timezone(&zone));
    }
    let millis = wall_clock(text, &Local::now())?;
    output::report(&format!(
        "warning: no time zone given; using local time ({})",
        shown_exactly(millis)
    ));
    Some(millis)
}

/// A [`time`] with a date and a zone, which means the same on every host.
pub fn absolute_time(text: &str) -> Option<Millis> {
    let is_complete = DateTime::parse_from_rfc3339(text).is_ok()
        || split_zone(text).is_some_and(|(clock, _)| clock.contains('-'));
    is_complete.then(|| time(text))?
}

fn split_zone(text: &str) -> Option<(&str, FixedOffset)> {
    let (clock, zone) = text.rsplit_once(' ')?;
    let offset = if zone == "UTC" { "+00:00" } else { zone };
    let zone: FixedOffset = offset.parse().ok()?;
    // chrono ignores anything after the offset.
    (zone.to_string() == offset).then_some((clock, zone))
}

/// A time in the zone of `now`. `None` also if a change of daylight saving time skips or repeats it.
fn wall_clock<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<Millis> {
    let time = match NaiveTime::parse_from_str(text, "%H:%M:%S%.f") {
        Ok(time) => now.date_naive().and_time(time),
        Err(_) => NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S%.f").ok()?,
    };
    now.timezone()
        .from_local_datetime(&time)
        .single()?
        .timestamp_millis()
        .try_into()
        .ok()
}

/// A [`time`], or a duration before now such as `10m` or the console's `2 h 5 min ago`.
pub fn time_or_age(text: &str) -> Option<Millis> {
    time(text).or_else(|| Some(quorate_member::now_millis().saturating_sub(age(text)?)))
}

fn age(text: &str) -> Option<Millis> {
    let mut compact = String::new();
    for word in text.strip_suffix(" ago").unwrap_or(text).split(' ') {
        // `1 5m` is not 15 minutes.
        if compact.ends_with(char::is_numeric) && !word.starts_with(char::is_alphabetic) {
            return None;
        }
        compact += if word == "min" { "m" } else { word };
    }
    parse_duration(&compact)?.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_decimal_only_if_it_cannot_be_hexadecimal() {
        assert_eq!(id("1000000000000000"), Some(1 << 60));
        assert_eq!(id("10000000000000000"), Some(10_u64.pow(16)));
        assert_eq!(
            (id("0x1f"), id("n1"), id("18446744073709551616")),
            (Some(31), None, None)
        );
    }

    #[test]
    fn separators_must_be_between_thousands() {
        assert_eq!(
            (revision("1,234,567"), revision("-1000")),
            (Ok(1_234_567), Ok(-1000))
        );
        for text in ["1,2", ",123", "1234,567", "1,", ""] {
            assert!(revision(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_times_of_the_console_are_accepted() {
        let expected = Some(1_798_502_523_000);
        for text in [
            "2026-12-29T00:02:03Z",
            "2026-12-29 00:02:03 UTC",
            "2026-12-29 01:02:03 +01:00",
            "2026-12-28 20:32:03 -03:30",
        ] {
            assert_eq!(absolute_time(text), expected, "{text}");
        }
        assert_eq!(
            ["18:00:00", "18:00:00 UTC", "2026-12-24 18:00:00"].map(absolute_time),
            [None; 3]
        );
        let now = DateTime::parse_from_rfc3339("2026-12-28T23:00:00-05:00").unwrap();
        assert_eq!(wall_clock("19:02:03", &now), expected);
        assert_eq!(wall_clock("2026-12-28 19:02:03", &now), expected);
        for text in [
            "2026-12-29 01:02:03 CET",
            "01:02:03 +01:00x",
            "1969-12-31 00:00:00 UTC",
            "2026-12-29",
        ] {
            assert_eq!(time(text), None, "{text}");
        }
    }

    #[test]
    fn the_durations_of_the_console_are_accepted() {
        assert_eq!(
            (age("2 h 5 min ago"), age("2 d 1 h")),
            (Some(7_500_000), Some(176_400_000))
        );
        assert_eq!((age("1 5m"), age("5"), age("")), (None, None, None));
    }
}
