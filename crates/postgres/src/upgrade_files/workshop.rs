//! Runs `pg_upgrade` between two private data directories. Their servers have no TCP port, and start no worker.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use howdah_pgdata::conf::settings::quote;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::layout::{Place, Stage};
use howdah_pgdata::files::{self, FileError};
use howdah_pgdata::install::Install;
use howdah_pgdata::session::options_for_program;
use howdah_pgdata::tool::Tool;
use howdah_pgdata::versions;

use super::{failed, file_name, walk};
use crate::error::RequestError;

/// Subscriptions, the jobs of extensions and vacuum would change tables. The WAL of the skeleton consists partly of links
/// to the real files, so it must not be recycled. Before 17.6, pg_upgrade refuses a limit for the WAL of slots.
const PRIVATE: &str = "\
fsync = off
full_page_writes = off
autovacuum = off
archive_mode = off
huge_pages = off
jit = off
lc_messages = C
max_worker_processes = 0
max_logical_replication_workers = 0
max_slot_wal_keep_size = -1
wal_recycle = off
wal_init_zero = off
wal_log_hints = on
";
/// Overrides the settings of a database or of a role.
const SESSION_OPTIONS: &str = "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 \
    -c role=none";
const MAX_JOBS: usize = 8;
/// How many lines of pg_upgrade's reports an error contains.
const REPORTED_LINES: usize = 6;

/// What the private servers have in common with the real one.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The role that `initdb` has created.
    pub owner: String,
    pub encoding: String,
    pub collate: String,
    pub ctype: String,
    pub parameters: BTreeMap<String, String>,
    /// The user's own command or library archives the WAL.
    pub uses_archiver: bool,
    pub control: ControlData,
}

#[derive(Clone, Debug)]
pub(crate) struct Workshop {
    pub dir: PathBuf,
    pub source: Source,
    pub from: Install,
    pub to: Install,
    /// The real server's directory, because the path of `dir` can be too long for a socket.
    pub socket_dir: PathBuf,
    /// It only names the socket.
    pub port: u16,
}

/// `pg_upgrade` passes its paths to a shell, with incomplete quoting.
pub(crate) fn unusable_path(data_dir: &Path) -> Result<Option<String>, FileError> {
    let paths = [data_dir.to_owned(), Place::of(data_dir)?.stage(Stage::Workshop)];
    let is_special = |c: char| c.is_control() || "\"'`$\\,".contains(c);
    Ok(paths.iter().find(|path| path.to_str().is_none_or(|text| text.contains(is_special))).map(|path| {
        format!("pg_upgrade cannot use the path {}; move the data to one without quotes, commas, $ and \\", path.display())
    }))
}

/// Ends the servers of a workshop, and removes it.
pub(crate) fn remove(dir: &Path) -> Result<(), RequestError> {
    for data in ["old", "new"] {
        howdah_guard::orphans::kill_postgres_of(&dir.join(data))?;
    }
    Ok(files::remove_tree(dir)?)
}

impl Workshop {
    pub fn old(&self) -> PathBuf {
        self.dir.join("old")
    }

    pub fn new_data(&self) -> PathBuf {
        self.dir.join("new")
    }

    /// Removes what an earlier run has left.
    pub async fn clear(&self) -> Result<(), RequestError> {
        let dir = self.dir.clone();
        howdah_os::spawn_blocking(move || remove(&dir)).await??;
        // After a kill, the process id in it can belong to another program.
        files::remove_if_there(&howdah_pgdata::sockets::lock_file(&self.socket_dir, self.port))?;
        Ok(())
    }

