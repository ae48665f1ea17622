//! A private server with restored data. It has only a socket in its directory, and reaches no other system.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use howdah_config::Config;
use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::BackupConflict;
use howdah_core::cluster::settings::STANDBY_LIMITS;
use howdah_core::text::shell_word;
use howdah_core::{Position, Timeline};
use howdah_os::volume::free_bytes;
use howdah_pgdata::conf::settings::quote;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::install::Install;
use howdah_pgdata::session;
use howdah_pgdata::tool::Tool;
use howdah_postgres::data_directory::plain_server;
use jiff::Timestamp;

use crate::choice::{Offer, Opened, Planner};
use crate::contents::Logged;
use crate::forecast::Forecast;
use crate::pgbackrest::PgBackRest;
use crate::plan::{Plan, Request};
use crate::progress::Meter;
use crate::recovery::{Room, Site, Until};
use crate::{BackupError, Engine, Result, Scope, create_dir, store};

pub const PORT: u16 = 5432;
/// The path of a socket must be short, so the programs use their working directory.
pub const SOCKETS: &str = "/proc/self/cwd";
/// The path of a socket has at most 107 bytes.
const MAX_DIR_BYTES: usize = 107 - "/.s.PGSQL.5432".len();
/// Subscriptions and the jobs of extensions need worker processes.
const PARAMETERS: &str = "\
listen_addresses = ''
port = 5432
unix_socket_permissions = 0700
lc_messages = C
autovacuum = off
huge_pages = off
max_worker_processes = 0
max_logical_replication_workers = 0
max_wal_senders = 0
wal_level = logical
track_commit_timestamp = on
restart_after_crash = off
cluster_name = restored
";

/// Fails if `dir` has no room even for the backup. The estimate is too uncertain for a refusal.
pub fn check_space(dir: &Path, plan: &Plan, forecast: &Forecast) -> Result<()> {
    let free = free_bytes([dir]);
    if free >= plan.backup.bytes {
        return Ok(());
    }
    let [free, needed] = [free, forecast.space_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    Err(BackupError(format!(
        "{} has {free} MB free, but about {needed} MB are needed",
        dir.display()
    )))
}

/// Writes the data to `root`, and returns the time of the last commit that was replayed. The server's socket will be in
/// `sockets`.
pub async fn restore(
    site: &Site<'_, impl Engine>,
    plan: &Plan,
    (root, sockets): (&Path, &Path),
) -> Result<Option<Timestamp>> {
    let mut room = Room::Private(root.to_owned());
    let for_log = plan.for_log();
    let timeline = Timeline(plan.path.timeline.0.saturating_add(1));
    let recovered = site.fill(&mut room, plan.route(), Until::Target(&for_log, timeline)).await;
    if recovered.is_err() {
        room.clear_after_failure().await;
    }
    let recovered = recovered?;
    let dir = room.data_dir();
    let mut text = "# Written by Howdah for a private server.\n".to_owned();
    for (name, value) in STANDBY_LIMITS.iter().zip(recovered.settings.limits) {
        let _ = writeln!(text, "{name} = {value}");
    }
    let sockets = format!("\"{}\"", sockets.to_string_lossy().replace('"', "\"\""));
    for (name, value) in [
        ("unix_socket_directories", &sockets),
        ("shared_preload_libraries", &recovered.settings.libraries),
    ] {
        let _ = writeln!(
            text,
            "{name} = {}",
            quote(name, value).map_err(|why| BackupError(why.to_string()))?
        );
    }
    for line in plain_server::sizes(site.install.major, plan.path.segment_size) {
        let _ = writeln!(text, "{line}");
    }
    for (name, text) in [
        ("postgresql.conf", text + PARAMETERS),
        ("postgresql.auto.conf", String::new()),
        ("pg_hba.conf", "local all all trust\n".to_owned()),
        ("pg_ident.conf", String::new()),
    ] {
        files::overwrite(&dir.join(name), text.as_bytes(), 0o600)?;
    }
    files::remove_if_there(&dir.join("recovery.signal"))?;
    Ok(recovered.last_commit)
}

/// Fails unless a user's `root` can take a private server.
pub fn check_dir(root: &Path) -> Result<()> {
    let shown = root.display();
    if root.as_os_str().len() > MAX_DIR_BYTES
        || root.to_str().is_none_or(|root| root.contains([',', '\n']))
    {
        return Err(BackupError(format!(
            "{shown} cannot contain a socket; choose a path of at most {MAX_DIR_BYTES} bytes, without commas"
        )));
    }
    if entries(root)?.iter().any(|path| !path.ends_with("lost+found")) {
        return Err(BackupError(format!("{shown} is not empty; choose a new directory")));
    }
    Ok(())
}

/// Where a member restores a database or tables.
pub fn objects_dir(data_dir: &Path) -> PathBuf {
    crate::work_dir(data_dir).join("objects")
}

/// The server for the data in `dir`, which is deleted afterwards. When its postmaster is killed, its other processes end, too.
pub fn short_lived_server(install: &Install, dir: &Path) -> Result<Tool> {
    // This rolls back the prepared transactions, for whose locks a reader would wait for ever.
    for file in entries(&dir.join("pg_twophase"))? {
        files::remove_if_there(&file)?;
    }
    Ok(install.tool("postgres").arg("-D").arg(dir).arg("--fsync=off"))
}

/// A program that connects as `superuser` to a socket in `dir`.
pub fn client(install: &Install, name: &str, (dir, superuser): (&Path, &str)) -> Tool {
    let tool = install.tool(name).in_dir(dir).env("PGHOST", SOCKETS);
    tool.env("PGPORT", PORT.to_string())
        .env("PGUSER", superuser)
        .env("PGOPTIONS", session::options_for_program(install.major))
}

pub fn data_dir(root: &Path) -> PathBuf {
    Room::Private(root.to_owned()).data_dir()
}

/// A restore that a user runs beside a member, without its agent.
pub struct PrivateRestore<'a> {
    config: &'a Config,
    install: Install,
    pub offer: Offer<'a>,
}

