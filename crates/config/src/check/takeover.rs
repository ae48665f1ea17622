//! Compares a configuration with the server that Howdah is about to take over.

pub(crate) mod parameters;

use std::collections::BTreeMap;
use std::path::Path;

use howdah_core::cluster::settings::PermanentSlot;
use howdah_pgdata::conf::judge;
use howdah_pgdata::conf::running::{Access, Running};
use howdah_pgdata::slots::is_free_name;
use howdah_pgdata::sockets;

use crate::schema::error::Finding;
use crate::schema::paths;
use crate::schema::reader::one_line;
use crate::schema::secret::without_secrets;
use crate::sections::Config;

impl Config {
    /// What would change for a running server that Howdah has not started.
    pub fn check_takeover(&self) -> Vec<Finding> {
        self.compare(&self.running_server())
    }

    /// This member's parameters, and the cluster's that they do not override.
    pub(crate) fn parameters(&self) -> BTreeMap<String, String> {
        let mut all = self.bootstrap.settings.parameters.clone();
        all.extend(self.postgresql.parameters.clone());
        all
    }

    pub(crate) fn running_server(&self) -> Result<Option<Running>, String> {
        let pg = &self.postgresql;
        let superuser = &self.postgresql.authentication.superuser;
        let Some(os_user) = &judge::server_user(&self.user).filter(|_| !self.is_witness) else {
            return Ok(None);
        };
        let password = superuser.password.as_ref().map(|secret| secret.reveal());
        let access =
            Access { bin_dir: &pg.bin_dir, os_user, superuser: &superuser.username, password };
        Running::read(&pg.data_dir, &access)
    }

    pub(crate) fn compare(&self, running: &Result<Option<Running>, String>) -> Vec<Finding> {
        match running {
            Ok(None) => Vec::new(),
            Ok(Some(running)) => [parameters::findings, lost_sockets, access, slots, awaited_slots]
                .into_iter()
                .flat_map(|find| find(self, running))
                .collect(),
            Err(why) => vec![self.warning(
                "postgresql",
                &format!("cannot be compared with the running server ({why})"),
                "run this as root or as the owner of the data, and check postgresql.authentication.superuser",
            )],
        }
    }

    pub(crate) fn warning(&self, key: &str, what: &str, remedy: &str) -> Finding {
        Finding { fails_check: false, ..self.finding(key, one_line(what), one_line(remedy)) }
    }
}

pub(crate) fn lost_sockets(config: &Config, running: &Running) -> Vec<Finding> {
    const NAME: &str = "unix_socket_directories";
    let dirs = |list: &str| -> Vec<_> {
        let dirs =
            list.split(',').map(|dir| dir.trim().trim_matches('"')).filter(|dir| !dir.is_empty());
        dirs.map(|dir| paths::resolved(&config.postgresql.data_dir.join(dir))).collect()
    };
    let mut kept = dirs(config.parameters().get(NAME).map_or("", String::as_str));
    kept.push(paths::resolved(&config.socket_dir()));
    kept.extend(
        config
            .postgresql
            .has_system_socket
            .then(|| paths::resolved(Path::new(sockets::SYSTEM_DIR))),
    );
    let lost = dirs(running.value(NAME).unwrap_or_default())
        .into_iter()
        .filter(|path| !kept.contains(path));
    let key = format!("postgresql.parameters.{NAME}");
    lost.map(|path| {
        config.warning(
            &key,
            &format!("the socket in {} disappears", path.display()),
            "add this directory",
        )
    })
    .collect()
}

/// The rules in these lines, without comments and with single spaces.
fn rules<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let words = |line: &str| {
        line.split_whitespace()
            .take_while(|word| !word.starts_with('#'))
            .collect::<Vec<_>>()
            .join(" ")
    };
    lines.map(words).filter(|line| !line.is_empty()).collect()
}

