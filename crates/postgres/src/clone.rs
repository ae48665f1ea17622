//! Copies another member's data and replaces the local data directory with the copy.
//!
//! The agent keeps this order: the server is stopped; [`base_backup`] copies into `<data_dir>.new`
//! while [`Marker::Cloning`] is set; a new data id is saved; [`swap_in`] replaces the directory;
//! `<data_dir>.replaced` is deleted once the new server streams.
//!
//! After a crash, a `.new` with the marker is copied again; a `.new` without it is complete and has
//! its `standby.signal`. If the crash was between the two renames of [`swap_in`],
//! [`is_half_swapped`] reports it and the next start completes the swap.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use howdah_pki::Paths;

use crate::datadir::Marker;
use crate::files::{self, FileError, IoContext as _};
use crate::install::Install;
use crate::settings::{SettingsError, conninfo_value, tls};
use crate::signals;
use crate::tool::{Tool, ToolError};

/// The member from which data is copied or WAL is streamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    pub port: u16,
    /// The rewind role for a rewind, otherwise the replication role.
    pub user: String,
    /// File with the role's password.
    pub passfile: Option<PathBuf>,
    /// Certificates, and the major version of libpq. `None`: TLS is not required.
    pub tls: Option<(Paths, u32)>,
}

impl Source {
    /// Connection string without secrets. Fails if a path is not valid UTF-8.
    pub fn conninfo(&self, dbname: Option<&str>) -> Result<String, SettingsError> {
        let mut text = format!(
            "host={} port={} user={} connect_timeout=10 keepalives_idle=10 keepalives_interval=5 \
             keepalives_count=3 application_name=howdah",
            conninfo_value(&self.host),
            self.port,
            conninfo_value(&self.user)
        );
        if let Some(dbname) = dbname {
            text.push_str(&format!(" dbname={}", conninfo_value(dbname)));
        }
        if let Some((tls, major)) = &self.tls {
            for (name, value) in tls::conninfo_options(tls, &self.host, *major)? {
                text.push_str(&format!(" {name}={}", conninfo_value(&value)));
            }
        }
        Ok(text)
    }
}

