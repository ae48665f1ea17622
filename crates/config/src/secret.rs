//! A string that does not appear in logs.

use std::fmt;

/// A secret. Its `Debug` output does not contain the text, and it has no `Display`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the text. It must not reach a log, an argument list or a file that others can read.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

/// In `pg_hba` lines, connection strings and commands, a secret follows each of these.
const BEFORE_SECRET: [&str; 7] =
    ["passwd=", "password=", "pass=", "secret=", "secrets=", "key=", "token="];
pub(crate) const NOT_SHOWN: &str = "(not shown)";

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let shown = format!("{:?}", Some(Secret::new("hunter2")));
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}
