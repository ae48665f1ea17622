//! Reads the numbers for the metrics regularly, so that a scrape costs PostgreSQL nothing, and takes the
//! same time with any number of databases.

use std::time::Duration;

use howdah_core::WallTime;
use howdah_pgdata::session::{SessionError, TextRow};

use crate::check_results::statistics::{MAX_LISTED, ServerStatistics, SlotStatistics};
use crate::local::LocalPostgres;

const INTERVAL: Duration = Duration::from_secs(15);
const QUERY_LIMIT: Duration = Duration::from_secs(2);
/// The sizes of the databases require a system call for each file.
const SIZES_INTERVAL: Duration = Duration::from_secs(300);
const SIZES_LIMIT: Duration = Duration::from_secs(60);
/// The pause after a failed attempt, and between checks whether a server is running.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

const ACTIVITY: &str = "SELECT count(*) FILTER (WHERE state IS NULL OR state NOT LIKE 'idle%'),
  count(*) FILTER (WHERE state = 'idle'), count(*) FILTER (WHERE state LIKE 'idle in%'),
  greatest(current_setting('max_connections')::int8 - current_setting('superuser_reserved_connections')::int8
    - coalesce(current_setting('reserved_connections', true), '0')::int8, 0),
  count(*) FILTER (WHERE wait_event_type = 'Lock'),
  greatest(extract(epoch FROM now() - min(query_start) FILTER (WHERE state = 'active')) * 1000, 0)::int8,
  greatest(extract(epoch FROM now() - min(xact_start)) * 1000, 0)::int8
FROM pg_stat_activity WHERE backend_type = 'client backend' AND application_name <> 'howdah'";

const TOTALS: &str = "SELECT sum(xact_commit), sum(xact_rollback), sum(deadlocks), sum(temp_bytes), sum(tup_returned), sum(blks_read),
  coalesce(sum(checksum_failures), 0), count(*) FILTER (WHERE checksum_last_failure > now() - interval '1 min')
FROM pg_stat_database";
const AGES: &str = "SELECT greatest(max(age(datfrozenxid)), 0), greatest(max(mxid_age(datminmxid)), 0) FROM pg_database";
const WAL: &str = "SELECT archived_count, failed_count, (SELECT coalesce(sum(size), 0) FROM pg_ls_waldir()) FROM pg_stat_archiver";

const CHECKPOINTS: &str =
    "SELECT num_timed, num_requested, write_time::int8, sync_time::int8 FROM pg_stat_checkpointer";
const CHECKPOINTS_BEFORE_17: &str =
    "SELECT checkpoints_timed, checkpoints_req, checkpoint_write_time::int8,
  checkpoint_sync_time::int8 FROM pg_stat_bgwriter";

const SLOTS: &str = "SELECT slot_name, active, CASE WHEN restart_lsn IS NOT NULL THEN greatest(CASE
  WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn, 0)::int8 END,
  coalesce(confirmed_flush_lsn, restart_lsn)
FROM pg_replication_slots WHERE NOT temporary ORDER BY 3 DESC NULLS LAST, 1";

/// Runs until the agent ends.
pub(crate) async fn watch(postgres: &LocalPostgres) {
    let server = async {
        loop {
            let read = postgres.checks.outcomes.note("the statistics", read(postgres).await);
            let has_new_failure =
                read.as_ref().is_some_and(|(server, _)| server.databases_with_new_failure > 0);
            super::damage::report(postgres, has_new_failure).await;
            let pause = if read.is_some() { INTERVAL } else { RETRY_PAUSE };
            postgres.checks.statistics.send_modify(|statistics| {
                statistics.read_at = read.as_ref().map(|(_, at)| *at).or(statistics.read_at);
                let sync_ms = read
                    .as_ref()
                    .and_then(|(server, _)| server.sync_ms_since(statistics.server.as_ref()));
                statistics.last_sync_ms = sync_ms.or(statistics.last_sync_ms);
                statistics.server = read.map(|(server, _)| server);
            });
            tokio::time::sleep(pause).await;
        }
    };
    let sizes = async {
        loop {
            tokio::time::sleep(RETRY_PAUSE).await;
            if postgres.checks.with_statistics(|statistics| statistics.server.is_some()) {
                let sizes = read_sizes(postgres).await;
                let sizes = postgres.checks.outcomes.note("the sizes of the databases", sizes);
                postgres
                    .checks
                    .statistics
                    .send_modify(|statistics| statistics.databases = sizes.unwrap_or_default());
                tokio::time::sleep(SIZES_INTERVAL).await;
            }
        }
    };
    tokio::join!(server, sizes);
}

