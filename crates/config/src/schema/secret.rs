//! Keeps secrets out of what is shown of a configuration.

pub use howdah_pgdata::conf::passfile::Secret;

use super::keys::{self, Kind};

/// In `pg_hba` lines, connection strings and commands, a secret follows each of these.
const BEFORE_SECRET: [&str; 7] =
    ["passwd=", "password=", "pass=", "secret=", "secrets=", "key=", "token="];
pub const NOT_SHOWN: &str = "(not shown)";

/// The text up to its first secret.
pub(crate) fn without_secrets(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let ends = BEFORE_SECRET.iter().filter_map(|name| Some(lower.find(name)? + name.len()));
    match ends.min() {
        Some(end) => format!("{}{NOT_SHOWN}", &text[..end]),
        None => text.to_owned(),
    }
}

/// The value of a PostgreSQL parameter, as far as it may be shown.
pub(crate) fn shown_parameter(name: &str, value: &str) -> String {
    let is_secret = name.eq_ignore_ascii_case("ssl_passphrase_command");
    if is_secret { NOT_SHOWN.to_owned() } else { without_secrets(value) }
}

/// PostgreSQL's parameters with these beginnings have a text that names a file, an address, a format or an object.
const HARMLESS_TEXTS: [&str; 44] = [
    "application_name",
    "archive_library",
    "client_encoding",
    "cluster_name",
    "config_file",
    "createrole_self_grant",
    "data_directory",
    "datestyle",
    "debug_io_direct",
    "default_",
    "dynamic_library_path",
    "extension_",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "jit_provider",
    "krb_server_keyfile",
    "lc_",
    "listen_addresses",
    "local_preload_libraries",
    "log_",
    "oauth_validator_libraries",
    "output_plugin_libraries",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_target",
    "restrict_nonsystem_relation_kind",
    "search_path",
    "session_preload_libraries",
    "shared_preload_libraries",
    "ssl_c",
    "ssl_dh_params_file",
    "ssl_ecdh_curve",
    "ssl_groups",
    "ssl_key_file",
    "ssl_tls13_ciphers",
    "stats_temp_directory",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "syslog_ident",
    "temp_tablespaces",
    "timezone",
    "unix_socket_",
    "wal_consistency_checking",
];
/// The parameters of these modules contain no secrets, except in a connection string.
const HARMLESS_MODULES: [&str; 10] = [
    "auto_explain",
    "citus",
    "cron",
    "pg_partman_bgw",
    "pg_prewarm",
    "pg_stat_statements",
    "pg_trgm",
    "pgaudit",
    "plpgsql",
    "timescaledb",
];
/// The options of `pg_hba` that neither name nor log in to another server.
const HARMLESS_OPTIONS: [&str; 5] =
    ["clientcert=", "clientname=", "include_realm=", "krb_realm=", "map="];

/// Only the role admin sees a value unless it is known to be harmless. A command or a connection string can contain a password
/// in any form, and applications keep keys in parameters of their own, under any name.
pub(crate) fn is_private_parameter(name: &str, value: &str) -> bool {
    if ["", "on", "off", "true", "false"].contains(&value) || value.parse::<i16>().is_ok() {
        return false;
    }
    let name = name.to_ascii_lowercase();
    let is_harmless = match name.split_once('.') {
        Some((module, _)) => HARMLESS_MODULES.contains(&module) && !name.ends_with("conninfo"),
        None => {
            super::parameters::is_text(&name) == Some(false)
                || HARMLESS_TEXTS.iter().any(|beginning| name.starts_with(beginning))
        }
    };
    !is_harmless
}

/// A line of `pg_hba` up to its first option that is not known to be harmless, without its comment.
pub(crate) fn public_hba_line(line: &str) -> String {
    let rule = line.split('#').next().unwrap_or_default().trim_end();
    let is_private = |word: &&str| {
        word.contains('=') && !HARMLESS_OPTIONS.iter().any(|option| word.starts_with(option))
    };
    match rule.split_whitespace().find(is_private).and_then(|word| rule.find(word)) {
        Some(at) => format!("{}{NOT_SHOWN}", &rule[..at]),
        None => rule.to_owned(),
    }
}

