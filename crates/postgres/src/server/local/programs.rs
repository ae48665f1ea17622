//! PostgreSQL's programs. Their version follows that of the data, which can change while the agent runs.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::install::{Install, data_major};
use crate::versions::{NEWEST, OLDEST};

pub struct Programs {
    /// Those that the agent has found at its start. They are also used while there is no data.
    first: Install,
    /// False if `postgresql.bin_dir` names the programs, so that no others may be used.
    may_search: bool,
    /// Those of other versions, the oldest first. None is ever removed, because a running job may use it.
    others: [OnceLock<Install>; (NEWEST - OLDEST + 1) as usize],
    /// The index of those in use. An index without programs stands for `first`.
    chosen: AtomicUsize,
}

impl Programs {
    pub fn new(first: Install, may_search: bool) -> Self {
        Self { first, may_search, others: Default::default(), chosen: AtomicUsize::new(usize::MAX) }
    }

    pub fn current(&self) -> &Install {
        let chosen = self.others.get(self.chosen.load(Ordering::Relaxed));
        chosen.and_then(OnceLock::get).unwrap_or(&self.first)
    }

    /// Chooses the programs for the data in this directory. The caller must check whether they match: if that version is
    /// not installed, the first ones are chosen.
    pub fn follow(&self, data_dir: &Path) {
        self.follow_with(data_dir, || Install::find(None, Some(data_dir)).ok());
    }

    fn follow_with(&self, data_dir: &Path, search: impl FnOnce() -> Option<Install>) {
        let other =
            data_major(data_dir).filter(|major| self.may_search && *major != self.first.major);
        let index = other
            .and_then(|major| major.checked_sub(OLDEST))
            .map_or(usize::MAX, |nth| nth as usize);
        if let Some(place) = self.others.get(index).filter(|place| place.get().is_none())
            && let Some(found) = search()
        {
            tracing::info!(
                "using the programs in {}, because the data has their version",
                found.bin_dir.display()
            );
            let _ = place.set(found);
        }
        self.chosen.store(index, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_programs_follow_the_data_unless_they_are_configured_or_missing() {
        let install = |major| Install {
            bin_dir: "/bin".into(),
            major,
            version: String::new(),
            has_tls: true,
        };
        let dir = tempfile::tempdir().unwrap();
        let after = |programs: &Programs, version: &str, installed: Option<u32>| {
            std::fs::write(dir.path().join("PG_VERSION"), version).unwrap();
            programs.follow_with(dir.path(), || installed.map(install));
            programs.current().major
        };
        let programs = Programs::new(install(15), true);
        assert_eq!(after(&programs, "17", None), 15);
        assert_eq!(after(&programs, "17", Some(17)), 17);
        assert_eq!(after(&programs, "", None), 15);
        assert_eq!(after(&programs, "17", None), 17);
        assert_eq!(after(&programs, "9.6", None), 15);
        assert_eq!(after(&Programs::new(install(15), false), "17", Some(17)), 15);
    }
}
