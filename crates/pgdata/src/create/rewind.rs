//! Removes diverged WAL from a data directory with pg_rewind.
//!
//! The agent keeps this order: the server stops cleanly (after a crash, it first starts isolated
//! and replays its WAL to the disk end); [`check_source`]; the diverged WAL ([`crate::wal::saved_wal`])
//! and a new data id are saved; [`run_rewind`], which sets the marker `Marker::Rewinding`;
//! [`finish_rewind`]; the marker is cleared. While the marker is set, the directory is never started
//! and can only be replaced by a copy.
//!
//! The history of the replicated log decides whether a rewind is necessary, never pg_rewind.

use std::path::Path;
use std::time::Duration;

use howdah_core::{Lsn, Timeline};
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::{Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::clone::{PREPARATION_IDLE_LIMIT, Source, TRANSFER_IDLE_LIMIT};
use super::rewind_timeline;
use crate::conf::hba::HbaMode;
use crate::conf::passfile::Secret;
use crate::conf::prepare::{PrepareError, Prepared, prepare};
use crate::conf::settings::{Dynamic, PgSettings, SettingsError, tls};
use crate::data::control::ControlData;
use crate::data::datadir::Marker;
use crate::data::{layout, signals};
use crate::files::{self, FileError};
use crate::install::Install;
use crate::session::{self, Session, SessionError, get};
use crate::tool::ToolError;

/// Parts of the messages with which pg_rewind reports that its source has failed.
const SOURCE_FAILURES: [&str; 4] = ["connection to server", "server closed", "FATAL:", "ERROR:"];

/// Why pg_rewind cannot run on a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CannotRewind {
    /// pg_rewind would miss pages on which only hint bits changed.
    #[error("it has neither data checksums nor wal_log_hints")]
    NoHints,
    /// The data needs crash recovery first, which only a server can perform.
    #[error("it was not shut down cleanly; start it isolated and stop it first")]
    NotClean,
}

#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// pg_rewind failed. If the marker is still set, the data directory must be replaced by a copy.
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
}

/// State of a rewind source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceCheck {
    /// Whether the source has a `standby.signal`. If not, pg_rewind deletes the target's.
    pub standby_signal: bool,
    pub in_recovery: bool,
    /// The database through which pg_rewind can read the source's files.
    pub database: &'static str,
    /// Timeline of the last checkpoint. If the source has not checkpointed since its promotion,
    /// this is the old timeline, and pg_rewind may wrongly conclude that no rewind is necessary.
    pub checkpoint_timeline: Timeline,
    pub checkpoint_redo: Lsn,
    /// See [`missing_tablespace`].
    pub missing_tablespace: Option<String>,
}

/// Checks whether pg_rewind can run on this data directory.
pub fn rewind_possible(control: &ControlData) -> Result<(), CannotRewind> {
    if !control.data_checksums && !control.wal_log_hints {
        return Err(CannotRewind::NoHints);
    }
    if !control.state.is_clean() {
        return Err(CannotRewind::NotClean);
    }
    Ok(())
}

/// Opens a session on a source over TCP, as the rewind role, in the first database in which the role can read files.
pub async fn connect(
    source: &Source,
    password: &Secret,
    timeout: Duration,
) -> Result<Session, SessionError> {
    let open = async |database| {
        let session = connect_to(source, database, password, timeout).await?;
        session.execute("SELECT pg_stat_file('PG_VERSION', true)").await.map(|()| session)
    };
    let [first, second] = session::DATABASES;
    match open(first).await {
        Err(why @ (SessionError::Statement { .. } | SessionError::TooManyClients(_))) => {
            open(second).await.map_err(|_| why)
        }
        other => other,
    }
}

async fn connect_to(
    source: &Source,
    database: &'static str,
    password: &Secret,
    timeout: Duration,
) -> Result<Session, SessionError> {
    let mut config = Config::new();
    config.host(&source.host).port(source.port).user(&source.user);
    if let Some(address) = source.last_address {
        config.hostaddr(address);
    }
    config.password(password.reveal());
    match &source.tls {
        None => {
            let plain = config.clone();
            let tls = howdah_pki::unverified::client_config();
            let tls = tls.map_err(|why| SessionError::Certificates(why.to_string()))?;
            let is_required = tls::is_required(&source.options);
            config.ssl_mode(if is_required { SslMode::Require } else { SslMode::Prefer });
            // The driver cannot calculate the binding for every certificate.
            config.channel_binding(ChannelBinding::Disable);
            match session::connect_with(config, database, MakeRustlsConnect::new(tls), timeout)
                .await
            {
                Err(SessionError::Lost(_)) if !is_required => {
                    session::connect_with(plain, database, NoTls, timeout).await
                }
                other => other,
            }
        }
        Some((paths, _)) => {
            let tls = howdah_pki::tls_store::postgres_client_config(paths);
            let tls = tls.map_err(|why| SessionError::Certificates(why.to_string()))?;
            config.ssl_mode(SslMode::Require);
            session::connect_with(config, database, MakeRustlsConnect::new(tls), timeout).await
        }
    }
}

