//! Regular checks for problems that cause no event.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::problem::{SyncCommitOverride, Volume, VolumeState};
use howdah_core::reason::Diagnostic;
use howdah_core::{Lsn, Problem};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::ProblemKind;
use crate::local::{LocalPostgres, RequestError};
use crate::saved_wal::segment_of;
use crate::session::Session;

const INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for each call to PostgreSQL.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum free space in bytes: four WAL segments. On a very small volume, a fifth of it is
/// sufficient.
const MIN_FREE: u64 = 64 << 20;
/// Minimum free space on a large volume, in percent. 1 GiB is always sufficient.
const MIN_FREE_PERCENT: u64 = 5;
/// Maximum use of the connections that are available to clients, in percent.
const MAX_CONNECTIONS_PERCENT: i64 = 95;

/// Runs until the process ends.
pub async fn watch(postgres: Arc<LocalPostgres>) {
    loop {
        let volumes = {
            let (data, raft) = (postgres.data_dir(), postgres.config.raft_dir.clone());
            tokio::task::spawn_blocking(move || VolumeProblems::find(&data, &raft)).await
        };
        if let Ok(volumes) = volumes {
            postgres.problems.set(ProblemKind::DataVolume, volumes.data);
            postgres.problems.set(ProblemKind::WalVolume, volumes.wal);
            postgres.problems.set(ProblemKind::RaftVolume, volumes.raft);
            postgres.problems.set(ProblemKind::Permissions, volumes.permissions);
            postgres.problems.set(ProblemKind::OldData, volumes.old_data);
        }
        let postmaster = postgres.postmaster().await;
        let primary = match postmaster {
            Ok(_) => check_server(&postgres).await.unwrap_or(false),
            Err(_) => {
                for kind in [
                    ProblemKind::Connections,
                    ProblemKind::Archive,
                    ProblemKind::SessionsBlocked,
                    ProblemKind::SyncCommitBypassed,
                    ProblemKind::ParametersOverridden,
                ] {
                    postgres.problems.set(kind, None);
                }
                false
            }
        };
        let unguarded = postmaster.is_err() && has_unguarded_server(&postgres).await;
        postgres
            .problems
            .set(ProblemKind::UnguardedServer, unguarded.then_some(Problem::UnguardedServer));
        let oldest = if primary { oldest_wal(&postgres).await } else { None };
        postgres.problems.set_oldest_wal(oldest);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether an operator has started a server. In maintenance mode and on a fenced member, Howdah
/// does not stop it.
async fn has_unguarded_server(postgres: &LocalPostgres) -> bool {
    // The guard is asked last, because it may just have started a server.
    matches!(postgres.server_runs().await, Ok(true))
        && matches!(postgres.find_postmaster().await, Ok(None))
}

struct VolumeProblems {
    data: Option<Problem>,
    wal: Option<Problem>,
    raft: Option<Problem>,
    permissions: Option<Problem>,
    old_data: Option<Problem>,
}

impl VolumeProblems {
    fn find(data_dir: &Path, raft_dir: &Path) -> Self {
        // Before initdb or the first copy, the directory may not exist. Its parent is on the same
        // volume.
        let existing = data_dir.ancestors().find(|path| path.exists()).unwrap_or(data_dir);
        let wal = std::fs::canonicalize(data_dir.join("pg_wal"));
        let device = |path: &Path| std::fs::metadata(path).map(|meta| meta.dev()).ok();
        let own_wal = wal.ok().filter(|wal| device(wal) != device(existing));
        let kept = crate::clone::kept_dir(data_dir);
        Self {
            data: volume(Volume::Data, existing),
            wal: own_wal.and_then(|wal| volume(Volume::Wal, &wal)),
            raft: (device(raft_dir) != device(existing))
                .then(|| volume(Volume::RaftLog, raft_dir))
                .flatten(),
            permissions: permissions(data_dir),
            old_data: kept.exists().then(|| Problem::OldDataKept(kept.display().to_string())),
        }
    }
}

/// The problem of the volume that contains `path`, if any.
fn volume(volume: Volume, path: &Path) -> Option<Problem> {
    let problem = |state| Problem::Volume { volume, path: path.display().to_string(), state };
    let stat = match statvfs(path) {
        Ok(stat) => stat,
        Err(errno) => {
            let cause = Diagnostic(errno.desc().to_owned());
            return Some(problem(VolumeState::Inaccessible(cause)));
        }
    };
    if stat.flags().contains(FsFlags::ST_RDONLY) {
        return Some(problem(VolumeState::ReadOnly));
    }
    let block_size = stat.fragment_size();
    let (total, free) = (
        stat.blocks().saturating_mul(block_size),
        stat.blocks_available().saturating_mul(block_size),
    );
    let needed = (total / 100 * MIN_FREE_PERCENT).min(1 << 30).max(MIN_FREE.min(total / 5));
    (free < needed)
        .then(|| problem(VolumeState::NearlyFull { free_mb: free >> 20, total_mb: total >> 20 }))
}

/// The problem of the data directory's owner or mode, if any. PostgreSQL does not start if the
/// directory belongs to another user, or if its mode permits more than 0750.
fn permissions(data_dir: &Path) -> Option<Problem> {
    let meta = std::fs::metadata(data_dir).ok()?;
    let (path, required) = (data_dir.display().to_string(), nix::unistd::geteuid().as_raw());
    if meta.uid() != required {
        return Some(Problem::WrongOwner { path, owner: meta.uid(), required });
    }
    (meta.mode() & 0o027 != 0).then(|| Problem::WrongMode { path, mode: meta.mode() & 0o7777 })
}

/// Sets the problems that a session can find, and updates the list of parameters that require a
/// restart. Returns whether the server is a primary.
async fn check_server(postgres: &LocalPostgres) -> Result<bool, RequestError> {
    let session = postgres.session(QUERY_TIMEOUT).await?;
    postgres.problems.set(ProblemKind::Connections, connections(&session).await?);
    postgres.update_pending_restart_with(&session).await?;
    let primary = flag(&session, "SELECT NOT pg_is_in_recovery()").await?;
    postgres.problems.set(ProblemKind::Archive, archive(&session).await?);
    let overrides = if primary { sync_commit_overrides(&session).await? } else { None };
    postgres.problems.set(ProblemKind::SyncCommitBypassed, overrides);
    postgres.restore_parameters(&session, primary).await?;
    Ok(primary)
}

/// Returns the result of a query with a single boolean.
async fn flag(session: &Session, sql: &str) -> Result<bool, RequestError> {
    let rows = session.query(sql, &[]).await?;
    Ok(rows.first().and_then(|row| row.try_get::<_, bool>(0).ok()).unwrap_or(false))
}

/// Finds out whether nearly all connections are in use. Howdah's own sessions are included, because
/// they use the same connections as clients.
async fn connections(session: &Session) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT count(*) FILTER (WHERE application_name <> 'howdah'), count(*), \
               current_setting('max_connections')::int8 \
               - current_setting('superuser_reserved_connections')::int8 \
               - coalesce(current_setting('reserved_connections', true), '0')::int8 \
               FROM pg_stat_activity WHERE backend_type = 'client backend'";
    let rows = session.query(sql, &[]).await?;
    let number = |index| rows.first().and_then(|row| row.try_get::<_, i64>(index).ok());
    let (Some(clients), Some(taken), Some(allowed)) = (number(0), number(1), number(2)) else {
        return Ok(None);
    };
    let howdah = taken - clients;
    Ok((taken * 100 >= allowed * MAX_CONNECTIONS_PERCENT).then_some(Problem::FewConnectionsLeft {
        clients,
        howdah,
        allowed,
    }))
}

/// Finds out whether the last attempt to archive a segment failed.
async fn archive(session: &Session) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT coalesce(last_failed_wal, ''), failed_count, \
               to_char(last_failed_time, 'YYYY-MM-DD HH24:MI:SS TZ') FROM pg_stat_archiver \
               WHERE current_setting('archive_mode') <> 'off' AND last_failed_time \
               > coalesce(last_archived_time, '-infinity')";
    let rows = session.query(sql, &[]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let text = |index| row.try_get::<_, String>(index).unwrap_or_default();
    let count = row.try_get::<_, i64>(1).unwrap_or_default();
    Ok(Some(Problem::ArchiveFails { count, last_at: text(2), segment: text(0) }))
}

/// Finds roles, databases and subscriptions whose own `synchronous_commit` weakens synchronous replication. Their
/// commits are acknowledged before a standby has flushed them. A failover can lose these commits, and nothing else
/// reports this.
async fn sync_commit_overrides(session: &Session) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT r.rolname::text, d.datname::text, split_part(c, '=', 2), NULL::text \
               FROM pg_db_role_setting s CROSS JOIN unnest(s.setconfig) c \
               LEFT JOIN pg_roles r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase \
               WHERE c LIKE 'synchronous_commit=%' AND lower(split_part(c, '=', 2)) \
               NOT IN ('on', 'remote_apply', 'true', 'yes', '1') \
               AND current_setting('synchronous_standby_names') <> '' \
               UNION ALL SELECT NULL, d.datname::text, s.subsynccommit, s.subname::text \
               FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid \
               WHERE s.subenabled AND lower(s.subsynccommit) NOT IN ('on', 'remote_apply', 'true', 'yes', '1') \
               AND current_setting('synchronous_standby_names') <> '' ORDER BY 4 NULLS FIRST, 1, 2";
    let rows = session.query(sql, &[]).await?;
    let overrides = rows.iter().map(|row| SyncCommitOverride {
        role: row.try_get(0).ok().flatten(),
        database: row.try_get(1).ok().flatten(),
        value: row.try_get(2).unwrap_or_default(),
        subscription: row.try_get(3).ok().flatten(),
    });
    Ok(Problem::sync_commit_bypassed(overrides))
}

