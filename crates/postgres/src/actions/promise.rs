//! The proof of a promise: this member no longer sends acknowledgements to a primary of an older
//! epoch.
//!
//! The process table is checked at least twice, with a reload in between, until a check proves that
//! no WAL receiver is left. If the proof fails or takes too long, PostgreSQL is killed, which has
//! the same effect. If the guard does not answer, the agent kills PostgreSQL without it.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::member::host::Answer;
use howdah_pgdata::conf::hba::HbaMode;
use tokio::time::Instant;

use super::block_clients;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::server::Processes;

/// A WAL receiver that has not ended after this time hangs.
const WALRECEIVER_LIMIT: Duration = Duration::from_secs(2);
/// On a busy machine, each reload and each session can take long. Killing PostgreSQL would take even longer.
const PROOF_LIMIT: Duration = Duration::from_secs(10);
/// The least number of checks of the process table, with a reload before each.
const CHECKS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Ends the WAL receiver, and proves that none is running. `epoch` is the epoch of the promise.
pub async fn end_walreceiver(
    postgres: &LocalPostgres,
    epoch: Epoch,
) -> Result<Answer, RequestError> {
    // Checked before the proof, which would first have to time out. A member whose guard hangs
    // cannot lead, but while its standby sends acknowledgements, it can get WAL that no other member
    // has. Then no other member can win the election either.
    if postgres.server.guard_hangs().await {
        return kill_without_guard(postgres).await;
    }
    let proven = tokio::time::timeout(PROOF_LIMIT, prove(postgres, epoch)).await;
    let proven =
        proven.unwrap_or_else(|_| Err(RequestError::Failed("the proof took too long".into())));
    match proven {
        Err(_) if postgres.server.guard_hangs().await => kill_without_guard(postgres).await,
        proven => proven.map(|()| Answer::Done),
    }
}

/// Kills PostgreSQL while the guard hangs. When the guard continues, it may still carry out an
/// earlier request to start the server. This does not break the promise, because the configuration
/// files then contain no source of WAL.
async fn kill_without_guard(postgres: &LocalPostgres) -> Result<Answer, RequestError> {
    let (role_settings, _) = postgres.configuration.last_written();
    postgres.configuration.write_files(role_settings.promised(), HbaMode::ClientsBlocked)?;
    tracing::warn!("the guard does not answer; killing PostgreSQL without it");
    postgres.server.kill_server_in_data_dir().await?;
    Ok(Answer::KilledWithoutGuard)
}

async fn prove(postgres: &LocalPostgres, epoch: Epoch) -> Result<(), RequestError> {
    let (role_settings, mode) = postgres.configuration.last_written();
    // During an election, a standby continues to serve clients until it wins. The target of a
    // switchover already has the lease, so its clients are blocked now: the reloads below prove
    // this as well.
    let has_lease = postgres.state().leader.as_ref().is_some_and(|record| {
        record.epoch == epoch
            && record.holder == postgres.context.config.name
            && record.renewals == 0
    });
    let serves_clients = mode.lets_clients_in() && !has_lease;
    let mode = if serves_clients { mode } else { HbaMode::ClientsBlocked };
    postgres.configuration.write_files(role_settings.promised(), mode)?;
    let postmaster = postgres.server.postmaster().await?;
    // The proof that clients are blocked needs the session of the previous check.
    let mut before = None;
    for check in 1.. {
        let (session, processes) = if let Some(before) = before.take() {
            block_clients::reload_and_end_sessions(postgres, postmaster, before).await?
        } else {
            postgres.server.reload().await?;
            let session = postgres.sessions.session(PROOF_LIMIT).await?;
            (session, postgres.server.processes().await?)
        };
        if postgres.context.archive.restore_command.is_some() {
            postgres.server.free_replay_from_store(&processes).await;
        }
        let had_walreceiver = end_walreceivers(postgres, processes).await?;
        // One check is not sufficient: the postmaster may still start a WAL receiver that was
        // requested before the first reload took effect.
        if check >= CHECKS && !had_walreceiver && session.has_no_wal_source().await? {
            if has_lease {
                postgres.proofs.set_clients_blocked(postmaster);
            }
            return Ok(());
        }
        before = has_lease.then_some(session);
    }
    Ok(())
}

/// Ends the WAL receivers in this process list, and waits until its processes without a title have one or have ended.
/// Returns whether there was a WAL receiver. Later processes do not matter: clients and probes start new ones all the time.
async fn end_walreceivers(
    postgres: &LocalPostgres,
    mut processes: Processes,
) -> Result<bool, RequestError> {
    let mut left = processes.children().possible_walreceivers();
    let mut first_seen = None;
    while !left.is_empty() {
        for pid in processes.children().walreceivers() {
            if first_seen.get_or_insert_with(Instant::now).elapsed() >= WALRECEIVER_LIMIT {
                return Err(RequestError::Failed("the WAL receiver does not end".into()));
            }
            // The process may already have ended; the next process list shows it.
            let _ = postgres.server.signal(pid, nix::libc::SIGTERM, None).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        processes = postgres.server.processes().await?;
        let possible = processes.children().possible_walreceivers();
        left.retain(|pid| possible.contains(pid));
    }
    Ok(first_seen.is_some())
}
