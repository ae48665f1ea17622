//! Starts the server, and waits until it is ready.

use std::path::Path;
use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::member::host::{Access, ServerStatus};
use howdah_core::status::Detector;
use howdah_guard::wire::{Reply, Request, StartPostgres};
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::settings::{Dynamic, Upstream};
use howdah_pgdata::conf::{args, limits, prepare};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::signals;
use howdah_pgdata::server::server_log;
use howdah_pgdata::wal::history;
use tokio::time::Instant;

use super::LocalPostgres;
use crate::error::RequestError;
use crate::probes::NoStatus;
use crate::server::DISK_LIMIT;
use crate::server::activity::{Activity, Work};

/// Pauses between probes of a server that is starting. They grow with the time that the start takes.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);
const PROBE_LIMIT: Duration = Duration::from_secs(5);
/// A start may take any time, but fails if it makes no progress for this long.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(crate) enum StartAs {
    /// Read-write, under the lease of this epoch.
    Primary(Epoch),
    Standby {
        holds_lease: bool,
    },
}

impl StartAs {
    /// The epoch for which the guard must permit writes.
    fn authority(self) -> Option<Epoch> {
        match self {
            Self::Primary(epoch) => Some(epoch),
            Self::Standby { .. } => None,
        }
    }
}

pub(crate) struct StartOptions<'a> {
    pub role_settings: Dynamic,
    pub access: Access,
    /// Further arguments for the postmaster.
    pub more_args: &'a [&'a str],
}

impl LocalPostgres {
    /// Starts the server, and returns the postmaster.
    pub(crate) async fn start(
        &self,
        role: StartAs,
        options: StartOptions<'_>,
    ) -> Result<i32, RequestError> {
        let StartOptions { role_settings, access, more_args } = options;
        let authority = role.authority();
        let data_dir = self.data_dir();
        if Marker::Rewinding.is_set(&data_dir)? {
            let text = "cannot start PostgreSQL: a rewind of the data directory is unfinished";
            return Err(RequestError::Failed(text.into()));
        }
        history::remove_comment_history_above(
            &data_dir,
            history::highest_with_entries(&data_dir)?,
        )?;
        self.server.kill_foreign_server().await?;
        // An operator who followed this problem's remedy from now on would stop Howdah's own server.
        self.context.problems.set(Detector::UnguardedServer, None);
        prepare_directory(&data_dir)?;
        if let StartAs::Standby { holds_lease } = role {
            self.prepare_standby(holds_lease).await?;
        }
        match role {
            StartAs::Standby { .. } => self.keep_unlogged_or_warn().await,
            _ => self.discard_unlogged().await,
        }
        let library = super::library::before_start(self).await;
        self.configuration.keep_adopted_values().await?;
        self.configuration.judge_parameters().await?;
        // The `synchronous_standby_names` of an earlier server are irrelevant now.
        self.configuration.set_sync_names_known(true);
        let synchronous_standby_names = self.configuration.initial_sync_names()?;
        let checks_standbys = !synchronous_standby_names.is_empty();
        // Rule S9: a primary always starts without clients.
        let has_readers = access == Access::Readers && authority.is_none();
        let mode = if has_readers {
            HbaMode::Readers { has_maps: false }
        } else {
            HbaMode::ClientsBlocked
        };
        self.configuration
            .write_files(Dynamic { synchronous_standby_names, ..role_settings }, mode)?;
        let settings = self.configuration.settings();
        prepare::remove_socket_lock(&settings)?;
        let mut args = args::postmaster_args(&settings);
        args.extend(more_args.iter().map(|arg| (*arg).to_owned()));
        args.extend((access == Access::Local).then(|| "--listen_addresses=".to_owned()));
        if authority.is_none() {
            let control = ControlData::read(self.context.install(), &data_dir).await?;
            args.extend(limits::raising_args(self.context.install(), &args, &control).await);
        }
        self.configuration.start_begins();
        self.diagnosis.begin_diagnosis();
        self.log_copy.skip_copied_log();
        let request = Request::StartPostgres(StartPostgres {
            program: self.context.install().postgres(),
            args,
            env: [("LC_MESSAGES".into(), "C".into())].into_iter().chain(library).collect(),
            cwd: data_dir.clone(),
            log: Some(server_log::postmaster_log(&data_dir)),
            data_dir,
            authority,
        });
        match self.server.guard(request, DISK_LIMIT).await? {
            Reply::Started { pid } => {
                self.configuration.forget_pending_restart();
                self.checks.server_started.notify_one();
                self.data.forget_segment_size();
                self.sessions.forget_account();
                self.proofs.set_clients_blocked(if has_readers { 0 } else { pid });
                // The server reads the setting before it accepts connections.
                self.proofs.set_sync_check_proven(if checks_standbys { pid } else { 0 });
                Ok(pid)
            }
            other => Err(RequestError::of_reply(other)),
        }
    }