/// A server that the guard has not started may belong to another program.
async fn require_own_server(postgres: &LocalPostgres) -> Result<(), SessionError> {
    postgres.server.postmaster().await.map(drop).map_err(|why| SessionError::Lost(why.to_string()))
}

fn numbers<const N: usize>(rows: &[TextRow]) -> Result<[u64; N], SessionError> {
    const WHAT: &str = "the statistics";
    let row =
        rows.first().ok_or(SessionError::Answer { what: WHAT, detail: "no row".to_owned() })?;
    let mut numbers = [0; N];
    for (column, number) in numbers.iter_mut().enumerate() {
        *number = row.value(column, WHAT)?;
    }
    Ok(numbers)
}

async fn read(postgres: &LocalPostgres) -> Result<(ServerStatistics, WallTime), SessionError> {
    let checkpoints = if howdah_pgdata::versions::has_checkpointer_view(postgres.install().major) {
        CHECKPOINTS
    } else {
        CHECKPOINTS_BEFORE_17
    };
    let now = "SELECT (extract(epoch FROM now()) * 1000)::int8, (current_setting('data_checksums') = 'on')::int,
        (current_setting('shared_buffers') = '128MB')::int";
    require_own_server(postgres).await?;
    let session = postgres.sessions.for_checks(QUERY_LIMIT).await?;
    let slots = format!("{SLOTS} LIMIT {MAX_LISTED}");
    let sql = session.repeated(&[ACTIVITY, TOTALS, AGES, WAL, checkpoints, &slots, now]).await?;
    let answers = session.rows(&sql).await?;
    let [activity, totals, ages, wal, checkpoints, slots, now] = answers.as_slice() else {
        return Err(SessionError::Answer {
            what: "the statistics",
            detail: format!("{} results", answers.len()),
        });
    };
    let slot = |row: &TextRow| {
        let name = row.text(0, "a slot")?.to_owned();
        Ok(SlotStatistics {
            name,
            is_active: row.flag(1, "a slot")?,
            retained_bytes: row.maybe(2, "a slot")?,
            delay: row.maybe(3, "a slot")?.map(|position| postgres.probes.wal_age(position)),
        })
    };
    let mut it = ServerStatistics {
        slots: slots.iter().map(slot).collect::<Result<_, SessionError>>()?,
        ..Default::default()
    };
    [
        it.active,
        it.idle,
        it.idle_in_transaction,
        it.connection_limit,
        it.lock_waiters,
        it.longest_query_ms,
        it.longest_transaction_ms,
    ] = numbers(activity)?;
    [
        it.commits,
        it.rollbacks,
        it.deadlocks,
        it.temp_bytes,
        it.rows_returned,
        it.blocks_read,
        it.checksum_failures,
        it.databases_with_new_failure,
    ] = numbers(totals)?;
    [it.xid_age, it.multixact_age] = numbers(ages)?;
    [it.archived, it.archive_failures, it.wal_bytes] = numbers(wal)?;
    [
        it.timed_checkpoints,
        it.requested_checkpoints,
        it.checkpoint_write_ms,
        it.checkpoint_sync_ms,
    ] = numbers(checkpoints)?;
    let [now, checksums, default_buffers] = numbers(now)?;
    it.has_checksums = checksums == 1;
    let state = postgres.state();
    let own = postgres.context.current_config();
    let is_chosen = [&state.settings.parameters, &own.postgresql.parameters]
        .iter()
        .any(|all| all.contains_key("shared_buffers"));
    it.untuned_memory_mb =
        (default_buffers == 1 && !is_chosen).then(howdah_pgdata::conf::memory::usable_mb).flatten();
    Ok((it, WallTime(now)))
}

async fn read_sizes(postgres: &LocalPostgres) -> Result<Vec<(String, u64)>, SessionError> {
    // The size of a database that has just been dropped is NULL.
    let sql = "SELECT datname, coalesce(pg_database_size(oid), 0) FROM pg_database WHERE NOT datistemplate ORDER BY 2 DESC, 1";
    require_own_server(postgres).await?;
    let rows = postgres.sessions.session(SIZES_LIMIT).await?.rows(sql).await?;
    let mut sizes: Vec<(String, u64)> = Vec::new();
    for row in rows.iter().flatten() {
        let name = if sizes.len() < MAX_LISTED { row.text(0, "a database")? } else { "" };
        let bytes: u64 = row.value(1, "a size")?;
        // Names that are not valid UTF-8 are all read as the same text.
        match sizes.iter_mut().find(|(known, _)| known == name) {
            Some((_, sum)) => *sum += bytes,
            None => sizes.push((name.to_owned(), bytes)),
        }
    }
    Ok(sizes)
}
