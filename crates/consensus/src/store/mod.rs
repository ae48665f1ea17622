//! The Raft store: vote, log, identity and applied state of this node, in one directory.
//!
//! `db-redb/` contains log, vote and identity, in the files `db` and `recent`. `hwm` is the high-water mark, which records what was acknowledged.
//! `snap-*` contains the applied state. `creating` exists only while the store is created. `refused` marks a store that
//! was found damaged: it is rejected at every start, because a node that has lost its vote or an acknowledged entry
//! could help to elect two leaders. The member can then only return as a new node.
//!
//! A creation that was interrupted starts again, because nothing was acknowledged yet.

mod check;
mod checksum;
mod database;
mod files;
mod format;
mod format1;
pub mod fuzzing;
mod hwm;
mod log;
mod machine;
mod open;
#[cfg(test)]
mod power_cuts;
mod recent;
#[cfg(test)]
mod replay;
mod snapshot;
mod successor;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

pub use log::LogReader;
pub use machine::{Applied, StateMachine};
pub use open::{Identity, Opened, StoreHandle, open, reserve_file};
pub use successor::{Referral, Start, Successor};

#[cfg(test)]
mod tests;

/// Why the store in `dir` cannot be used. All messages except that of `Io` also say what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{} is in use by another Howdah process; stop that process first", dir.display())]
    Locked { dir: PathBuf },
    #[error(
        "{} belongs to cluster `{found}`, but the configuration names cluster `{wanted}`; correct \
         `scope`, or choose another directory as raft.data_dir",
        dir.display()
    )]
    ForeignScope { dir: PathBuf, found: String, wanted: String },
    #[error(
        "{} belongs to member `{found}`, but the configuration names member `{wanted}`; correct \
         `name`, or choose another directory (to rename a member, see docs/members.md)",
        dir.display()
    )]
    ForeignMember { dir: PathBuf, found: String, wanted: String },
    #[error(
        "{} contains `{file}`, which Howdah did not create; choose an empty directory",
        dir.display()
    )]
    ForeignFormat { dir: PathBuf, file: String },
    #[error(
        "{} was written by a newer version of Howdah ({what}); start that version",
        dir.display()
    )]
    NewerFormat { dir: PathBuf, what: String },
    #[error("{} is damaged: {what}; {}", dir.display(), hint(dir))]
    Corrupt { dir: PathBuf, what: String },
    /// All records are intact, but the last acknowledged ones are missing.
    #[error(
        "{} has lost acknowledged data: the last {what} should be {acknowledged}, but is {found}; {}",
        dir.display(), hint(dir)
    )]
    TailMissing {
        dir: PathBuf,
        /// `transaction`; in format 1, `log entry` or `vote`.
        what: &'static str,
        /// According to the high-water mark.
        acknowledged: String,
        found: String,
    },
    #[error("{}: {source}", dir.display())]
    Io { dir: PathBuf, source: io::Error },
}

fn hint(dir: &Path) -> String {
    format!(
        "do not use it again, because this node could then vote twice. To continue, move it away \
         (mv {0} {0}.corrupt-1) and restart Howdah: the member joins the cluster as a new node",
        dir.display()
    )
}

impl OpenError {
    /// Whether the store is damaged and must be moved away.
    pub fn is_damage(&self) -> bool {
        matches!(self, OpenError::Corrupt { .. } | OpenError::TailMissing { .. })
    }

    /// What is damaged, without the directory and the hint.
    fn damage(&self) -> String {
        match self {
            OpenError::Corrupt { what, .. } => what.clone(),
            OpenError::TailMissing { what, acknowledged, found, .. } => {
                format!("the last {what} should be {acknowledged}, but is {found}")
            }
            other => other.to_string(),
        }
    }
}
