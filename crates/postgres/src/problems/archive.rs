//! Checks the WAL archive, and completes it after this member has ceased to be the primary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::status::problem::ArchiveObstacle;
use howdah_core::text::Diagnostic;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::files::IoContext as _;
use howdah_pgdata::session::Session;
use howdah_pgdata::tool::Tool;
use tokio::time::Instant;

use crate::check_results::statistics::Unarchived;
use crate::error::RequestError;
use crate::local::LocalPostgres;

const QUERY_LIMIT: Duration = Duration::from_secs(2);

/// If the same file is the oldest one for this time, nothing is being archived.
const STALLED: Duration = Duration::from_secs(40);
const DELAYED: Duration = Duration::from_secs(600);
/// The archiver process starts again after each unusual exit status.
const ARCHIVER: &str = "SELECT coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false),
  coalesce(last_failed_wal, ''), failed_count, coalesce(to_char(last_failed_time, 'YYYY-MM-DD HH24:MI:SS TZ'), ''),
  current_setting('archive_command') || coalesce(current_setting('archive_library', true), '') = '',
  EXISTS (SELECT FROM pg_stat_get_activity(NULL)
          WHERE backend_type = 'archiver' AND backend_start < now() - interval '30 s')
FROM pg_stat_archiver
WHERE current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery()";

/// The status files of the WAL that is not archived, oldest first.
async fn waiting_files(postgres: &LocalPostgres) -> Result<Vec<PathBuf>, RequestError> {
    let listed = postgres.data_dir().join("pg_wal/archive_status");
    let mut waiting = howdah_os::spawn_blocking(move || entries(&listed)).await??;
    waiting.retain(|path| path.extension().is_some_and(|extension| extension == "ready"));
    waiting.sort();
    Ok(waiting)
}

/// The oldest file that is not archived, and since when it has been the oldest one.
#[derive(Default)]
pub(super) struct ArchiveWatch(Option<(PathBuf, Instant)>);

impl ArchiveWatch {
    /// Finds out whether WAL is waiting for `archive_command`, and why. PostgreSQL is asked only if a file is waiting.
    pub async fn check(
        &mut self,
        postgres: &LocalPostgres,
        session: &Session,
    ) -> Result<Option<Problem>, RequestError> {
        const WHAT: &str = "pg_stat_archiver";
        let waiting = waiting_files(postgres).await?;
        let known = self.0.take();
        let row = match waiting.is_empty() {
            true => None,
            false => session.rows(&session.repeated(&[ARCHIVER]).await?).await?.concat().pop(),
        };
        let Some((oldest, row)) = waiting.first().zip(row) else {
            postgres
                .checks
                .statistics
                .send_modify(|statistics| statistics.unarchived = Unarchived::default());
            return Ok(None);
        };
        let age = oldest
            .metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
            .and_then(|at| at.elapsed().ok());
        let files = waiting.len() as u64;
        let seconds = age.unwrap_or_default().as_secs();
        postgres
            .checks
            .statistics
            .send_modify(|statistics| statistics.unarchived = Unarchived { files, seconds });
        let (_, since) = self.0.insert(
            known.filter(|(file, _)| file == oldest).unwrap_or((oldest.clone(), Instant::now())),
        );
        let cause = if row.flag(0, WHAT)? {
            let segment = row.text(1, WHAT)?.to_owned();
            let last_at = row.text(3, WHAT)?.to_owned();
            return Ok(Some(Problem::ArchiveFails {
                count: row.value(2, WHAT)?,
                last_at,
                segment,
            }));
        } else if postgres.context.cluster.has_own_archive() {
            // Howdah's archiver reports its problems itself.
            None
        } else if since.elapsed() < STALLED {
            (age >= Some(DELAYED)).then_some(ArchiveObstacle::TooSlow)
        } else if row.flag(4, WHAT)? {
            Some(ArchiveObstacle::NoCommand)
        } else {
            Some(if row.flag(5, WHAT)? {
                ArchiveObstacle::CommandHangs
            } else {
                ArchiveObstacle::ArchiverEnds
            })
        };
        Ok(cause.map(|cause| Problem::ArchiveWaits { files, seconds, cause }))
    }
}

/// Runs `archive_command` for the files that this member's last primary has left. A shutdown does not wait for the
/// archiver, and a standby has none, so the archive would have a gap.
pub(super) async fn archive_remaining(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    for status in waiting_files(postgres).await? {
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

impl LocalPostgres {
    /// Whether the running server is known to have `archive_mode = off`.
    pub async fn lacks_archive_mode(&self) -> bool {
        let Ok(session) = self.sessions.for_checks(std::time::Duration::from_secs(2)).await else {
            return false;
        };
        let row = session.row("SELECT current_setting('archive_mode') = 'off'").await;
        row.and_then(|row| row.flag(0, "archive_mode")).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn placeholders_of_the_command_are_replaced() {
        assert_eq!(super::expand("cp %p /a/%f.%%f", "01"), "cp pg_wal/01 /a/01.%f");
    }
}
