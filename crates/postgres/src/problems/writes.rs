//! Finds out whether a running server refuses writes, or will do so.

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::status::problem::VacuumObstacle;
use howdah_core::text::clip;
use howdah_pgdata::session::{Session, TextRow};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// PostgreSQL assigns no transaction ID or multixact ID that is this much newer than the oldest unfrozen one.
const STOP_AGE: u64 = (1 << 31) - 1 - 3_000_000;
/// A greater age is a problem, unless autovacuum is configured to permit it.
const HIGH_AGE: u64 = 1_000_000_000;
/// How many IDs autovacuum may take to freeze the rows.
const VACUUM_MARGIN: u64 = 100_000_000;

const AGES: &str = "SELECT * FROM (
  SELECT datname, false, age(datfrozenxid), current_setting('autovacuum_freeze_max_age') FROM pg_database UNION ALL
  SELECT datname, true, mxid_age(datminmxid), current_setting('autovacuum_multixact_freeze_max_age') FROM pg_database
) ages (name, is_multixact, age, permitted) ORDER BY age DESC, name LIMIT 1";

const OBSTACLE: &str = "SELECT * FROM (
  SELECT 'slot', slot_name::text, greatest(age(xmin), age(catalog_xmin)) FROM pg_replication_slots UNION ALL
  SELECT 'prepared', gid, age(transaction) FROM pg_prepared_xacts UNION ALL
  SELECT 'session', pid::text, greatest(age(backend_xmin), age(backend_xid)) FROM pg_stat_activity
) held (kind, name, age) WHERE age IS NOT NULL ORDER BY age DESC LIMIT 1";

/// Only the first two digits, so that the status does not change with each transaction.
fn rounded_down(number: u64) -> u64 {
    let step = 10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    number / step * step
}

fn is_dangerous(age: u64, permitted: u64) -> bool {
    age >= HIGH_AGE.max(permitted + VACUUM_MARGIN)
}

fn name(row: &TextRow, column: usize) -> Result<String, RequestError> {
    let mut name = row.text(column, "a name")?.to_owned();
    clip(&mut name);
    Ok(name)
}

pub(super) async fn wraparound(session: &Session) -> Result<Option<Problem>, RequestError> {
    let oldest = session.row(&session.repeated(&[AGES]).await?).await?;
    let is_multixact = oldest.flag(1, "an age")?;
    let age = oldest.value::<u64>(2, "an age")?;
    if !is_dangerous(age, oldest.value(3, "an age")?) {
        return Ok(None);
    }
    let held = session.rows(OBSTACLE).await?.into_iter().flatten().next();
    let held = held.filter(|row| {
        !is_multixact && row.value::<u64>(2, "an age").is_ok_and(|own_age| own_age > age / 2)
    });
    let held_by = match &held {
        None => None,
        Some(row) => Some(match row.text(0, "a kind")? {
            "slot" => VacuumObstacle::Slot(name(row, 1)?),
            "prepared" => VacuumObstacle::PreparedTransaction(name(row, 1)?),
            _ => VacuumObstacle::Session { pid: row.value(1, "a process")? },
        }),
    };
    let ids_left = rounded_down(STOP_AGE.saturating_sub(age));
    Ok(Some(Problem::Wraparound { database: name(&oldest, 0)?, is_multixact, ids_left, held_by }))
}

const READ_ONLY: &str = "default_transaction_read_only";

/// The agent's own sessions override the parameter, so its value for others follows from its sources. `ALTER ROLE ALL`
/// takes precedence over the files, and an exception for one role or database means that some clients can write. A file
/// that has changed since the last reload proves nothing.
pub(super) async fn read_only_default(
    postgres: &LocalPostgres,
    session: &Session,
    is_primary: bool,
) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT 'ALTER ROLE ALL RESET default_transaction_read_only', split_part(c, '=', 2)::bool, true \
               FROM pg_db_role_setting CROSS JOIN unnest(setconfig) c \
               WHERE CASE WHEN c LIKE 'default_transaction_read_only=%' \
               THEN setrole = 0 AND setdatabase = 0 OR NOT split_part(c, '=', 2)::bool END ORDER BY 2; \
               SELECT sourcefile || ', line ' || sourceline, setting::bool, \
               (pg_stat_file(sourcefile)).modification <= pg_conf_load_time() FROM pg_file_settings \
               WHERE lower(name) = 'default_transaction_read_only' AND error IS NULL ORDER BY seqno DESC LIMIT 1";
    let Some(row) = session.rows(sql).await?.into_iter().flatten().next() else { return Ok(None) };
    if !row.flag(2, "a setting")? {
        return Ok(postgres.context.problems.get(Detector::ReadOnlyDefault));
    }
    let place = name(&row, 0)?;
    let file = place.rsplit_once(", line ").map(|(file, _)| file);
    let is_cluster_wide = file.is_some_and(|file| file.ends_with("/howdah.conf"))
        && !postgres.context.member_parameters().contains_key(READ_ONLY);
    // A standby reports what it would inherit, so that it does not count as writable after its promotion.
    if !row.flag(1, "a setting")? || !(is_primary || is_cluster_wide || file.is_none()) {
        return Ok(None);
    }
    let remedy = match file {
        _ if is_cluster_wide => format!("howdah edit-config -p {READ_ONLY}=null"),
        Some(file) if file.ends_with("/howdah.conf") => {
            "postgresql.parameters in the leader's configuration file".to_owned()
        }
        Some(file) if file.ends_with("/postgresql.auto.conf") => {
            format!("ALTER SYSTEM RESET {READ_ONLY}; SELECT pg_reload_conf()")
        }
        _ => place,
    };
    Ok(Some(Problem::ReadOnlyDefault(remedy)))
}

/// The first databases that refuse writes because of `ALTER DATABASE`.
pub(super) async fn read_only_databases(session: &Session) -> Result<Vec<String>, RequestError> {
    let sql = "SELECT datname FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase \
               CROSS JOIN unnest(setconfig) c WHERE setrole = 0 AND CASE WHEN c LIKE 'default_transaction_read_only=%' \
               THEN split_part(c, '=', 2)::bool END ORDER BY 1 LIMIT 5";
    session.rows(sql).await?.iter().flatten().map(|row| name(row, 0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraparound_is_announced_before_writes_stop_with_any_setting() {
        assert!(
            !is_dangerous(999_999_999, 200_000_000) && is_dangerous(1_000_000_000, 200_000_000)
        );
        assert!(!is_dangerous(1_500_000_000, 1_500_000_000));
        assert!(is_dangerous(STOP_AGE - 40_000_000, 2_000_000_000));
        assert_eq!([0, 7, 999, 1_144_483_647].map(rounded_down), [0, 7, 990, 1_100_000_000]);
    }
}
