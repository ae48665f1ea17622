//! Advice for Patroni's keys that have no effect here.
//!
//! A key is an error if its user relies on it, for example for safety, for secrecy or for the origin of the data,
//! because warnings are easily overlooked. All other keys cause a warning: either a function is lost, or the
//! key is not needed.

use super::keys;
use super::reader::boolean;
use super::value::{Node, Value};

mod table;

/// The message for a key.
#[derive(Clone, Copy)]
pub(super) enum Advice {
    /// Howdah achieves the purpose of the key in another way.
    NotNeeded { what: &'static str, remedy: &'static str },
    /// The user loses a function.
    Warn { what: &'static str, remedy: &'static str },
    /// The key is an error, unless its value disables the function.
    Refuse { what: &'static str, remedy: &'static str },
}

/// Returns the advice for a key, or `None` if it is not in the table.
pub(super) fn advice(path: &str) -> Option<Advice> {
    // All roles have the same keys.
    let role =
        path.strip_prefix("postgresql.authentication.").and_then(|rest| rest.split_once('.'));
    let path = match role {
        Some((_, key)) => &format!("postgresql.authentication.ROLE.{key}"),
        None => path,
    };
    let find = |path: &str| {
        table::TABLE.iter().find(|(known, _)| *known == path).map(|(_, advice)| *advice)
    };
    // Patroni accepts the keys of `postgresql` among the cluster-wide ones, too.
    find(path).or_else(|| find(path.strip_prefix("bootstrap.dcs.").filter(|it| it.contains('.'))?))
}

/// Returns the key in the table that a variable sets, or a key in a section of the table.
pub(super) fn key_of_variable(name: &str) -> Option<Vec<String>> {
    let with_roles = |path: &'static str| {
        ["superuser", "replication", "rewind"].map(|role| path.replace("ROLE", role))
    };
    table::TABLE.iter().flat_map(|(path, _)| with_roles(path)).find_map(|path| {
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
pub(super) fn is_disabled(node: &Node) -> bool {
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
    use super::super::keys::KEYS;
    use super::*;

    #[test]
    fn table_has_no_duplicates_and_no_keys_of_howdah() {
        let mut paths: Vec<&str> = table::TABLE.iter().map(|(path, _)| *path).collect();
        assert!(paths.iter().all(|path| KEYS.iter().all(|key| key.path != *path)), "{paths:?}");
        paths.sort_unstable();
        let all = paths.len();
        paths.dedup();
        assert_eq!(paths.len(), all);
    }
}