/// The value of a key of the configuration or of the settings, as everyone may see it.
pub fn public_value(path: &str, value: &str) -> String {
    /// The keys of these kinds contain a name, a path, an address or a time.
    const HARMLESS_KINDS: [&str; 21] = [
        "ADDRESS",
        "HOST",
        "`initdb`",
        "`type",
        "absolute path",
        "cron",
        "duration",
        "file mode",
        "list of HOST",
        "list of [NAME",
        "list of `",
        "list of addresses",
        "list of hosts",
        "list of names",
        "name",
        "number",
        "path",
        "port",
        "role",
        "size",
        "time",
    ];
    if path.ends_with("pg_hba") {
        return value.lines().map(public_hba_line).collect::<Vec<_>>().join("\n");
    }
    let is_harmless = if let Some((_, name)) = path.split_once("parameters.") {
        is_public_parameter(name, value)
    } else {
        let key = keys::find(path).or_else(|| keys::find(&format!("bootstrap.dcs.{path}")));
        key.is_some_and(|key| match key.kind {
            Kind::Text(kind) => {
                path.starts_with("tags.")
                    || HARMLESS_KINDS.iter().any(|known| kind.starts_with(known))
            }
            Kind::Command => false,
            _ => true,
        })
    };
    if is_harmless { value } else { NOT_SHOWN }.to_owned()
}

/// Whether every viewer may see the whole value.
pub fn is_public_parameter(name: &str, value: &str) -> bool {
    !is_private_parameter(name, value) && shown_parameter(name, value) == value
}

/// The change of a parameter, in the form `old->new`, as every viewer may see it.
pub fn shown_change(name: &str, change: &str) -> String {
    let shown = |value: &str| match is_private_parameter(name, value) {
        true => NOT_SHOWN.to_owned(),
        false => shown_parameter(name, value),
    };
    let (old, new) = change.split_once("->").unwrap_or((change, ""));
    format!("{}->{}", shown(old), shown(new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let shown = format!("{:?}", Some(Secret::new("hunter2")));
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn only_what_is_known_to_be_harmless_is_public() {
        for (path, value, shown) in [
            ("postgresql.parameters.archive_command", "curl -u a:b", NOT_SHOWN),
            ("postgresql.parameters.Restore_Command", "curl https://a:b@c", NOT_SHOWN),
            ("postgresql.parameters.primary_conninfo", "postgres://a:b@c", NOT_SHOWN),
            ("postgresql.parameters.of_a_later_version", "b", NOT_SHOWN),
            ("postgresql.parameters.app.key", "b", NOT_SHOWN),
            ("postgresql.parameters.work_mem", "8MB", "8MB"),
            ("postgresql.parameters.TimeZone", "UTC", "UTC"),
            ("standby_cluster.restore_command", "get -p b", NOT_SHOWN),
            ("postgresql.callbacks.on_start", "notify b", NOT_SHOWN),
            ("postgresql.wal_g.command", "fetch b", NOT_SHOWN),
            ("backup.endpoint_url", "https://a:b@c", NOT_SHOWN),
            ("postgresql.data_dir", "/a", "/a"),
            ("synchronous_mode", "quorum", "quorum"),
            ("postgresql.pg_hba", "host a b all cert map=m # b", "host a b all cert map=m"),
            (
                "postgresql.pg_hba",
                "host a b all ldap ldapurl=a:b@c",
                "host a b all ldap (not shown)",
            ),
        ] {
            assert_eq!(public_value(path, value), shown, "{path}");
        }
    }

    #[test]
    fn a_pending_change_shows_no_key() {
        assert_eq!(shown_change("app.key", "a->b"), "(not shown)->(not shown)");
        assert_eq!(shown_change("max_connections", "40->50"), "40->50");
    }
}
