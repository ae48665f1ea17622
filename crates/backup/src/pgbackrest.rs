//! The [`Engine`] pgBackRest. Its secrets are in a configuration file that only this user can read.

mod checking;
mod config;
mod info;
mod listing;
pub mod messages;
mod places;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use howdah_core::Timeline;
use howdah_core::cluster::backup::catalog::Backup;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_pgdata::tool::{Tool, ToolError};
use howdah_pgdata::wal::history;
use howdah_pgdata::{files, session};
use tokio::sync::watch;

use crate::{
    BackupError, BackupOrder, Contents, Engine, OnPercent, Result, Scope, Tablespace, store_dir,
};
pub use config::Local;
use messages::Messages;

/// How long a command may make no progress.
pub const STALL: Duration = Duration::from_secs(90);
/// The same for a restore that cannot simply be repeated, so that it survives the restart of a file server.
const RESTORE_STALL: Duration = Duration::from_secs(600);
/// The same for a backup that waits for the leader's checkpoint. It is longer than `protocol-timeout`.
const CHECKPOINT_STALL: Duration = Duration::from_secs(7300);
/// The same for the list of backups, for which an operator may be waiting.
const ANSWER: Duration = Duration::from_secs(10);
/// The exit code if the archive has a segment with the same name and other contents.
const DUPLICATE: i32 = 45;
/// The exit code if the archive lacks a file.
const NOT_FOUND: i32 = 1;
/// PostgreSQL's own databases have lower ids.
const FIRST_NORMAL_ID: u32 = 16384;
/// The file with the cluster-wide settings, beside the history files. pgBackRest ignores it.
const SETTINGS: &str = "howdah-settings.json";

#[derive(Clone)]
pub struct PgBackRest {
    program: PathBuf,
    config: PathBuf,
    /// The name of the archive.
    stanza: String,
    /// `None` if another process has written the configuration file. The archive can then only be read.
    local: Option<Local>,
    /// The bucket is read as it was at this time.
    as_of: Option<jiff::Timestamp>,
    /// Replaces the usual limits for a command without progress.
    stall_limit: Option<Duration>,
    /// The directory of the WAL, once it is known.
    wal_dir: Arc<OnceLock<String>>,
    /// The databases that a restore leaves out. Their files take no space, and contain zeros.
    excluded: Vec<u32>,
}

pub(crate) fn config_file(data_dir: &Path, store: StoreName) -> PathBuf {
    store_dir(data_dir, store).join("pgbackrest.conf")
}

fn source_config_file(data_dir: &Path, store: StoreName) -> PathBuf {
    config_file(data_dir, store).with_extension("source.conf")
}

/// A command that fetches a WAL file from the cluster's own archive. It gets the data directory, the file's name and its
/// destination, and exits with 1 if the archive does not have the file.
pub fn own_fetch_command(program: &Path, data_dir: &Path) -> Vec<String> {
    fetch_command(program, &config_file(data_dir, StoreName::First))
}

/// Like [`own_fetch_command`], for the archive of [`PgBackRest::other_archive`].
pub fn source_fetch_command(program: &Path, data_dir: &Path) -> Vec<String> {
    fetch_command(program, &source_config_file(data_dir, StoreName::First))
}

fn fetch_command(program: &Path, config: &Path) -> Vec<String> {
    // The name of the archive is known only when the cluster exists. It is in the first line of the file.
    let script = r#"read -r _ stanza < "$1" || exit 2; exec "$0" --config="$1" --stanza="$stanza" --pg1-path="$2" archive-get "$3" "$4""#;
    ["sh", "-c", script, &program.to_string_lossy(), &config.to_string_lossy()]
        .map(str::to_owned)
        .into()
}

/// The version of the program, such as `2.55.1`.
pub async fn version(program: &Path) -> Option<String> {
    let ended =
        Tool::at(program.to_owned()).arg("version").with_stall_limit(STALL).run(|_| ()).await;
    ended.ok()?.stdout.split_whitespace().nth(1).map(str::to_owned)
}

/// Fails unless the program can archive the stopped cluster in `data_dir`. It writes only to the directory `empty`.
pub async fn try_out(program: &Path, data_dir: &Path, empty: &Path) -> Result<()> {
    let config = empty.join("pgbackrest.conf");
    files::overwrite(&config, b"[global]\nlog-level-file=off\nlog-level-console=off\nlog-level-stderr=warn\nlog-timestamp=n\n", 0o600)?;
    let engine = PgBackRest::reading(program.to_owned(), config, "trial".to_owned());
    let tool = engine.command("stanza-create").arg("--no-online").path_arg("--pg1-path", data_dir);
    let tool = tool
        .path_arg("--repo1-path", &empty.join("store"))
        .path_arg("--lock-path", &empty.join("locks"));
    engine.output(tool.with_stall_limit(STALL)).await.map(drop)
}

