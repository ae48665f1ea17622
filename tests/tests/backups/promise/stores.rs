//! A store in a directory, and what can happen to it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use howdah_tests::cluster::printed;
use howdah_tests::seeded_rng::SeededRng;

use super::super::{SEGMENTS, files};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It can be read, but accepts no WAL.
    Lags,
    Unreadable,
}

pub(super) struct Store {
    pub dir: PathBuf,
    pub fault: Option<Fault>,
}

/// Files can appear and disappear meanwhile, so the command is repeated.
fn run(program: &str, arguments: &[&str], paths: &[&Path]) -> Result<()> {
    let attempt = || printed(Command::new(program).args(arguments).args(paths)).map(drop);
    attempt().or_else(|_| attempt()).or_else(|_| attempt())
}

impl Store {
    pub fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        self.fault = fault;
        let archive = self.dir.join("archive");
        match fault {
            None => run("chmod", &["-R", "u+rw"], &[&self.dir]),
            Some(Fault::Lags) => run("chmod", &["-R", "a-w"], &[&archive]),
            Some(Fault::Unreadable) => {
                let infos = files(&archive, "*/archive.info*")?;
                run("chmod", &["0"], &infos.iter().map(PathBuf::as_path).collect::<Vec<_>>())
            }
        }
    }

    /// Does something with the files, whatever their permissions are.
    fn with_access<T>(&mut self, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let fault = self.fault;
        self.set_fault(None)?;
        let result = work(&self.dir);
        self.set_fault(fault)?;
        result
    }

    /// A copy with the same fault.
    pub fn copy_to(&mut self, to: &Path) -> Result<Self> {
        self.with_access(|dir| run("cp", &["-aT"], &[dir, to]))?;
        let mut copy = Self { dir: to.to_owned(), fault: None };
        copy.set_fault(self.fault)?;
        Ok(copy)
    }

    pub fn has(&self, segment: &str) -> Result<bool> {
        Ok(!files(&self.dir, &format!("*/{segment}-*[!p]"))?.is_empty())
    }

    /// Removes one of the last segments or history files, and returns its name.
    pub fn lose_file(&mut self, rng: &mut SeededRng) -> Result<String> {
        let histories = files(&self.dir, "*.history")?;
        let is_history = rng.below(3) == 0 && !histories.is_empty();
        let (all, last) =
            if is_history { (histories, 2) } else { (files(&self.dir, SEGMENTS)?, 6) };
        let file = &all[all.len() - 1 - rng.below(last).min(all.len() - 1)];
        self.with_access(|_| Ok(fs::remove_file(file)?))?;
        Ok(file.file_name().unwrap_or_default().to_string_lossy().chars().take(24).collect())
    }

    pub fn take_snapshot(&mut self) -> Result<()> {
        let snapshot = self.dir.with_extension("snapshot");
        self.with_access(|dir| {
            run("rm", &["-rf"], &[&snapshot])?;
            run("cp", &["-aT"], &[dir, &snapshot])
        })
    }

    pub fn return_to_snapshot(&mut self) -> Result<()> {
        self.with_access(|dir| {
            let [snapshot, copy] = ["snapshot", "copy"].map(|name| dir.with_extension(name));
            run("cp", &["-aT"], &[&snapshot, &copy])?;
            nix::fcntl::renameat2(
                nix::fcntl::AT_FDCWD,
                &copy,
                nix::fcntl::AT_FDCWD,
                dir,
                nix::fcntl::RenameFlags::RENAME_EXCHANGE,
            )?;
            run("rm", &["-rf"], &[&copy])
        })
    }
}
