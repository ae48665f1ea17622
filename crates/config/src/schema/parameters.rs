//! Checks PostgreSQL parameters, so that PostgreSQL does not fail at its next start.
//!
//! A value is accepted if at least one supported version accepts it. `howdah config check` repeats the check for the
//! version that is installed ([`for_major`]). Parameters that howdah controls are ignored with a warning if this is
//! harmless, and rejected if PostgreSQL would not do what the user expects.

mod check;
mod table;

use std::collections::BTreeMap;

use howdah_pgdata::conf::settings::AT_LEAST;
use howdah_pgdata::versions::{NEWEST, OLDEST};

use super::reader::{Effect, Origin, Section, nearest};
use super::value::{Entry, Place, Value};
pub(crate) use table::{is_text, needs_restart};

/// Parameters that are ignored with a warning, because howdah sets them.
const IGNORED: &[(&str, &str)] = &[
    ("cluster_name", "remove it; howdah uses `scope`"),
    ("data_directory", "remove it; howdah uses `postgresql.data_dir`"),
    ("external_pid_file", "remove it"),
    ("hot_standby", "remove it; it is always on"),
    ("listen_addresses", "remove it; howdah uses `postgresql.listen`"),
    ("port", "remove it; howdah uses `postgresql.listen`"),
    ("wal_log_hints", "remove it; it is always on"),
    ("wal_retrieve_retry_interval", "remove it; it is always 100ms"),
];

const REPLICATION_SOURCE: &str = "remove it; howdah decides from which server a standby replicates";
const ACCESS_FILES: &str =
    "remove it; write the lines below `postgresql.pg_hba` and `postgresql.pg_ident`";
const RECOVERY: &str = "remove it; howdah controls recovery";

/// Parameters that are rejected, because howdah must control them.
const REJECTED: &[(&str, &str)] = &[
    ("config_file", "remove it; PostgreSQL's configuration is in the data directory"),
    ("hba_file", ACCESS_FILES),
    ("ident_file", ACCESS_FILES),
    ("primary_conninfo", REPLICATION_SOURCE),
    ("primary_slot_name", REPLICATION_SOURCE),
    ("promote_trigger_file", "remove it; howdah promotes standbys"),
    ("recovery_target", RECOVERY),
    ("recovery_target_lsn", RECOVERY),
    ("recovery_target_name", RECOVERY),
    ("recovery_target_time", RECOVERY),
    ("recovery_target_timeline", RECOVERY),
    ("recovery_target_xid", RECOVERY),
    ("synchronous_standby_names", "remove it; set `synchronous_mode` below `bootstrap.dcs`"),
];

/// Parameters that PostgreSQL does not accept in a file, because they apply to single transactions.
const TRANSACTION_PARAMETERS: &[&str] =
    &["transaction_deferrable", "transaction_isolation", "transaction_read_only"];

/// Parameters that must have a certain value, this value, and the reason.
const REQUIRED_VALUES: &[(&str, bool, &str)] = &[
    ("fsync", true, "a crash of the machine could corrupt the data"),
    ("data_sync_retry", false, "changes could be lost if the disk cannot write them"),
    ("full_page_writes", true, "a crash of the machine could corrupt the data"),
    ("restart_after_crash", false, "howdah must notice every crash"),
];

/// Parameters that only newer minor releases have. They are accepted if the installed server cannot be asked.
const ADDED_BY_MINOR_RELEASES: &[&str] = &["composite_type_mismatch", "output_plugin_libraries"];

/// Reads a section `parameters`.
pub(crate) fn read(section: &Section<'_>) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    let mut seen: BTreeMap<String, &str> = BTreeMap::new();
    for entry in section.entries {
        let name = entry.key.to_ascii_lowercase();
        if let Some(before) = seen.insert(name, &entry.key) {
            let what = format!("is the same parameter as `{before}`");
            let path = section.path(&entry.key);
            section.report.error(&entry.place, &path, what, "remove one of them");
        }
        if let Some((name, value)) = read_one(section, entry) {
            parameters.insert(name.clone(), section.resolved(&name, value));
        }
    }
    parameters
}

