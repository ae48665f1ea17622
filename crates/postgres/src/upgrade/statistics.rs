//! Collects the statistics that `pg_upgrade` has not carried over.

use howdah_core::Problem;
use howdah_core::text::{Diagnostic, clip};
use howdah_pgdata::session::{SessionError, literal};

use super::survey::{LIMIT, databases, texts};
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// The tables that lack statistics of their own, of their children, of an index on an expression, or of `CREATE STATISTICS`. The
/// catalogs were analyzed while they were nearly empty.
const LACKING: &str = "SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class c
    WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' AND (c.oid < 16384
        OR NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid AND stainherit = c.relhassubclass)
        OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indexprs IS NOT NULL
                   AND NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = indexrelid))
        OR EXISTS (SELECT FROM pg_statistic_ext e WHERE stxrelid = c.oid
                   AND NOT EXISTS (SELECT FROM pg_statistic_ext_data WHERE stxoid = e.oid)))
    ORDER BY c.oid < 16384, relkind = 'p', c.oid";
/// The SQLSTATEs, or their classes, of a lock that is not available, a deadlock, a lack of resources, and a cancellation.
const PASSING: [&str; 4] = ["55P03", "40", "53", "57"];

/// Continues after a table that cannot be analyzed, and returns such tables as a problem. After an error, a repetition skips the
/// tables that are done.
pub async fn analyze(postgres: &LocalPostgres) -> Result<Option<Problem>, RequestError> {
    let mut failures = Vec::new();
    let mut passing = None;
    let all = databases(&postgres.sessions.session(LIMIT).await?).await?;
    for database in all {
        let session = postgres.sessions.session_in(&database, LIMIT).await?.for_long_work().await?;
        session.execute("SET lock_timeout = '5s'").await?;
        for table in texts(&session, LACKING).await? {
            let Err(why) = session.execute(&format!("ANALYZE {table}")).await else { continue };
            match &why {
                SessionError::Statement { code, .. }
                    if PASSING.iter().any(|class| code.starts_with(class)) =>
                {
                    passing = Some(why)
                }
                SessionError::Statement { .. } => {
                    // A client can have dropped the table.
                    let sql = format!("SELECT to_regclass({}) IS NOT NULL", literal(&table));
                    if session.row(&sql).await?.flag(0, "a table")? {
                        tracing::warn!(database, table, %why, "cannot collect the statistics");
                        failures.push(format!("{table} in the database {database} ({why})"));
                    }
                }
                _ => return Err(why.into()),
            }
        }
    }
    passing.map_or(Ok(()), Err)?;
    Ok(failures.first().cloned().map(|mut first| {
        clip(&mut first);
        Problem::NotAnalyzed { count: failures.len(), first: Diagnostic(first) }
    }))
}
