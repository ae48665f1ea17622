//! The [`Engine`] pgBackRest. Its secrets are in a configuration file that only this user can read.

mod config;
mod info;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use config::Local;
use howdah_core::Timeline;
use howdah_postgres::history;
use howdah_postgres::tool::Tool;

use crate::{BackupError, Contents, Engine, Remote, Result, Tablespace, work_dir};

/// Time limit for the commands that transfer at most one segment, or a list of files.
const SHORT: Duration = Duration::from_secs(90);
/// Time limit for reading the list of backups, for which an operator may be waiting.
const ANSWER: Duration = Duration::from_secs(10);
/// The exit code if the archive has a segment with the same name and other contents.
const DUPLICATE: i32 = 45;

pub struct PgBackRest {
    program: PathBuf,
    config: PathBuf,
    /// The name of the archive.
    stanza: String,
    local: Local,
}

fn config_file(data_dir: &Path) -> PathBuf {
    work_dir(data_dir).join("pgbackrest.conf")
}

/// The command for the cluster's own archive, which the configuration file names. See [`Engine::fetch_command`].
pub fn own_fetch_command(program: &Path, data_dir: &Path) -> Vec<String> {
    fetch_command(program, &config_file(data_dir))
}

fn fetch_command(program: &Path, config: &Path) -> Vec<String> {
    // The name of the archive is known only when the cluster exists. It is in the first line of the file.
    let script = r#"read -r _ stanza < "$1" || exit 2; exec "$0" --config="$1" --stanza="$stanza" --pg1-path="$2" archive-get "$3" "$4""#;
    ["sh", "-c", script, &program.to_string_lossy(), &config.to_string_lossy()]
        .map(str::to_owned)
        .into()
}

impl PgBackRest {
    /// Writes the configuration file for the cluster's own archive.
    pub fn new(stanza: &str, local: Local) -> Result<Self> {
        let config = config_file(&local.data_dir);
        Self::with_file(stanza, local, config)
    }

    /// The same store, with the archive of another cluster.
    pub fn other_archive(&self, stanza: &str) -> Result<Self> {
        Self::with_file(stanza, self.local.clone(), self.config.with_extension("source.conf"))
    }

    fn with_file(stanza: &str, local: Local, config: PathBuf) -> Result<Self> {
        howdah_postgres::files::write_if_changed(&config, local.render(stanza)?.as_bytes(), 0o600)?;
        Ok(Self { program: local.backup.program.clone(), config, stanza: stanza.to_owned(), local })
    }

    fn tool(&self) -> Tool {
        Tool::at(self.program.clone()).path_arg("--config", &self.config)
    }

    fn command(&self, name: &str) -> Tool {
        self.tool().arg(format!("--stanza={}", self.stanza)).arg(name)
    }

    /// Returns the output.
    async fn run(&self, tool: Tool) -> Result<String> {
        let program = self.program.display();
        let ended = tool.run_unchecked(|line| tracing::debug!(line, "pgBackRest")).await;
        let ended = ended.map_err(|why| {
            let cause =
                std::error::Error::source(&why).map(ToString::to_string).unwrap_or_default();
            BackupError(format!(
                "cannot run {program}: {cause}; install pgBackRest, or set backup.program"
            ))
        })?;
        match ended.status.code() {
            Some(0) => Ok(ended.stdout),
            Some(DUPLICATE) => Err(BackupError(format!(
                "another server writes to this archive: {}",
                cause(&ended.message)
            ))),
            _ if ended.message.is_empty() => {
                Err(BackupError(format!("{program} has ended with {}", ended.status)))
            }
            _ => Err(BackupError(cause(&ended.message))),
        }
    }

    async fn run_within(&self, limit: Duration, tool: Tool) -> Result<String> {
        let late =
            |_| BackupError(format!("the store has not answered within {} s", limit.as_secs()));
        tokio::time::timeout(limit, self.run(tool)).await.map_err(late)?
    }

    async fn info(&self, set: Option<&str>) -> Result<info::Stanza> {
        let tool = set.iter().fold(self.command("info").arg("--output=json"), |tool, set| {
            tool.arg(format!("--set={set}"))
        });
        info::stanza(&self.run_within(ANSWER, tool).await?)
    }

    fn archive_dir(&self, info: &info::Stanza) -> String {
        format!("archive/{}/{}", self.stanza, info.archive_id())
    }
}

