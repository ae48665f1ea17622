//! Tries parameters with a real postmaster, because PostgreSQL checks some only at its start, such as those of TLS.
//!
//! The postmaster gets a temporary directory with a copy of the control file, and no HBA file. Reading that file is its last
//! step before it would start the recovery, so a complaint about it means that the parameters have passed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use howdah_pki::Paths;
use nix::unistd::{AccessFlags, Uid, access};

use super::judge::{Judge, messages};
use super::settings::{boolean, quote, replaces_tls, tls};

const TIME_LIMIT: Duration = Duration::from_secs(5);
const MISSING_FILE: &str = "pg_hba.conf";
/// These take precedence. They keep the trial small, and away from the files and the port of the real server. Libraries are
/// not loaded, because they can do anything.
const FORCED: &str = "listen_addresses= external_pid_file= shared_preload_libraries= shared_buffers=1MB \
    huge_pages=off min_dynamic_shared_memory=0 wal_level=replica max_wal_senders=10 logging_collector=off \
    log_destination=stderr log_min_messages=warning log_error_verbosity=default log_line_prefix= lc_messages=C";
/// Parameters that only work together.
const GROUPS: [&[&str]; 2] = [
    &["ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_passphrase_command"],
    &["logging_collector", "log_directory", "log_filename"],
];

/// Parameters, by their names in lower case.
pub type Values = BTreeMap<String, String>;

/// Whether a trial says nothing about this parameter. One with a dot belongs to a library.
pub fn is_untried(name: &str) -> bool {
    name.contains('.')
        || FORCED.split_whitespace().any(|setting| setting.split('=').next() == Some(name))
}

/// Changes with which PostgreSQL does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedChange {
    pub names: Vec<String>,
    pub cause: String,
}

pub struct Trial<'a> {
    pub judge: Judge<'a>,
    pub data_dir: &'a Path,
    /// The member's certificates.
    pub tls: Option<&'a Paths>,
}

/// The parameters that have another value in `new`, or that only one of the two has.
pub fn differing(old: &Values, new: &Values) -> BTreeSet<String> {
    old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}

/// Why the logging collector cannot create its file. PostgreSQL creates only the last level of the directory.
pub fn unusable_log_directory(parameters: &Values, data_dir: &Path) -> Option<String> {
    let value = |name: &str, default| parameters.get(name).map_or(default, String::as_str);
    let is_used = boolean(value("logging_collector", "on")) != Some(false);
    let directory = data_dir.join(value("log_directory", "log"));
    let file = directory.join(value("log_filename", "").trim_start_matches('/'));
    let is_nested = value("log_filename", "").contains('/');
    let needed = match is_nested {
        true => file.parent()?,
        false if directory.exists() => &directory,
        false => directory.parent()?,
    };
    let why = access(&needed.join("."), AccessFlags::W_OK | AccessFlags::X_OK).err()?;
    (is_used && data_dir.join("PG_VERSION").exists())
        .then(|| format!("cannot create the log in {}: {}", needed.display(), why.desc()))
}

