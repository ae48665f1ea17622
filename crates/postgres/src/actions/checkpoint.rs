//! Completes a checkpoint.

use std::time::Duration;

use howdah_core::member::host::Answer;

use super::sync_standbys::current_setting;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::server::activity::{Activity, Work};

/// The highest `statement_timeout`, about 25 days.
const UNLIMITED: Duration = Duration::from_millis(i32::MAX as u64);

/// Returns the status afterwards. The checkpointer reads the configuration before it begins, so this can also prove that
/// commits check for synchronous standbys.
pub async fn complete(postgres: &LocalPostgres) -> Result<Answer, RequestError> {
    let postmaster = postgres.server.postmaster().await?;
    let revocations = postgres.proofs.sync_check_revocations();
    let session = postgres.sessions.session(postgres.timings().checkpoint_login).await?;
    let is_proof = !postgres.proofs.sync_check_proven(postmaster)
        && !current_setting(&session).await?.is_empty();
    let checkpoint = async {
        if is_proof {
            session.checkpoint(UNLIMITED).await
        } else {
            session.checkpoint_if_allowed(UNLIMITED).await
        }
    };
    tokio::select! {
        completed = checkpoint => completed?,
        why = until_stuck(postgres) => return Err(why),
    }
    let probe = session.probe().await?;
    let is_still_set = !probe.synchronous_standby_names.is_empty()
        && postgres.proofs.sync_check_revocations() == revocations;
    if is_proof && is_still_set {
        postgres.proofs.set_sync_check_proven(postmaster);
    }
    Ok(Answer::Status(Box::new(postgres.probes.status_from(&probe))))
}

/// Makes a standby write what it has replayed, so that its shutdown is short.
pub async fn restartpoint(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let session = postgres.sessions.session(postgres.timings().checkpoint_login).await?;
    tokio::select! {
        completed = session.checkpoint_if_allowed(UNLIMITED) => Ok(completed?),
        why = until_stuck(postgres) => Err(why),
    }
}

async fn until_stuck(postgres: &LocalPostgres) -> RequestError {
    let limit = postgres.context.config.stop_timeout;
    Activity::of(Work::Checkpoint).until_stalled(&postgres.server, limit).await;
    RequestError::Failed(format!("the checkpointer has made no progress for {} s", limit.as_secs()))
}
