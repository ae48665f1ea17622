//! Text of PostgreSQL's configuration files: quoting, the include line, `postgresql.auto.conf`.

use std::net::IpAddr;

use super::SettingsError;

/// The last line of `postgresql.conf`. It must stay the same, so that [`with_include`] finds it.
const INCLUDE: &str = "include 'howdah.conf'";
/// The second line of the `postgresql.conf` that Patroni generates.
const PATRONI_MARK: &str = "# It will be overwritten by Patroni!";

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

/// `postgresql.conf` with the include of `howdah.conf` as its last line, so that no line after it
/// can override the included parameters.
pub fn with_include(postgresql_conf: &str) -> String {
    let mut lines: Vec<&str> =
        postgresql_conf.lines().filter(|line| line.trim() != INCLUDE).collect();
    while lines.last().is_some_and(|l| l.trim().is_empty()) {
        lines.pop();
    }
    let mut text: String = lines.iter().flat_map(|line| [*line, "\n"]).collect();
    text.push_str(INCLUDE);
    text.push('\n');
    text
}

/// `postgresql.auto.conf` without the lines that set one of `names`, and the removed names.
/// PostgreSQL reads that file last, so its parameters would override Howdah's.
pub fn clean_auto_conf(text: &str, names: &[&str]) -> (String, Vec<String>) {
    let mut removed = Vec::new();
    let mut kept = String::with_capacity(text.len());
    for line in text.lines() {
        let name = parameter_in(line);
        if names.iter().any(|n| n.eq_ignore_ascii_case(name)) {
            removed.push(name.to_ascii_lowercase());
        } else {
            kept.push_str(line);
            kept.push('\n');
        }
    }
    (kept, removed)
}

pub fn is_patronis(postgresql_conf: &str) -> bool {
    postgresql_conf.lines().nth(1) == Some(PATRONI_MARK)
}

/// If Patroni has written this `postgresql.conf`, turns the lines that set one of `names` into comments. A parameter that is
/// later removed from Howdah's configuration would otherwise get its value from the time of the takeover.
pub fn without_patronis_values(postgresql_conf: &str, names: &[&str]) -> String {
    if !is_patronis(postgresql_conf) {
        return postgresql_conf.to_owned();
    }
    // This one names the slots of Patroni's members, which nothing uses any longer.
    let names = || names.iter().chain(&["synchronized_standby_slots"]);
    let is_replaced = |line| names().any(|name| name.eq_ignore_ascii_case(parameter_in(line)));
    postgresql_conf
        .lines()
        .flat_map(|line| [if is_replaced(line) { "#" } else { "" }, line, "\n"])
        .collect()
}

fn parameter_in(line: &str) -> &str {
    let end = |c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == '.');
    line.trim_start().split(end).next().unwrap_or_default()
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
