//! Checks a value in the same way as PostgreSQL's own parser.

use howdah_pgdata::conf::settings::boolean;

use super::super::units;
use super::table::{Kind, Row};

/// The error and the remedy.
pub(super) type Mistake = (String, String);

/// Values that PostgreSQL accepts, but that are not in `table.tsv`.
const UNLISTED_VALUES: &[(&str, &[&str])] = &[
    ("client_min_messages", &["debug", "info"]),
    ("log_min_messages", &["debug"]),
    ("log_min_error_statement", &["debug"]),
    ("ssl_max_protocol_version", &[""]),
    ("trace_recovery_messages", &["debug", "info"]),
    ("icu_validation_level", &["debug", "info"]),
    ("wal_level", &["archive", "hot_standby"]),
];

/// Parameters whose values must be multiples of 16.
const MULTIPLES_OF_16: &[&str] = &[
    "commit_timestamp_buffers",
    "multixact_member_buffers",
    "multixact_offset_buffers",
    "notify_buffers",
    "serializable_buffers",
    "subtransaction_buffers",
    "transaction_buffers",
];

/// Checks whether a parameter can have this value.
pub(super) fn check(name: &str, value: &str, row: &Row) -> Result<(), Mistake> {
    match row.kind {
        Kind::Text => Ok(()),
        Kind::Bool => match boolean(value) {
            Some(_) => Ok(()),
            None => Err((format!("invalid boolean `{value}`"), "write on or off".to_owned())),
        },
        Kind::Enum => check_enum(name, value, row),
        Kind::Integer | Kind::Real => {
            check_range(value, row)?;
            check_unlisted_rules(name, number(value, row).unwrap_or_default())
        }
    }
}

fn check_enum(name: &str, value: &str, row: &Row) -> Result<(), Mistake> {
    let is = |known: &&str| known.eq_ignore_ascii_case(value);
    let unlisted = UNLISTED_VALUES
        .iter()
        .find(|(of, _)| *of == name)
        .is_some_and(|(_, all)| all.iter().any(is));
    // An enum with the value `on` also accepts the other booleans, but not their abbreviations.
    let words = ["true", "false", "yes", "no", "1", "0"];
    let boolean = row.values.contains(&"on") && words.iter().any(is);
    if unlisted || boolean || row.values.iter().any(is) {
        return Ok(());
    }
    let remedy = match super::super::reader::nearest(value, &row.values) {
        Some(known) => format!("did you mean `{known}`? Valid values: {}", row.values.join(", ")),
        None => format!("write one of {}", row.values.join(", ")),
    };
    Err((format!("invalid value `{value}`"), remedy))
}

fn check_range(value: &str, row: &Row) -> Result<(), Mistake> {
    let Some(number) = number(value, row) else {
        return Err((format!("invalid value `{value}`"), format!("write {}", example(row))));
    };
    if (row.min..=row.max).contains(&number) {
        return Ok(());
    }
    if is_mode(row) {
        let what = format!("`{value}` is not a file mode");
        return Err((what, "write an octal number with a leading zero, such as 0640".to_owned()));
    }
    let min = shown(row.min, row.unit);
    let max = shown(row.max, row.unit);
    let range = if number < row.min && row.max >= 2_147_483_647.0 {
        format!("at least {min}")
    } else {
        format!("{min} to {max}")
    };
    let converted = shown(number, row.unit);
    let what = if converted == value {
        format!("`{value}` is out of range ({range})")
    } else {
        format!("`{value}` means {converted}, which is out of range ({range})")
    };
    let remedy = if number < row.min {
        format!("write {} or more", row.min)
    } else {
        format!("write {} or less", row.max)
    };
    Err((what, remedy))
}

/// Checks rules that are not in `pg_settings`, only in PostgreSQL's code.
fn check_unlisted_rules(name: &str, number: f64) -> Result<(), Mistake> {
    if MULTIPLES_OF_16.contains(&name) && number % 16.0 != 0.0 {
        let what = format!("{number} is not a multiple of 16");
        return Err((what, "write a multiple of 16 blocks of 8 kB".to_owned()));
    }
    if name == "vacuum_buffer_usage_limit" && number > 0.0 && number < 128.0 {
        return Err((format!("{number} kB is too low"), "write 0, or 128kB or more".to_owned()));
    }
    Ok(())
}

/// For a number that is out of range, the nearest one that is not.
pub(super) fn nearest_limit(value: &str, row: &Row) -> Option<String> {
    let is_quantity = matches!(row.kind, Kind::Integer | Kind::Real) && !is_mode(row);
    Some(number(value, row).filter(|_| is_quantity)?.clamp(row.min, row.max).to_string())
}

/// A text that is the same for all spellings of a value. `None` for a string.
pub(super) fn meaning(value: &str, row: &Row) -> Option<String> {
    match row.kind {
        Kind::Text => None,
        Kind::Bool | Kind::Enum => {
            Some(boolean(value).map_or(value.to_ascii_lowercase(), |is_on| is_on.to_string()))
        }
        Kind::Integer | Kind::Real => number(value, row).map(|number| number.to_string()),
    }
}

/// Converts the value to the parameter's unit, and rounds it for integers.
pub(super) fn number(value: &str, row: &Row) -> Option<f64> {
    let value = value.trim();
    let (number, unit) = match radix(value, row) {
        Some((radix, digits)) => {
            let end = digits.find(|c: char| !c.is_digit(radix)).unwrap_or(digits.len());
            let number = i64::from_str_radix(&digits[..end], radix).ok()? as f64;
            (if value.starts_with('-') { -number } else { number }, digits[end..].trim())
        }
        None => units::split(value)?,
    };
    let number = match unit {
        "" => number,
        unit => number * factor(unit, row.unit)?,
    };
    Some(if row.kind == Kind::Integer { number.round_ties_even() } else { number })
}