fn access(config: &Config, running: &Running) -> Vec<Finding> {
    let pg = &config.postgresql;
    let mut found = Vec::new();
    let is_common = pg.pg_hba.is_empty() && config.bootstrap.has_dcs_hba;
    let hba = if is_common { &config.bootstrap.settings.pg_hba } else { &pg.pg_hba };
    for (list, parameter, configured) in
        [("pg_hba", "hba_file", hba), ("pg_ident", "ident_file", &pg.pg_ident)]
    {
        let read =
            |path: &Path| Some(rules(String::from_utf8_lossy(&std::fs::read(path).ok()?).lines()));
        let Some(old) = running.value(parameter).and_then(|value| read(value.as_ref())) else {
            continue;
        };
        // The server's own lines are kept.
        if configured.is_empty() {
            continue;
        }
        let new = rules(configured.iter().map(String::as_str));
        let only = |one: &[String], other: &[String], verb: &str| -> Vec<String> {
            let lines = one.iter().filter(|line| !other.contains(line));
            lines.map(|line| format!("the line `{}` is {verb}", without_secrets(line))).collect()
        };
        let mut changes = [only(&old, &new, "removed"), only(&new, &old, "added")].concat();
        changes.extend(
            (changes.is_empty() && old != new).then(|| "the order of the lines changes".to_owned()),
        );
        let key = format!("postgresql.{list}");
        let remedy = "write the lines that the server has now";
        found.extend(changes.iter().map(|what| config.warning(&key, what, remedy)));
    }
    let roles = &pg.authentication;
    if let Some(method) = running.local_method.as_ref().filter(|method| *method != "peer") {
        let what = format!(
            "on a socket, `{}` authenticates by peer instead of {method}",
            roles.superuser.username
        );
        let remedy =
            format!("run such programs as the user {}, or let them connect by TCP", config.user);
        found.push(config.warning("postgresql.pg_hba", &what, &remedy));
    }
    if config.postgres_tls().is_some() {
        let replication = &roles.replication.username;
        let rewind = &roles.rewind.username;
        let what = format!(
            "over TLS, `{replication}` and `{rewind}` need a certificate from the cluster's CA"
        );
        found.push(config.warning(
            "postgresql.pg_hba",
            &what,
            "give other programs, such as Barman, their own roles",
        ));
    }
    found
}

fn slots(config: &Config, running: &Running) -> Vec<Finding> {
    const KEY: &str = "bootstrap.dcs.slots";
    let mut found = Vec::new();
    let mut physical = Vec::new();
    for slot in &running.slots {
        let name = &slot.name;
        let defined = config.bootstrap.settings.slots.get(&slot.name);
        let Some((database, plugin)) = slot.database.clone().zip(slot.plugin.clone()) else {
            physical.extend((defined != Some(&PermanentSlot::Physical)).then_some(name.as_str()));
            continue;
        };
        let remedy =
            format!("write `{name}: {{type: logical, database: {database}, plugin: {plugin}}}`");
        // Howdah copies a logical slot that has no definition.
        if defined.is_some_and(|defined| *defined != PermanentSlot::Logical { database, plugin }) {
            let what = format!(
                "defines the slot {name} differently from this server, so a change of leader can lose it"
            );
            found.push(config.warning(KEY, &what, &remedy));
        }
    }
    if !physical.is_empty() {
        let what = format!(
            "lacks these physical slots, which Howdah neither copies nor drops: {}",
            physical.join(", ")
        );
        found.push(config.warning(
            KEY,
            &what,
            "after the takeover, drop the slots that are named after members; add any other slot to this key",
        ));
    }
    found
}

pub(crate) const AWAITED_SLOTS: &str = "synchronized_standby_slots";

/// Whether this value of [`AWAITED_SLOTS`] names a slot that no standby uses after a takeover.
pub(crate) fn awaits_unused_slot(config: &Config, value: &str) -> bool {
    let mut names = value.split(',').map(|name| name.trim().trim_matches('"'));
    names.any(|name| is_free_name(name) && !config.bootstrap.settings.slots.contains_key(name))
}

fn awaited_slots(config: &Config, running: &Running) -> Vec<Finding> {
    let key = format!("postgresql.parameters.{AWAITED_SLOTS}");
    let parameters = config.parameters();
    let configured = parameters.get(AWAITED_SLOTS).map(String::as_str);
    let value = configured.or(running.value(AWAITED_SLOTS)).unwrap_or_default();
    let what = "names slots that the members no longer use, for which logical consumers would wait forever";
    let remedy = "remove it, also from ALTER SYSTEM and your own files; with synchronous_mode, Howdah maintains it";
    let finding =
        Finding { fails_check: configured.is_some(), ..config.warning(&key, what, remedy) };
    awaits_unused_slot(config, value).then_some(finding).into_iter().collect()
}
