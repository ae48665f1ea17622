//! What is in force on a server that another program has started, so that a takeover can be compared with it.

use std::collections::BTreeMap;
use std::path::Path;

use nix::unistd::User;
use serde::Deserialize;

use super::hba::HBA_FILE;
use crate::session::DATABASES;
use crate::tool::Tool;

/// `reset_val` is used because a session on a Unix socket shows 0 for the TCP parameters. A value of the role or the
/// database hides that of the server.
const QUERY: &str = "SET search_path = pg_catalog; SET statement_timeout = '10s';
WITH files AS (SELECT DISTINCT ON (lower(name)) lower(name) AS name, setting, sourcefile FROM pg_file_settings
               ORDER BY lower(name), seqno DESC)
SELECT json_build_object(
  'parameters', (SELECT json_object_agg(lower(s.name), json_build_object(
      'value', CASE WHEN s.name LIKE 'tcp%' THEN reset_val ELSE current_setting(s.name) END,
      'default', coalesce(boot_val, ''), 'source', source, 'is_pending', pending_restart, 'in_file', f.setting,
      'is_altered', coalesce(f.sourcefile LIKE '%/postgresql.auto.conf', false)))
    FROM pg_settings s LEFT JOIN files f ON f.name = lower(s.name)
    WHERE context <> 'internal' AND source IN ('default', 'configuration file', 'command line', 'override')),
  'slots', ARRAY(SELECT json_build_object('name', slot_name, 'database', database, 'plugin', plugin)
                 FROM pg_replication_slots WHERE NOT temporary ORDER BY slot_name),
  'local_method', (SELECT auth_method FROM pg_hba_file_rules
                   WHERE type = 'local' AND database <> '{replication}' AND user_name && ARRAY['all', session_user::text]
                   ORDER BY line_number LIMIT 1))";

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Running {
    /// By their names in lower case.
    pub parameters: BTreeMap<String, Parameter>,
    pub slots: Vec<Slot>,
    /// How the superuser authenticates on a Unix socket.
    pub local_method: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Parameter {
    pub value: String,
    pub default: String,
    /// As in `pg_settings`.
    pub source: String,
    /// The files have another value, which needs a restart.
    pub is_pending: bool,
    /// The last value in the configuration files.
    pub in_file: Option<String>,
    /// That value is from ALTER SYSTEM.
    pub is_altered: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Slot {
    pub name: String,
    /// Only a logical slot has these two.
    pub database: Option<String>,
    pub plugin: Option<String>,
}

/// How to log in.
pub struct Access<'a> {
    pub bin_dir: &'a Path,
    pub os_user: &'a User,
    pub superuser: &'a str,
    pub password: Option<&'a str>,
}

impl Running {
    /// Asks the server in this directory. `None` if there is none, or if Howdah has started it. The error is psql's message.
    pub fn read(data_dir: &Path, access: &Access<'_>) -> Result<Option<Self>, String> {
        let lock = match std::fs::read_to_string(data_dir.join("postmaster.pid")) {
            Err(why) if why.kind() == std::io::ErrorKind::PermissionDenied => {
                return Err(why.to_string());
            }
            other => other.unwrap_or_default(),
        };
        let [pid, _, _, port, socket_dir, address, ..] = lock.lines().collect::<Vec<_>>()[..]
        else {
            return Ok(None);
        };
        let options = std::fs::read_to_string(data_dir.join("postmaster.opts")).unwrap_or_default();
        if options.contains(HBA_FILE) || !Path::new("/proc").join(pid).exists() {
            return Ok(None);
        }
        let socket =
            (!socket_dir.is_empty()).then(|| data_dir.join(socket_dir).display().to_string());
        let address = if ["*", "0.0.0.0", "::"].contains(&address) { "localhost" } else { address };
        let mut first_error = None;
        for host in socket.as_deref().into_iter().chain([address]).filter(|host| !host.is_empty()) {
            for database in DATABASES {
                match ask(access, [host, port, database]) {
                    Ok(running) => return Ok(Some(running)),
                    Err(why) => first_error = first_error.or(Some(why)),
                }
            }
        }
        Err(first_error.unwrap_or_else(|| "it does not listen yet".to_owned()))
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(|parameter| parameter.value.as_str())
    }
}

fn ask(access: &Access<'_>, [host, port, database]: [&str; 3]) -> Result<Running, String> {
    let mut psql = Tool::at(access.bin_dir.join("psql"))
        .as_user(access.os_user)
        .args(["-XwqAt", "-h", host, "-p", port, "-U", access.superuser])
        .args(["-d", database, "-c", QUERY])
        .env("HOME", &access.os_user.dir)
        .env("PGCONNECT_TIMEOUT", "3");
    if let Some(password) = access.password {
        psql = psql.env("PGPASSWORD", password);
    }
    let output = psql.output();
    let output = output.map_err(|why| format!("cannot run psql: {why}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned());
    }
    serde_json::from_str(&String::from_utf8_lossy(&output.stdout)).map_err(|why| why.to_string())
}
