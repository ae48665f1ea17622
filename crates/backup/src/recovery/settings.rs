//! The parameters of a recovery. None comes from the files in the backup: they can ask for libraries, paths and memory
//! that this machine does not have.

use std::collections::BTreeMap;
use std::path::Path;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_postgres::data_directory::plain_server;

use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::install::Install;

use super::Until;
use super::feed::RESTORE_COMMAND;
use crate::{BackupError, Result, timestamp};

/// The end of a recovery writes these values to the WAL, and standbys must match them. They are therefore not higher
/// than necessary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The values of `STANDBY_LIMITS`.
    pub limits: [u32; 5],
    wal_level: String,
    /// `shared_preload_libraries`. An extension can have its own kinds of WAL records.
    pub libraries: String,
}

impl Settings {
    /// Prefers what is known to work with the member's present data.
    pub async fn first(install: &Install, present: &Path, restored: &Path) -> Result<Self> {
        let of_backup = ControlData::read(install, restored).await?;
        let now = ControlData::read(install, present).await.unwrap_or_else(|_| of_backup.clone());
        Ok(Self {
            limits: highest(now.limits(), of_backup.limits()),
            wal_level: now.wal_level,
            libraries: libraries(install, present).await,
        })
    }

    /// Settings that may avoid this failure. `needed` are the highest limits in the WAL so far.
    pub async fn better(
        &self,
        install: &Install,
        restored: &Path,
        needed: [u32; 5],
        failure: &BackupError,
    ) -> Option<Self> {
        let mut better = self.clone();
        if ["prepared transactions", "out of shared memory"]
            .iter()
            .any(|phrase| failure.0.contains(phrase))
        {
            better.limits = highest(self.limits, needed);
        } else if failure.0.contains("resource manager with ID") {
            better.libraries = libraries(install, restored).await;
        }
        (better != *self).then_some(better)
    }

    pub fn args(&self, major: u32, path: &WalPath) -> Vec<String> {
        let mut args = plain_server::args(major, path.segment_size, self.limits, &self.wal_level);
        args.push(format!("--shared_preload_libraries={}", self.libraries));
        args
    }
}

pub(super) fn highest(one: [u32; 5], other: [u32; 5]) -> [u32; 5] {
    std::array::from_fn(|nth| one[nth].max(other[nth]))
}

/// Empty if the files of this data cannot be read.
async fn libraries(install: &Install, data_dir: &Path) -> String {
    let tool = install.tool("postgres").arg("-C").arg("shared_preload_libraries");
    let shown = tool.arg("-D").arg(data_dir).run(|_| ()).await;
    shown.map(|finished| finished.stdout.trim().to_owned()).unwrap_or_default()
}

pub(super) fn parameters(path: &WalPath, until: Until<'_>) -> BTreeMap<String, String> {
    let (action, target) = match until {
        Until::Consistent => ("shutdown", None),
        Until::Target(plan, _) => ("promote", Some(plan.end())),
    };
    let inclusive = if matches!(target, Some(Target::Lsn(_))) { "off" } else { "on" };
    let target = match target {
        None => Some(("recovery_target", "immediate".to_owned())),
        Some(Target::Time(micros)) => {
            Some(("recovery_target_time", timestamp(micros).strftime("%F %T%.6f+00").to_string()))
        }
        // If the target were inclusive, the first record that begins after it would be replayed, too.
        Some(Target::Lsn(lsn)) => {
            Some(("recovery_target_lsn", Lsn(lsn.0.saturating_add(1)).to_string()))
        }
        Some(Target::Name(name)) => Some(("recovery_target_name", name)),
        Some(Target::Latest) => None,
    };
    let all = target.into_iter().chain([
        ("restore_command", RESTORE_COMMAND.to_owned()),
        ("recovery_target_action", action.to_owned()),
        ("recovery_target_inclusive", inclusive.to_owned()),
        // `latest` would follow any history in the archive.
        ("recovery_target_timeline", path.timeline.to_string()),
    ]);
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}
