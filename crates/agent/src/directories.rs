//! Checks the member's directories before anything is written to them, and moves data that is to be adopted.

use std::path::{Path, PathBuf};

use howdah_config::Config;
use howdah_config::sections::backup::Store;
use howdah_pgdata::data::mounts::{self, Storage};
use howdah_pgdata::data::{adopt, modes};
use howdah_pgdata::install::data_major;
use howdah_pki::Container;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, geteuid};

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "{dir} is not on a persistent volume, so {contents} would be lost; mount a volume at {dir}, not at a directory \
         inside it",
        dir = dir.display()
    )]
    Ephemeral { dir: PathBuf, contents: &'static str },
    #[error(
        "{} is read-only; mount a writable volume there, or, under systemd, add the directory to `ReadWritePaths=` with \
         `systemctl edit howdah`, and restart the service",
        .0.display()
    )]
    ReadOnly(PathBuf),
    #[error(
        "user {uid} cannot write to {}: {}; run `chown -R {uid}` on this directory, or run Howdah as its owner{}",
        .0.display(), .1.desc(), start_as_root(), uid = geteuid()
    )]
    NotWritable(PathBuf, Errno),
    #[error(
        "the data is in {0}, above postgresql.data_dir; to have it moved there, set postgresql.adopt_from to {0}"
    )]
    DataAbove(PathBuf),
    #[error("cannot adopt the data in {}: {}", .0.display(), .1)]
    Adoption(PathBuf, adopt::AdoptError),
}

fn start_as_root() -> &'static str {
    match Container::detect() {
        Container::Image => {
            "; with `--user root` (Compose: `user: root`), the container changes the owner itself"
        }
        Container::None | Container::Other => "",
    }
}

/// `major` is the version of PostgreSQL's programs.
pub fn prepare(config: &Config, major: u32) -> Result<(), DirectoryError> {
    let data_dir = &config.postgresql.data_dir;
    let raft_dir = &config.raft.data_dir;
    let parent = data_dir.parent().unwrap_or(data_dir);
    let mut dirs = vec![(parent, "the member's files"), (raft_dir, "the replicated log")];
    let is_local = |store: &Store| match store {
        Store::Directory { host, .. } => host.as_ref().is_none_or(|name| *name == config.name),
        _ => false,
    };
    let stores = config.backup.iter().flat_map(|backup| backup.stores());
    let backups: Vec<&Path> = stores
        .filter(|backup| is_local(&backup.store) && config.container == Container::Image)
        .map(|backup| Path::new(&backup.path))
        .collect();
    dirs.extend(backups.iter().map(|dir| (*dir, "the backups")));
    let checked =
        dirs.iter().try_for_each(|(dir, contents)| check_persistent(config, dir, contents));
    let mut written = vec![parent, data_dir, raft_dir];
    // A member that has data must run even if its backups fail.
    written.extend(backups.iter().filter(|_| data_major(data_dir).is_none()));
    match checked.and_then(|()| written.into_iter().try_for_each(check_writable)) {
        // On a machine, a volume can still be mounted or repaired, and the member may be needed for the majority.
        Err(why) if !config.container.is_some() => tracing::warn!("{why}"),
        result => result?,
    }
    if config.container.is_some() {
        // The next write reports a failure.
        let _ = std::fs::create_dir_all(parent);
    }
    if let Some(from) = &config.postgresql.adopt_from {
        // It can contain the generated secret already.
        let certificates = howdah_pgdata::data::SideFile::Certificates.path(data_dir);
        let kept: Vec<&Path> =
            dirs.iter().map(|(dir, _)| *dir).chain([certificates.as_path()]).collect();
        let moved = adopt::move_data(from, data_dir, major, &kept);
        if moved.map_err(|why| DirectoryError::Adoption(from.clone(), why))? {
            tracing::info!("moved the data from {} to {}", from.display(), data_dir.display());
        }
    }
    if data_major(parent).is_some() && data_major(data_dir).is_none() {
        return Err(DirectoryError::DataAbove(parent.to_owned()));
    }
    modes::repair(data_dir);
    Ok(())
}

/// A witness has only the replicated log. On a machine, opening it reports what is wrong.
pub fn prepare_witness(config: &Config) -> Result<(), DirectoryError> {
    let dir = &config.raft.data_dir;
    if !config.container.is_some() {
        return Ok(());
    }
    check_persistent(config, dir, "the replicated log").and_then(|()| check_writable(dir))
}

/// A member that loses everything returns as a new one, so memory is acceptable if the data is there, too.
fn check_persistent(
    config: &Config,
    dir: &Path,
    contents: &'static str,
) -> Result<(), DirectoryError> {
    let is_lost = match (mounts::storage(dir), mounts::storage(&config.postgresql.data_dir)) {
        (Ok(Storage::ContainerLayer | Storage::Memory), Ok(Storage::Persistent)) => true,
        (Ok(Storage::ContainerLayer), _) => config.container == Container::Image,
        _ => false,
    };
    if is_lost { Err(DirectoryError::Ephemeral { dir: dir.to_owned(), contents }) } else { Ok(()) }
}

fn check_writable(dir: &Path) -> Result<(), DirectoryError> {
    let dir = mounts::nearest_existing(dir);
    access(dir, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| match errno {
        Errno::EROFS => DirectoryError::ReadOnly(dir.to_owned()),
        _ => DirectoryError::NotWritable(dir.to_owned(), errno),
    })
}
