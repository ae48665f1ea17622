//! Values in PostgreSQL's configuration files, and in connection strings.

use std::net::IpAddr;

use super::SettingsError;

/// Quotes a value of a configuration file, where PostgreSQL interprets backslashes.
pub fn quote(what: &str, value: &str) -> Result<String, SettingsError> {
    if value.contains(['\n', '\r', '\0']) {
        return Err(SettingsError::Value { what: what.to_owned(), value: value.to_owned() });
    }
    Ok(format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''")))
}

/// Quotes a value of a libpq connection string, if necessary.
pub fn conninfo_value(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:".contains(c);
    if !value.is_empty() && value.chars().all(plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// libpq's options for a host. If its name cannot be resolved now, the last known address is tried first.
pub fn host_options(host: &str, last_address: Option<IpAddr>) -> Vec<(&'static str, String)> {
    match last_address {
        Some(address) => {
            vec![("host", format!("{host},{host}")), ("hostaddr", format!("{address},"))]
        }
        None => vec![("host", host.to_owned())],
    }
}

/// Parses PostgreSQL's booleans. Unambiguous abbreviations are valid.
pub fn boolean(value: &str) -> Option<bool> {
    let value = value.to_ascii_lowercase();
    let begins =
        |word: &str, min_length: usize| value.len() >= min_length && word.starts_with(&value);
    match value.as_str() {
        "1" => Some(true),
        "0" => Some(false),
        _ if begins("true", 1) || begins("yes", 1) || begins("on", 2) => Some(true),
        _ if begins("false", 1) || begins("no", 1) || begins("off", 2) => Some(false),
        _ => None,
    }
}
