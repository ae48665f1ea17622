//! The schema: all keys with their types, ranges and defaults, and what happens to the other keys of Patroni.
//!
//! The parser, the environment variables, `howdah config explain`, the report of a reload and docs/configuration.md
//! follow from it.

mod kind;
pub mod patroni;
mod table;

pub use kind::{ChangeRequires, Kind, Unset};
pub use table::KEYS;

/// A key, or a group of keys with free names, such as `tags.NAME`.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// For example `postgresql.listen`.
    pub path: &'static str,
    pub kind: Kind,
    pub unset: Unset,
    pub change_requires: ChangeRequires,
    /// Patroni has a key with this name and meaning.
    pub is_in_patroni: bool,
    /// The description in docs/configuration.md and `howdah config explain`.
    pub meaning: &'static str,
}

impl Key {
    /// Whether `howdah edit-config` changes the key in an existing cluster.
    pub fn is_cluster_wide(&self) -> bool {
        self.path.starts_with("bootstrap.dcs.") || self.path == "bootstrap.pg_hba"
    }
}

/// The end of the path of a group of keys with free names.
const FREE_NAME: &str = ".NAME";

/// The keys and subsections of a section. `NAME` stands for free names.
pub(crate) fn children(section: &str) -> Vec<&'static str> {
    let prefix = crate::schema::value::joined(section, "");
    let below = KEYS.iter().filter_map(|key| key.path.strip_prefix(&prefix)?.split('.').next());
    below.collect()
}

/// Returns the environment variable that sets a key. In the name of a parameter, `__` replaces the dot, which shells do
/// not allow.
pub fn variable(path: &str) -> String {
    let (group, name) = split(path);
    let group = group.replace('.', "_");
    let name = name.map(|name| format!("_{}", name.replace('.', "__"))).unwrap_or_default();
    let short = shortened(&group).unwrap_or(group);
    format!("HOWDAH_{}{}", short.to_ascii_uppercase(), name.to_ascii_uppercase())
}

/// Returns the short name for a key below `postgresql.authentication`. As in Patroni, the variables for these keys omit
/// the section: HOWDAH_SUPERUSER_PASSWORD. The full names are accepted, too.
fn shortened(group: &str) -> Option<String> {
    group.strip_prefix("postgresql_authentication_").map(str::to_owned)
}

/// Splits the path of a key with a free name into its group and the free name. Other paths are returned whole.
fn split(path: &str) -> (String, Option<String>) {
    for group in groups() {
        if let Some(name) = path.strip_prefix(group).and_then(|rest| rest.strip_prefix('.'))
            && !KEYS.iter().any(|key| key.path == path)
        {
            return (group.to_owned(), Some(name.to_owned()));
        }
    }
    (path.to_owned(), None)
}

/// Returns the sections with free names.
fn groups() -> impl Iterator<Item = &'static str> {
    KEYS.iter().filter_map(|key| key.path.strip_suffix(FREE_NAME))
}

/// Returns all variables, with `HOWDAH_TAGS_NAME` and so on for groups.
pub(crate) fn variables() -> Vec<String> {
    KEYS.iter().map(|key| variable(key.path)).collect()
}

/// Returns the key that a variable sets.
pub(crate) fn variable_target(name: &str) -> Option<Vec<String>> {
    let parts = |path: &str| path.split('.').map(str::to_owned).collect::<Vec<_>>();
    let single_keys = KEYS.iter().filter(|key| !key.path.ends_with(FREE_NAME));
    for key in single_keys {
        let full_name = format!("HOWDAH_{}", key.path.replace('.', "_").to_ascii_uppercase());
        if name == full_name || name == variable(key.path) {
            return Some(parts(key.path));
        }
    }
    for group in groups() {
        let prefix = format!("HOWDAH_{}_", group.replace('.', "_").to_ascii_uppercase());
        let free = name.strip_prefix(&prefix).filter(|free| !free.is_empty());
        if let Some(free) = free {
            let mut path = parts(group);
            path.push(free.to_ascii_lowercase().replace("__", "."));
            return Some(path);
        }
    }
    None
}

/// Finds a key, or its group.
pub fn find(path: &str) -> Option<&'static Key> {
    let exact = KEYS.iter().find(|key| key.path == path);
    exact.or_else(|| {
        let (group, name) = split(path);
        name.filter(|name| !name.is_empty())?;
        KEYS.iter().find(|key| key.path.strip_suffix(FREE_NAME) == Some(group.as_str()))
    })
}

/// Splits a path into the keys of the tree. A free name can contain dots.
pub(crate) fn steps(path: &str) -> Vec<String> {
    let (group, name) = split(path);
    group.split('.').map(str::to_owned).chain(name).collect()
}

/// Returns the known key that is most similar to an unknown one.
pub fn suggestion(asked: &str) -> Option<&'static str> {
    let paths: Vec<&str> = KEYS.iter().map(|key| key.path).collect();
    let last = |path: &'static str| path.rsplit('.').next().unwrap_or(path);
    in_another_section(asked).or_else(|| super::reader::nearest(asked, &paths)).or_else(|| {
        let names: Vec<&str> = paths.iter().map(|path| last(path)).collect();
        let name = super::reader::nearest(asked, &names)?;
        paths.iter().copied().find(|path| last(path) == name)
    })
}

/// Whether the value must not be shown.
pub fn is_secret(path: &str) -> bool {
    let is_secret_option = |name: &str| {
        name.rsplit(['-', '_'])
            .next()
            .is_some_and(|last| ["key", "secret", "token"].contains(&last))
    };
    path.rsplit('.').next() == Some("password")
        || ["backup.options.", "backup.second.options."]
            .iter()
            .any(|group| path.strip_prefix(group).is_some_and(is_secret_option))
}

/// Finds a key by its last part, if only one section has it.
pub(crate) fn in_another_section(key: &str) -> Option<&'static str> {
    let in_section =
        |known: &&Key| known.path.rsplit_once('.').is_some_and(|(_, last)| last == key);
    let mut found =
        KEYS.iter().filter(in_section).filter(|known| !known.path.starts_with("backup.second."));
    let first = found.next()?;
    found.next().is_none().then_some(first.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_a_unique_variable() {
        for key in KEYS {
            let path = key.path.replace("NAME", "some_name");
            let steps: Vec<String> = path.split('.').map(str::to_owned).collect();
            assert_eq!(variable_target(&variable(&path)), Some(steps), "{path}");
            assert!(find(&path).is_some_and(|found| found.path == key.path), "{path}");
        }
        let mut names = variables();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), KEYS.len());
    }

    #[test]
    fn variable_names_follow_from_paths() {
        assert_eq!(variable("raft.self_addr"), "HOWDAH_RAFT_SELF_ADDR");
        assert_eq!(
            variable("postgresql.authentication.superuser.password_file"),
            "HOWDAH_SUPERUSER_PASSWORD_FILE"
        );
        let dotted = "postgresql.parameters.pg_stat_statements.max";
        assert_eq!(variable(dotted), "HOWDAH_POSTGRESQL_PARAMETERS_PG_STAT_STATEMENTS__MAX");
        assert_eq!(steps(dotted), ["postgresql", "parameters", "pg_stat_statements.max"]);
        assert_eq!(variable_target("HOWDAH_POSTGRESQL_PARAMETERS_"), None);
        assert_eq!(variable_target("HOWDAH_TAGS_NOFAILOVER"), Some(steps("tags.nofailover")));
    }
}
