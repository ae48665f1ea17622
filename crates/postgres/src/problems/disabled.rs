//! Finds the subscriptions and the jobs that a restore has disabled, until an operator has enabled or dropped them.

use std::time::Duration;

use howdah_core::Problem;
use howdah_pgdata::session::{Session, get};

use crate::data_directory::after_restore::Disabled;
use crate::error::RequestError;
use crate::local::LocalPostgres;

const SESSION_LIMIT: Duration = Duration::from_secs(2);
/// The database of pg_cron, if it exists.
const CRON_DATABASE: &str = "SELECT datname::text FROM pg_database \
    WHERE datname = coalesce(current_setting('cron.database_name', true), 'postgres')";

pub(super) async fn by_restore(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Vec<Problem>, RequestError> {
    let mut problems = subscriptions(postgres, session).await?;
    problems.extend(jobs(postgres, session).await?);
    Ok(problems)
}

async fn subscriptions(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Vec<Problem>, RequestError> {
    let oids = Disabled::Subscriptions.ids(&postgres.data_dir())?;
    if oids.is_empty() {
        return Ok(Vec::new());
    }
    let sql = "SELECT quote_ident(subname), datname::text FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid \
               WHERE NOT subenabled AND s.oid::int8 = ANY ($1) ORDER BY 2, 1";
    let rows = session.query(sql, &[&oids]).await?;
    if rows.is_empty() {
        Disabled::Subscriptions.forget(&postgres.data_dir())?;
    }
    let mut problems = Vec::new();
    for row in &rows {
        let (subscription, database) =
            (get(row, 0, "a subscription")?, get(row, 1, "its database")?);
        problems.push(Problem::SubscriptionDisabled { subscription, database });
    }
    Ok(problems)
}

async fn jobs(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Option<Problem>, RequestError> {
    let disabled = Disabled::Jobs.ids(&postgres.data_dir())?;
    if disabled.is_empty() {
        return Ok(None);
    }
    let Some(row) = session.query(CRON_DATABASE, &[]).await?.pop() else { return Ok(None) };
    let database: String = get(&row, 0, "a database")?;
    let session = postgres.sessions.session_in(&database, SESSION_LIMIT).await?;
    if !session.row("SELECT to_regclass('cron.job') IS NOT NULL").await?.flag(0, "the jobs")? {
        return Ok(None);
    }
    let sql =
        "SELECT jobid FROM cron.job WHERE NOT active AND jobid = ANY ($1) ORDER BY 1 LIMIT 50";
    let rows = session.query(sql, &[&disabled]).await?;
    if rows.is_empty() {
        Disabled::Jobs.forget(&postgres.data_dir())?;
        return Ok(None);
    }
    let ids = rows.iter().map(|row| get(row, 0, "a job")).collect::<Result<_, _>>()?;
    Ok(Some(Problem::JobsDisabled { ids, database }))
}
