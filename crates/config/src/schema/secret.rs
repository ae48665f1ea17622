//! Keeps secrets out of what is shown of a configuration.

pub use howdah_pgdata::conf::passfile::Secret;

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

/// Applications and extensions keep keys in parameters of their own, under any name. Only the role admin sees such a value,
/// unless it is a short number or a Boolean value, or belongs to a module that has no secrets.
pub(crate) fn is_private_parameter(name: &str, value: &str) -> bool {
    const MODULES: [&str; 10] = [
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
    let Some((module, _)) = name.split_once('.') else { return false };
    let is_plain = ["on", "off", "true", "false"].contains(&value) || value.parse::<i16>().is_ok();
    let is_open = MODULES.contains(&module) && !name.ends_with("conninfo");
    !is_plain && !is_open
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
    fn a_pending_change_shows_no_key() {
        assert_eq!(shown_change("app.key", "a->b"), "(not shown)->(not shown)");
        assert_eq!(shown_change("max_connections", "40->50"), "40->50");
    }
}
