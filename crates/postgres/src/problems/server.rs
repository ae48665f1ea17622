//! Checks the settings of a running server.

use howdah_core::Problem;
use howdah_core::status::problem::{Refusal, Refusals, SyncCommitOverride};
use howdah_core::text::Diagnostic;
use howdah_pgdata::session::Session;

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Finds roles, databases and subscriptions whose own `synchronous_commit` weakens synchronous replication. Their
/// commits are acknowledged before a standby has flushed them. A failover can lose these commits, and nothing else
/// reports this.
pub(super) async fn sync_commit_overrides(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT r.rolname::text, d.datname::text, split_part(c, '=', 2), NULL::text \
               FROM pg_db_role_setting s CROSS JOIN unnest(s.setconfig) c \
               LEFT JOIN pg_roles r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase \
               WHERE c LIKE 'synchronous_commit=%' AND lower(split_part(c, '=', 2)) \
               NOT IN ('on', 'remote_apply', 'true', 'yes', '1') \
               AND current_setting('synchronous_standby_names') <> '' \
               UNION ALL SELECT NULL, d.datname::text, s.subsynccommit, s.subname::text \
               FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid \
               WHERE s.subenabled AND s.subname !~ '^howdah_migration_' AND lower(s.subsynccommit) NOT IN ('on', 'remote_apply', 'true', 'yes', '1') \
               AND current_setting('synchronous_standby_names') <> '' ORDER BY 4 NULLS FIRST, 1, 2";
    let rows = session.query(&session.repeated(&[sql]).await?, &[]).await?;
    let overrides = rows.iter().map(|row| SyncCommitOverride {
        role: row.try_get(0).ok().flatten(),
        database: row.try_get(1).ok().flatten(),
        value: row.try_get(2).unwrap_or_default(),
        subscription: row.try_get(3).ok().flatten(),
    });
    // The leader changes a subscription with `off` within a second, unless the user has exempted it.
    let state = postgres.state();
    let is_settled = |found: &SyncCommitOverride| {
        let exempt = state.settings.asynchronous_subscriptions.as_ref();
        exempt
            .zip(found.subscription.as_ref())
            .is_some_and(|(exempt, name)| found.value == "off" || exempt.contains(name))
    };
    Ok(Problem::sync_commit_bypassed(overrides.filter(|found| !is_settled(found))))
}

/// Finds lines in the configuration files that the server refuses, or with which it would not start.
pub(super) async fn file_errors(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Option<Problem>, RequestError> {
    // A valid value that requires a restart has an error, too. Reading the files sets its `pending_restart`.
    let sql = "SELECT sourcefile || ', line ' || sourceline, concat_ws(': ', name, error), lower(name) \
               FROM pg_file_settings WHERE error IS NOT NULL AND sourcefile IS NOT NULL ORDER BY seqno; \
               SELECT lower(name) FROM pg_settings WHERE pending_restart";
    let answers = session.rows(sql).await?;
    let [errors, pending] = answers.as_slice() else { return Ok(None) };
    let pending: Vec<&str> = pending.iter().filter_map(|row| row.text(0, "a name").ok()).collect();
    let errors = errors
        .iter()
        .filter(|row| !row.text(2, "a name").is_ok_and(|name| pending.contains(&name)));
    let refusals = errors.filter_map(|row| {
        let place = row.text(0, "a place").ok()?;
        let cause = row.text(1, "an error").ok()?;
        Some(Refusal { place: place.to_owned(), cause: Diagnostic(cause.to_owned()) })
    });
    let mut refusals: Vec<Refusal> = refusals.collect();
    if !pending.is_empty() {
        let unusable = postgres.configuration.unusable_own_lines().await;
        for line in unusable.iter().filter(|line| pending.contains(&line.name.as_str())) {
            let cause = Diagnostic(format!("{}: {}", line.name, line.cause));
            refusals.push(Refusal { place: line.file.display().to_string(), cause });
        }
    }
    Ok(Refusals::of(refusals).map(Problem::FileErrors))
}
