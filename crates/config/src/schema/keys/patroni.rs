//! Patroni's keys that have another name, or no effect.
//!
//! A key is an error if its user relies on it, for example for safety, for secrecy or for the origin of the data,
//! because warnings are easily overlooked. All other keys cause a warning: either a function is lost, or the
//! key is not needed.

use Advice::{NotNeeded, Refuse, Warn};

use crate::schema::keys;
use crate::schema::reader::boolean;
use crate::schema::value::{Node, Value};

/// Other names of keys. If both are set, the usual one applies.
pub const RENAMED: [(&str, &str); 8] = [
    ("postgresql.name", "name"),
    ("postgresql.superuser", "postgresql.authentication.superuser"),
    ("postgresql.replication", "postgresql.authentication.replication"),
    ("postgresql.pg_rewind", "postgresql.authentication.rewind"),
    ("postgresql.create_replica_method", "postgresql.create_replica_methods"),
    ("bootstrap.post_init", "bootstrap.post_bootstrap"),
    ("bootstrap.pg_ident", "postgresql.pg_ident"),
    ("bootstrap.dcs.master_start_timeout", "bootstrap.dcs.primary_start_timeout"),
];

/// The parameters that Patroni ignores in a member's own section.
pub(crate) const ONLY_CLUSTER_WIDE: [&str; 10] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "track_commit_timestamp",
    "wal_keep_segments",
    "wal_keep_size",
    "wal_level",
];

/// The messages for keys whose function is lost. `howdah import` leaves these keys out, but refuses to drop access rules.
pub(crate) const PARAMETERS_BY_ROLE: &str =
    "parameters for only one role are not supported, so these have no effect";
pub(crate) const LINES_BY_ROLE: &str =
    "lines for only one role are not supported, so these have no effect";
pub(crate) const SITE: &str =
    "has no effect; a zone of Howdah fails over automatically, as a site of Patroni does";

/// The message for a key.
#[derive(Clone, Copy)]
pub enum Advice {
    /// Howdah achieves the purpose of the key in another way.
    NotNeeded { what: &'static str, remedy: &'static str },
    /// The user loses a function.
    Warn { what: &'static str, remedy: &'static str },
    /// The key is an error, unless its value disables the function.
    Refuse { what: &'static str, remedy: &'static str },
}

const fn not_needed(what: &'static str) -> Advice {
    NotNeeded { what, remedy: "remove it" }
}

const fn warn(what: &'static str, remedy: &'static str) -> Advice {
    Warn { what, remedy }
}

const fn refuse(what: &'static str, remedy: &'static str) -> Advice {
    Refuse { what, remedy }
}

const OTHER_STORE: Advice = NotNeeded {
    what: "howdah stores its state itself, with Raft, and needs no other store",
    remedy: "replace this section by `raft:` with data_dir, self_addr, partner_addrs and password",
};
const TUNING: Advice = not_needed("tunes Patroni itself");
const HEADERS: Advice = warn("howdah does not send further headers", "add them in a proxy");
const PASSPHRASE: Advice = refuse(
    "keys with a passphrase are not supported",
    "remove it with `openssl pkey`, and protect the file",
);
const ROLE_OPTION: Advice =
    not_needed("connections between members use the options of the role `replication`");
const COPY_AUTOMATICALLY: Advice = not_needed("howdah copies the data automatically if necessary");
const STOP_TIMEOUT: Advice = warn("has another name", "set `stop_timeout` at the top level");

