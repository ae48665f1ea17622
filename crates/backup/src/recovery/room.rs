//! Where restored data is written.

use std::path::{Path, PathBuf};

use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::data::layout::{Place, Stage};

use crate::{BackupError, Result, create_dir, remove_dir};

pub(crate) enum Room {
    /// Beside the member's data and its tablespaces, which it is to replace.
    Stage(Destination),
    /// All of it in this directory.
    Private(PathBuf),
}

impl Room {
    pub fn data_dir(&self) -> PathBuf {
        match self {
            Self::Stage(to) => to.new_data(),
            Self::Private(root) => root.join("data"),
        }
    }

    /// The directories that are written to.
    pub fn dirs(&self) -> Vec<PathBuf> {
        match self {
            Self::Stage(to) => to.dirs().collect(),
            Self::Private(root) => vec![root.join("data"), root.join("tablespaces")],
        }
    }

    /// Removes what an earlier attempt has written.
    pub async fn prepare(&self) -> Result<()> {
        match self {
            Self::Stage(to) => Ok(to.prepare().await?),
            Self::Private(_) => self.clear().await,
        }
    }

    async fn clear(&self) -> Result<()> {
        if let Self::Stage(to) = self {
            return Ok(to.clear().await?);
        }
        for dir in self.dirs() {
            remove_dir(&dir).await?;
        }
        Ok(())
    }

    pub async fn clear_after_failure(&self) {
        if let Err(why) = self.clear().await {
            tracing::warn!(%why, "cannot remove the data of the failed restore");
        }
    }

    /// Creates the directory for the tablespace that belongs in `location`.
    pub async fn tablespace(&mut self, oid: u32, location: &Path) -> Result<PathBuf> {
        let dir = match self {
            Self::Private(root) => root.join("tablespaces").join(oid.to_string()),
            Self::Stage(to) => {
                let stage = Place::of_tablespace(location.to_owned()).stage(Stage::New);
                if to.add_tablespace(location.to_owned())? {
                    remove_dir(&stage).await?;
                }
                stage
            }
        };
        create_dir(&dir).map_err(|why| {
            let location = location.display();
            BackupError(format!("{why}; a tablespace needs {location}, owned by PostgreSQL's user"))
        })?;
        Ok(dir)
    }

    pub fn link_wal(&self) -> Result<()> {
        let Self::Stage(to) = self else { return Ok(()) };
        Ok(to.link_new_wal()?)
    }

    /// Marks the data as complete.
    pub fn end(&self) -> Result<()> {
        let Self::Stage(to) = self else { return Ok(()) };
        to.remove_unused_tablespaces()?;
        Ok(to.end()?)
    }
}
