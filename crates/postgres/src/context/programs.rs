//! PostgreSQL's programs. Their version follows that of the data, which can change while the agent runs.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use howdah_pgdata::install::{Install, InstallError, Search, data_major};
use howdah_pgdata::versions::{NEWEST, OLDEST};

pub struct Programs {
    /// Those that the agent has found at its start.
    first: Install,
    search: Search,
    /// Those of other versions, the oldest first. None is ever removed, because a running job may use it.
    others: [OnceLock<Install>; (NEWEST - OLDEST + 1) as usize],
    /// The major version of those in use.
    chosen: AtomicU32,
}

impl Programs {
    pub fn new(first: Install, search: Search) -> Self {
        Self { chosen: AtomicU32::new(first.major), first, search, others: Default::default() }
    }

    fn place(&self, major: u32) -> Option<&OnceLock<Install>> {
        self.others.get(major.checked_sub(OLDEST)? as usize)
    }

    pub fn current(&self) -> &Install {
        self.place(self.chosen.load(Ordering::Relaxed))
            .and_then(OnceLock::get)
            .unwrap_or(&self.first)
    }

    /// The programs of this version. They may have been installed or removed since the last call.
    pub(crate) fn find(&self, major: u32) -> Result<&Install, InstallError> {
        if major == self.first.major && self.first.postgres().is_file() {
            return Ok(&self.first);
        }
        let place = self.place(major).ok_or(InstallError::NotInstalled { major })?;
        if let Some(known) = place.get().filter(|known| known.postgres().is_file()) {
            return Ok(known);
        }
        let found = self.search.find(major)?;
        Ok(place.get_or_init(|| found))
    }

    pub(crate) fn choose(&self, major: u32) -> Result<(), InstallError> {
        let bin_dir = self.find(major)?.bin_dir.display();
        if self.chosen.swap(major, Ordering::Relaxed) != major {
            tracing::info!("using the programs in {bin_dir}, because the data has their version");
        }
        Ok(())
    }

    /// Chooses the programs for the data in this directory or, without data, for the cluster's version. The caller must
    /// check whether they match: if that version is not installed, the first ones are chosen.
    pub fn follow(&self, data_dir: &Path, of_cluster: Option<u32>) {
        if data_major(data_dir).or(of_cluster).is_none_or(|major| self.choose(major).is_err()) {
            self.chosen.store(self.first.major, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_programs_follow_the_data_unless_they_are_configured_or_missing() {
        let dir = tempfile::tempdir().unwrap();
        let pattern = Search::Pattern(format!("{}/{{major}}", dir.path().display()));
        let install = |major: u32| {
            let program = dir.path().join(format!("{major}/postgres"));
            std::fs::create_dir_all(program.parent().unwrap()).unwrap();
            std::fs::write(&program, format!("#!/bin/sh\necho {major}.1\n")).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
            pattern.find(major).unwrap()
        };
        let after = |programs: &Programs, version: &str, of_cluster| {
            std::fs::write(dir.path().join("PG_VERSION"), version).unwrap();
            programs.follow(dir.path(), of_cluster);
            programs.current().major
        };
        let first = install(15);
        let programs = Programs::new(first.clone(), pattern.clone());
        assert_eq!(after(&programs, "17", None), 15);
        install(17);
        assert_eq!(after(&programs, "17", Some(15)), 17);
        assert_eq!(after(&programs, "", None), 15);
        assert_eq!(after(&programs, "", Some(17)), 17);
        assert_eq!(after(&programs, "9.6", None), 15);
        assert_eq!(
            after(&Programs::new(first.clone(), Search::Only(first.bin_dir)), "17", None),
            15
        );
    }
}