#[rustfmt::skip]
pub const WITHOUT_EFFECT: &[(&str, Advice)] = &[
    ("etcd", OTHER_STORE),
    ("etcd3", OTHER_STORE),
    ("consul", OTHER_STORE),
    ("zookeeper", OTHER_STORE),
    ("exhibitor", OTHER_STORE),
    ("kubernetes", OTHER_STORE),
    ("namespace", not_needed("there is no shared store; `scope` alone identifies the cluster")),
    ("watchdog", not_needed("the guard process kills PostgreSQL when the lease expires")),
    ("ctl", not_needed("commands use this member's socket, `--keys` or `--token-file`")),
    ("citus", refuse("Citus is not supported: its coordinator would not learn of a failover", "remove it")),
    ("multisite", refuse("is not supported", "remove it")),
    ("thread_pool_size", TUNING),
    ("thread_stack_size", TUNING),
    ("log.format", warn("the format cannot be changed", "remove it, or set `type: json`")),
    ("log.dateformat", warn("times are in UTC, in the format of RFC 3339", "remove it")),
    ("log.static_fields", warn("howdah adds no fields to its log", "add them in the program that collects the log")),
    ("log.traceback_level", TUNING),
    ("log.max_queue_size", TUNING),
    ("log.deduplicate_heartbeat_logs", not_needed("howdah logs only changes")),
    ("log.loggers", NotNeeded { what: "names modules of Patroni", remedy: "set the variable HOWDAH_LOG, for example to info,openraft=debug" }),
    ("raft.bind_address", refuse("has another name", "use `bind_addr`")),
    ("restapi.keyfile_password", PASSPHRASE),
    ("restapi.ciphers", warn("howdah always uses TLS 1.2 or 1.3 with secure ciphers", "remove it")),
    ("restapi.http_extra_headers", HEADERS),
    ("restapi.https_extra_headers", HEADERS),
    ("restapi.request_queue_size", TUNING),
    ("restapi.thread_pool_size", TUNING),
    ("restapi.server_tokens", not_needed("howdah does not send the header Server")),
    ("postgresql.pgpass", not_needed("howdah keeps its password file beside the data directory")),
    ("postgresql.authentication.ROLE.sslmode", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslcert", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslkey", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslpassword", PASSPHRASE),
    ("postgresql.authentication.ROLE.sslrootcert", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslcrl", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslcrldir", ROLE_OPTION),
    ("postgresql.authentication.ROLE.sslnegotiation", ROLE_OPTION),
    ("postgresql.authentication.ROLE.gssencmode", ROLE_OPTION),
    ("postgresql.authentication.ROLE.channel_binding", ROLE_OPTION),
    ("postgresql.rewind", warn("the options of pg_rewind cannot be changed", "remove it")),
    ("postgresql.pg_ctl_timeout", STOP_TIMEOUT),
    ("postgresql.use_unix_socket", not_needed("the local socket is always used")),
    ("postgresql.use_unix_socket_repl", not_needed("the local socket is always used")),
    ("postgresql.remove_data_directory_on_rewind_failure", COPY_AUTOMATICALLY),
    ("postgresql.remove_data_directory_on_diverged_timelines", COPY_AUTOMATICALLY),
    ("postgresql.custom_conf", refuse(
        "postgresql.conf cannot be replaced by another file",
        "move the values to `postgresql.parameters`",
    )),
    ("postgresql.proxy_address", warn("howdah does not publish the address of a proxy", "remove it")),
    ("postgresql.bin_name", refuse("the names of the programs cannot be changed", "set `postgresql.bin_dir` to a directory with links")),
    ("postgresql.recovery_conf", warn("howdah controls the end of recovery and the source of WAL", "remove the remaining keys")),
    ("bootstrap.users", warn(
        "is not supported, and was also removed from Patroni 4",
        "create the roles in `bootstrap.post_bootstrap`",
    )),
    ("bootstrap.dcs.loop_wait", not_needed("the lease is always renewed every ttl/5")),
    ("bootstrap.dcs.retry_timeout", not_needed("there is no store to retry")),
    ("bootstrap.dcs.check_timeline", not_needed("timelines are always checked")),
    ("bootstrap.dcs.max_timelines_history", TUNING),
    ("bootstrap.dcs.primary_race_backoff", TUNING),
    ("bootstrap.dcs.primary_stop_timeout", STOP_TIMEOUT),
    ("bootstrap.dcs.master_stop_timeout", STOP_TIMEOUT),
    ("bootstrap.dcs.failsafe_mode", not_needed("there is no external store that could fail")),
    ("bootstrap.dcs.ignore_slots", not_needed("howdah drops only its own slots")),
    ("bootstrap.dcs.member_slots_ttl", not_needed("`max_slot_wal_keep_size` limits the slot of a member that is down")),
    ("bootstrap.dcs.pause", refuse("maintenance mode is not a setting", "remove it, and use `howdah pause`")),
];

/// Returns the advice for a key, or `None` if it is not in the table.
pub(crate) fn advice(path: &str) -> Option<Advice> {
    // All roles have the same keys.
    let role =
        path.strip_prefix("postgresql.authentication.").and_then(|rest| rest.split_once('.'));
    let path = match role {
        Some((_, key)) => &format!("postgresql.authentication.ROLE.{key}"),
        None => path,
    };
    let find = |path: &str| {
        WITHOUT_EFFECT.iter().find(|(known, _)| *known == path).map(|(_, advice)| *advice)
    };
    // Patroni accepts the keys of `postgresql` among the cluster-wide ones, too.
    find(path)
        .or_else(|| find(path.strip_prefix("bootstrap.dcs.").filter(|rest| rest.contains('.'))?))
}

/// Returns the key in the table that a variable sets, or a key in a section of the table.
pub(crate) fn key_of_variable(name: &str) -> Option<Vec<String>> {
    let with_roles = |path: &'static str| {
        ["superuser", "replication", "rewind"].map(|role| path.replace("ROLE", role))
    };
    WITHOUT_EFFECT.iter().flat_map(|(path, _)| with_roles(path)).find_map(|path| {
        let mut steps = keys::steps(&path);
        match name.strip_prefix(&keys::variable(&path))? {
            "" => {}
            rest if steps.len() == 1 => steps.push(rest.strip_prefix('_')?.to_ascii_lowercase()),
            _ => return None,
        }
        Some(steps)
    })
}

/// Values, besides false and empty ones, that disable a function, or that request what Howdah does anyway.
const DISABLING_VALUES: &[&str] = &["none", "disable", "allow", "prefer"];

/// Whether the value disables the function of its key.
pub(crate) fn is_disabled(node: &Node) -> bool {
    match &node.value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Text(text) => {
            text.is_empty()
                || boolean(text) == Some(false)
                || DISABLING_VALUES.contains(&text.as_str())
        }
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::keys::KEYS;

    #[test]
    fn table_has_no_duplicates_and_no_keys_of_howdah() {
        let mut paths: Vec<&str> = WITHOUT_EFFECT.iter().map(|(path, _)| *path).collect();
        assert!(paths.iter().all(|path| KEYS.iter().all(|key| key.path != *path)), "{paths:?}");
        paths.sort_unstable();
        let all = paths.len();
        paths.dedup();
        assert_eq!(paths.len(), all);
    }
}
