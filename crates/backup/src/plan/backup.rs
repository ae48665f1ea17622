//! Chooses the backup for a restore, and refuses one whose flaw the user has not accepted.

use howdah_core::cluster::backup::catalog::{Backup, Catalog, Flaw};
use howdah_core::cluster::backup::wal::WalPath;

use super::{Planning, Request};
use crate::{BackupError, Result};

pub(super) fn choose<'a>(
    (catalog, path): (&'a Catalog, &'a WalPath),
    request: &Request,
    from: Option<&str>,
) -> Result<&'a Backup> {
    let target = &request.target;
    let backup = match from {
        None => catalog.backup_for(path, target),
        Some(label) => {
            catalog.usable(path).find(|backup| backup.label == label && backup.precedes(target))
        }
    };
    let backup = backup.ok_or_else(|| {
        let text = "no suitable backup with all its files and WAL ends before this target; see `howdah backup list`";
        BackupError(text.to_owned())
    })?;
    if backup.flaw == Some(Flaw::DamagedPages)
        && request.from.is_none()
        && !request.replaces_nothing
    {
        return Err(BackupError(format!(
            "each backup before this target contains damaged pages; `--from {}` restores one nevertheless",
            backup.label
        )));
    }
    Ok(backup)
}

impl<E> Planning<'_, E> {
    /// Such a backup is chosen only if no better one ends before the target.
    pub(super) fn refuse_if_pages_may_lack(&self, backup: &Backup) -> Result<()> {
        let request = self.request;
        let (is_accepted, option) = match request.can_name_backup {
            true => (request.from.is_some(), format!("`--from {}`", backup.label)),
            false => (request.accept_gap, self.accept_gap.to_owned()),
        };
        if backup.flaw != Some(Flaw::MayLackPages) || is_accepted {
            return Ok(());
        }
        Err(BackupError(format!(
            "each backup before this target may lack pages (see docs/backups.md); {option} restores one nevertheless"
        )))
    }
}
