//! Finds out whether a newer minor version of PostgreSQL is installed than the one that runs.

use std::os::unix::fs::MetadataExt as _;

use howdah_core::Problem;
use howdah_core::cluster::operation::postgres_version_number;
use howdah_pgdata::install::Install;

use crate::local::LocalPostgres;

/// Inode and time of the last change of the program `postgres`, and its version.
#[derive(Default)]
pub(super) struct Program(Option<((u64, i64), Option<u32>)>);

impl Program {
    pub async fn check(&mut self, postgres: &LocalPostgres) -> Option<Problem> {
        let installed = self.installed(postgres).await?;
        let running = postgres.probes.details().server_version;
        is_minor_update(installed, running).then_some(Problem::NewPostgres { installed, running })
    }

    /// The version of the program `postgres`. The program is run only after it has changed.
    async fn installed(&mut self, postgres: &LocalPostgres) -> Option<u32> {
        let file = tokio::fs::metadata(postgres.install().postgres()).await.ok()?;
        let file = (file.ino(), file.ctime());
        let dir = postgres.install().bin_dir.clone();
        if self.0.is_none_or(|(known, _)| known != file) {
            let install = howdah_os::spawn_blocking(move || Install::at(&dir)).await.ok()?.ok()?;
            let version = install.version.split_whitespace().find_map(postgres_version_number);
            self.0 = Some((file, version));
        }
        self.0?.1
    }
}

/// A restart never changes the major version. Just after an upgrade, `running` can still be that of the previous server.
fn is_minor_update(installed: u32, running: u32) -> bool {
    installed > running && installed / 10_000 == running / 10_000
}

#[cfg(test)]
mod tests {
    use super::is_minor_update;

    #[test]
    fn only_a_minor_update_needs_a_restart() {
        assert!(is_minor_update(160_015, 160_014));
        for running in [0, 160_014, 180_006, 180_007] {
            assert!(!is_minor_update(180_006, running), "{running}");
        }
    }
}
