//! The destination of new data, and a copy with pg_basebackup, for a source whose agent cannot send the data.
//!
//! The agent keeps this order: the server is stopped; the data is copied into the stage `New` of each place
//! ([`crate::data::layout`]) while [`Marker::Cloning`] is set; a new data id is saved; [`crate::data::swap`] puts the copy in use;
//! the replaced data is deleted once the new server streams. A copy with the marker is incomplete.

use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Lsn;
use howdah_pki::Paths;

use crate::conf::settings::{SettingsError, conninfo_value, host_options, tls};
use crate::data::datadir::Marker;
use crate::data::layout::{self, Layout, Place, Stage, tablespace_links, version_dirs};
use crate::data::signals;
use crate::data::swap::{self, SwapError};
use crate::files::{self, FileError, IoContext as _};
use crate::install::Install;
use crate::tool::{Tool, ToolError};

/// How long a source may be silent while it sends files.
pub const TRANSFER_IDLE_LIMIT: Duration = Duration::from_secs(45);
/// The same before and after this, for example during its checkpoint. It also applies to the user's methods.
pub const PREPARATION_IDLE_LIMIT: Duration = Duration::from_secs(3600);

/// The member from which data is copied or WAL is streamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    /// The last known address of `host`, if the name cannot be resolved now.
    pub last_address: Option<IpAddr>,
    pub port: u16,
    /// The rewind role for a rewind, otherwise the replication role.
    pub user: String,
    /// File with the role's password.
    pub passfile: Option<PathBuf>,
    /// Certificates, and the major version of libpq. `None`: TLS is not required.
    pub tls: Option<(Paths, u32)>,
    /// libpq's options, if `tls` is `None`.
    pub options: Vec<(&'static str, String)>,
}

impl Source {
    /// Connection string without secrets. Fails if a path is not valid UTF-8.
    pub fn conninfo(&self, dbname: Option<&str>) -> Result<String, SettingsError> {
        let hosts = host_options(&self.host, self.last_address);
        let hosts = hosts.iter().map(|(name, value)| format!("{name}={} ", conninfo_value(value)));
        let mut text = format!(
            "{}port={} user={} connect_timeout=10 keepalives_idle=10 keepalives_interval=5 \
             keepalives_count=3 application_name=howdah",
            hosts.collect::<String>(),
            self.port,
            conninfo_value(&self.user)
        );
        if let Some(dbname) = dbname {
            text.push_str(&format!(" dbname={}", conninfo_value(dbname)));
        }
        let options = match &self.tls {
            Some((tls, major)) => tls::conninfo_options(tls, &self.host, *major)?.to_vec(),
            None => self.options.clone(),
        };
        for (name, value) in options {
            text.push_str(&format!(" {name}={}", conninfo_value(&value)));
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
    /// The copy has the WAL up to here. pg_basebackup reports this only at its end.
    pub wal_end: Option<Lsn>,
}

#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("the work on the files of a copy ended unexpectedly: {0}")]
    Thread(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Swap(#[from] SwapError),
    #[error(
        "{} is in the place of a tablespace, but does not belong to this member's data; move it away",
        .0.display()
    )]
    ForeignTablespace(PathBuf),
    #[error(
        "the tablespace in {} is the same directory as on the leader; each member needs its own",
        .0.display()
    )]
    SharedTablespace(PathBuf),
}

/// Where a copy is written.
#[derive(Clone, Debug)]
pub struct Destination {
    data_dir: PathBuf,
    major: u32,
    layout: Layout,
    tablespaces: Vec<Place>,
}

impl Destination {
    /// `locations` are those of the source's tablespaces, as far as they are known. Fails if the copy would replace
    /// something that does not belong to the data.
    pub fn new(data_dir: &Path, major: u32, locations: Vec<PathBuf>) -> Result<Self, CloneError> {
        let layout = Layout::of(data_dir)?;
        swap::check_possible(&layout)?;
        let own = tablespace_links(data_dir)?.into_iter().map(|(_, dir)| Place::of_tablespace(dir));
        let mut to =
            Self { data_dir: data_dir.to_owned(), major, layout, tablespaces: own.collect() };
        locations.into_iter().try_for_each(|location| to.add_tablespace(location).map(drop))?;
        Ok(to)
    }

