//! Admits clients, and prepares a primary: roles and replication slots.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_pgdata::conf::hba::HbaMode;

use crate::error::RequestError;
use crate::local::LocalPostgres;

const SESSION_LIMIT: Duration = Duration::from_secs(10);
/// The time in which the clients that have waited for a new primary log in and commit.
const FIRST_CLIENTS: Duration = Duration::from_millis(50);

/// Admits clients. They do not wait for the replication slots, which each probe of a primary maintains.
pub async fn open(postgres: &LocalPostgres) -> Result<(), RequestError> {
    postgres.complete_new_data().await?;
    if let Err(why) = postgres.slots.adopt_slots(&postgres.probes.details().logical_slots).await {
        tracing::debug!(%why, "cannot check the permanent slots; the regular checks do so later");
    }
    if postgres.probes.details().replayed.is_none() {
        let clock = postgres.probes.with_wal_clock(Clone::clone);
        postgres.slots.skip_lost_wal(&clock).await?;
        crate::problems::rebuild::before_clients(postgres).await?;
    }
    let (role_settings, _) = postgres.configuration.last_written();
    postgres.configuration.write_files(role_settings, HbaMode::Open)?;
    postgres.server.reload().await?;
    // If PostgreSQL refuses one line, it keeps the file that blocks clients.
    postgres
        .configuration
        .check_access_rules(&postgres.sessions.any_session(SESSION_LIMIT).await?)
        .await?;
    // The postmaster reads its files before it accepts another connection.
    postgres.sessions.accepts(SESSION_LIMIT).await?;
    let is_newly_open = postgres.checks.is_newly_open.load(std::sync::atomic::Ordering::Relaxed);
    if is_newly_open || postgres.state().kept_slots().next().is_some() {
        postgres.context.check_now.send_replace(());
    }
    Ok(())
}

/// Prepares the primary: `standby.signal`, roles and slots.
pub async fn prepare(postgres: &LocalPostgres, epoch: Epoch) -> Result<(), RequestError> {
    // A promotion removes this file.
    postgres.server.put_standby_signal().await?;
    tokio::time::sleep(FIRST_CLIENTS).await;
    let session = postgres.sessions.session(SESSION_LIMIT).await?;
    // Otherwise, the roles exist, because the session uses one of them.
    if session.is_superuser {
        postgres.roles.set_roles(&postgres.state(), epoch).await?;
        postgres.complete_new_data().await?;
    }
    // Each probe tries again, and reports the problem.
    if let Err(why) = postgres.slots.maintain_slots(&session, &session.probe().await?).await {
        tracing::debug!(%why, "cannot create the replication slots");
    }
    tracing::debug!(%epoch, "roles and slots are set");

    Ok(())
}