/// The innermost error in pgBackRest's output. Its hints concern options that Howdah sets.
fn cause(output: &str) -> String {
    let error = output.rsplit_once("ERROR: ").map_or(output, |(_, error)| error);
    let error =
        error.split_once("]: ").filter(|(code, _)| code.len() == 4).map_or(error, |(_, text)| text);
    let lines: Vec<&str> =
        error.split(" | ").map(str::trim).take_while(|line| !line.starts_with("HINT:")).collect();
    // Lines with a bracket count the retries.
    lines.into_iter().rfind(|line| !line.starts_with('[')).unwrap_or(error).to_owned()
}

impl Engine for PgBackRest {
    async fn create(&self) -> Result<()> {
        self.run_within(SHORT, self.command("stanza-create")).await.map(drop)
    }

    async fn probe(&self) -> Result<()> {
        self.info(None).await.map(drop)
    }

    async fn archives(&self) -> Result<Vec<String>> {
        Ok(self
            .run_within(SHORT, self.tool().arg("repo-ls").arg("backup"))
            .await?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    async fn contents(&self) -> Result<Contents> {
        let info = self.info(None).await?;
        let list = self
            .command("repo-ls")
            .arg("--recurse")
            .arg("--output=json")
            .arg(self.archive_dir(&info));
        let files = self.run(list).await?;
        // A long retention has many files.
        tokio::task::spawn_blocking(move || info.contents(&files)).await?
    }

    async fn push(&self, file: &Path) -> Result<()> {
        self.run_within(SHORT, self.command("archive-push").arg(file)).await.map(drop)
    }

    async fn history_file(&self, timeline: Timeline) -> Result<String> {
        let file = format!(
            "{}/{}",
            self.archive_dir(&self.info(None).await?),
            history::file_name(timeline)
        );
        self.run_within(SHORT, self.command("repo-get").arg(file)).await
    }

    fn fetch_command(&self) -> Vec<String> {
        fetch_command(&self.program, &self.config)
    }

    async fn backup(&self, full: bool, primary: Option<&Remote>) -> Result<()> {
        let tool = self.command("backup").arg(if full { "--type=full" } else { "--type=incr" });
        let mut tool = tool.arg(format!("--annotation=member={}", self.local.name));
        if let Some(primary) = primary {
            let options = self.local.remote_options("pg2", primary).into_iter().chain(
                config::server_options(
                    "pg2",
                    &primary.data_dir,
                    primary.postgres_port,
                    &self.local.superuser,
                ),
            );
            tool = options.fold(tool.arg("--backup-standby=y"), |tool, (name, value)| {
                tool.arg(format!("--{name}={value}"))
            });
        }
        self.run(tool).await.map(drop)
    }

    async fn verify(&self) -> Result<()> {
        // The exit code is 0 even if files are damaged.
        let report = self.run(self.command("verify").arg("--output=text").arg("--verbose")).await?;
        if report.lines().any(|line| line.trim() == "status: ok") {
            return Ok(());
        }
        let is_fault = |line: &&str| {
            line.contains("invalid: ") && line.contains(|c: char| ('1'..='9').contains(&c))
        };
        let lines: Vec<&str> = report.lines().map(str::trim).collect();
        let faults = lines.windows(2).filter(|pair| is_fault(&pair[1])).map(|pair| pair.join(", "));
        Err(BackupError(format!(
            "the store has damaged or missing files: {}",
            faults.collect::<Vec<_>>().join("; ")
        )))
    }

    async fn expire(&self, keep_full: usize) -> Result<()> {
        self.run(self.command("expire").arg(format!("--repo1-retention-full={keep_full}")))
            .await
            .map(drop)
    }

    async fn tablespaces(&self, label: &str) -> Result<Vec<Tablespace>> {
        Ok(self.info(Some(label)).await?.tablespaces())
    }

    async fn restore(&self, label: &str, to: &Path, tablespaces: &[Tablespace]) -> Result<()> {
        // Otherwise, it refuses a backup that is not in the history of the newest timeline.
        let tool = self
            .command("restore")
            .arg(format!("--set={label}"))
            .arg("--target-timeline=current")
            .path_arg("--pg1-path", to);
        let map = |tool: Tool, it: &Tablespace| {
            tool.path_arg(&format!("--tablespace-map={}", it.oid), &it.location)
        };
        self.run(tablespaces.iter().fold(tool, map)).await.map(drop)
    }

    async fn serve(&self, members: &[String]) -> BackupError {
        let admit = |tool: Tool, member: &String| tool.arg(format!("--tls-server-auth={member}=*"));
        let ended = self.run(members.iter().fold(self.tool().arg("server"), admit)).await;
        ended.err().unwrap_or_else(|| BackupError("the server of pgBackRest has ended".to_owned()))
    }
}
