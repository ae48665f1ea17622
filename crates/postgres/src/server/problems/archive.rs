//! Checks the WAL archive, and completes it after this member has ceased to be the primary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::reason::Diagnostic;

use super::Detector;
use crate::data::layout::entries;
use crate::files::IoContext as _;
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::Session;
use crate::tool::Tool;

const QUERY_LIMIT: Duration = Duration::from_secs(2);

/// Finds out whether the last attempt to archive a segment failed.
pub(super) async fn failure(session: &Session) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT coalesce(last_failed_wal, ''), failed_count, \
               to_char(last_failed_time, 'YYYY-MM-DD HH24:MI:SS TZ') FROM pg_stat_archiver \
               WHERE (current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' \
               AND NOT pg_is_in_recovery()) AND last_failed_time \
               > coalesce(last_archived_time, '-infinity')";
    let rows = session.query(&session.repeated(&[sql]).await?, &[]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let text = |index| row.try_get::<_, String>(index).unwrap_or_default();
    let count = row.try_get::<_, i64>(1).unwrap_or_default();
    Ok(Some(Problem::ArchiveFails { count, last_at: text(2), segment: text(0) }))
}

/// Runs `archive_command` for the files that this member's last primary has left. A shutdown does not wait for the
/// archiver, and a standby has none, so the archive would have a gap.
pub(super) async fn archive_remaining(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    let listed = data_dir.join("pg_wal/archive_status");
    let mut waiting = tokio::task::spawn_blocking(move || entries(&listed)).await??;
    waiting.retain(|path| path.extension().is_some_and(|extension| extension == "ready"));
    for status in waiting {
        // A standby that streams has no diverged WAL.
        let sql = "SELECT setting FROM pg_settings WHERE name = 'archive_command' AND setting <> '' \
                   AND current_setting('archive_mode') = 'on' AND pg_is_in_recovery() \
                   AND EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
        let rows = postgres.sessions.session(QUERY_LIMIT).await?.rows(sql).await?.concat();
        let Some(row) = rows.first() else { break };
        let file = status.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if let Err(why) = archive(&data_dir, row.text(0, "archive_command")?, &file, &status).await
        {
            let problem = Problem::NotArchived { file, cause: Diagnostic(why.to_string()) };
            postgres.context.problems.set(Detector::NotArchived, Some(problem));
            return Ok(());
        }
    }
    postgres.context.problems.set(Detector::NotArchived, None);
    Ok(())
}

async fn archive(
    data_dir: &Path,
    command: &str,
    file: &str,
    status: &Path,
) -> Result<(), RequestError> {
    // The command can contain a secret, so it is not an argument. Its output can, too, and is not shown.
    let shell = Tool::at(PathBuf::from("/bin/sh")).arg("-c").arg("eval \"$ARCHIVE_COMMAND\"");
    let shell =
        shell.env("ARCHIVE_COMMAND", expand(command, file)).in_dir(data_dir).with_environment();
    let finished =
        shell.run_unchecked(|_| ()).await.map_err(|why| RequestError::Failed(why.to_string()))?;
    if !finished.status.success() {
        return Err(RequestError::Failed(finished.status.to_string()));
    }
    tracing::info!(file, "archived a file that was left from the time as the primary");
    Ok(std::fs::rename(status, status.with_extension("done")).context("rename", status)?)
}

/// Replaces the placeholders as PostgreSQL does.
fn expand(command: &str, file: &str) -> String {
    let parts = command
        .split("%%")
        .map(|part| part.replace("%p", &format!("pg_wal/{file}")).replace("%f", file));
    parts.collect::<Vec<_>>().join("%")
}

#[cfg(test)]
mod tests {
    #[test]
    fn placeholders_of_the_command_are_replaced() {
        assert_eq!(super::expand("cp %p /a/%f.%%f", "01"), "cp pg_wal/01 /a/01.%f");
    }
}