/// Progress of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub bytes: u64,
    /// As estimated by the source.
    pub total: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("the removal of an earlier copy ended unexpectedly: {0}")]
    Removal(#[from] tokio::task::JoinError),
    #[error("{} is not a complete copy: {why}", path.display())]
    Incomplete { path: PathBuf, why: &'static str },
}

/// Directory that the copy is written to.
pub fn new_dir(data_dir: &Path) -> PathBuf {
    files::beside(data_dir, ".new")
}

/// Default directory for the replaced data.
pub fn old_dir(data_dir: &Path) -> PathBuf {
    files::beside(data_dir, ".replaced")
}

/// Directory for replaced data that may contain transactions which exist nowhere else.
pub fn kept_dir(data_dir: &Path) -> PathBuf {
    files::beside(data_dir, ".diverged")
}

/// Moves the data directory to [`kept_dir`] before [`swap_in`], which then finds nothing to replace. Data that was kept
/// earlier is deleted, so that repeated copies cannot fill the volume.
pub fn keep_old_data(data_dir: &Path) -> Result<(), CloneError> {
    check_complete(data_dir, &new_dir(data_dir))?;
    if files::exists(data_dir)? {
        files::remove_tree(&kept_dir(data_dir))?;
        fs::rename(data_dir, kept_dir(data_dir)).context("rename", data_dir)?;
        files::sync_parent(data_dir)?;
    }
    Ok(())
}

/// Copies the source's data into `<data_dir>.new`, replacing any earlier copy. `slot` is an
/// existing slot on the source that retains WAL until this member streams.
pub async fn base_backup(
    install: &Install,
    data_dir: &Path,
    source: &Source,
    slot: Option<&str>,
    mut progress: impl FnMut(Progress),
) -> Result<PathBuf, CloneError> {
    let new = new_dir(data_dir);
    Marker::Cloning.set(data_dir)?;
    let earlier = new.clone();
    // An earlier copy can be large.
    tokio::task::spawn_blocking(move || files::remove_tree(&earlier)).await??;
    let mut tool = Tool::new(install, "pg_basebackup")
        .path_arg("--pgdata", &new)
        .arg(format!("--dbname={}", source.conninfo(None)?))
        .arg("--wal-method=stream")
        .arg("--checkpoint=fast")
        .arg("--no-password")
        .arg("--progress");
    if let Some(slot) = slot {
        tool = tool.arg(format!("--slot={slot}"));
    }
    if let Some(passfile) = &source.passfile {
        tool = tool.env("PGPASSFILE", passfile);
    }
    tool.run(|line| match parse_progress(line) {
        Some(at) => progress(at),
        None => tracing::debug!(line, "pg_basebackup"),
    })
    .await?;
    // pg_basebackup requires an empty directory, so `standby.signal` can only be written
    // afterwards. Until then the marker prevents a start of this directory.
    signals::write_standby_signal(&new)?;
    files::sync_parent(&new)?;
    Marker::Cloning.clear(data_dir)?;
    Ok(new)
}

/// Parses `12345/67890 kB (18%), 0/1 tablespace (...)`.
pub(crate) fn parse_progress(line: &str) -> Option<Progress> {
    let (numbers, _) = line.trim_start().split_once(" kB (")?;
    let (done, total) = numbers.split_once('/')?;
    let bytes = |text: &str| text.trim().parse::<u64>().ok()?.checked_mul(1024);
    Some(Progress { bytes: bytes(done)?, total: bytes(total)? })
}

fn check_complete(data_dir: &Path, new: &Path) -> Result<(), CloneError> {
    let incomplete = |why| CloneError::Incomplete { path: new.to_owned(), why };
    if Marker::Cloning.is_set(data_dir)? {
        return Err(incomplete("the copy was not finished"));
    }
    if !files::exists(&new.join("global/pg_control"))? {
        return Err(incomplete("it has no global/pg_control"));
    }
    if !signals::has_standby_signal(new)? {
        return Err(incomplete("it has no standby.signal"));
    }
    Ok(())
}

/// Replaces the data directory with a complete copy. The old data is moved to `<data_dir>.replaced`; a
/// directory that already exists there is deleted. No server may run on the data directory or the
/// copy, and the data directory must not be a mount point. The marker of a failed rewind is cleared,
/// because it belongs to the replaced data.
pub fn swap_in(data_dir: &Path) -> Result<(), CloneError> {
    let (new, old) = (new_dir(data_dir), old_dir(data_dir));
    check_complete(data_dir, &new)?;
    if files::exists(data_dir)? {
        files::remove_tree(&old)?;
        let renamed = fs::rename(data_dir, &old).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => {
                io::Error::new(error.kind(), format!("{error}; a mount point cannot be renamed"))
            }
            _ => error,
        });
        renamed.context("rename", data_dir)?;
        files::sync_parent(data_dir)?;
    }
    fs::rename(&new, data_dir).context("rename", &new)?;
    files::sync_parent(data_dir)?;
    Marker::Rewinding.clear(data_dir)?;
    Ok(())
}