    /// Creates an empty cluster with the properties that `pg_upgrade` compares.
    pub async fn initdb(&self, install: &Install, data_dir: &Path) -> Result<(), RequestError> {
        let Source { owner, encoding, collate, ctype, control, .. } = &self.source;
        let checksums = match control.data_checksums {
            true => Some("--data-checksums"),
            false => versions::checksums_by_default(install.major).then_some("--no-data-checksums"),
        };
        let options = [
            format!("--username={owner}"),
            format!("--encoding={encoding}"),
            format!("--lc-collate={collate}"),
            format!("--lc-ctype={ctype}"),
            format!("--wal-segsize={}", control.wal_segment_size >> 20),
        ];
        let tool = install
            .tool("initdb")
            .path_arg("--pgdata", data_dir)
            .arg("--no-sync")
            .arg("--auth=trust");
        options
            .iter()
            .map(String::as_str)
            .chain(checksums)
            .fold(tool, Tool::arg)
            .run(|_| ())
            .await?;
        self.configure(install, data_dir)
    }

    pub fn configure(&self, install: &Install, data_dir: &Path) -> Result<(), RequestError> {
        let mut text = String::new();
        let parameters = &self.source.parameters;
        for (name, value) in parameters {
            let _ = writeln!(text, "{name} = {}", quote(name, value)?);
        }
        if let Some(slots) = parameters
            .get("max_replication_slots")
            .filter(|_| versions::limits_origins(install.major))
        {
            let _ = writeln!(text, "max_active_replication_origins = {slots}");
        }
        // The defaults are too low for large segments.
        let segment_mb = self.source.control.wal_segment_size >> 20;
        let _ = writeln!(text, "min_wal_size = {}MB", 2 * segment_mb);
        let _ = writeln!(text, "max_wal_size = {}MB", (4 * segment_mb).max(1024));
        // A login trigger would write to the tables.
        if versions::has_login_triggers(install.major) {
            text += "event_triggers = off\n";
        }
        let hba = "local all all trust\n".to_owned();
        for (name, text) in [
            ("postgresql.conf", text + PRIVATE),
            ("pg_hba.conf", hba),
            ("pg_ident.conf", String::new()),
        ] {
            files::overwrite(&data_dir.join(name), text.as_bytes(), 0o600)?;
        }
        Ok(())
    }

    /// `data` is `old` or `new`. pg_ctl passes its paths to a shell, so they are relative.
    fn pg_ctl(&self, install: &Install, data: &str) -> Tool {
        install
            .tool("pg_ctl")
            .in_dir(&self.dir)
            .env("PGDATA", data)
            .arg("--silent")
            .arg("--timeout=600")
    }

    /// Starts a server for the rehearsal.
    pub async fn start(
        &self,
        install: &Install,
        data: &str,
        options: &str,
    ) -> Result<(), RequestError> {
        let options = format!(
            "--options=-p {} -c listen_addresses= -k {} {options}",
            self.port,
            howdah_core::text::shell_path(&self.socket_dir)
        );
        let start = self.pg_ctl(install, data).arg("start").arg("--log=server.log").arg(options);
        let Err(why) = start.run(|_| ()).await else { return Ok(()) };
        let log = tokio::fs::read_to_string(self.dir.join("server.log")).await.unwrap_or_default();
        tracing::warn!(log, "the server of the rehearsal does not start");
        let error = log.rsplit_once("FATAL:").and_then(|(_, rest)| rest.trim().lines().next());
        Err(error.map_or(why.into(), |error| {
            failed(format!("the server of the rehearsal does not start: {error}"))
        }))
    }

    pub async fn stop(&self, install: &Install, data: &str) -> Result<(), RequestError> {
        Ok(self.pg_ctl(install, data).arg("stop").run(|_| ()).await.map(drop)?)
    }

    /// A program that connects to the server of the rehearsal.
    pub fn client(&self, install: &Install, name: &str) -> Tool {
        self.connecting(install.tool(name), (self.port, &self.source.owner), install.major)
    }

    /// A program that connects to the server with this port and version.
    pub fn connecting(&self, tool: Tool, (port, user): (u16, &str), major: u32) -> Tool {
        tool.path_arg("--host", &self.socket_dir)
            .env("PGOPTIONS", options_for_program(major))
            .arg(format!("--port={port}"))
            .arg(format!("--username={user}"))
            .arg("--no-password")
    }

