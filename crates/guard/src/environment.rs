//! The variables of Howdah's environment that PostgreSQL does not get.

use std::ffi::OsStr;

/// libpq would apply these to the connections between members, whose strings do not override them.
const OF_OTHER_CONNECTIONS: [&str; 5] =
    ["PGPASSWORD", "PGHOSTADDR", "PGSERVICE", "PGTARGETSESSIONATTRS", "PGREQUIREAUTH"];

pub(crate) fn is_withheld(variable: &OsStr) -> bool {
    is_password(variable) || OF_OTHER_CONNECTIONS.iter().any(|other| variable == *other)
}

/// Only the agent needs the passwords of the configuration.
fn is_password(variable: &OsStr) -> bool {
    let name = variable.as_encoded_bytes();
    (name.starts_with(b"HOWDAH_") || name.starts_with(b"PATRONI_")) && name.ends_with(b"_PASSWORD")
}

/// The variables of libpq that this process has, and that PostgreSQL would not inherit. A subscription, a foreign server or
/// an `archive_command` may rely on them.
pub fn withheld_libpq_variables() -> Vec<String> {
    withheld(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// The same for another process. The list is empty if its environment cannot be read.
pub fn withheld_libpq_variables_of(pid: i32) -> Vec<String> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    withheld(|name| has_value(&environment, name))
}

fn withheld(is_set: impl Fn(&str) -> bool) -> Vec<String> {
    OF_OTHER_CONNECTIONS.into_iter().filter(|name| is_set(name)).map(str::to_owned).collect()
}

fn has_value(environment: &[u8], name: &str) -> bool {
    let mut entries = environment.split(|byte| *byte == 0);
    entries.any(|entry| matches!(entry.strip_prefix(name.as_bytes()), Some([b'=', _, ..])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_with_a_value_count() {
        let environment = b"PGSERVICEFILE=/a\0PGHOSTADDR=\0A=PGREQUIREAUTH=x\0PGPASSWORD=x\0";
        assert_eq!(withheld(|name| has_value(environment, name)), ["PGPASSWORD"]);
    }
}