impl PgBackRest {
    fn reading(program: PathBuf, config: PathBuf, stanza: String) -> Self {
        let (wal_dir, excluded) = Default::default();
        Self {
            program,
            config,
            stanza,
            local: None,
            as_of: None,
            stall_limit: None,
            wal_dir,
            excluded,
        }
    }

    /// Writes the configuration file for the cluster's own archive.
    pub fn new(stanza: &str, local: Local) -> Result<Self> {
        let config = config_file(&local.data_dir, local.backup.name);
        Self::with_file(stanza, local, config)
    }

    /// The cluster's own archive, as the agent of the member with this data directory has configured it.
    pub fn of_member(program: &Path, data_dir: &Path, store: StoreName) -> Result<Self> {
        let config = config_file(data_dir, store);
        let text = String::from_utf8(files::read_if_there(&config)?.unwrap_or_default());
        let stanza =
            text.ok().and_then(|text| Some(text.lines().next()?.strip_prefix("# ")?.to_owned()));
        let stanza = stanza.ok_or_else(|| {
            let config = config.display();
            BackupError(format!("{config} does not exist; start Howdah on this member once"))
        })?;
        Ok(Self::reading(program.to_owned(), config, stanza))
    }

    /// The same store, with the archive of another cluster.
    pub fn other_archive(&self, stanza: &str) -> Result<Self> {
        let local = self.local()?;
        let config = source_config_file(&local.data_dir, local.backup.name);
        Ok(Self { as_of: self.as_of, ..Self::with_file(stanza, local.clone(), config)? })
    }

    fn with_file(stanza: &str, local: Local, config: PathBuf) -> Result<Self> {
        files::write_if_changed(&config, local.render(stanza)?.as_bytes(), 0o600)?;
        let program = local.backup.program.clone();
        let stanza = stanza.to_owned();
        Ok(Self { local: Some(local), ..Self::reading(program, config, stanza) })
    }

    /// Lets listings, transfers of single files, and restores fail after this time without progress.
    #[must_use]
    pub fn with_stall_limit(self, limit: Duration) -> Self {
        Self { stall_limit: Some(limit), ..self }
    }

    /// The names of the databases in a backup, except the templates, by their ids.
    pub async fn databases(&self, label: &str) -> Result<BTreeMap<u32, String>> {
        Ok(self.info(Some(label)).await?.databases())
    }

    /// Lets a restore of this backup leave out the users' other databases. `is_wanted` gets the id and the name of each one.
    pub async fn for_one_database(
        self,
        label: &str,
        is_wanted: impl Fn(u32, &str) -> bool,
    ) -> Result<Self> {
        let mut others = self.databases(label).await?;
        // A database that is younger than the backup can be a copy of any other one.
        if others.extract_if(.., |id, name| is_wanted(*id, name)).count() == 0 {
            return Ok(self);
        }
        others.retain(|id, name| *id >= FIRST_NORMAL_ID && !session::DATABASES.contains(&&**name));
        Ok(Self { excluded: others.into_keys().collect(), ..self })
    }

    pub fn restores_all_databases(&self) -> bool {
        self.excluded.is_empty()
    }

    fn stall(&self) -> Duration {
        self.stall_limit.unwrap_or(STALL)
    }

    pub fn archive_name(&self) -> &str {
        &self.stanza
    }

    fn local(&self) -> Result<&Local> {
        self.local.as_ref().ok_or_else(|| BackupError("only an agent can do this".to_owned()))
    }

    fn tool(&self) -> Tool {
        let tool = Tool::at(self.program.clone()).path_arg("--config", &self.config);
        let Some(time) = self.as_of else { return tool };
        tool.arg("--repo=1").arg(format!("--repo-target-time={}", time.strftime("%F %T+00")))
    }

    fn command(&self, name: &str) -> Tool {
        self.tool().arg(format!("--stanza={}", self.stanza)).arg(name)
    }

    /// Since version 2.60, some commands refuse a backup with an invalid page checksum, even in a file that is no relation.
    /// Howdah decides itself whether such a backup is used.
    async fn accepting_page_errors(&self, name: &str) -> Result<Tool> {
        let help = self.output(self.tool().arg("help").arg(name).with_stall_limit(STALL)).await?;
        let option = help.contains("--checksum-page-error").then_some("--no-checksum-page-error");
        Ok(option.into_iter().fold(self.command(name), Tool::arg))
    }

