//! Sets the passwords with which members connect to each other: on every member in the password
//! file of the local PostgreSQL, and on the primary also for the roles.
//!
//! The task runs after changes to the log, to the configuration, and to this member's status.
//! Existing connections are not affected by new passwords. The password file is written as soon as
//! the log contains new passwords, and the roles get them a moment later; a connection that is
//! rejected in between is tried again. The leader sets the passwords again when its agent starts,
//! and after each promotion.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::status::Detector;
use howdah_postgres::error::RequestError;

use crate::context::Context;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let mut applied = context.node.log.applied();
    let mut own = context.node.statuses.own_changes();
    let mut configured = context.node.current_config.subscribe();
    loop {
        applied.borrow_and_update();
        own.borrow_and_update();
        configured.borrow_and_update();
        if let Err(why) = update(&context).await {
            tracing::debug!(%why, "cannot set the passwords yet");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = own.changed() => if changed.is_err() { return },
            changed = configured.changed() => if changed.is_err() { return },
        }
    }
}

async fn update(context: &Context) -> Result<(), RequestError> {
    let postgres = &context.postgres;
    let state = context.node.state();
    let Some(version) = state.secrets.as_ref().map(|secrets| secrets.version) else {
        return Ok(());
    };
    // The file is written only if its content has changed.
    postgres.roles.passfile_of(&state)?;
    let own = context.node.statuses.own();
    let held = state.held().filter(|record| record.holder == context.node.me);
    let Some(record) = held.filter(|_| own.is_primary()) else {
        // Only the leader reports problems with the role for monitoring.
        context.node.problems.set(Detector::Monitoring, None);
        return Ok(());
    };
    postgres.roles.set_roles(&state, record.epoch).await?;
    // The version is irrelevant if the roles use configured passwords.
    if !context.node.configured().has_configured_passwords() {
        postgres.roles.set_secrets_version(version);
    }
    Ok(())
}