fn read_one(section: &Section<'_>, entry: &Entry) -> Option<(String, String)> {
    let name = entry.key.to_ascii_lowercase();
    let place = &entry.node.place;
    let path = section.path(&entry.key);
    let report = section.report;
    let error = |what: String, remedy: &str| {
        report.error(place, &path, what, remedy);
        None
    };
    if name == "recovery_conf" {
        let what = "is not a parameter, and has no effect here";
        report.warn(place, &path, what, "move it out of `parameters`");
        return None;
    }
    if !is_parameter_name(&name) {
        return error("is not a valid name of a parameter".to_owned(), "correct the name");
    }
    // In `archive_command: true`, the value names a program.
    let is_text = newest_row(&name).is_some_and(|row| row.kind == table::Kind::Text);
    let text = match entry.node.value {
        Value::Bool(value) if is_text => Some(value.to_string()),
        _ => entry.node.text(),
    };
    let Some(value) = text else {
        if !matches!(entry.node.value, Value::Null) {
            let what = format!("expected a single value, found {}", entry.node.kind());
            return error(what, "write a single value; write a list as 'a, b'");
        }
        return None;
    };
    if value.contains(['\n', '\r', '\0']) {
        return error("contains a line break".to_owned(), "write the value on one line");
    }
    if let Some((_, remedy)) = REJECTED.iter().find(|(own, _)| *own == name) {
        return error("is controlled by howdah".to_owned(), remedy);
    }
    if let Some((_, remedy)) = IGNORED.iter().find(|(own, _)| *own == name) {
        report.not_needed(place, &path, "is set by howdah; this value is ignored", remedy);
        return None;
    }
    if name == "wal_keep_segments" {
        return convert_wal_keep_segments(section, place, &path, &value);
    }
    let value = checked_value(section, entry, &name, value)?;
    if crate::schema::conf_syntax::is_quoted(&value) {
        report.doubt(
            place,
            &path,
            "the quotes are a part of the value",
            "remove them, unless this is intended",
        );
    }
    let has_certificate =
        || section.entries.iter().any(|other| other.key.eq_ignore_ascii_case("ssl_cert_file"));
    if name == "ssl_sni"
        && howdah_pgdata::conf::settings::boolean(&value) == Some(true)
        && !has_certificate()
    {
        report.warn(
            place,
            &path,
            "has no effect with Howdah's certificate",
            "set ssl_cert_file and ssl_key_file, too",
        );
    }
    Some((name, value))
}

/// Checks the value of a parameter, and returns the value to use.
fn checked_value(
    section: &Section<'_>,
    entry: &Entry,
    name: &str,
    value: String,
) -> Option<String> {
    let report = section.report;
    let place = &entry.node.place;
    let path = section.path(&entry.key);
    let row = newest_row(name);
    if row.is_none() && !name.contains('.') {
        report.has_unknown_parameter.set(true);
        let exists = match &report.server_parameters {
            Some(names) => names.contains(name),
            None => ADDED_BY_MINOR_RELEASES.contains(&name),
        };
        if exists {
            return Some(value);
        }
        if ADDED_BY_MINOR_RELEASES.contains(&name) {
            let what = "the installed PostgreSQL does not have this parameter yet";
            report.error(place, &path, what, "install the newest minor release, or remove it");
            return None;
        }
        let (what, remedy) = unknown_parameter(name);
        report.tolerated(place, &path, (&what, Effect::LeftOut), &remedy);
        return None;
    }
    if let Err((what, remedy)) = check_value(name, &value) {
        // Version 0.1.0 has ignored leading zeros.
        let decimal = row.and_then(|row| check::as_decimal(&value, row));
        if decimal.is_some_and(|decimal| check_value(name, &decimal).is_ok()) {
            report.fail_check(place, &path, what, "a leading zero means octal, so remove it");
            return Some(value);
        }
        // The rules of a cluster are Howdah's own.
        let Some(row) = row.filter(|row| row.fixed || check::check(name, &value, row).is_err())
        else {
            report.error(place, &path, what, &remedy);
            return None;
        };
        let nearest =
            check::nearest_limit(&value, row).filter(|limit| check_value(name, limit).is_ok());
        let effect = nearest.as_deref().map_or(Effect::LeftOut, Effect::Uses);
        report.tolerated(place, &path, (&what, effect), &remedy);
        let is_tolerated = matches!(report.origin.get(), Origin::Patroni);
        return nearest.filter(|_| is_tolerated).map(|limit| report.corrected(&path, limit));
    }
    let Some(row) = row else { return Some(value) };
    if let Some((what, remedy)) = check::surprise(&value, row) {
        report.warn(place, &path, what, &remedy);
    }
    // Howdah itself reads some counts, such as max_wal_senders, and expects decimal digits.
    let is_count = row.kind == table::Kind::Integer && row.unit.is_empty() && !check::is_mode(row);
    let count = check::number(&value, row).filter(|_| is_count);
    if let Some((_, least)) = AT_LEAST.iter().find(|(known, _)| *known == name)
        && count.is_some_and(|count| count < f64::from(*least))
    {
        report.warn(
            place,
            &path,
            format!("is raised to {least}"),
            &format!("write {least} or more"),
        );
    }
    Some(count.map_or(value, |count| (count as i64).to_string()))
}