/// Whether the data directory is missing and a complete copy exists. Either a crash interrupted
/// [`swap_in`] between its two renames, or there was no data before the copy, and the crash came
/// before [`swap_in`]. In the second case, the data id of the copy may not have been saved yet. The
/// caller therefore saves a new one and calls [`swap_in`], before anything else inspects the
/// directory.
///
/// `<data_dir>.replaced` is not evidence of an interrupted swap: it exists, complete or partly removed,
/// until the copy streams. If an operator deletes the data directory to have it copied again, the
/// old data must not return.
pub fn is_half_swapped(data_dir: &Path) -> Result<bool, CloneError> {
    if files::exists(data_dir)? {
        return Ok(false);
    }
    match check_complete(data_dir, &new_dir(data_dir)) {
        Ok(()) => Ok(true),
        Err(CloneError::Incomplete { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_progress_of_pg_basebackup() {
        let at = parse_progress(" 2048/ 4096 kB (50%), 0/1 tablespace (/pg/main.new/base/1)");
        assert_eq!(at, Some(Progress { bytes: 2 << 20, total: 4 << 20 }));
        for line in ["waiting for checkpoint", "x/y kB (1%)", "1 kB (", ""] {
            assert_eq!(parse_progress(line), None, "{line:?}");
        }
    }

    #[test]
    fn conninfo_is_quoted_and_contains_no_secret() {
        let source = Source {
            host: "10.0.0.1".into(),
            port: 5432,
            user: "o'hara b".into(),
            passfile: Some("/pg/main.pgpass".into()),
            tls: None,
        };
        assert_eq!(
            source.conninfo(Some("postgres")).unwrap(),
            "host=10.0.0.1 port=5432 user='o\\'hara b' connect_timeout=10 \
                keepalives_idle=10 keepalives_interval=5 keepalives_count=3 application_name=howdah \
                dbname=postgres"
        );
    }

    fn make(dir: &Path, label: &str) {
        fs::create_dir_all(dir.join("global")).unwrap();
        fs::write(dir.join("global/pg_control"), label).unwrap();
        fs::write(dir.join("standby.signal"), "").unwrap();
    }

    fn label(dir: &Path) -> String {
        fs::read_to_string(dir.join("global/pg_control")).unwrap()
    }

    #[test]
    fn interrupted_swap_is_detected_and_completed() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("main");
        assert!(!is_half_swapped(&data).unwrap());
        make(&data, "first");
        assert!(matches!(swap_in(&data), Err(CloneError::Incomplete { .. })));
        make(&new_dir(&data), "second");
        Marker::Cloning.set(&data).unwrap();
        assert!(matches!(swap_in(&data), Err(CloneError::Incomplete { .. })));
        Marker::Cloning.clear(&data).unwrap();
        assert!(!is_half_swapped(&data).unwrap());
        // Interrupted after the first rename.
        Marker::Rewinding.set(&data).unwrap();
        fs::rename(&data, old_dir(&data)).unwrap();
        assert!(is_half_swapped(&data).unwrap());
        swap_in(&data).unwrap();
        assert_eq!((label(&data), label(&old_dir(&data))), ("second".into(), "first".into()));
        assert!(!Marker::Rewinding.is_set(&data).unwrap());
        // A complete swap replaces the old data of the previous one.
        make(&new_dir(&data), "third");
        swap_in(&data).unwrap();
        assert_eq!((label(&data), label(&old_dir(&data))), ("third".into(), "second".into()));
    }

    #[test]
    fn data_is_kept_only_when_its_replacement_is_complete() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("main");
        make(&data, "old");
        assert!(matches!(keep_old_data(&data), Err(CloneError::Incomplete { .. })));
        make(&new_dir(&data), "new");
        for _ in 0..2 {
            keep_old_data(&data).unwrap();
            assert!(is_half_swapped(&data).unwrap());
        }
        swap_in(&data).unwrap();
        assert_eq!((label(&data), label(&kept_dir(&data))), ("new".into(), "old".into()));
        assert!(!old_dir(&data).exists());
    }

    #[test]
    fn replaced_data_is_never_restored() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("main");
        // Interrupted while the old data was being removed; then an operator deleted the data.
        make(&old_dir(&data), "partly removed");
        fs::remove_file(old_dir(&data).join("global/pg_control")).unwrap();
        assert!(!is_half_swapped(&data).unwrap());
        // The old data is complete, but the new copy is unfinished.
        make(&old_dir(&data), "old");
        make(&new_dir(&data), "incomplete");
        Marker::Cloning.set(&data).unwrap();
        assert!(!is_half_swapped(&data).unwrap());
    }
}
