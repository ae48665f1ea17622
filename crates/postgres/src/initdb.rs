//! Creates the first data of a new cluster, after the replicated log has chosen this member for it.
//!
//! initdb writes to `<data_dir>.initdb`. The directory is renamed when it is complete and has its
//! `standby.signal`, so that the data directory never contains data with which PostgreSQL would
//! start as a primary. After a crash, the next call removes `<data_dir>.initdb`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::files::{self, FileError, IoContext as _};
use crate::install::Install;
use crate::signals;
use crate::tool::{Tool, ToolError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitdbOptions {
    pub encoding: String,
    /// `None`: the locale of the environment.
    pub locale: Option<String>,
    pub data_checksums: bool,
    /// More long options without dashes, such as `wal-segsize=64`.
    pub extra: Vec<String>,
}

impl Default for InitdbOptions {
    fn default() -> Self {
        Self { encoding: "UTF8".to_owned(), locale: None, data_checksums: true, extra: Vec::new() }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InitdbError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("initdb needs an empty directory, but {} has files; move them away", path.display())]
    Occupied { path: PathBuf },
    #[error("bootstrap.initdb: {option:?} is malformed or an option that Howdah sets; remove it")]
    Option { option: String },
}

/// Options that the user cannot add: those for location, users, authentication, encoding, locale and
/// checksums, which Howdah sets, `no-sync`, because the data must be durable, and `show`, which
/// creates no data.
const RESERVED_OPTIONS: [&str; 14] = [
    "pgdata",
    "auth",
    "auth-local",
    "auth-host",
    "username",
    "pwprompt",
    "pwfile",
    "encoding",
    "locale",
    "data-checksums",
    "no-data-checksums",
    "no-sync",
    "waldir",
    "show",
];

/// Runs `initdb` for a data directory that is missing or empty.
pub async fn initdb(
    install: &Install,
    data_dir: &Path,
    options: &InitdbOptions,
    superuser: &str,
) -> Result<(), InitdbError> {
    for option in &options.extra {
        let name = option.split('=').next().unwrap_or_default();
        let valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let fits = !name.is_empty() && !name.starts_with('-') && name.chars().all(valid);
        // `initdb` accepts abbreviations.
        if !fits || RESERVED_OPTIONS.iter().any(|reserved| reserved.starts_with(name)) {
            return Err(InitdbError::Option { option: option.clone() });
        }
    }
    // Only an empty directory can be removed, so there is no gap between the check and the action.
    match fs::remove_dir(data_dir) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            return Err(InitdbError::Occupied { path: data_dir.to_owned() });
        }
        Err(source) => return Err(source).context("replace", data_dir)?,
    }
    let new = files::beside(data_dir, ".initdb");
    files::remove_tree(&new)?;
    let mut tool = Tool::new(install, "initdb")
        .own_locale()
        .path_arg("--pgdata", &new)
        .arg("--auth-local=peer")
        .arg("--auth-host=scram-sha-256")
        .arg(format!("--username={superuser}"))
        .arg(format!("--encoding={}", options.encoding));
    if let Some(locale) = &options.locale {
        tool = tool.arg(format!("--locale={locale}"));
    }
    match (options.data_checksums, crate::versions::checksums_by_default(install.major)) {
        (true, _) => tool = tool.arg("--data-checksums"),
        (false, true) => tool = tool.arg("--no-data-checksums"),
        (false, false) => {}
    }
    for option in &options.extra {
        tool = tool.arg(format!("--{option}"));
    }
    tool.run(|line| tracing::debug!(line, "initdb")).await?;
    // Distinguishes this data from adopted data; see `adopted_hba`.
    files::write_atomic(&new.join(crate::hba::HBA_FILE), b"", 0o600)?;
    signals::write_standby_signal(&new)?;
    fs::rename(&new, data_dir).context("move the new data to", data_dir)?;
    files::sync_parent(data_dir)?;
    Ok(())
}