/// Queries the state of a source.
pub async fn check_source(
    source: &Source,
    password: &Secret,
    timeout: Duration,
) -> Result<SourceCheck, SessionError> {
    let session = connect(source, password, timeout).await?;
    let sql = "SELECT (pg_stat_file('standby.signal', true)).size IS NOT NULL,
        pg_is_in_recovery(), timeline_id, redo_lsn::text FROM pg_control_checkpoint()";
    let rows = session.query(sql, &[]).await?;
    let what = "the check of a rewind source";
    let bad = |detail: &str| SessionError::Answer { what, detail: detail.to_owned() };
    let row = rows.first().ok_or_else(|| bad("no row"))?;
    let redo: &str = get(row, 3, what)?;
    Ok(SourceCheck {
        standby_signal: get(row, 0, what)?,
        database: session.database,
        in_recovery: get(row, 1, what)?,
        checkpoint_timeline: Timeline(get::<i32>(row, 2, what)?.cast_unsigned()),
        checkpoint_redo: redo.parse().map_err(|_| bad(redo))?,
        missing_tablespace: missing_tablespace(&session).await?,
    })
}

/// The bytes in the source's `pg_wal` and in its log. pg_rewind fetches them, although the target needs few of them.
pub async fn surplus_bytes(source: &Session) -> Result<u64, SessionError> {
    let sql = "SELECT coalesce(sum((pg_stat_file(dir || '/' || name, true)).size), 0)
        FROM unnest(ARRAY['pg_wal', 'log']) dir, pg_ls_dir(dir, true, false) name";
    source.row(sql).await?.value(0, "the size of pg_wal")
}

/// The name of a tablespace whose files the server does not have. A rewind or a copy from it would delete them here.
pub async fn missing_tablespace(source: &Session) -> Result<Option<String>, SessionError> {
    let sql = "SELECT spcname::text FROM pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global') AND NOT EXISTS (
        SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false) entry
        WHERE starts_with(entry, 'PG_' || current_setting('server_version_num')::int / 10000 || '_'))";
    let rows = source.query(sql, &[]).await?;
    rows.first().map(|row| get(row, 0, "a tablespace")).transpose()
}

/// Sets the marker and runs pg_rewind; `progress` receives its output lines. The marker stays set
/// even if pg_rewind succeeds; the caller clears it after [`finish_rewind`].
pub async fn run_rewind(
    install: &Install,
    data_dir: &Path,
    control: &ControlData,
    source: &Source,
    database: &str,
    mut progress: impl FnMut(&str) + Send,
) -> Result<(), RewindError> {
    // The caller has set the marker if it has removed files to make room.
    let is_intact = !Marker::Rewinding.is_set(data_dir)?;
    Marker::Rewinding.set(data_dir)?;
    let original = rewind_timeline::correct(data_dir, control, install.major)?;
    let mut tool = install
        .tool("pg_rewind")
        .path_arg("--target-pgdata", data_dir)
        .arg(format!("--source-server={}", source.conninfo(Some(database))?))
        .arg("--no-ensure-shutdown")
        .arg("--no-sync")
        .arg("--progress");
    if let Some(passfile) = &source.passfile {
        tool = tool.env("PGPASSFILE", passfile);
    }
    let mut has_begun = false;
    let mut source_failed = false;
    let limit = tokio::sync::watch::Sender::new(PREPARATION_IDLE_LIMIT);
    let result = tool.with_idle_limit(limit.subscribe()).run(|line| {
        if line.contains("need to copy") {
            has_begun = true;
            limit.send_replace(TRANSFER_IDLE_LIMIT);
        }
        source_failed |= SOURCE_FAILURES.iter().any(|text| line.contains(text));
        progress(line);
    });
    let result = result.await;
    source_failed |= matches!(result, Err(ToolError::Stalled { .. }));
    // The data is unchanged, and the next attempt can succeed.
    let has_changed_nothing = matches!(result, Err(ToolError::Spawn { .. }))
        || result.is_err() && source_failed && !has_begun;
    if is_intact && has_changed_nothing {
        original.map(rewind_timeline::Original::put_back).transpose()?;
        Marker::Rewinding.clear(data_dir)?;
    }
    result?;
    let data_dir = data_dir.to_owned();
    Ok(howdah_os::spawn_blocking(move || layout::sync_data(&data_dir)).await??)
}

/// After a successful pg_rewind, which copied the source's files: writes `standby.signal` and this
/// member's own configuration durably.
pub fn finish_rewind(
    settings: &PgSettings,
    now: &Dynamic,
    mode: HbaMode,
) -> Result<Prepared, RewindError> {
    signals::write_standby_signal(&settings.data_dir)?;
    let prepared = prepare(settings, now, mode)?;
    files::sync_dir(&settings.data_dir)?;
    Ok(prepared)
}
