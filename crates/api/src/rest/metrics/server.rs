//! The metrics of the local PostgreSQL and of its volumes.

use howdah_core::status::Usage;
use howdah_core::status::problem::Volume;
use howdah_postgres::check_results::statistics::{ServerStatistics, Statistics};

use super::Page;
use super::health::seconds;

type Value = fn(&ServerStatistics) -> u64;

/// Name, help text, and value. The values of metrics in seconds are in milliseconds.
#[rustfmt::skip]
const SINGLE: [(&str, &str, Value); 13] = [
    ("howdah_postgres_connections_limit", "Connections that are available to clients", |server| server.connection_limit),
    ("howdah_postgres_checksum_failures_total", "Reads of pages with an invalid checksum", |server| server.checksum_failures),
    ("howdah_postgres_deadlocks_total", "Deadlocks", |server| server.deadlocks),
    ("howdah_postgres_temp_bytes_total", "Data that queries have written to temporary files", |server| server.temp_bytes),
    ("howdah_postgres_rows_returned_total", "Rows and index entries that scans have returned", |server| server.rows_returned),
    ("howdah_postgres_longest_query_seconds", "Age of the oldest running query of a client", |server| server.longest_query_ms),
    ("howdah_postgres_longest_transaction_seconds", "Age of the oldest transaction of a client", |server| server.longest_transaction_ms),
    ("howdah_postgres_lock_waiters", "Sessions that wait for a lock", |server| server.lock_waiters),
    ("howdah_postgres_xid_age", "Age of the oldest unfrozen transaction ID", |server| server.xid_age),
    ("howdah_postgres_multixact_age", "Age of the oldest multixact ID", |server| server.multixact_age),
    ("howdah_wal_archived_total", "Files that archive_command has archived", |server| server.archived),
    ("howdah_wal_archive_failures_total", "Failures of archive_command", |server| server.archive_failures),
    ("howdah_wal_directory_bytes", "Size of the files in pg_wal", |server| server.wal_bytes),
];

/// Name, help text, label, and its values.
type Labeled = (&'static str, &'static str, &'static str, &'static [(&'static str, Value)]);

#[rustfmt::skip]
const LABELED: [Labeled; 4] = [
    ("howdah_postgres_connections", "Connections of clients", "state",
        &[("active", |server| server.active), ("idle", |server| server.idle), ("idle_in_transaction", |server| server.idle_in_transaction)]),
    ("howdah_postgres_transactions_total", "Transactions in all databases", "outcome",
        &[("commit", |server| server.commits), ("rollback", |server| server.rollbacks)]),
    ("howdah_checkpoints_total", "Checkpoints", "kind",
        &[("timed", |server| server.timed_checkpoints), ("requested", |server| server.requested_checkpoints)]),
    ("howdah_checkpoint_seconds_total", "Time spent in checkpoints", "phase",
        &[("write", |server| server.checkpoint_write_ms), ("sync", |server| server.checkpoint_sync_ms)]),
];

pub(super) fn render(page: &mut Page<'_>, statistics: &Statistics, is_running: bool) {
    let server = statistics.server.as_ref().filter(|_| is_running);
    let scaled = |metric: &str, value: u64| {
        value as f64 / if metric.contains("_seconds") { 1000.0 } else { 1.0 }
    };
    for (metric, help, value) in SINGLE {
        page.optional(metric, help, server.map(|server| scaled(metric, value(server))));
    }
    for (metric, help, label, values) in LABELED {
        let samples =
            values.iter().filter_map(|(text, value)| Some((*text, scaled(metric, value(server?)))));
        page.labeled(metric, help, label, samples);
    }
    let slots = || server.iter().flat_map(|server| &server.slots);
    let retained = slots().filter_map(|slot| Some((&*slot.name, slot.retained_bytes? as f64)));
    page.labeled(
        "howdah_slot_retained_bytes",
        "WAL that the replication slot retains",
        "slot",
        retained,
    );
    let active = slots().map(|slot| (&*slot.name, f64::from(u8::from(slot.is_active))));
    page.labeled("howdah_slot_active", "1 if the replication slot is in use", "slot", active);
    let delays = slots().filter_map(|slot| Some((&*slot.name, slot.delay?.as_secs() as f64)));
    page.labeled(
        "howdah_slot_delay_seconds",
        "Age of the oldest WAL that the slot's consumer has not confirmed",
        "slot",
        delays,
    );
    let unarchived = server.map(|_| statistics.unarchived);
    page.optional(
        "howdah_wal_unarchived_files",
        "Files that are not archived",
        unarchived.map(|unarchived| unarchived.files as f64),
    );
    page.optional(
        "howdah_wal_unarchived_seconds",
        "Age of the oldest file that is not archived",
        unarchived.map(|unarchived| unarchived.seconds as f64),
    );
    let sizes = statistics.databases.iter().map(|(name, bytes)| (&**name, *bytes as f64));
    page.labeled("howdah_database_size_bytes", "Size of the database", "database", sizes);
    let help = "When the agent last read the statistics of PostgreSQL";
    page.optional(
        "howdah_postgres_probe_last_success_timestamp_seconds",
        help,
        statistics.read_at.map(seconds),
    );
    let volumes = |bytes: fn(Usage) -> u64| {
        statistics.volumes.iter().map(move |(volume, usage)| (name(*volume), bytes(*usage) as f64))
    };
    page.labeled(
        "howdah_volume_size_bytes",
        "Size of the volume, without the space reserved for root",
        "volume",
        volumes(|usage| usage.limit),
    );
    page.labeled(
        "howdah_volume_free_bytes",
        "Free space of the volume",
        "volume",
        volumes(|usage| usage.limit - usage.used),
    );
}

fn name(volume: Volume) -> &'static str {
    match volume {
        Volume::Data => "data",
        Volume::Wal => "wal",
        Volume::RaftLog => "raft",
        Volume::Tablespace => "tablespace",
    }
}
