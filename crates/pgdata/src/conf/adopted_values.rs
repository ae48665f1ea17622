//! The values of adopted data that Howdah's defaults must not replace.
//!
//! They stay in the data's own `postgresql.conf`, from where copies pass them on to the other members. A value in Howdah's
//! configuration overrides them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::file::{ConfFile, HOWDAH_CONF};
use super::settings::{AT_LEAST, RESERVED};
use crate::data::control::ControlData;
use crate::files::{self, FileError};
use crate::install::data_major;
use crate::versions;

/// Howdah has a default for these parameters, but works with any value.
const ANY_VALUE: [&str; 7] = [
    "max_slot_wal_keep_size",
    "password_encryption",
    "ssl_ciphers",
    "ssl_min_protocol_version",
    "tcp_keepalives_count",
    "tcp_keepalives_idle",
    "tcp_keepalives_interval",
];

type Values = BTreeMap<String, String>;

/// Patroni's own file repeats its configuration, which Howdah reads from the source.
fn own_file(data_dir: &Path) -> Result<PathBuf, FileError> {
    let main = data_dir.join("postgresql.conf");
    Ok(if ConfFile::read(&main)?.is_patronis() {
        data_dir.join("postgresql.base.conf")
    } else {
        main
    })
}

pub fn values_in(file: &Path) -> Result<Values, FileError> {
    let all = ConfFile::read_with_includes(file)?;
    Ok(all.settings().map(|(name, value)| (name, value.display().to_string())).collect())
}

fn is_kept(name: &str, value: &str) -> bool {
    let least = AT_LEAST.iter().chain(&RESERVED).find(|(known, _)| *known == name);
    ANY_VALUE.contains(&name)
        || name == "wal_level" && value.eq_ignore_ascii_case("logical")
        || least.is_some_and(|(_, least)| value.parse().is_ok_and(|number: u32| number > *least))
}

/// The values that take the place of Howdah's defaults. If a file cannot be read, the start reports this.
pub fn kept(data_dir: &Path) -> Values {
    let mut values = own_file(data_dir).and_then(|file| values_in(&file)).unwrap_or_default();
    values.retain(|name, value| is_kept(name, value));
    values
}

/// Whether Howdah has never started this data, or the data from which it was copied.
pub fn is_first_use(data_dir: &Path) -> Result<bool, FileError> {
    Ok(!files::exists(&data_dir.join(HOWDAH_CONF))?)
}

/// Adds to the data's own file what the last server had from its command line or from ALTER SYSTEM, and would lose.
pub fn record(
    data_dir: &Path,
    control: &ControlData,
    configured: &Values,
) -> Result<(), FileError> {
    let locks = versions::default_locks(data_major(data_dir).unwrap_or(versions::OLDEST));
    let limits = [
        ("max_connections", control.max_connections, 100),
        ("max_worker_processes", control.max_worker_processes, 8),
        ("max_wal_senders", control.max_wal_senders, 10),
        ("max_prepared_transactions", control.max_prepared_transactions, 0),
        ("max_locks_per_transaction", control.max_locks_per_transaction, locks),
    ];
    let raised = limits.into_iter().filter(|(_, used, default)| used > default);
    let mut used: Values = raised.map(|(name, used, _)| (name.into(), used.to_string())).collect();
    used.extend((control.wal_level == "logical").then(|| ("wal_level".into(), "logical".into())));
    record_used(data_dir, used, configured)
}

fn record_used(data_dir: &Path, mut used: Values, configured: &Values) -> Result<(), FileError> {
    let file = own_file(data_dir)?;
    let written = values_in(&file)?;
    let altered = values_in(&data_dir.join("postgresql.auto.conf"))?;
    let number = |value: &String| value.parse::<u32>().ok();
    let is_lower = |name: &String, value: &String| {
        written.get(name).is_none_or(|present| number(present) <= number(value))
    };
    used.retain(|name, value| is_lower(name, value) && !altered.contains_key(name));
    let is_removed =
        |name: &str| name == "wal_level" || AT_LEAST.iter().any(|(known, _)| *known == name);
    used.extend(
        altered.into_iter().filter(|(name, value)| is_removed(name) && is_kept(name, value)),
    );
    used.retain(|name, value| !configured.contains_key(name) && written.get(name) != Some(value));
    if used.is_empty() {
        return Ok(());
    }
    let mut text = "# The server had these values before Howdah adopted it.\n".to_owned();
    text.extend(used.iter().map(|(name, value)| format!("{name} = {value}\n")));
    ConfFile::edit(&file, |own| own.append(ConfFile::new(text.as_bytes()))).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    #[test]
    fn higher_values_of_the_data_are_kept_and_those_of_howdah_are_not() {
        let data = tempfile::tempdir().unwrap();
        let write = |name, text| fs::write(data.path().join(name), text).unwrap();
        write("postgresql.conf", "max_wal_senders = 3\ninclude 'a.conf'\ninclude 'howdah.conf'\n");
        write("a.conf", "WAL_LEVEL 'logical' # for Debezium\nsuperuser_reserved_connections=9\n");
        write("howdah.conf", "wal_level = 'replica'\ntcp_keepalives_idle = '10'\n");
        let expected = [("superuser_reserved_connections", "9"), ("wal_level", "logical")];
        assert_eq!(kept(data.path()), values(&expected));
    }

    #[test]
    fn values_from_the_command_line_and_from_alter_system_are_recorded_once() {
        let data = tempfile::tempdir().unwrap();
        let main = data.path().join("postgresql.conf");
        fs::write(&main, "max_worker_processes = 30").unwrap();
        fs::write(data.path().join("postgresql.auto.conf"), "max_replication_slots = '40'\n")
            .unwrap();
        let used =
            [("wal_level", "logical"), ("max_worker_processes", "20"), ("max_connections", "300")];
        for _ in 0..2 {
            record_used(data.path(), values(&used), &values(&[("max_connections", "200")]))
                .unwrap();
        }
        let text = fs::read_to_string(&main).unwrap();
        let active: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            active,
            ["max_worker_processes = 30", "max_replication_slots = 40", "wal_level = logical"]
        );
    }
}
