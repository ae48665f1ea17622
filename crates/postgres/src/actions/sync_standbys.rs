//! Sets the commit quorum (`synchronous_standby_names`), and proves that it is in force. Called
//! only on the leader.
//!
//! The result contains a WAL position. Commits beyond this position are acknowledged only by the
//! new quorum (rule S8). This requires three proofs:
//!
//! - The postmaster has read the setting: a session that was opened after the reload shows it.
//! - No WAL sender releases commits by the previous setting. The existing WAL senders are
//!   terminated, unless the previous setting could not release any commit. Their standbys reconnect
//!   within milliseconds.
//! - Commits check for synchronous standbys at all. They test a flag that the checkpointer sets
//!   when *it* reads the setting, which can be much later. Unless synchronous replication is off,
//!   the server is therefore started with a setting that names a standby. If the setting was empty,
//!   `set` waits for a checkpoint, because the checkpointer reads the configuration before it
//!   begins one.
//!
//! If the agent is killed, the setting may be in force or not, and the next agent proves it again.
//! A completed proof is saved for the next agent, see `server/local/settings_proof.rs`.

use std::time::Duration;

use howdah_core::member::host::{Answer, ServerStatus};
use howdah_core::sync::CommitQuorum;
use howdah_core::{Epoch, Lsn};
use nix::libc;

use super::block_clients;
use super::stop::CHECKPOINT_LIMIT;
use crate::conf::settings::{parse_application_name, parse_sync_names, sync_names};
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::Session;

/// Time limit for the reload and the end of the existing WAL senders.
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
    let previous = current_setting(&postgres.sessions.any_session(RELOAD_LIMIT).await?).await?;
    if parse_sync_names(&previous).is_some_and(|previous| previous.acks == 0) {
        // The setting was empty, perhaps because an operator changed it, and the checkpointer may have read it.
        postgres.proofs.set_sync_check_proven(0);
    }
    let (mut role_settings, mode) = postgres.configuration.last_written();
    let wanted = sync_names(&commit_quorum)?;
    role_settings.synchronous_standby_names.clone_from(&wanted);
    postgres.proofs.forget_settings_proof()?;
    postgres.configuration.write_files(role_settings, mode)?;
    let session = session_with(postgres, postmaster, epoch, &wanted, previous != wanted).await?;
    if commit_quorum.acks > 0 {
        if !postgres.proofs.sync_check_proven(postmaster) {
            session.checkpoint(CHECKPOINT_LIMIT).await?;
            postgres.proofs.set_sync_check_proven(postmaster);
        }
        // With `acks == 0`, commits do not wait, so WAL senders release none.
        let released_no_commit = parse_sync_names(&previous)
            .is_some_and(|previous| previous.acks == 0 || previous.is_blocked());
        // WAL senders are terminated even if the setting is unchanged: the agent that changed it
        // may have been killed before this step.
        if !released_no_commit {
            // The checkpoint may have taken long.
            let deadline = tokio::time::Instant::now() + RELOAD_LIMIT;
            end_walsenders(postgres, epoch, &session, deadline).await?;
        }
    }
    let row = session.row("SELECT pg_current_wal_flush_lsn()").await?;
    let since: Lsn = row.value(0, "the flushed position")?;
    postgres.proofs.save_settings_proof(postmaster, &commit_quorum, since)?;
    let session = postgres.sessions.any_session(RELOAD_LIMIT).await?;
    let status = until_flushed(postgres, &session, &commit_quorum, since).await?;
    Ok(Answer::CommitQuorum { since, status: Box::new(status) })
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
async fn current_setting(session: &Session) -> Result<String, RequestError> {
    let row = session.row("SELECT current_setting('synchronous_standby_names')").await?;
    Ok(row.text(0, "synchronous_standby_names")?.to_owned())
}

/// Terminates every WAL sender that streams to a member. One that is still starting may not be
/// listed, but reads the new setting before it receives the first acknowledgement. Those of base
/// backups receive none.
async fn end_walsenders(
    postgres: &LocalPostgres,
    epoch: Epoch,
    session: &Session,
    deadline: tokio::time::Instant,
) -> Result<(), RequestError> {
    let mut old = walsenders(session).await?;
    for pid in &old {
        // The process may already have ended; the next query shows it.
        let _ = postgres.server.signal(*pid, libc::SIGTERM, Some(epoch)).await;
    }
    while !old.is_empty() {
        if tokio::time::Instant::now() >= deadline {
            return Err(RequestError::Failed(format!("WAL senders did not end: {old:?}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let left = walsenders(session).await?;
        old.retain(|pid| left.contains(pid));
    }
    Ok(())
}

async fn walsenders(session: &Session) -> Result<Vec<i32>, RequestError> {
    let probe = session.probe().await?;
    let of_members = probe.replication.iter().filter(|sender| {
        sender.state != "backup" && parse_application_name(&sender.application_name).is_some()
    });
    Ok(of_members.map(|sender| sender.pid).collect())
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