    /// Rule S6: `standby.signal` is on disk before the server starts.
    async fn prepare_standby(&self, holds_lease: bool) -> Result<(), RequestError> {
        let data_dir = self.data_dir();
        // Without the lease, nothing extends an old deadline, and the guard would kill the standby at it.
        if let Some(armed) = self.server.guard_status().await?.armed
            && !holds_lease
        {
            self.server.disarm(armed.epoch, armed.renewals, true).await?;
        }
        signals::write_standby_signal(&data_dir)?;
        // Nothing advances or drops this slot on a standby, so it would keep the leader from vacuuming. A primary creates it again.
        if let Some(name) = howdah_pgdata::versions::conflict_slot(self.install().major) {
            howdah_pgdata::slots::remove_files(&data_dir.join("pg_replslot").join(name))?;
        }
        Ok(())
    }

    /// Prepares the next start, and returns why this one has failed.
    async fn failed_start(&self) -> RequestError {
        let failed = |cause: &str| {
            RequestError::Failed(format!("PostgreSQL ended during its start: {cause}"))
        };
        let Some(cause) = self.diagnosis.cause_of_end().await else {
            return failed(&format!(
                "see {}/log",
                self.context.config.postgresql.data_dir.display()
            ));
        };
        self.configuration.start_has_failed(&cause).await;
        if !cause.is_in_data
            && let Some(line) = self.configuration.unusable_own_lines().await.pop()
        {
            return failed(&format!(
                "{}; correct {} in {}",
                cause.text,
                line.name,
                line.file.display()
            ));
        }
        failed(&cause.text)
    }

    /// Waits until the status of the postmaster `pid` meets the condition.
    pub(crate) async fn wait_until_ready(
        &self,
        pid: i32,
        mut is_ready: impl FnMut(&ServerStatus) -> bool,
    ) -> Result<(), RequestError> {
        let started_at = Instant::now();
        let mut activity = Activity::of(Work::Recovery);
        let mut refused_since = None;
        // New WAL can contain the repair of a role.
        let has_upstream = self.configuration.last_written().0.upstream != Upstream::Isolated;
        let login_limit = if has_upstream {
            self.timings().login_with_upstream
        } else {
            self.timings().login_without_upstream
        };
        loop {
            let (_, result) = self.probes.open_and_probe(PROBE_LIMIT, None).await;
            let postmaster = self.server.find_postmaster().await;
            // The answer can be that of a server which was started by hand.
            match (result, postmaster) {
                (_, Ok(found)) if found != Some(pid) => {
                    return Err(self.failed_start().await);
                }
                (Ok(seen), Ok(_)) if is_ready(&seen) => {
                    self.configuration.start_has_succeeded();
                    return Ok(());
                }
                (Err(NoStatus::LoginRefused(why)), _)
                    if refused_since.get_or_insert_with(Instant::now).elapsed() >= login_limit =>
                {
                    return Err(RequestError::Refused(why));
                }
                _ => {}
            }
            if activity.has_stalled(&self.server, IDLE_LIMIT).await {
                let text =
                    format!("PostgreSQL is not ready, and has made no progress for {IDLE_LIMIT:?}");
                return Err(RequestError::Unknown(text));
            }
            // PostgreSQL logs each failed connection: do not fill its log during a long recovery.
            tokio::time::sleep((started_at.elapsed() / 20).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
    }
}

fn prepare_directory(data_dir: &Path) -> Result<(), RequestError> {
    fix_mode(data_dir)?;
    remove_useless_pid_file(data_dir)?;
    for dir in [data_dir, &data_dir.join("pg_wal")] {
        // On a volume of its own, this directory of root would make base backups and pg_rewind fail. Only an empty one
        // can be removed, and fsck creates it again.
        let _ = std::fs::remove_dir(dir.join("lost+found"));
    }
    std::fs::create_dir_all(data_dir.join("log")).map_err(|error| {
        RequestError::Failed(format!("cannot create {}/log: {error}", data_dir.display()))
    })
}

/// After a power failure, the file can be empty or contain zeros. PostgreSQL does not start then, because another server might
/// be about to write it. No server is running here, though.
fn remove_useless_pid_file(data_dir: &Path) -> Result<(), RequestError> {
    let file = data_dir.join("postmaster.pid");
    let Some(bytes) = howdah_pgdata::files::read_if_there(&file)? else { return Ok(()) };
    let first_line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if String::from_utf8_lossy(first_line).trim().parse::<std::num::NonZeroI32>().is_err() {
        tracing::warn!("removing {}, which contains no process ID", file.display());
        howdah_pgdata::files::remove_if_there(&file)?;
    }
    Ok(())
}

/// Removes other users' access to the data directory. Otherwise, PostgreSQL would not start.
fn fix_mode(data_dir: &Path) -> Result<(), RequestError> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let failed =
        |error: std::io::Error| RequestError::Failed(format!("{}: {error}", data_dir.display()));
    let meta = std::fs::metadata(data_dir).map_err(failed)?;
    if meta.mode() & 0o027 == 0 || meta.uid() != nix::unistd::geteuid().as_raw() {
        return Ok(());
    }
    tracing::warn!(
        "{} had mode {:04o}; changed it to 0700, because PostgreSQL requires this",
        data_dir.display(),
        meta.mode() & 0o7777
    );
    std::fs::set_permissions(data_dir, std::fs::Permissions::from_mode(0o700)).map_err(failed)
}
