//! Admits clients, and prepares a primary: roles, replication slots, and a checkpoint.

use std::time::Duration;

use howdah_core::Epoch;

use super::stop::CHECKPOINT_LIMIT;
use crate::conf::hba::HbaMode;
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::Session;

const SESSION_LIMIT: Duration = Duration::from_secs(10);

/// Admits clients. On a primary, it then creates the replication slots.
pub async fn open(postgres: &LocalPostgres) -> Result<(), RequestError> {
    postgres.complete_new_data().await?;
    if let Err(why) = postgres.adopt_slots().await {
        tracing::debug!(%why, "cannot check the permanent slots; the regular checks do so later");
    }
    let (role_settings, _) = postgres.last_written();
    postgres.write_files(role_settings, HbaMode::Open)?;
    postgres.reload().await?;
    // Clients must not wait for the slots. A standby that finds no slot on the primary tries again
    // a moment later.
    let session = postgres.session(SESSION_LIMIT).await?;
    // If PostgreSQL refuses one line, it keeps the file that blocks clients.
    postgres.check_access_rules(&session).await?;
    try_to_ensure_slots(postgres, &session).await;
    if !postgres.state().settings.slots.is_empty() {
        postgres.check_now.send_replace(());
    }
    Ok(())
}

/// Like `ensure_slots`, but a failure does not keep clients out. Each probe tries again, and reports the problem.
async fn try_to_ensure_slots(postgres: &LocalPostgres, session: &Session) {
    if let Err(why) = ensure_slots(postgres, session).await {
        tracing::debug!(%why, "cannot create the replication slots");
    }
}

/// On a primary, creates a slot for each other member, and drops those of former members.
pub(super) async fn ensure_slots(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<(), RequestError> {
    Ok(postgres.maintain_slots(session, &session.probe().await?).await?)
}

/// Prepares the primary: `standby.signal`, roles, slots, and a checkpoint. After a promotion,
/// pg_rewind on another member would find the old timeline in this server's control file until this
/// checkpoint is complete.
pub async fn prepare(postgres: &LocalPostgres, epoch: Epoch) -> Result<(), RequestError> {
    // A promotion removes this file.
    postgres.put_standby_signal().await?;
    let session = postgres.session(SESSION_LIMIT).await?;
    // Otherwise, the roles exist, because the session uses one of them.
    if session.is_superuser {
        postgres.set_roles(&postgres.state(), epoch).await?;
        postgres.complete_new_data().await?;
    }
    try_to_ensure_slots(postgres, &session).await;
    tracing::debug!(%epoch, "roles and slots are set");
    session.checkpoint_if_allowed(CHECKPOINT_LIMIT).await?;
    Ok(())
}
