//! Reads a time as PostgreSQL's log, `date` and `git log` print it.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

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
    let mut parts = Parts::default();
    for word in text.split([' ', '\t', '\u{202f}', ',']).filter(|word| !word.is_empty()) {
        parts.add(word).ok_or(TimeError::Invalid)?;
    }
    let local = parts.local_time().ok_or(TimeError::Invalid)?;
    let zone = match (parts.offset, parts.zone) {
        (Some(offset), _) => TimeZone::fixed(offset),
        (None, Some(name)) => zone(name)?,
        (None, None) => return Err(TimeError::NoZone),
    };
    zone.to_ambiguous_timestamp(local).unambiguous().map_err(|_| TimeError::ClockChange)
}

#[derive(Default)]
struct Parts<'a> {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    time: Option<Time>,
    is_afternoon: Option<bool>,
    offset: Option<Offset>,
    zone: Option<&'a str>,
}

/// `None` if the part was given before.
fn set<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

impl<'a> Parts<'a> {
    fn add(&mut self, word: &'a str) -> Option<()> {
        let lower = word.to_ascii_lowercase();
        if let Some(nth) = MONTHS.iter().position(|month| *month == lower) {
            return set(&mut self.month, i8::try_from(nth + 1).ok()?);
        }
        match lower.as_bytes() {
            _ if WEEKDAYS.contains(&lower.as_str()) => Some(()),
            b"am" | b"pm" => set(&mut self.is_afternoon, lower == "pm"),
            [b'+' | b'-', ..] => set(&mut self.offset, offset(word)?),
            [b'a'..=b'z', ..] => set(&mut self.zone, word),
            [_] | [_, _] => set(&mut self.day, word.parse().ok()?),
            [_, _, _, _] if !word.contains(':') => set(&mut self.year, word.parse().ok()?),
            [_, _, _, _, b'-', ..] => self.add_date(&lower),
            _ => self.add_time(&lower),
        }
    }

    fn add_date(&mut self, word: &str) -> Option<()> {
        let (date, rest) = word.split_at_checked("YYYY-MM-DD".len())?;
        let date: Date = date.parse().ok()?;
        set(&mut self.year, date.year())?;
        set(&mut self.month, date.month())?;
        set(&mut self.day, date.day())?;
        if rest.is_empty() { Some(()) } else { self.add_time(rest.strip_prefix('t')?) }
    }

    fn add_time(&mut self, word: &str) -> Option<()> {
        let (time, rest) = word.split_at(word.find(['+', '-']).unwrap_or(word.len()));
        if !rest.is_empty() {
            set(&mut self.offset, offset(rest)?)?;
        }
        let has_one_digit = time.find(':')? == 1;
        let time = format!("{}{time}", if has_one_digit { "0" } else { "" });
        let is_plain = time.chars().all(|c| c.is_ascii_digit() || ":.".contains(c));
        set(&mut self.time, time.parse().ok().filter(|_| is_plain)?)
    }

    fn local_time(&self) -> Option<DateTime> {
        let mut time = self.time?;
        if let Some(is_afternoon) = self.is_afternoon {
            let hour = Some(time.hour()).filter(|hour| (1..=12).contains(hour))? % 12;
            time = time.with().hour(hour + if is_afternoon { 12 } else { 0 }).build().ok()?;
        }
        Some(Date::new(self.year?, self.month?, self.day?).ok()?.to_datetime(time))
    }
}

/// Reads `+02`, `+0200` or `+02:00`.
fn offset(word: &str) -> Option<Offset> {
    let at_midnight: Timestamp = format!("1970-01-01T00:00{word}").parse().ok()?;
    Offset::from_seconds(i32::try_from(-at_midnight.as_second()).ok()?).ok()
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
            ("", "not a time"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
