//! Creates the first data of a new cluster, after the replicated log has chosen this member for it.
//!
//! initdb writes to the same place as a copy. The data is put in use when it is complete and has its `standby.signal`,
//! so that the data directory never contains data with which PostgreSQL would start as a primary.

use std::path::{Path, PathBuf};

use super::clone::{CloneError, Destination};
use crate::conf::settings::quote;
use crate::data::datadir::{self, DataDir};
use crate::data::swap::{self, SwapError};
use crate::files::{self, FileError};
use crate::install::Install;
use crate::tool::ToolError;

/// What a new cluster gets beyond the result of `initdb`, as in PostgreSQL's official container image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstContents {
    pub database: Option<String>,
    /// The directory of the scripts.
    pub scripts: Option<PathBuf>,
}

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
    #[error(transparent)]
    Destination(#[from] CloneError),
    #[error(transparent)]
    Swap(#[from] SwapError),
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

/// A file that exists in the data until the first start is complete.
pub const NEW_DATA: &str = "howdah_new";

/// Whether the user cannot add this option. `initdb` accepts abbreviations.
pub fn is_reserved(name: &str) -> bool {
    RESERVED_OPTIONS.iter().any(|reserved| reserved.starts_with(name))
}

/// Runs `initdb` for a data directory that is missing or empty.
pub async fn initdb(
    install: &Install,
    data_dir: &Path,
    options: &InitdbOptions,
    superuser: &str,
) -> Result<(), InitdbError> {
    finish(data_dir, &stage(install, data_dir, options, superuser).await?)
}

fn check_empty(data_dir: &Path) -> Result<(), InitdbError> {
    match datadir::inspect(data_dir)? {
        DataDir::Missing | DataDir::Empty => Ok(()),
        _ => Err(InitdbError::Occupied { path: data_dir.to_owned() }),
    }
}

/// Creates the data beside the data directory.
pub async fn stage(
    install: &Install,
    data_dir: &Path,
    options: &InitdbOptions,
    superuser: &str,
) -> Result<Destination, InitdbError> {
    for option in &options.extra {
        let name = option.split('=').next().unwrap_or_default();
        let valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let fits = !name.is_empty() && !name.starts_with('-') && name.chars().all(valid);
        if !fits || is_reserved(name) {
            return Err(InitdbError::Option { option: option.clone() });
        }
    }
    check_empty(data_dir)?;
    let to = Destination::new(data_dir, install.major, Vec::new())?;
    let mut tool = to
        .begin(install.tool("initdb"))
        .await?
        .own_locale()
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
    // initdb has the option `set` only since version 16.
    let mut parameters = String::new();
    for option in &options.extra {
        match option.strip_prefix("set=").and_then(|setting| setting.split_once('=')) {
            Some((name, value)) => {
                let invalid = |_| InitdbError::Option { option: option.clone() };
                parameters.extend([name, " = ", &quote(name, value).map_err(invalid)?, "\n"]);
            }
            None => tool = tool.arg(format!("--{option}")),
        }
    }
    tool.run(|line| tracing::debug!(line, "initdb")).await?;
    if !parameters.is_empty() {
        let file = to.new_data().join("postgresql.conf");
        let text = [files::read_if_there(&file)?.unwrap_or_default(), parameters.into()].concat();
        files::write_atomic(&file, &text, 0o600)?;
    }
    Ok(to)
}

/// Puts the data from [`stage`] in use.
pub fn finish(data_dir: &Path, to: &Destination) -> Result<(), InitdbError> {
    // Distinguishes this data from adopted data; see `adopted_hba`.
    files::write_atomic(&to.new_data().join(crate::conf::hba::HBA_FILE), b"", 0o600)?;
    crate::conf::adopted_hba::label_unused(&to.new_data())?;
    files::write_atomic(&to.new_data().join(NEW_DATA), b"", 0o600)?;
    check_empty(data_dir)?;
    to.end()?;
    Ok(swap::swap_in(data_dir, true)?)
}
