//! Tries a store before it is used, with an archive of its own that is removed afterwards.

use std::time::Duration;

use super::{Local, PgBackRest};
use crate::{BackupError, Engine as _, Result, create_dir, store_dir};

/// An operator is waiting.
const LIMIT: Duration = Duration::from_secs(30);

impl PgBackRest {
    /// The archive `name`. The configuration of the member's present store stays as it is.
    pub fn for_trial(name: &str, local: Local) -> Result<Self> {
        let dir = store_dir(&local.data_dir, local.backup.name);
        create_dir(&dir)?;
        Ok(Self::with_file(name, local, dir.join("trial.conf"))?.with_stall_limit(LIMIT))
    }

    /// Writes a file, and reads it again. The first member creates the archive, and the others must find it.
    pub async fn try_store(&self, is_first: bool) -> Result<()> {
        if is_first {
            let create = self.command("stanza-create").arg("--no-online");
            self.output(create.with_stall_limit(LIMIT)).await?;
        } else if !self.archives().await?.contains(&self.stanza) {
            let text = "it does not see the files of the other members; mount the same directory on all of them, or use that of \
                        one member with --host";
            return Err(BackupError(text.to_owned()));
        }
        match self.is_same_place_as(self.clone()).await? {
            true => Ok(()),
            false => Err(BackupError("it cannot read a file that it has written".to_owned())),
        }
    }

    /// Removes the configuration with its secrets, and if `is_first`, the archive.
    pub async fn end_trial(&self, is_first: bool) -> Result<()> {
        let delete = async {
            for command in [self.command("stop"), self.command("stanza-delete").arg("--force")] {
                self.output(command.with_stall_limit(LIMIT)).await?;
            }
            Ok(())
        };
        let deleted = if is_first { delete.await } else { Ok(()) };
        howdah_pgdata::files::remove_if_there(&self.config)?;
        deleted
    }
}
