//! The files and directories that Howdah keeps beside the data directory.
//!
//! Their names must not change: after a crash or an upgrade, the agent finds unfinished work by them.

use std::path::{Path, PathBuf};

use crate::files;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SideFile {
    /// Data id, promise, floor and the origin of the data.
    Identity,
    /// The members of the cluster, for the case that the Raft directory is lost.
    Members,
    /// PostgreSQL's `config_file`.
    MainConf,
    /// The parameters with which PostgreSQL has last started.
    Parameters,
    /// Howdah's library, for a server that has started without it.
    Library,
    /// The databases that clients cannot use until indexes are rebuilt.
    ClosedDatabases,
    /// Passwords for libpq.
    Passwords,
    /// The proof that the commit quorum is in force.
    QuorumProof,
    /// The directory of PostgreSQL's socket.
    Sockets,
    /// The directory of the certificates and keys that are derived from `raft.password`.
    Certificates,
    /// The directory for pgBackRest's configuration, scripts, and the data of a restore drill.
    Backup,
    /// The directory with the section and the secrets that `howdah backup enable` has set.
    Store,
    /// Keeps room for a start on a full volume.
    Reserve,
    /// The directory of saved diverged WAL.
    LostWal,
    /// The directory of links to WAL that a rewind must not remove. It is beside `pg_wal` if that is elsewhere.
    KeptWal,
    /// The directory with PostgreSQL's log from before the last rewind.
    KeptLog,
    /// The renames that put a copy in use, until they are complete.
    SwapPlan,
    /// Receives the files from `postgresql.adopt_from`, and then becomes the data directory.
    Adopting,

    // The markers of unfinished work; see `datadir::Marker`.
    Rewinding,
    Cloning,
    Restoring,

    // The stages of a copy; see `layout::Stage`. A `pg_wal` on another volume has its own.
    New,
    Replaced,
    Diverged,
    Removed,
    // Those of a major upgrade. They are removed without a question, so no operator may have chosen the same names.
    Workshop,
    Upgraded,
    Previous,
    Outdated,
}

impl SideFile {
    /// What follows the name of the data directory.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::Identity => ".howdah",
            Self::Members => ".members",
            Self::MainConf => ".howdah.conf",
            Self::Parameters => ".parameters",
            Self::Library => ".howdah.so",
            Self::ClosedDatabases => ".closed",
            Self::Passwords => ".pgpass",
            Self::QuorumProof => ".sync",
            Self::Sockets => ".sock",
            Self::Certificates => ".tls",
            Self::Backup => ".backup",
            Self::Store => ".store",
            Self::Reserve => ".reserve",
            Self::LostWal => ".lost",
            Self::KeptWal => ".kept-wal",
            Self::KeptLog => ".kept-log",
            Self::SwapPlan => ".swap",
            Self::Adopting => ".adopting",
            Self::Rewinding => ".rewinding",
            Self::Cloning => ".cloning",
            Self::Restoring => ".restoring",
            Self::New => ".new",
            Self::Replaced => ".replaced",
            Self::Diverged => ".diverged",
            Self::Removed => ".removed",
            Self::Workshop => ".howdah-upgrade",
            Self::Upgraded => ".howdah-new-version",
            Self::Previous => ".howdah-old-version",
            Self::Outdated => ".howdah-outdated",
        }
    }

    pub fn path(self, data_dir: &Path) -> PathBuf {
        if matches!(self, Self::Sockets | Self::QuorumProof) {
            // If `data_dir` ends with a slash, released versions keep these two inside it, and users' programs may look
            // for the socket there.
            let mut name = data_dir.as_os_str().to_owned();
            name.push(self.suffix());
            return name.into();
        }
        files::beside(data_dir, self.suffix())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_those_of_released_versions() {
        for (file, data_dir, path) in [
            (SideFile::Identity, "/pg/15.main", "/pg/15.main.howdah"),
            (SideFile::Identity, "/pg/main/", "/pg/main.howdah"),
            (SideFile::Sockets, "/pg/main", "/pg/main.sock"),
            (SideFile::Sockets, "/pg/main/", "/pg/main/.sock"),
            (SideFile::QuorumProof, "/pg/main/", "/pg/main/.sync"),
        ] {
            assert_eq!(file.path(Path::new(data_dir)), Path::new(path));
        }
    }
}
