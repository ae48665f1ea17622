//! Reads a time as PostgreSQL's log, `date` and `git log` print it.

use jiff::Timestamp;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{Offset, TimeZone};

/// The orders in which programs print a time. `CLOCK` and `ZONE` stand for each of the forms below. A weekday can come first.
const LAYOUTS: [&str; 8] = [
    "%Y-%m-%d CLOCK ZONE",
    "%Y-%m-%dTCLOCK ZONE",
    "%b %d CLOCK ZONE %Y",
    "%b %d CLOCK %Y ZONE",
    "%b %d %Y CLOCK ZONE",
    "%d %b CLOCK ZONE %Y",
    "%d %b CLOCK %Y ZONE",
    "%d %b %Y CLOCK ZONE",
];
const CLOCKS: [&str; 4] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];
const ZONE_FORMS: [&str; 6] = ["", "%z", "%:::z", "%z %Q", "%:::z %Q", "%Q"];

/// The abbreviations that the time zone database uses today for only one offset, which is in minutes.
#[rustfmt::skip]
const ZONES: [(&str, i32); 38] = [
    ("Z", 0), ("UTC", 0), ("GMT", 0), ("WET", 0), ("WEST", 60), ("CET", 60), ("CEST", 120), ("EET", 120), ("EEST", 180),
    ("MSK", 180), ("WAT", 60), ("CAT", 120), ("SAST", 120), ("EAT", 180), ("IDT", 180), ("PKT", 300), ("WIB", 420),
    ("WITA", 480), ("WIT", 540), ("HKT", 480), ("JST", 540), ("KST", 540), ("AWST", 480), ("ACST", 570), ("ACDT", 630),
    ("AEST", 600), ("AEDT", 660), ("NZST", 720), ("NZDT", 780), ("ADT", -180), ("EDT", -240), ("EST", -300), ("MDT", -360),
    ("MST", -420), ("PDT", -420), ("AKDT", -480), ("AKST", -540), ("HST", -600),
];
const AMBIGUOUS: [(&str, &str); 6] = [
    ("AST", "-04 in the Atlantic, or +03 in Arabia"),
    ("BST", "+01 in Britain, or +06 in Bangladesh"),
    ("CDT", "-05 in North America, or -04 in Cuba"),
    ("CST", "-06 in North America, +08 in China, or -05 in Cuba"),
    ("IST", "+05:30 in India, +01 in Ireland, or +02 in Israel"),
    ("PST", "-08 in North America, or +08 in the Philippines"),
];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error(
        "this is not a time; write for example '2030-05-01 14:30:00+02' or 2030-05-01T12:30:00Z"
    )]
    Invalid,
    #[error(
        "the time has no zone; write it with an offset, for example '2030-05-01 14:30:00+02' or 2030-05-01T12:30:00Z"
    )]
    NoZone,
    #[error("the zone {name} is ambiguous; replace it by its offset, which is {offsets}")]
    AmbiguousZone { name: &'static str, offsets: &'static str },
    #[error(
        "the time zone is unknown; write an offset such as +02, or a name such as Europe/Berlin"
    )]
    UnknownZone,
    #[error(
        "the time is ambiguous, because a change of the clocks skips or repeats it; write an offset such as +02"
    )]
    ClockChange,
}

/// The zones of the operator's machine and of the server often differ, so neither is assumed.
///
/// # Errors
/// If the text does not name exactly one moment.
pub fn parse(text: &str) -> Result<Timestamp, TimeError> {
    if let Ok(time) = text.trim().replace(" UTC", "Z").parse() {
        return Ok(time);
    }
    // Before a year, jiff reads an offset only with its minutes.
    let with_minutes = |word: &str| match word.as_bytes() {
        [b'+' | b'-', _, _] => format!("{word}00"),
        _ => word.to_owned(),
    };
    let words: Vec<String> = text.replace(',', " ").split_whitespace().map(with_minutes).collect();
    let text = words.join(" ");
    // Several formats can fit, because `America/Lima` begins with `AM`.
    let fitting = formats().filter_map(|format| {
        let parts = BrokenDownTime::parse(&format, &text).ok()?;
        // `%Q` would also take a second offset.
        (parts.iana_time_zone().is_some() == format.contains("%Q")).then_some(parts)
    });
    fitting
        .map(|parts| moment(&parts))
        .reduce(|first, next| first.or_else(|why| next.or(Err(why))))
        .unwrap_or(Err(TimeError::Invalid))
}