/// Which stores a private restore reads, and what the cluster's log says about them if a member has answered.
#[derive(Default)]
pub struct Sources {
    /// The name of a store; empty for the best one.
    pub store: String,
    /// A bucket is read as it was at this time.
    pub as_of: Option<Timestamp>,
    /// For each destination, the first segment that it has not received; 0 if it has no archive yet.
    pub archived_until: BTreeMap<String, Position>,
    pub log: Option<Logged>,
}

impl Sources {
    async fn open(&self, data_dir: &Path, store: &BackupConfig) -> Opened {
        if self.as_of.is_some() && store.is_directory() {
            return Opened::Nothing(
                "--store-as-of applies only to a bucket with versions".to_owned(),
            );
        }
        let next = self.archived_until.get(&store.destination);
        if next.is_some_and(|next| next.lsn.0 == 0) {
            return Opened::Nothing(BackupConflict::NoArchive.to_string());
        }
        let read = async {
            let engine = PgBackRest::of_member(&store.program, data_dir, store.name)?;
            let engine = engine.at_time(self.as_of).await?;
            let mut contents = engine.contents(Scope::All).await?;
            contents.log.clone_from(&self.log);
            contents.catalog.archived_until = next.copied();
            Ok((engine, contents))
        };
        read.await.into()
    }
}

impl<'a> PrivateRestore<'a> {
    pub async fn plan(config: &'a Config, request: &Request, sources: &Sources) -> Result<Self> {
        let install = Install::find(Some(&config.postgresql.bin_dir), None);
        let install = install.map_err(|why| BackupError(why.to_string()))?;
        let backup = store::configured(config)?;
        let data_dir = &config.postgresql.data_dir;
        let planner = Planner { install: &install, data_dir, request, accept_gap: "--accept-gap" };
        let offer =
            planner.choose((backup, &sources.store), |store| sources.open(data_dir, store)).await?;
        Ok(Self { config, install, offer })
    }

    /// The other databases of the users will be unusable, and take almost no space.
    pub async fn limit_to(&mut self, database: &str) -> Result<()> {
        let Offer { engine, plan, .. } = &mut self.offer;
        *engine =
            engine.clone().for_one_database(&plan.backup.label, |_, name| name == database).await?;
        Ok(())
    }

    /// Restores the data, and starts the server, which outlives this process. Returns the last commit that was replayed.
    pub async fn start(&self, root: &Path, meter: &Meter<'_>) -> Result<Option<Timestamp>> {
        let Offer { store, engine, plan, forecast, .. } = &self.offer;
        // The size of one database is unknown. The restore ends before the volume is full.
        if engine.restores_all_databases() {
            check_space(root, plan, forecast)?;
        }
        let make_private = || {
            create_dir(root)?;
            // The server trusts each client.
            let mode = std::fs::Permissions::from_mode(0o700);
            Ok(std::fs::set_permissions(root, mode).context("change the mode of", root)?)
        };
        make_private().map_err(|why: BackupError| {
            BackupError(format!("{why}; choose a new directory, or one of PostgreSQL's user"))
        })?;
        let site = Site {
            engine,
            install: &self.install,
            data_dir: &self.config.postgresql.data_dir,
            jobs: store.jobs,
            meter,
        };
        let last_commit = restore(&site, plan, (root, root)).await?;
        let dir = data_dir(root);
        let log = root.join("postgresql.log");
        let restored = dir.clone();
        howdah_os::spawn_blocking(move || howdah_pgdata::data::layout::sync_data(&restored))
            .await??;
        // pg_ctl passes its paths to a shell, so they are relative.
        let start = self.install.tool("pg_ctl").in_dir(root).arg("start").arg("--silent");
        let start = start.arg("--timeout=600").env("PGDATA", "data").arg("--log=postgresql.log");
        if start.status().await.is_ok_and(|status| status.success()) {
            return Ok(last_commit);
        }
        Err(BackupError(format!("the restored server has not started; see {}", log.display())))
    }

    /// The shell commands that connect to the server, and that stop it. PostgreSQL's user can run them.
    pub fn commands(&self, root: &Path) -> [String; 2] {
        let path = |path: &Path| shell_word(&path.to_string_lossy());
        let user = shell_word(&self.config.postgresql.authentication.superuser.username);
        let pg_ctl = self.install.bin_dir.join("pg_ctl");
        [
            format!("psql -h {} -p {PORT} -U {user} postgres", path(root)),
            format!("{} stop -D {}", path(&pg_ctl), path(&data_dir(root))),
        ]
    }
}
