//! Puts changed cluster-wide settings in force on the local PostgreSQL. The state machine itself follows changes of `ttl`
//! and of synchronous replication.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::ClusterState;
use howdah_postgres::error::RequestError;

use crate::context::Context;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs until the agent ends. A new agent repeats the last change, because the previous one may not have completed it.
pub async fn run(context: Arc<Context>) {
    // Until the control loop has adopted a running server, files would be written that block its clients.
    if context.node.statuses.own_changes().wait_for(|own| own.is_known()).await.is_err() {
        return;
    }
    // The member's own file may have changed since the previous agent read it. A standby writes its files when it follows.
    while context.node.with_view(|view| view.own.is_primary())
        && let Err(why) = reconfigure(&context).await
    {
        tracing::debug!(%why, "cannot put this member's configuration in force yet");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    context.postgres.context.probe_soon();
    let mut applied = context.node.log.applied();
    let mut was_closed = context.node.state().backups.is_closed;

    loop {
        let in_force = context.settings_version.load(Ordering::Relaxed);
        let is_new = |state: &ClusterState| {
            state.settings_history.version() > in_force || state.backups.is_closed != was_closed
        };
        let changed = applied.wait_for(|applied| is_new(&applied.state)).await;
        let Ok(state) = changed.map(|applied| applied.state.clone()) else { return };
        if let Err(why) = reconfigure(&context).await {
            tracing::debug!(%why, "cannot put the cluster-wide settings in force yet");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        was_closed = state.backups.is_closed;
        // Runs the callback for reloads.
        context.node.current_config.send_modify(|_| ());
        let version = state.settings_history.version();
        tracing::info!(version, "the cluster-wide settings are in force");
        context.settings_version.store(version, Ordering::Relaxed);
        // The probe publishes the version.
        context.postgres.context.probe_soon();
    }
}

async fn reconfigure(context: &Context) -> Result<(), RequestError> {
    let _one_at_a_time = context.reloading.lock().await;
    context.postgres.reconfigure(context.node.configured()).await.map(drop)
}
