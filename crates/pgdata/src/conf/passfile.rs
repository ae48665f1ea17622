//! Stores passwords in a password file for libpq, so that no connection string or
//! argument contains them.
//!
//! The file is beside the data directory, so that no copy includes it. The agent rewrites it when a
//! password has changed.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::data::SideFile;
use crate::files::{self, FileError};

/// A password or a key. Its `Debug` output does not contain the text, and it has no `Display`.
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

pub fn path(data_dir: &Path) -> PathBuf {
    SideFile::Passwords.path(data_dir)
}

/// Writes the password file with one line per role. Only its owner can read it.
pub fn write(data_dir: &Path, entries: &[(&str, &Secret)]) -> Result<PathBuf, PassfileError> {
    let mut text = String::new();
    for (user, secret) in entries {
        for (what, value) in [("user name", *user), ("password", secret.reveal())] {
            if value.is_empty() || value.contains(['\n', '\r', '\0']) {
                return Err(PassfileError::InvalidValue { user: (*user).to_owned(), what });
            }
        }
        text.push_str(&format!("*:*:*:{}:{}\n", escape(user), escape(secret.reveal())));
    }
    let path = path(data_dir);
    files::write_if_changed(&path, text.as_bytes(), 0o600)?;
    Ok(path)
}

#[derive(Debug, thiserror::Error)]
pub enum PassfileError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the {what} of role {user:?} is empty or contains a line break; set another one")]
    InvalidValue { user: String, what: &'static str },
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace(':', "\\:")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn passwords_are_escaped_and_never_shown() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("main");
        let secret = Secret::new("a:b\\c");
        let path = write(&data_dir, &[("rep", &secret)]).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "*:*:*:rep:a\\:b\\\\c\n");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!format!("{secret:?}").contains("a:b"));
        assert!(write(&data_dir, &[("rep", &Secret::new("a\nb"))]).is_err());
        assert!(write(&data_dir, &[("", &secret)]).is_err());
    }
}
