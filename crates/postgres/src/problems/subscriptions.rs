//! Finds the subscriptions that a restore has disabled, until an operator has enabled or dropped them.

use howdah_core::Problem;
use howdah_pgdata::session::{Session, get};

use crate::data_directory::after_restore::{disabled_subscriptions, forget_disabled_subscriptions};
use crate::error::RequestError;
use crate::local::LocalPostgres;

pub(super) async fn disabled_by_restore(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Vec<Problem>, RequestError> {
    let oids = disabled_subscriptions(&postgres.data_dir())?;
    if oids.is_empty() {
        return Ok(Vec::new());
    }
    let sql = "SELECT quote_ident(subname), datname::text FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid \
               WHERE NOT subenabled AND s.oid = ANY ($1) ORDER BY 2, 1";
    let rows = session.query(sql, &[&oids]).await?;
    if rows.is_empty() {
        forget_disabled_subscriptions(&postgres.data_dir())?;
    }
    let mut problems = Vec::new();
    for row in &rows {
        let (subscription, database) =
            (get(row, 0, "a subscription")?, get(row, 1, "its database")?);
        problems.push(Problem::SubscriptionDisabled { subscription, database });
    }
    Ok(problems)
}