    /// Returns whether the location is new to this destination.
    pub fn add_tablespace(&mut self, location: PathBuf) -> Result<bool, CloneError> {
        let place = Place::of_tablespace(location);
        if self.tablespaces.contains(&place) {
            return Ok(false);
        }
        if let Some(foreign) = version_dirs(&place.dir, self.major)?.pop() {
            return Err(CloneError::ForeignTablespace(foreign));
        }
        self.tablespaces.push(place);
        Ok(true)
    }

    /// Removes the stages of the tablespaces that the new data does not have, because its recovery has dropped them.
    pub fn remove_unused_tablespaces(&self) -> Result<(), CloneError> {
        let used = tablespace_links(&self.new_data())?;
        let is_used = |place: &Place| used.iter().any(|(_, dir)| *dir == place.stage(Stage::New));
        Ok(self
            .tablespaces
            .iter()
            .filter(|place| !is_used(place))
            .try_for_each(|place| place.remove(Stage::New))?)
    }

    /// The directories that are written to.
    pub fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.layout.places().chain(&self.tablespaces).map(|place| place.stage(Stage::New))
    }

    /// Removes an earlier or a failed copy, which can be large.
    pub async fn clear(&self) -> Result<(), CloneError> {
        let to = self.clone();
        Ok(howdah_os::spawn_blocking(move || to.remove_stages()).await??)
    }

    /// Like [`Self::clear`], in the calling thread.
    pub fn remove_stages(&self) -> Result<(), FileError> {
        // The earlier copy can have other tablespaces.
        let linked = tablespace_links(&self.new_data())?.into_iter().map(|(_, dir)| dir);
        let linked = linked.filter(|dir| Place::of_staged_tablespace(dir, Stage::New).is_some());
        linked.chain(self.dirs()).try_for_each(|dir| layout::remove_stage(&dir))
    }

    pub fn put_tokens(&self) -> Result<Tokens, FileError> {
        Tokens::put(&self.tablespaces, self.major)
    }

    /// Marks the copy as unfinished, and removes an earlier one.
    pub async fn prepare(&self) -> Result<(), CloneError> {
        Marker::Cloning.set(&self.data_dir)?;
        self.clear().await
    }

    /// Replaces the empty `pg_wal` of a restored backup by a link, if this member has its WAL in another place.
    pub fn link_new_wal(&self) -> Result<(), CloneError> {
        let Some(wal) = &self.layout.wal else { return Ok(()) };
        let link = self.new_data().join("pg_wal");
        let target = wal.stage(Stage::New);
        let status = target.join("archive_status");
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&status)
            .context("create", &status)?;
        files::remove_tree(&link)?;
        Ok(std::os::unix::fs::symlink(&target, &link).context("create the link", &link)?)
    }

    /// Prepares the copy, and adds the options with which pg_basebackup or initdb writes to this destination.
    pub(crate) async fn begin(&self, mut tool: Tool) -> Result<Tool, CloneError> {
        self.prepare().await?;
        tool = tool.path_arg("--pgdata", &self.new_data());
        if let Some(wal) = &self.layout.wal {
            tool = tool.path_arg("--waldir", &wal.stage(Stage::New));
        }
        for place in &self.tablespaces {
            let [from, to] = [&place.dir, &place.stage(Stage::New)]
                .map(|dir| dir.to_string_lossy().replace('=', "\\="));
            tool = tool.arg(format!("--tablespace-mapping={from}={to}"));
        }
        Ok(tool)
    }

    pub fn new_data(&self) -> PathBuf {
        self.layout.data.stage(Stage::New)
    }

    /// Marks the copy as complete. The programs require an empty directory, so `standby.signal` can only be written
    /// afterwards. Until then, the marker prevents a start.
    pub fn end(&self) -> Result<(), CloneError> {
        signals::write_standby_signal(&self.new_data())?;
        for dir in self.dirs().filter(|dir| dir.exists()) {
            files::sync_parent(&dir)?;
        }
        Ok(Marker::Cloning.clear(&self.data_dir)?)
    }
}