/// Returns an error if no supported version accepts the value, or if a cluster cannot work with it.
fn check_value(name: &str, value: &str) -> Result<(), check::Mistake> {
    let Some(rows) = table::TABLE.get(name) else {
        // A parameter with a dot belongs to an extension, so its values cannot be checked.
        return if name.contains('.') { Ok(()) } else { Err(unknown_parameter(name)) };
    };
    if rows.iter().all(|row| row.fixed) {
        let remedy = "remove it; it is determined when PostgreSQL is built, or by initdb";
        return Err(("cannot be set".to_owned(), remedy.to_owned()));
    }
    if TRANSACTION_PARAMETERS.contains(&name) {
        let remedy = format!("write `default_{name}`");
        return Err(("applies only to single transactions".to_owned(), remedy));
    }
    if rows.iter().any(|row| check::check(name, value, row).is_ok()) {
        return check_for_cluster(name, value);
    }
    // The last row belongs to the newest version.
    check::check(name, value, &rows[rows.len() - 1])
}

/// Returns an error if PostgreSQL accepts the value, but a cluster cannot work with it.
fn check_for_cluster(name: &str, value: &str) -> Result<(), check::Mistake> {
    if name == "wal_level" && value.eq_ignore_ascii_case("minimal") {
        let what = "standbys cannot replicate with `minimal`".to_owned();
        return Err((what, "write replica or logical".to_owned()));
    }
    if let Some((_, required, why)) = REQUIRED_VALUES.iter().find(|(known, ..)| *known == name)
        && howdah_pgdata::conf::settings::boolean(value) != Some(*required)
    {
        let what = format!("must not be `{value}`: {why}");
        return Err((what, "remove it".to_owned()));
    }
    Ok(())
}

/// Parameters that older versions of PostgreSQL had, and their replacements.
const REPLACED: &[(&str, &str)] =
    &[("checkpoint_segments", "max_wal_size"), ("wal_keep_segments", "wal_keep_size")];

fn unknown_parameter(name: &str) -> check::Mistake {
    let known: Vec<&str> = table::TABLE.keys().copied().collect();
    let replacement = REPLACED.iter().find(|(old, _)| *old == name);
    let remedy = match nearest(name, &known) {
        _ if let Some((_, new)) = replacement => format!("use {new} instead"),
        Some(known) => format!("did you mean `{known}`?"),
        None => {
            "correct the name; parameters of extensions contain a dot, as in pg_stat_statements.max"
                .to_owned()
        }
    };
    (format!("this parameter does not exist in PostgreSQL {OLDEST} to {NEWEST}"), remedy)
}

fn newest_row(name: &str) -> Option<&'static table::Row> {
    table::TABLE.get(name)?.last()
}

