//! Lets the subscriptions of the leader wait for the standbys.
//!
//! With PostgreSQL's default, a subscription confirms rows to its publisher before a standby has them. After a failover, the
//! publisher does not send them again.

use std::time::Duration;

use howdah_core::ClusterState;
use howdah_pgdata::session::{get, identifier};

use crate::error::RequestError;
use crate::local::LocalPostgres;

const LIMIT: Duration = Duration::from_secs(5);
/// Any other value was written by a user. A migration has its own rules.
const WITH_DEFAULT: &str = "SELECT datname::text, subname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
    WHERE subsynccommit = 'off' AND subname !~ '^howdah_migration_' AND datallowconn AND NOT pg_is_in_recovery()";

fn leads(postgres: &LocalPostgres, state: &ClusterState) -> bool {
    state.held().is_some_and(|record| record.holder == postgres.context.config.name)
}

fn has_standbys(postgres: &LocalPostgres, state: &ClusterState) -> bool {
    state.may_be_synchronous() && !state.is_only_server(&postgres.context.config.name)
}

/// A new subscription is unprotected for this time at most.
pub(super) fn interval(postgres: &LocalPostgres) -> Duration {
    Duration::from_secs(if leads(postgres, &postgres.state()) { 1 } else { 5 })
}

pub(super) async fn make_synchronous(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let state = postgres.state();
    let exempt = state.settings.asynchronous_subscriptions.as_ref();
    let is_primary = postgres.probes.details().replayed.is_none();
    if !leads(postgres, &state)
        || !is_primary
        || exempt.is_some() && !has_standbys(postgres, &state)
    {
        return Ok(());
    }
    let session = postgres.sessions.for_checks(LIMIT).await?;
    let rows = session.query(&session.repeated(&[WITH_DEFAULT]).await?, &[]).await?;
    let names = rows.iter().map(|row| get(row, 1, "a subscription")).collect::<Result<_, _>>()?;
    postgres.checks.async_subscriptions.send_replace(Some(names));
    let Some(exempt) = exempt else { return Ok(()) };
    let mut result = Ok(());
    for row in &rows {
        let name: &str = get(row, 1, "a subscription")?;
        if !exempt.contains(name) {
            result = result.and(alter(postgres, get(row, 0, "a database")?, name).await);
        }
    }
    result
}

async fn alter(postgres: &LocalPostgres, database: &str, name: &str) -> Result<(), RequestError> {
    let session = postgres.sessions.session_in(database, LIMIT).await?;
    session
        .execute(&format!("ALTER SUBSCRIPTION {} SET (synchronous_commit = on)", identifier(name)))
        .await?;
    tracing::info!(
        database,
        subscription = name,
        "set synchronous_commit to on, so that a failover loses no received row"
    );
    Ok(())
}