impl Trial<'_> {
    /// The changes from `old` to `new` that prevent a start. There are none if the trial is impossible: without data, as root,
    /// or if `old` fails, too.
    pub fn refused_changes(&self, old: &Values, new: &Values) -> Vec<RefusedChange> {
        let refusal = |parameters: &Values| {
            let refusal = self.refusal(parameters);
            refusal.inspect_err(|why| tracing::debug!(%why, "cannot try the parameters")).ok()
        };
        let mut open = differing(old, new);
        if open.is_empty() || !matches!(refusal(new), Some(Some(_))) || refusal(old) != Some(None) {
            return Vec::new();
        }
        let mut accepted = old.clone();
        let mut refused = Vec::new();
        while let Some(name) = open.pop_first() {
            let group = GROUPS.into_iter().filter(|group| group.contains(&name.as_str())).flatten();
            let others: Vec<String> = group.filter_map(|other| open.take(*other)).collect();
            let names = [vec![name], others].concat();
            let mut tried = accepted.clone();
            for name in &names {
                tried.remove(name);
                tried.extend(new.get(name).map(|value| (name.clone(), value.clone())));
            }
            match refusal(&tried).flatten() {
                Some(cause) => refused.push(RefusedChange { names, cause }),
                None => accepted = tried,
            }
        }
        refused
    }

    /// PostgreSQL's message, if it does not start with these parameters.
    fn refusal(&self, parameters: &Values) -> io::Result<Option<String>> {
        if Uid::effective().is_root() {
            return Err(io::Error::other("PostgreSQL does not run as root"));
        }
        let dir = Directory::like(self.data_dir)?;
        if let Some(cause) = unusable_log_directory(parameters, self.data_dir) {
            return Ok(Some(cause));
        }
        let mut file = File::create(dir.0.join("postgresql.conf"))?;
        for (name, value) in self.completed(parameters)? {
            writeln!(file, "{name} = {}", quote(&name, &value).map_err(io::Error::other)?)?;
        }
        let log = self.run(&dir.0)?;
        match log.lines().find(|line| line.starts_with("FATAL:")) {
            _ if log.contains(MISSING_FILE) => Ok(None),
            Some(line) if line.ends_with("contains errors") => {
                Err(io::Error::other(line.to_owned()))
            }
            Some(line) => Ok(Some(messages(line))),
            // PostgreSQL reports some contradictions between parameters before it has a log.
            None if log.starts_with("postgres: ") => Ok(Some(messages(&log))),
            None => Err(io::Error::other("PostgreSQL has ended without a message")),
        }
    }

    /// Adds the parameters for TLS as the member would, and makes their paths absolute.
    fn completed(&self, parameters: &Values) -> io::Result<Values> {
        let mut all = parameters.clone();
        if parameters.iter().any(|(name, value)| replaces_tls(name, value)) {
            all.entry("ssl".to_owned()).or_insert_with(|| "on".to_owned());
        } else if let Some(paths) = self.tls {
            let paths = crate::data::modes::with_private_key(paths, self.data_dir);
            let own = tls::parameters(&paths).map_err(io::Error::other)?;
            all.extend(own.map(|(name, value)| (name.to_owned(), value)));
        }
        for (name, default) in [("ssl_cert_file", "server.crt"), ("ssl_key_file", "server.key")] {
            all.entry(name.to_owned()).or_insert_with(|| default.to_owned());
        }
        for (name, value) in &mut all {
            let is_path =
                name.starts_with("ssl_") && (name.ends_with("_file") || name.ends_with("_dir"));
            if is_path && !value.is_empty() {
                *value = self.data_dir.join(&*value).display().to_string();
            }
        }
        Ok(all)
    }

    /// Returns the log of the postmaster.
    fn run(&self, dir: &Path) -> io::Result<String> {
        let mut postgres = self
            .judge
            .postgres()
            .arg("-D")
            .arg(dir)
            .args(FORCED.split_whitespace().map(|setting| format!("--{setting}")));
        for (name, path) in [
            ("data_directory", dir),
            ("unix_socket_directories", dir),
            ("hba_file", &dir.join(MISSING_FILE)),
        ] {
            postgres = postgres.path_arg(&format!("--{name}"), path);
        }
        let output = postgres.output_with(Stdio::null(), TIME_LIMIT)?;
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// A temporary directory that a postmaster accepts as its data directory.
struct Directory(PathBuf);

impl Directory {
    fn like(data_dir: &Path) -> io::Result<Self> {
        let path = std::env::temp_dir().join(format!("howdah-{:016x}", rand::random::<u64>()));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        let dir = Self(path);
        for name in ["global", "pg_dynshmem", "pg_notify"] {
            fs::create_dir(dir.0.join(name))?;
        }
        for name in ["PG_VERSION", "global/pg_control"] {
            fs::write(dir.0.join(name), fs::read(data_dir.join(name))?)?;
        }
        Ok(dir)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_level_of_the_log_directory_may_be_missing() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("PG_VERSION"), "17").unwrap();
        for (parameters, is_usable) in [
            (&[][..], true),
            (&[("log_directory", "new")], true),
            (&[("log_directory", "new/deeper")], false),
            (&[("log_directory", "PG_VERSION")], false),
            (&[("log_filename", "%Y/postgresql.log")], false),
            (&[("log_directory", "/nonexistent/log")], false),
            (&[("log_directory", "/nonexistent/log"), ("logging_collector", "off")], true),
        ] {
            let values =
                parameters.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
            assert_eq!(
                unusable_log_directory(&values, dir.path()).is_none(),
                is_usable,
                "{values:?}"
            );
        }
    }
}
