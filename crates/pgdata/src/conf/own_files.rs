//! Tries the values in PostgreSQL's own files, `postgresql.conf` and `postgresql.auto.conf`, as Howdah's values are tried.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

use super::file::{ConfFile, HOWDAH_CONF};
use super::judge::{Judge, LeftOut, Parameters};
use super::trial::{Trial, Values};
use crate::files::FileError;

/// A line with which PostgreSQL would not start on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unusable {
    pub file: PathBuf,
    pub name: String,
    value: String,
    /// The part of the value that works, if any.
    rest: Option<String>,
    /// It does not contain the value, which may be a secret.
    pub cause: String,
}

/// The lines that would prevent the next start. Those that `howdah.conf` overrides do not count.
pub fn unusable(bin_dir: &Path, data_dir: &Path) -> Result<Vec<Unusable>, FileError> {
    let of_howdah = ConfFile::read(&data_dir.join(HOWDAH_CONF))?;
    let overridden: Vec<String> = of_howdah.settings().map(|(name, _)| name).collect();
    try_files(bin_dir, data_dir, &overridden)
}

/// Turns the lines that would prevent a start into comments, and returns them. Files outside the data directory stay as they are.
pub fn leave_out_unusable(bin_dir: &Path, data_dir: &Path) -> Result<Vec<Unusable>, FileError> {
    let is_within = |file: &Path| {
        let [file, dir] = [file, data_dir].map(|path| path.canonicalize().unwrap_or_default());
        file.starts_with(dir)
    };
    let mut left_out = Vec::new();
    // Without a line, an earlier one for the same parameter applies.
    loop {
        let mut found = try_files(bin_dir, data_dir, &[])?;
        found.retain(|line| is_within(&line.file) && !left_out.contains(line));
        if found.is_empty() {
            return Ok(left_out);
        }
        for line in &found {
            ConfFile::edit(&line.file, |file| {
                file.comment_out_value(&line.name, &line.value);
                // The rest is a part of a value that the file had, so it can be written.
                line.rest.iter().for_each(|rest| drop(file.set(&line.name, rest)));
            })?;
        }
        left_out.extend(found);
    }
}

fn try_files(
    bin_dir: &Path,
    data_dir: &Path,
    overridden: &[String],
) -> Result<Vec<Unusable>, FileError> {
    let mut lines = ConfFile::settings_by_file(&data_dir.join("postgresql.conf"))?;
    lines.retain(|(_, name, _)| !overridden.contains(name));
    lines.extend(ConfFile::settings_by_file(&data_dir.join("postgresql.auto.conf"))?);
    let mut found = Vec::new();
    let mut files = BTreeMap::new();
    let mut values = Values::new();
    for (file, name, value) in lines {
        let value = value.display().to_string();
        if name == "include" || name == "include_dir" {
            let cause = format!("{value} does not exist");
            found.push(Unusable { file, name, value, rest: None, cause });
        } else {
            files.insert(name.clone(), file);
            values.insert(name, value);
        }
    }
    for LeftOut { name, value, rest, cause } in refused(bin_dir, data_dir, values) {
        found.extend(files.remove(&name).map(|file| Unusable { file, name, value, rest, cause }));
    }
    Ok(found)
}

fn refused(bin_dir: &Path, data_dir: &Path, mut values: Values) -> Vec<LeftOut> {
    let Ok(Some(user)) = User::from_uid(Uid::effective()) else { return Vec::new() };
    let judge = Judge { bin_dir, user: &user };
    // Each start overrides these, and each recovery sets its own target.
    values.retain(|name, _| {
        !["data_directory", "hba_file", "ident_file"].contains(&name.as_str())
            && !name.starts_with("recovery_target")
    });
    let all: Parameters<'_> =
        values.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let mut refused = judge.refused_values(&all).unwrap_or_default();
    refused.extend(judge.without_memory(&all));
    refused.extend(judge.missing_preloaded(&all, data_dir));
    values.retain(|name, _| refused.iter().all(|left_out| left_out.name != *name));
    for change in (Trial { judge, data_dir, tls: None }).refused_changes(&Values::new(), &values) {
        for name in change.names {
            let value = values.remove(&name).unwrap_or_default();
            refused.push(LeftOut { name, value, rest: None, cause: change.cause.clone() });
        }
    }
    refused
}