    /// Returns its warnings.
    pub async fn pg_upgrade(&self) -> Result<Vec<String>, RequestError> {
        let jobs = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_JOBS);
        let tool = self
            .to
            .tool("pg_upgrade")
            .urgent()
            .env("PGOPTIONS", SESSION_OPTIONS)
            .in_dir(&self.dir)
            .path_arg("--old-bindir", &self.from.bin_dir)
            .path_arg("--new-bindir", &self.to.bin_dir)
            .path_arg("--old-datadir", &self.old())
            .path_arg("--new-datadir", &self.new_data())
            .path_arg("--socketdir", &self.socket_dir)
            .arg(format!("--old-port={}", self.port))
            .arg(format!("--new-port={}", self.port))
            .arg(format!("--username={}", self.source.owner))
            .arg(format!("--jobs={jobs}"))
            .arg("--link")
            .arg("--retain")
            .arg("--no-sync");
        let finished = tool.run_unchecked(|_| ()).await?;
        let reports = || reports(&self.new_data().join("pg_upgrade_output.d"));
        if finished.status.success() {
            let mut warnings = warnings(&finished.stdout);
            if !warnings.is_empty() {
                warnings.extend(reports());
            }
            return Ok(warnings);
        }
        tracing::warn!(
            output = finished.stdout,
            errors = finished.message,
            "pg_upgrade has failed"
        );
        let cause = cause(&finished.stdout, &reports()).unwrap_or(finished.message);
        Err(failed(format!("pg_upgrade failed ({}): {cause}", finished.status)))
    }
}

/// The lines that name objects: those of the lists of a failed check, and the errors in the logs.
fn reports(dir: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut read = |path: &Path, is_dir: bool| {
        let name = file_name(path);
        if name.ends_with(".txt") || name.ends_with(".log") {
            let text =
                String::from_utf8_lossy(&fs::read(dir.join(path)).unwrap_or_default()).into_owned();
            let is_error = |line: &str| {
                ["pg_restore: error", "pg_restore: from TOC", "pg_dump: error", "psql:", "FATAL:"]
                    .iter()
                    .any(|mark| line.contains(mark))
                    // After an error, pg_upgrade stops its servers.
                    && !line.contains("due to administrator command")
            };
            let found = text.lines().filter(|line| name.ends_with(".txt") || is_error(line));
            lines.extend(found.take(REPORTED_LINES).map(|line| line.trim().to_owned()));
        }
        Ok(is_dir)
    };
    // What was read so far is still of use.
    let _ = walk(dir, Path::new(""), &mut read);
    lines.truncate(REPORTED_LINES);
    lines
}

/// The reports, and pg_upgrade's advice: the text after its last successful step, without the names of its files.
pub(crate) fn cause(output: &str, reports: &[String]) -> Option<String> {
    let is_success = |line: &&str| line.trim_end().ends_with(" ok") || line.starts_with("---");
    let mut last: Vec<&str> = output.lines().rev().take_while(|line| !is_success(line)).collect();
    last.retain(|line| {
        !["pg_upgrade_output.d", "Failure, exiting", "*failure*", "the probable cause"]
            .iter()
            .any(|mark| line.contains(mark))
    });
    let advice =
        last.iter().rev().flat_map(|line| line.split_whitespace()).collect::<Vec<_>>().join(" ");
    let parts: Vec<&str> = reports
        .iter()
        .map(String::as_str)
        .chain([&*advice])
        .filter(|text| !text.is_empty())
        .collect();
    (!parts.is_empty()).then(|| parts.join(" | "))
}

/// The text after each check whose result is a warning, without the names of files.
pub(crate) fn warnings(output: &str) -> Vec<String> {
    let text = |rest: &str| {
        let lines = rest
            .lines()
            .take_while(|line| !line.starts_with("Checking ") && !line.contains("    "));
        let text = lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
        format!("pg_upgrade warns: {}", text.split(" A list of ").next().unwrap_or_default())
    };
    output.split(" warning\n").skip(1).map(text).collect()
}