/// Whether two values of a parameter differ at most in their spelling.
pub(crate) fn is_same(name: &str, one: &str, other: &str) -> bool {
    let is_equivalent = |row| {
        check::meaning(one, row).is_some_and(|first| Some(first) == check::meaning(other, row))
    };
    one == other || newest_row(name).is_some_and(is_equivalent)
}

/// Whether a section `parameters` can set this one.
pub(crate) fn is_settable(name: &str) -> bool {
    !IGNORED.iter().chain(REJECTED).any(|(known, _)| *known == name)
        && !REQUIRED_VALUES.iter().any(|required| required.0 == name)
}

/// Whether any supported version has this parameter.
pub(crate) fn exists(name: &str) -> bool {
    table::TABLE.contains_key(name)
}

/// False if only other major versions have this parameter.
pub fn has_parameter(major: u32, name: &str) -> bool {
    table::TABLE.get(name).is_none_or(|rows| rows.iter().any(|row| row.is_in(major)))
}

/// Returns an error if all connections are reserved, because PostgreSQL would not start.
pub(crate) fn check_reserved(
    parameters: &BTreeMap<&String, &String>,
) -> Result<(), check::Mistake> {
    let number = |name: &str, default: u64| {
        parameters.get(&name.to_owned()).map_or(Some(default), |value| value.trim().parse().ok())
    };
    // The defaults are those that howdah writes, for the version with the highest values.
    let reserved = (number("superuser_reserved_connections", 5), number("reserved_connections", 2));
    match (number("max_connections", 100), reserved) {
        (Some(all), (Some(superuser), Some(others))) if superuser.saturating_add(others) >= all => Err((
            format!("of {all} connections, {superuser} + {others} are reserved, and none remains for clients"),
            "raise max_connections, or lower superuser_reserved_connections and reserved_connections".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Checks parameters for one major version. Returns the name, the error and the remedy of each invalid one.
pub(crate) fn for_major(
    parameters: &BTreeMap<String, String>,
    major: u32,
) -> Vec<(String, String, String)> {
    let mut found = Vec::new();
    for (name, value) in parameters {
        let Some(rows) = table::TABLE.get(name.as_str()) else { continue };
        match rows.iter().find(|row| row.is_in(major)) {
            Some(row) => {
                if let Err((what, remedy)) = check::check(name, value, row) {
                    found.push((name.clone(), format!("{what} in PostgreSQL {major}"), remedy));
                }
            }
            None => {
                let first = rows[0].versions.0;
                let last = rows[rows.len() - 1].versions.1;
                let what = if major < first {
                    format!("does not exist in PostgreSQL {major}; version {first} introduced it")
                } else {
                    format!(
                        "does not exist in PostgreSQL {major}; the last version with it is {last}"
                    )
                };
                found.push((name.clone(), what, "remove it".to_owned()));
            }
        }
    }
    found
}

fn is_parameter_name(name: &str) -> bool {
    let plain = |part: &str| {
        !part.is_empty()
            && !part.starts_with(|c: char| c.is_ascii_digit())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    name.split('.').all(plain) && name.split('.').count() <= 2
}

/// Converts `wal_keep_segments`, which PostgreSQL 13 replaced by `wal_keep_size`. By default, a segment has 16 MB.
fn convert_wal_keep_segments(
    section: &Section<'_>,
    place: &Place,
    path: &str,
    value: &str,
) -> Option<(String, String)> {
    let report = section.report;
    let Ok(segments) = value.trim().parse::<u32>() else {
        let what = format!("invalid whole number `{value}`");
        report.error(place, path, what, "use wal_keep_size instead");
        return None;
    };
    let size = format!("{}MB", u64::from(segments) * 16);
    if let Err((what, remedy)) = check_value("wal_keep_size", &size) {
        report.error(place, path, format!("as wal_keep_size: {what}"), &remedy);
        return None;
    }
    let what = format!("was removed in PostgreSQL 13; howdah uses wal_keep_size {size}");
    report.warn(place, path, what, &format!("write `wal_keep_size: {size}`"));
    Some(("wal_keep_size".to_owned(), size))
}

#[cfg(test)]
mod tests;
