//! Finds the values that the server has in force apart from the cluster-wide ones, whatever their source.

use std::collections::BTreeMap;

use howdah_core::status::{OwnSettings, OwnValue, SettingSource};
use howdah_pgdata::data::SideFile;
use howdah_pgdata::session::{Session, SessionError, TextRow};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// The status of a member contains at most this many values.
const MAX_VALUES: usize = 200;

/// Each parameter that a file or a variable sets: its name, its source file, its value as it is written, its value in a form
/// that does not depend on the spelling, and whether that is the default.
///
/// This session has its own values for some parameters, and keeps those of its start for others. The files then say what a
/// client gets. PostgreSQL also hides `archive_command` while `archive_mode` is off.
const VALUES: &str = "SELECT name, file, written, canonical, canonical IS NOT DISTINCT FROM lower(boot_val) FROM (
  SELECT coalesce(f.name, lower(s.name)) AS name, s.boot_val,
    CASE WHEN s.source = 'environment variable' THEN '' WHEN is_shown THEN s.sourcefile ELSE f.sourcefile END AS file,
    CASE WHEN is_shown AND s.sourcefile IS DISTINCT FROM f.sourcefile THEN current_setting(s.name) ELSE f.setting END AS written,
    lower(CASE WHEN is_shown THEN s.setting ELSE f.setting END) AS canonical
  FROM (SELECT DISTINCT ON (1) lower(name) AS name, setting, sourcefile FROM pg_file_settings
        WHERE name IS NOT NULL ORDER BY 1, seqno DESC) f
  FULL JOIN (SELECT *, source IN ('configuration file', 'environment variable') AND context NOT LIKE '%backend'
                       AND name <> 'archive_command' AS is_shown FROM pg_settings) s ON lower(s.name) = f.name
  WHERE coalesce(s.source, '') NOT IN ('default', 'override')) v
WHERE file IS NOT NULL AND written IS NOT NULL";
/// Whether PostgreSQL archives with a library, or with a command that does something.
pub(crate) const ARCHIVES: &str = "SELECT current_setting('archive_mode') <> 'off' AND (coalesce(current_setting('archive_library', true), '') <> ''
  OR btrim(current_setting('archive_command')) !~ '^(|:|exit 0|cd \\.|(/usr)?(/bin/)?true)$')";

/// Parameters with these beginnings describe one machine, or have an effect only on a standby.
const OF_MACHINE: [&str; 22] = [
    "archive_cleanup_command",
    "cluster_name",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hot_standby",
    "ident_file",
    "lc_messages",
    "listen_addresses",
    "log_directory",
    "max_stack_depth",
    "max_standby_",
    "port",
    "primary_",
    "recovery_",
    "restore_command",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_key_file",
    "sync_replication_slots",
    "unix_socket_",
    "wal_receiver_",
];

pub(super) async fn read(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<OwnSettings, RequestError> {
    let mut values = BTreeMap::new();
    for row in session.rows(VALUES).await?.iter().flatten() {
        values.extend(own_value(postgres, row)?);
    }
    let mut hba = postgres.configuration.configured_hba();
    for (list, source, lines) in postgres.configuration.own_access_rules()? {
        if list == "pg_hba" && source == SettingSource::ServerFile {
            hba.clone_from(&lines);
        }
        values.insert(
            list.to_owned(),
            OwnValue { source, shown: None, checksum: checksum(&lines.join("\n")) },
        );
    }
    let all: String =
        values.iter().map(|(name, value)| format!("{name} {}\n", value.checksum)).collect();
    Ok(OwnSettings {
        digest: crc32fast::hash(all.as_bytes()),
        archives: postgres.context.cluster.has_own_archive()
            || session.row(ARCHIVES).await?.flag(0, "the archive")?,
        rejects_other_machines: !howdah_pgdata::conf::hba::may_admit_other_machines(&hba),
        values: Some(values.into_iter().take(MAX_VALUES).collect()),
    })
}

fn own_value(
    postgres: &LocalPostgres,
    row: &TextRow,
) -> Result<Option<(String, OwnValue)>, SessionError> {
    const WHAT: &str = "a parameter";
    let name = row.text(0, WHAT)?;
    let file = row.text(1, WHAT)?;
    let written = row.text(2, WHAT)?;
    let is_of_howdah =
        file.ends_with("/howdah.conf") || file.ends_with(SideFile::MainConf.suffix());
    let source = match file {
        "" => SettingSource::Environment,
        _ if file.ends_with("/postgresql.auto.conf") => SettingSource::AlterSystem,
        _ if !is_of_howdah => SettingSource::ServerFile,
        _ if postgres.context.member_parameters().contains_key(name) => SettingSource::MemberFile,
        _ => return Ok(None),
    };
    let is_common = match postgres.state().settings.parameters.get(name) {
        Some(common) => common.eq_ignore_ascii_case(written),
        None => row.flag(4, WHAT)?,
    };
    let is_of_machine = OF_MACHINE.iter().any(|beginning| name.starts_with(beginning))
        || name == "archive_command" && postgres.context.cluster.has_own_archive();
    if is_common || is_of_machine {
        return Ok(None);
    }
    let value = OwnValue {
        source,
        shown: Some(written.to_owned()),
        checksum: checksum(row.text(3, WHAT)?),
    };
    Ok(Some((name.to_owned(), value)))
}

fn checksum(text: &str) -> u16 {
    let [low, high, ..] = crc32fast::hash(text.as_bytes()).to_le_bytes();
    u16::from_le_bytes([low, high])
}
