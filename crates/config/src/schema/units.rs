//! The one grammar of sizes and durations: in keys, in options of commands, and in requests to the REST API.

use std::time::Duration;

/// One hundred years. Longer durations can overflow when they are added to a time.
const MAX_DURATION: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// What to write instead of an invalid duration.
pub const DURATION_HINT: &str = "write seconds, or use a unit: 500ms, 5s, 5min";

/// Parses a number with `us`, `ms`, `s`, `min`, `h` or `d`. The default unit is seconds.
pub fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = split(text)?;
    let ms = number * time_factor(if unit.is_empty() { "s" } else { unit })?;
    Duration::try_from_secs_f64(ms / 1000.0).ok().filter(|span| *span <= MAX_DURATION)
}

/// Returns the number of milliseconds in a unit.
pub(crate) fn time_factor(unit: &str) -> Option<f64> {
    Some(match unit {
        "us" => 0.001,
        "ms" => 1.0,
        "s" => 1000.0,
        "min" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return None,
    })
}

const SIZE_UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];

/// Parses a number with `B`, `kB`, `MB`, `GB` or `TB`, in upper or lower case. The default unit is bytes.
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split(text)?;
    let unit = if unit.is_empty() { "B" } else { unit };
    let size =
        number * memory_factor(SIZE_UNITS.iter().find(|known| known.eq_ignore_ascii_case(unit))?)?;
    (0.0..=i64::MAX as f64).contains(&size).then_some((size as i64).unsigned_abs())
}

/// Returns the number of bytes in a unit, which is written as in PostgreSQL.
pub(crate) fn memory_factor(unit: &str) -> Option<f64> {
    let (_, power) = SIZE_UNITS.into_iter().zip(0..).find(|(known, _)| *known == unit)?;
    Some(1024_f64.powi(power))
}

/// Splits `1.5 GB` into 1.5 and `GB`. `1e3` is a number without a unit.
pub(crate) fn split(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
    let exponent = |at: usize| {
        digit(at + 1) || (matches!(text.as_bytes().get(at + 1), Some(b'+' | b'-')) && digit(at + 2))
    };
    let unit = |(at, c): &(usize, char)| {
        c.is_ascii_alphabetic() && !(matches!(c, 'e' | 'E') && *at > 0 && exponent(*at))
    };
    let end = text.char_indices().find(unit).map_or(text.len(), |(at, _)| at);
    let number: f64 = text[..end].trim().parse().ok()?;
    number.is_finite().then_some((number, text[end..].trim()))
}

/// Formats a duration as in a configuration, for example `5s` or `500ms`.
pub(crate) fn written(span: Duration) -> String {
    show(span).replace(' ', "")
}

/// Formats a duration for messages, for example `5 s` or `500 ms`.
pub(crate) fn show(span: Duration) -> String {
    if span.subsec_millis() == 0 {
        format!("{} s", span.as_secs())
    } else {
        format!("{} ms", span.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_in_seconds_by_default() {
        assert_eq!(duration("5"), Some(Duration::from_secs(5)));
        assert_eq!(duration("2.5"), Some(Duration::from_millis(2500)));
        assert_eq!(duration("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(duration("5 min"), Some(Duration::from_secs(300)));
        assert_eq!(duration("1e2 s"), Some(Duration::from_secs(100)));
        for bad in ["", "-1", "5 parsecs", "ms", "inf", "1e400", "1e19", "5e", "e5", "nan"] {
            assert_eq!(duration(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn units_of_size_are_powers_of_1024() {
        assert_eq!(bytes("1048576"), Some(1_048_576));
        assert_eq!(bytes("1MB"), Some(1_048_576));
        assert_eq!(bytes("16 kB"), Some(16_384));
        assert_eq!(bytes("16KB"), Some(16_384));
        assert_eq!(bytes("1.5mb"), Some(3 << 19));
        assert_eq!(bytes("9223372036854775807"), Some(i64::MAX.unsigned_abs()));
        for bad in ["", "MB", "-1", "1XB", "9999999TB"] {
            assert_eq!(bytes(bad), None, "{bad:?}");
        }
    }
}