fn moment(parts: &BrokenDownTime) -> Result<Timestamp, TimeError> {
    let local = parts.to_datetime().map_err(|_| TimeError::Invalid)?;
    let zone = match (parts.offset(), parts.iana_time_zone()) {
        (Some(offset), _) => TimeZone::fixed(offset),
        (None, Some(name)) => zone(name)?,
        (None, None) => return Err(TimeError::NoZone),
    };
    zone.to_ambiguous_timestamp(local).unambiguous().map_err(|_| TimeError::ClockChange)
}

fn formats() -> impl Iterator<Item = String> {
    let with_clock =
        LAYOUTS.iter().flat_map(|layout| CLOCKS.map(|clock| layout.replace("CLOCK", clock)));
    let with_zone =
        with_clock.flat_map(|layout| ZONE_FORMS.map(|zone| layout.replace("ZONE", zone)));
    with_zone.flat_map(|format| [format!("%a {format}"), format])
}

fn zone(name: &str) -> Result<TimeZone, TimeError> {
    if let Some((name, offsets)) =
        AMBIGUOUS.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))
    {
        return Err(TimeError::AmbiguousZone { name, offsets });
    }
    let known = match ZONES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
        Some((_, minutes)) => Offset::from_seconds(minutes * 60).map(TimeZone::fixed).ok(),
        None => TimeZone::get(name).ok().filter(|_| name.contains('/')),
    };
    known.ok_or(TimeError::UnknownZone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_programs_print_them() {
        for text in [
            "2030-05-01T12:30:00Z",
            "2030-05-01 14:30:00+02",
            "2030-05-01 12:30:00.000 UTC",
            "2030-05-01 14:30:00.000 CEST",
            "2030-05-01 13:30:00 CET",
            "2030-05-01 14:30:00.000 +02",
            "2030-05-01 18:00 +05:30",
            "2030-05-01 09:30:00 -0300",
            "2030-05-01T14:30:00 +0200",
            "2030-05-01 14:30:00 +0200 CEST",
            "2030-05-01 14:30:00 Europe/Berlin",
            "Wed May  1 14:30:00 CEST 2030",
            "Wed May  1 02:30:00 PM CEST 2030",
            "Wed 01 May 2030 8:30:00 AM EDT",
            "Wed May  1 12:30:00 PM UTC 2030",
            "Thu May  2 12:30:00 AM NZST 2030",
            "Wed May 1 14:30:00 2030 +0200",
            "Wed, 01 May 2030 14:30:00 +0200",
            "1 may 2030 14:30 cest",
            "2030-05-01 08:30:00 America/New_York",
            "Wed May  1 09:30:00 -03 2030",
            "Wed 2030-05-01 14:30:00 CEST",
            "Wed  1 May 14:30:00 CEST 2030",
            "May 1 12:30:00 2030 GMT",
            "May 1 14:30:00 CEST 2030",
            "May 1, 2030 2:30\u{202f}PM CEST",
            "2030-05-01 14:30:00+02:00",
        ] {
            assert_eq!(
                parse(text).map(|time| time.to_string()).as_deref(),
                Ok("2030-05-01T12:30:00Z"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_text_that_names_no_single_moment_is_refused_with_the_reason() {
        for (text, reason) in [
            ("2030-05-01 14:30:00", "has no zone"),
            ("2030-05-01 14:30:00.123 CST", "CST is ambiguous"),
            ("Wed May  1 14:30:00 IST 2030", "+05:30 in India"),
            ("2030-10-27 02:30:00 Europe/Berlin", "skips or repeats"),
            ("2030-05-01 14:30:00 UTC+2", "zone is unknown"),
            ("2030-05-01 14:30:00 PM CET", "not a time"),
            ("2030-02-30 14:30:00 CET", "not a time"),
            ("2030-05-01 14:30 +02 +03", "not a time"),
            ("01/05/2030 14:30 CET", "not a time"),
            ("Thu May  1 14:30:00 CEST 2030", "not a time"),
            ("Wed May  1 02:30:00 PM 2030", "has no zone"),
            ("", "not a time"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