    /// pgBackRest's sessions reset none of the user's time limits.
    fn with_sessions(&self, tool: Tool) -> Result<Tool> {
        Ok(tool.env("PGOPTIONS", session::options_for_program(self.local()?.major)))
    }

    /// Passes on each line of the output. Fails unless the exit code is 0 or `tolerated`.
    async fn run_with(
        &self,
        tool: Tool,
        tolerated: i32,
        out: impl FnMut(&str) + Send,
        mut log: impl FnMut(&str) + Send,
    ) -> Result<i32> {
        let program = self.program.display();
        let mut messages = Messages::default();
        let on_line = |line: &str| {
            messages.add(line);
            log(line);
        };
        let ended = tool.run_streaming(out, on_line).await.map_err(|why| match why {
            ToolError::Spawn { source, .. } => BackupError(format!(
                "cannot run {program}: {source}; install pgBackRest, or set backup.program"
            )),
            ToolError::Stalled { limit, .. } => {
                BackupError(format!("the store has not answered within {} s", limit.as_secs()))
            }
            other => other.into(),
        })?;
        Err(BackupError(match (ended.status.code(), messages.cause()) {
            (Some(code), _) if code == 0 || code == tolerated => return Ok(code),
            (Some(DUPLICATE), Some(cause)) => {
                format!("another server writes to this archive: {cause}")
            }
            (_, Some(cause)) => cause,
            (_, None) => format!("{program} has ended with {}", ended.status),
        }))
    }

    async fn run_lines(&self, tool: Tool, out: impl FnMut(&str) + Send) -> Result<()> {
        self.run_with(tool, 0, out, |_| ()).await.map(drop)
    }

    async fn output(&self, tool: Tool) -> Result<String> {
        let mut text = String::new();
        self.run_lines(tool, |line| text.extend([line, "\n"])).await?;
        Ok(text)
    }

    /// Runs a backup or a restore, which log each file with a percentage.
    async fn transfer(
        &self,
        tool: Tool,
        on_percent: OnPercent<'_>,
        mut log: impl FnMut(&str) + Send,
    ) -> Result<()> {
        let log = |line: &str| messages::percent(line).map_or_else(|| log(line), on_percent);
        self.run_with(tool.arg("--log-level-stderr=detail"), 0, |_| (), log).await.map(drop)
    }

    async fn info(&self, set: Option<&str>) -> Result<info::Stanza> {
        let tool = self.command("info").arg("--output=json");
        let info = info::stanza(&match set {
            Some(set) => {
                self.output(tool.arg(format!("--set={set}")).with_stall_limit(STALL)).await?
            }
            None => self.output(tool.with_stall_limit(ANSWER)).await?,
        })?;
        self.wal_dir.get_or_init(|| self.archive_dir(&info));
        Ok(info)
    }

    fn archive_dir(&self, info: &info::Stanza) -> String {
        format!("archive/{}/{}", self.stanza, info.archive_id())
    }

    /// Reads a text file beside the WAL.
    async fn read_file(&self, name: &str) -> Result<Option<String>> {
        let dir = match self.wal_dir.get() {
            Some(dir) => dir.clone(),
            None => self.archive_dir(&self.info(None).await?),
        };
        let tool = self.command("repo-get").arg("--ignore-missing").arg(format!("{dir}/{name}"));
        let mut text = String::new();
        let collect = |line: &str| text.extend([line, "\n"]);
        let code =
            self.run_with(tool.with_stall_limit(self.stall()), NOT_FOUND, collect, |_| ()).await?;
        Ok((code == 0).then_some(text))
    }

    /// `archive-push` stores or replaces any file that is no segment as it does a history file. Version 2.60 has no `repo-put`.
    async fn write_file(&self, name: &str, text: &str) -> Result<()> {
        let file = self.config.with_file_name(name);
        files::overwrite(&file, text.as_bytes(), 0o600)?;
        let pushed = self.push(&file).await;
        files::remove_if_there(&file)?;
        pushed
    }
}

impl Engine for PgBackRest {
    async fn create(&self, database: &str) -> Result<()> {
        let tool = self.command("stanza-create").arg(format!("--pg1-database={database}"));
        self.output(self.with_sessions(tool)?.with_stall_limit(STALL)).await.map(drop)
    }

    async fn archives(&self) -> Result<Vec<String>> {
        self.names(&["backup"], STALL).await
    }

    async fn backups(&self) -> Result<Vec<Backup>> {
        let info = self.info(None).await?;
        info.backups(&self.stored_labels().await?)
    }

    async fn contents(&self, scope: Scope) -> Result<Contents> {
        Box::pin(self.read_contents(scope)).await
    }