/// Start of the oldest segment in pg_wal.
async fn oldest_wal(postgres: &LocalPostgres) -> Option<Lsn> {
    let segment_size = postgres.segment_size().await?;
    let dir = postgres.data_dir().join("pg_wal");
    let oldest = tokio::task::spawn_blocking(move || {
        let names = std::fs::read_dir(dir).ok()?.filter_map(Result::ok);
        names.filter_map(|entry| segment_start(entry.file_name().to_str()?, segment_size)).min()
    });
    oldest.await.ok().flatten()
}

/// Start of the segment with this file name, regardless of its timeline.
fn segment_start(name: &str, segment_size: u64) -> Option<Lsn> {
    let (_, number) = segment_of(name, segment_size)?;
    number.checked_mul(segment_size).map(Lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_name_determines_its_start() {
        let size = 16 << 20;
        assert_eq!(segment_start("000000010000000000000003", size), Some(Lsn(0x300_0000)));
        assert_eq!(segment_start("00000002000000A1000000FF", size), Some(Lsn(0xA1_FF00_0000)));
        for other in ["00000002.history", "archive_status", "000000010000000000000003.partial", ""]
        {
            assert_eq!(segment_start(other, size), None, "{other}");
        }
    }

    #[test]
    fn missing_volume_is_reported() {
        let problem = volume(Volume::Data, Path::new("/nonexistent/place")).unwrap();
        assert!(problem.to_string().contains("is not accessible"), "{problem}");
    }
}
