//! Writes the section `backup` for `howdah backup enable`. [`stored_backup`] reads it.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use howdah_pgdata::data::SideFile;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::files::{self, FileError, IoContext as _};
use serde_json::{Value, json};

use crate::cluster::edit::{merged, patch_for};
use crate::schema::error::ConfigError;
use crate::sections::Config;
use crate::sources::stored_backup::{self, IN_FORCE, OF_STORE};
use crate::sources::{Sources, read_file};

const ON_TRIAL: &str = "trial.json";

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The stored section, if it is in force.
fn section(sources: &Sources, data_dir: &Path) -> Result<Option<Value>, ConfigError> {
    let Some(file) = stored_backup::read(data_dir)? else { return Ok(None) };
    let mut stored = crate::cluster::from_yaml(&file.path, &file.text)?;
    let replaced = stored_backup::replaced(sources)?;
    Ok((stored["replaces"].as_str() == replaced.as_deref()).then(|| stored["backup"].take()))
}

fn with_store(mut old: Value, new: Value) -> Value {
    if let Some(keys) = old.as_object_mut() {
        keys.retain(|key, _| !OF_STORE.contains(&key.as_str()));
    }
    merged(old, new)
}

/// Adds the stored section to the contents of the member's files.
pub(crate) fn add_to(
    all: &mut Value,
    sources: &Sources,
    data_dir: &Path,
) -> Result<(), ConfigError> {
    if let Some(section) = section(sources, data_dir)? {
        let backup = with_store(all["backup"].take(), section);
        *all = merged(all.take(), json!({ "backup": backup }));
    }
    Ok(())
}

/// A store that an operator has chosen, until it is kept or forgotten.
pub struct StoreTrial<'a>(pub &'a Config);

impl StoreTrial<'_> {
    fn dir(&self) -> PathBuf {
        SideFile::Store.path(&self.0.postgresql.data_dir)
    }

    /// Writes the section and the files that its keys name. `id` distinguishes these files from those of the present store.
    ///
    /// # Errors
    /// If the files cannot be written, or if the member's own cannot be read.
    pub fn begin(
        &self,
        mut new: Value,
        (id, contents): (u32, &BTreeMap<String, String>),
    ) -> Result<(), StoreError> {
        let dir = self.dir();
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .context("create", &dir)?;
        for (number, (key, text)) in contents.iter().enumerate() {
            let file = dir.join(format!("{id:08x}-{number}"));
            files::write_atomic(&file, text.as_bytes(), 0o600)?;
            patch_for(&mut new, key, json!(file.to_string_lossy()));
        }
        let sources = Sources::for_listening(&self.0.file)?;
        let old = section(&sources, &self.0.postgresql.data_dir)?.unwrap_or_default();
        let replaces = stored_backup::replaced(&sources)?;
        let text =
            format!("{:#}\n", json!({ "replaces": replaces, "backup": with_store(old, new) }));
        Ok(files::write_atomic(&dir.join(ON_TRIAL), text.as_bytes(), 0o600)?)
    }

    /// The configuration that the member would have.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn config(&self) -> Result<Config, ConfigError> {
        let stored_backup = Some(read_file(self.dir().join(ON_TRIAL))?);
        let sources = Sources { stored_backup, ..Sources::for_listening(&self.0.file)? };
        Config::from_sources(&sources).map(|(config, _)| config)
    }

    /// Also removes the files that the section in force does not name.
    ///
    /// # Errors
    /// If a file cannot be changed.
    pub fn end(&self, keeps: bool) -> Result<(), FileError> {
        let (trial, in_force) = (self.dir().join(ON_TRIAL), self.dir().join(IN_FORCE));
        if keeps {
            std::fs::rename(&trial, &in_force).context("rename", &trial)?;
            files::sync_parent(&in_force)?;
        }
        let text = files::read_if_there(&in_force)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        for file in entries(&self.dir())? {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            if file != in_force && !text.contains(&format!("/{name}\"")) {
                files::remove_if_there(&file)?;
            }
        }
        Ok(())
    }
}
