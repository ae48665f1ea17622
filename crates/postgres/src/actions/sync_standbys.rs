//! Sets the commit quorum (`synchronous_standby_names`), and proves that it is in force. Called
//! only on the leader.
//!
//! The result contains a WAL position. Commits beyond this position are acknowledged only by the
//! new quorum (rule S8). This requires three proofs:
//!
//! - The postmaster has read the setting: a session that was opened after the reload shows it.
//! - No WAL sender releases commits by a weaker setting; see [`wal_senders`].
//! - Commits check for synchronous standbys at all. They test a flag that the checkpointer sets
//!   when *it* reads the setting, which can be much later. Unless synchronous replication is off,
//!   the server is therefore started with a setting that names a standby. If the setting was empty,
//!   the proof needs a [checkpoint](super::checkpoint).
//!
//! If the agent is killed, the setting may be in force or not, and the next agent proves it again.
//! A completed proof is saved for the next agent, see `proofs.rs`.

use std::time::Duration;

use howdah_core::cluster::sync::CommitQuorum;
use howdah_core::member::host::{Answer, ServerStatus};
use howdah_core::{Epoch, Lsn};
use howdah_pgdata::conf::settings::{parse_sync_names, sync_names};
use howdah_pgdata::session::Session;
use nix::libc;

use super::{block_clients, wal_senders};
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Time limit for the reload.
const RELOAD_LIMIT: Duration = Duration::from_secs(5);
/// How long `set` waits until the new quorum has flushed the commits that were acknowledged
/// before. If this takes longer, later probes detect it.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Sets the commit quorum under `epoch`, and proves it.
pub async fn set(
    postgres: &LocalPostgres,
    epoch: Epoch,
    commit_quorum: CommitQuorum,
) -> Result<Answer, RequestError> {
    let postmaster = postgres.server.postmaster().await?;
    let mut previous = current_setting(&postgres.sessions.any_session(RELOAD_LIMIT).await?).await?;
    let previous_quorum = parse_sync_names(&previous);
    if previous_quorum.as_ref().is_some_and(|previous| previous.acks == 0) {
        // The setting was empty, perhaps because an operator changed it, and the checkpointer may have read it.
        postgres.proofs.set_sync_check_proven(0);
    }
    let proven = postgres
        .proofs
        .proven_quorum(postmaster)
        .filter(|quorum| Some(quorum) == previous_quorum.as_ref());
    if wal_senders::may_require_too_few(proven.as_ref(), &commit_quorum) {
        let blocked = CommitQuorum::blocked();
        if let Err(why) = put_in_force(postgres, postmaster, epoch, &blocked, &previous).await {
            // Commits must not wait until the next attempt. No sender has seen a weaker setting, so the proof still holds.
            if let Some(before) = &proven {
                write_setting(postgres, before)?;
                postgres.server.signal(postmaster, libc::SIGHUP, Some(epoch)).await?;
            }
            return Err(why);
        }
        previous = sync_names(&blocked)?;
    }
    postgres.proofs.forget_settings_proof()?;
    let session = put_in_force(postgres, postmaster, epoch, &commit_quorum, &previous).await?;
    if commit_quorum.acks > 0 && !postgres.proofs.sync_check_proven(postmaster) {
        return Ok(Answer::NeedsCheckpoint(Box::new(
            postgres.probes.status_from(&session.probe().await?),
        )));
    }
    let row = session.row("SELECT pg_current_wal_flush_lsn()").await?;
    let since: Lsn = row.value(0, "the flushed position")?;
    postgres.proofs.save_settings_proof(postmaster, &commit_quorum, since)?;
    let session = postgres.sessions.any_session(RELOAD_LIMIT).await?;
    let status = until_flushed(postgres, &session, &commit_quorum, since).await?;
    Ok(Answer::CommitQuorum { since, status: Box::new(status) })
}

/// Writes the setting, and waits until the postmaster and the WAL senders show it. Returns a new session.
async fn put_in_force(
    postgres: &LocalPostgres,
    postmaster: i32,
    epoch: Epoch,
    quorum: &CommitQuorum,
    previous: &str,
) -> Result<Session, RequestError> {
    let wanted = write_setting(postgres, quorum)?;
    let session = session_with(postgres, postmaster, epoch, &wanted, previous != wanted).await?;
    // Without a quorum, commits do not wait, so WAL senders release none.
    if quorum.acks > 0 {
        wal_senders::until_they_use(postgres, epoch, quorum).await?;
    }
    Ok(session)
}

/// Returns the value of `synchronous_standby_names` that it has written.
fn write_setting(postgres: &LocalPostgres, quorum: &CommitQuorum) -> Result<String, RequestError> {
    let (mut role_settings, mode) = postgres.configuration.last_written();
    let names = sync_names(quorum)?;
    role_settings.synchronous_standby_names.clone_from(&names);
    postgres.configuration.write_files(role_settings, mode)?;
    Ok(names)
}

/// Reloads the configuration, and returns a new session that has the `wanted` setting. If the setting `has_changed`, that
/// proves the reload.
async fn session_with(
    postgres: &LocalPostgres,
    postmaster: i32,
    epoch: Epoch,
    wanted: &str,
    has_changed: bool,
) -> Result<Session, RequestError> {
    if has_changed {
        postgres.server.signal(postmaster, libc::SIGHUP, Some(epoch)).await?;
    }
    let first = postgres.sessions.session(RELOAD_LIMIT).await?;
    if has_changed && current_setting(&first).await? == wanted {
        return Ok(first);
    }
    let deadline = tokio::time::Instant::now() + RELOAD_LIMIT;
    let (session, _) =
        block_clients::session_after_reload(postgres, postmaster, first, Some(epoch), deadline)
            .await?;
    if current_setting(&session).await? != wanted {
        let text = "PostgreSQL did not apply synchronous_standby_names; see its log";
        return Err(RequestError::Failed(text.into()));
    }
    Ok(session)
}

/// The value of `synchronous_standby_names` that this session sees.
pub(super) async fn current_setting(session: &Session) -> Result<String, RequestError> {
    let row = session.row("SELECT current_setting('synchronous_standby_names')").await?;
    Ok(row.text(0, "synchronous_standby_names")?.to_owned())
}

/// Waits for at most [`FLUSH_LIMIT`] until `commit_quorum` has flushed all WAL before `since`, and
/// returns the server's status.
async fn until_flushed(
    postgres: &LocalPostgres,
    session: &Session,
    commit_quorum: &CommitQuorum,
    since: Lsn,
) -> Result<ServerStatus, RequestError> {
    let deadline = tokio::time::Instant::now() + FLUSH_LIMIT;
    // A probe costs much more than this query, and would take CPU time from the standbys' logins.
    let count =
        format!("SELECT count(*) FROM pg_stat_get_wal_senders() WHERE flush_lsn >= '{since}'");
    loop {
        let is_last = commit_quorum.is_blocked() || tokio::time::Instant::now() >= deadline;
        if is_last || session.row(&count).await?.value::<usize>(0, "a count")? >= commit_quorum.acks
        {
            let seen = postgres.probes.status_from(&session.probe().await?);
            let flushed = seen.standbys.iter().map(|(standby, lsn)| (standby, *lsn));
            if is_last || commit_quorum.is_flushed(since, flushed) {
                return Ok(seen);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