/// Copies the source's data, replacing any earlier copy. `args` are further arguments for pg_basebackup.
pub async fn base_backup(
    install: &Install,
    to: &Destination,
    source: &Source,
    args: &[String],
    mut progress: impl FnMut(Progress) + Send,
) -> Result<(), CloneError> {
    let mut tool = to
        .begin(install.tool("pg_basebackup"))
        .await?
        .arg(format!("--dbname={}", source.conninfo(None)?))
        .arg("--wal-method=stream")
        .arg("--checkpoint=fast")
        .arg("--no-password")
        .arg("--no-sync")
        .arg("--progress")
        .arg("--verbose");
    tool = args.iter().fold(tool, Tool::arg);
    if let Some(passfile) = &source.passfile {
        tool = tool.env("PGPASSFILE", passfile);
    }
    let tokens = to.put_tokens()?;
    let limit = tokio::sync::watch::Sender::new(PREPARATION_IDLE_LIMIT);
    let mut last = None;
    let mut wal_end = None;
    tool.with_idle_limit(limit.subscribe())
        .run(|line| match parse_progress(line) {
            Some(at) => {
                limit.send_replace(if at.bytes < at.total {
                    TRANSFER_IDLE_LIMIT
                } else {
                    PREPARATION_IDLE_LIMIT
                });
                progress(at);
                last = Some(at);
            }
            None => {
                tracing::debug!(line, "pg_basebackup");
                wal_end = wal_end.or_else(|| line.split_once("log end point: ")?.1.parse().ok());
            }
        })
        .await?;
    tokens.check_not_copied()?;
    // These are the logs of the source.
    files::remove_tree(&to.new_data().join("log"))?;
    if let Some(last) = last {
        progress(Progress { wal_end, ..last });
    }
    let new = to.new_data();
    howdah_os::spawn_blocking(move || layout::sync_data(&new)).await??;
    to.end()
}

/// Files that exist in this member's tablespaces during a copy. If the copy contains one, the source uses the same
/// directory, for example because both run on one machine, and replacing it would destroy the source's data.
pub struct Tokens(Vec<(Place, PathBuf)>);

impl Tokens {
    fn put(tablespaces: &[Place], major: u32) -> Result<Self, FileError> {
        let mut tokens = Self(Vec::new());
        let name = format!("howdah_{:016x}", rand::random::<u64>());
        for place in tablespaces {
            for dir in version_dirs(&place.dir, major)? {
                let path = Path::new(dir.file_name().unwrap_or_default()).join(&name);
                files::overwrite(&place.dir.join(&path), b"", 0o600)?;
                tokens.0.push((place.clone(), path));
            }
        }
        Ok(tokens)
    }

    pub fn check_not_copied(self) -> Result<(), CloneError> {
        for (place, path) in &self.0 {
            if files::exists(&place.stage(Stage::New).join(path))? {
                return Err(CloneError::SharedTablespace(place.dir.clone()));
            }
        }
        Ok(())
    }
}

impl Drop for Tokens {
    fn drop(&mut self) {
        for (place, path) in &self.0 {
            // PostgreSQL ignores a file that remains.
            let _ = files::remove_if_there(&place.dir.join(path));
        }
    }
}

/// Parses `12345/67890 kB (18%), 0/1 tablespace (...)`.
pub(crate) fn parse_progress(line: &str) -> Option<Progress> {
    let (numbers, _) = line.trim_start().split_once(" kB (")?;
    let (done, total) = numbers.split_once('/')?;
    let bytes = |text: &str| text.trim().parse::<u64>().ok()?.checked_mul(1024);
    Some(Progress { bytes: bytes(done)?, total: bytes(total)?, wal_end: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_progress_of_pg_basebackup() {
        let at = parse_progress(" 2048/ 4096 kB (50%), 0/1 tablespace (/pg/main.new/base/1)");
        assert_eq!(at, Some(Progress { bytes: 2 << 20, total: 4 << 20, wal_end: None }));
        for line in ["waiting for checkpoint", "x/y kB (1%)", "1 kB (", ""] {
            assert_eq!(parse_progress(line), None, "{line:?}");
        }
    }

    #[test]
    fn conninfo_is_quoted_and_contains_no_secret() {
        let source = Source {
            host: "10.0.0.1".into(),
            last_address: None,
            port: 5432,
            user: "o'hara b".into(),
            passfile: Some("/pg/main.pgpass".into()),
            tls: None,
            options: Vec::new(),
        };
        assert_eq!(
            source.conninfo(Some("postgres")).unwrap(),
            "host=10.0.0.1 port=5432 user='o\\'hara b' connect_timeout=10 \
                keepalives_idle=10 keepalives_interval=5 keepalives_count=3 application_name=howdah \
                dbname=postgres"
        );
    }
}
