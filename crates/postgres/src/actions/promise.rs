//! The proof of a promise: this member no longer sends acknowledgements to a primary of an older
//! epoch.
//!
//! The process table is checked at least twice, with a reload in between, until a check proves that
//! no WAL receiver is left. If the proof fails or takes too long, PostgreSQL is killed, which has
//! the same effect. If the guard does not answer, the agent kills PostgreSQL without it.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::member::host::Answer;

use super::block_clients;
use crate::conf::hba::HbaMode;
use crate::conf::settings::Upstream;
use crate::server::local::{LocalPostgres, RequestError};

const PROOF_LIMIT: Duration = Duration::from_secs(2);
/// For a server without a source of WAL, such as one that was restarted after a failed proof. On an overloaded machine,
/// it would otherwise be killed again and again.
const ISOLATED_PROOF_LIMIT: Duration = Duration::from_secs(10);

/// Ends the WAL receiver, and proves that none is running. `epoch` is the epoch of the promise.
pub async fn end_walreceiver(
    postgres: &LocalPostgres,
    epoch: Epoch,
) -> Result<Answer, RequestError> {
    // Checked before the proof, which would first have to time out. A member whose guard hangs
    // cannot lead, but while its standby sends acknowledgements, it can get WAL that no other member
    // has. Then no other member can win the election either.
    if postgres.guard_hangs().await {
        return kill_without_guard(postgres).await;
    }
    let is_isolated = postgres.last_written().0.upstream == Upstream::Isolated;
    let limit = if is_isolated { ISOLATED_PROOF_LIMIT } else { PROOF_LIMIT };
    let proven = tokio::time::timeout(limit, prove(postgres, epoch, limit)).await;
    let proven =
        proven.unwrap_or_else(|_| Err(RequestError::Failed("the proof took too long".into())));
    match proven {
        Err(_) if postgres.guard_hangs().await => kill_without_guard(postgres).await,
        proven => proven.map(|()| Answer::Done),
    }
}

/// Kills PostgreSQL while the guard hangs. When the guard continues, it may still carry out an
/// earlier request to start the server. This does not break the promise, because the configuration
/// files then contain no source of WAL.
async fn kill_without_guard(postgres: &LocalPostgres) -> Result<Answer, RequestError> {
    let (role_settings, _) = postgres.last_written();
    postgres.write_files(role_settings.promised(), HbaMode::ClientsBlocked)?;
    tracing::warn!("the guard does not answer; killing PostgreSQL without it");
    postgres.kill_server_in_data_dir().await?;
    Ok(Answer::KilledWithoutGuard)
}

async fn prove(
    postgres: &LocalPostgres,
    epoch: Epoch,
    limit: Duration,
) -> Result<(), RequestError> {
    let (role_settings, mode) = postgres.last_written();
    // During an election, a standby continues to serve clients until it wins. The target of a
    // switchover already has the lease, so its clients are blocked now: the reloads below prove
    // this as well.
    let has_lease = postgres.state().leader.as_ref().is_some_and(|record| {
        record.epoch == epoch && record.holder == postgres.config.name && record.renewals == 0
    });
    let serves_clients = mode == HbaMode::Open && !has_lease;
    let mode = if serves_clients { HbaMode::Open } else { HbaMode::ClientsBlocked };
    postgres.write_files(role_settings.promised(), mode)?;
    let postmaster = postgres.postmaster().await?;
    // The proof that clients are blocked needs a session from before each reload.
    let mut before = if has_lease { Some(postgres.session(limit).await?) } else { None };
    for check in 1.. {
        let (session, processes) = if let Some(before) = before.take() {
            block_clients::reload_and_end_sessions(postgres, postmaster, before).await?
        } else {
            postgres.reload().await?;
            let session = postgres.session(limit).await?;
            (session, postgres.processes().await?)
        };
        let children = processes.children();
        // One check is not sufficient: the postmaster may still start a WAL receiver that was
        // requested before the first reload took effect.
        let proven = children.proves_no_walreceiver() && session.has_no_wal_source().await?;
        if proven && check >= block_clients::CHECKS {
            if has_lease {
                postgres.set_clients_blocked(postmaster);
            }
            return Ok(());
        }
        for pid in children.walreceivers() {
            // The process may already have ended; the next process list shows it.
            let _ = postgres.signal(pid, nix::libc::SIGTERM, None).await;
        }
        before = has_lease.then_some(session);
        if !proven {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    Ok(())
}