    async fn push(&self, file: &Path) -> Result<()> {
        self.output(self.command("archive-push").arg(file).with_stall_limit(self.stall()))
            .await
            .map(drop)
    }

    async fn fetch(&self, data_dir: &Path, name: &str, to: &Path) -> Result<bool> {
        let tool = self.command("archive-get").path_arg("--pg1-path", data_dir).arg(name).arg(to);
        Ok(self.run_with(tool.with_stall_limit(self.stall()), NOT_FOUND, |_| (), |_| ()).await?
            == 0)
    }

    async fn history_file(&self, timeline: Timeline) -> Result<String> {
        let name = history::file_name(timeline);
        let gone = || BackupError(format!("the archive lacks the file {name}"));
        self.read_file(&name).await?.ok_or_else(gone)
    }

    async fn settings(&self) -> Result<Option<String>> {
        self.read_file(SETTINGS).await
    }

    async fn store_settings(&self, text: &str) -> Result<()> {
        self.write_file(SETTINGS, text).await
    }

    async fn backup(
        &self,
        order: BackupOrder<'_>,
        on_percent: OnPercent<'_>,
    ) -> Result<Vec<String>> {
        let options = self.local()?.backup_options(&order);
        let add =
            |tool: Tool, (name, value): &(String, String)| tool.arg(format!("--{name}={value}"));
        let zone = info::zone_for_label_after(order.previous, jiff::Timestamp::now());
        let tool = self.with_sessions(options.iter().fold(self.command("backup"), add))?;
        let mut damaged = Vec::new();
        let note = |line: &str| damaged.extend(messages::damaged_file(line).map(str::to_owned));
        let (limit, present_limit) = watch::channel(CHECKPOINT_STALL);
        let on_percent = |percent| {
            limit.send_replace(STALL);
            on_percent(percent);
        };
        self.transfer(tool.env("TZ", zone).with_hang_limit(present_limit), &on_percent, note)
            .await?;
        let info = self.info(None).await?;
        if let Some(newest) = info.labels().last().filter(|_| damaged.is_empty()) {
            self.judge_page_errors(&info, newest).await?;
        }
        Ok(damaged)
    }

    async fn verify(&self, only: Option<&str>) -> Result<()> {
        Box::pin(self.verify_and_record(only)).await
    }

    async fn remember_gaps(&self, gaps: &BTreeSet<String>) -> Result<Option<String>> {
        let info = self.info(None).await?;
        let new = gaps.difference(&info.segments_in(info::MISSING_WAL)).next().cloned();
        self.record_segments(&info, info::MISSING_WAL, gaps).await?;
        Ok(new)
    }

    async fn remember_missing_pages(&self, label: &str) {
        self.annotate(label, info::LACKS_PAGES, "y").await;
    }

    async fn expire(&self, keep_full: usize) -> Result<()> {
        let tool = self
            .accepting_page_errors("expire")
            .await?
            .arg(format!("--repo1-retention-full={keep_full}"));
        self.output(tool.with_hang_limit(watch::channel(STALL).1)).await.map(drop)
    }

    async fn tablespaces(&self, label: &str) -> Result<Vec<Tablespace>> {
        Ok(self.info(Some(label)).await?.tablespaces())
    }

    async fn restore(
        &self,
        label: &str,
        (to, tablespaces): (&Path, &[Tablespace]),
        on_percent: OnPercent<'_>,
    ) -> Result<()> {
        // Otherwise, it refuses a backup that is not in the history of the newest timeline.
        let tool = self
            .accepting_page_errors("restore")
            .await?
            .arg(format!("--set={label}"))
            .arg("--target-timeline=current")
            .args(self.excluded.iter().map(|id| format!("--db-exclude={id}")))
            .path_arg("--pg1-path", to);
        let map = |tool: Tool, tablespace: &Tablespace| {
            tool.path_arg(&format!("--tablespace-map={}", tablespace.oid), &tablespace.location)
        };
        let tool =
            tool.with_hang_limit(watch::channel(self.stall_limit.unwrap_or(RESTORE_STALL)).1);
        self.transfer(tablespaces.iter().fold(tool, map), on_percent, |_| ()).await
    }

    async fn serve(&self, clients: &BTreeSet<String>) -> BackupError {
        let admit = |tool: Tool, name: &String| tool.arg(format!("--tls-server-auth={name}=*"));
        let serve = async {
            self.output(self.with_sessions(clients.iter().fold(self.tool().arg("server"), admit))?)
                .await
        };
        let ended = || BackupError("the server of pgBackRest has ended".to_owned());
        serve.await.err().unwrap_or_else(ended)
    }
}