/// Returns the radix of a number that is not decimal, and the text from its first digit on. PostgreSQL reads integers
/// with `strtol`, for which a leading zero means octal, and again as decimal numbers if a fraction or an exponent
/// follows.
fn radix<'v>(value: &'v str, row: &Row) -> Option<(u32, &'v str)> {
    let digits = value.strip_prefix(['+', '-']).unwrap_or(value);
    if let Some(digits) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        return Some((16, digits));
    }
    let is_whole = !digits.trim_start_matches(|c: char| c.is_digit(8)).starts_with(['.', 'e', 'E']);
    (row.kind == Kind::Integer && digits.starts_with('0') && is_whole).then_some((8, digits))
}

/// The parameters that are file modes have the range 0000 to 0777.
pub(super) fn is_mode(row: &Row) -> bool {
    row.kind == Kind::Integer && row.unit.is_empty() && row.max == f64::from(0o777)
}

/// Returns the value without its leading zeros, if PostgreSQL reads it as an octal number of several digits.
pub(super) fn as_decimal(value: &str, row: &Row) -> Option<String> {
    let value = value.trim();
    let (8, digits) = radix(value, row)? else { return None };
    let sign = &value[..value.len() - digits.len()];
    let rest = digits.trim_start_matches('0');
    rest.starts_with(|c: char| c.is_ascii_digit()).then(|| format!("{sign}{rest}"))
}

/// Returns a warning if a valid number probably does not mean what the user thinks.
pub(super) fn surprise(value: &str, row: &Row) -> Option<Mistake> {
    let meant = number(value, row)?;
    if is_mode(row) {
        let mode = format!("{:04o}", meant as u32);
        let what = format!("`{value}` is a decimal number, and means mode {mode}");
        let remedy = "write the mode with a leading zero".to_owned();
        return (!value.trim().starts_with('0')).then_some((what, remedy));
    }
    let what = format!("`{value}` is an octal number, and means {}", shown(meant, row.unit));
    let differs = number(&as_decimal(value, row)?, row) != Some(meant);
    differs.then(|| (what, "write it without a leading zero".to_owned()))
}

/// Returns how many `base` units are in one `unit`. As in PostgreSQL, the case matters.
fn factor(unit: &str, base: &str) -> Option<f64> {
    let memory = |unit: &str| match unit {
        "8kB" => Some(8192.0),
        unit => units::memory_factor(unit),
    };
    match base {
        "" => None,
        base => match (units::time_factor(unit), units::time_factor(base)) {
            (Some(unit), Some(base)) => Some(unit / base),
            _ => Some(memory(unit)? / memory(base)?),
        },
    }
}

fn example(row: &Row) -> &'static str {
    match (row.unit, row.kind) {
        ("", Kind::Integer) => "a whole number",
        ("", _) => "a number",
        ("us" | "ms" | "s" | "min" | "h" | "d", _) => {
            "a number, or a duration such as 500ms, 30s or 5min"
        }
        _ => "a number, or a size such as 64kB, 128MB or 1GB",
    }
}

fn shown(number: f64, unit: &str) -> String {
    match unit {
        "" => number.to_string(),
        "8kB" => format!("{number} blocks of 8 kB"),
        unit => format!("{number} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::TABLE;
    use super::*;

    fn checked(name: &str, value: &str) -> Result<(), Mistake> {
        check(name, value, &TABLE[name][0])
    }

    #[test]
    fn units_are_converted_as_in_postgresql() {
        let number = |name: &str, value: &str| number(value, &TABLE[name][0]);
        assert_eq!(number("checkpoint_timeout", "15"), Some(15.0));
        assert_eq!(number("checkpoint_timeout", "5min"), Some(300.0));
        assert_eq!(number("checkpoint_timeout", "1500ms"), Some(2.0));
        assert_eq!(number("shared_buffers", "128MB"), Some(16_384.0));
        assert_eq!(number("shared_buffers", "128KB"), None);
        assert_eq!(number("shared_buffers", "5s"), None);
        assert_eq!(number("work_mem", "0x80kB"), Some(128.0));
        assert_eq!(number("max_connections", "5s"), None);
        assert_eq!(number("random_page_cost", "1.1"), Some(1.1));
        assert_eq!(number("lock_timeout", "soon"), None);
    }

    #[test]
    fn values_are_checked_for_each_type() {
        for (name, value) in [
            ("work_mem", "64"),
            ("fsync", "tr"),
            ("synchronous_commit", "remote_apply"),
            ("synchronous_commit", "yes"),
            ("wal_level", "hot_standby"),
            ("log_min_messages", "WARNING"),
            ("search_path", "anything, at all"),
            ("autovacuum_vacuum_scale_factor", "1e-2"),
        ] {
            assert_eq!(checked(name, value), Ok(()), "{name} = {value}");
        }
        for (name, value) in [
            ("work_mem", "63"),
            ("fsync", "o"),
            ("synchronous_commit", "maybe"),
            ("wal_level", "logic"),
            ("autovacuum_vacuum_scale_factor", "101"),
            ("max_connections", "ten"),
            ("max_connections", ""),
            ("notify_buffers", "24"),
            ("vacuum_buffer_usage_limit", "64kB"),
        ] {
            assert!(checked(name, value).is_err(), "{name} = {value}");
        }
    }
}
