//! Finds the long transactions, index builds and loads of clients.

use howdah_core::status::{LongWork, WorkKind};
use howdah_pgdata::session::{Session, SessionError, client_session};

const WHAT: &str = "the long transactions";
/// One statement with `CONCURRENTLY`, and a procedure, run several transactions. Howdah resumes its own work.
const OLDEST: &str = "SELECT pid, usename, datname, application_name, age_s,
  pid IN (SELECT pid FROM pg_stat_progress_create_index),
  pid IN (SELECT pid FROM pg_stat_progress_copy WHERE command = 'COPY FROM'), state LIKE 'idle%'
FROM pg_stat_activity, CAST(extract(epoch FROM now() - least(xact_start, query_start)) AS int8) age_s
WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND application_name !~ '^(howdah$|pgBackRest)'";

/// `oldest_s` is the age of the oldest transaction, which usually makes the query needless.
pub(super) async fn find(session: &Session, oldest_s: i64) -> Result<Vec<LongWork>, SessionError> {
    let (mut all, least_s) = (Vec::new(), LongWork::MIN_AGE.as_secs());
    if oldest_s < least_s.cast_signed() {
        return Ok(all);
    }
    let sql =
        format!("{OLDEST} AND age_s >= {least_s} ORDER BY 6 DESC, 7 DESC, 8, age_s DESC LIMIT 5");
    for row in session.rows(&sql).await?.concat() {
        let kind = match (row.flag(5, WHAT)?, row.flag(6, WHAT)?, row.flag(7, WHAT)?) {
            (true, ..) => WorkKind::IndexBuild,
            (_, true, _) => WorkKind::Load,
            (.., true) => WorkKind::IdleTransaction,
            _ => WorkKind::Transaction,
        };
        all.push(LongWork { session: client_session(&row)?, kind, age_s: row.value(4, WHAT)? });
    }
    Ok(all)
}
