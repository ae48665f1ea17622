//! Keeps clients out of a database whose indexes assume another collation, and rebuilds these indexes on the primary.
//!
//! During a rebuild, some indexes have the old order and some the new one, so they are wrong on every member. A setting of the
//! database marks that time. It reaches the standbys, and the next leader, in the WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::cluster::Unfit;
use howdah_core::status::Detector;
use howdah_core::text::{Diagnostic, plain};
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::session::{Session, SessionError, get, identifier};
use howdah_pgdata::versions;
use tokio::time::sleep;

use super::databases::visit::{IN_USE, STAND_INS_IN_14, other_collation};
use crate::data_directory::closed::{self, Closed};
use crate::error::RequestError;
use crate::local::LocalPostgres;

const LIMIT: Duration = Duration::from_secs(30);
/// An index on a slow disk can take this long.
const INDEX_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);
/// How often a standby looks for the mark while a rebuild is likely.
const MARK_INTERVAL: Duration = Duration::from_millis(500);
const CONSENT_INTERVAL: Duration = Duration::from_secs(2);

/// Its value is an array with the oids of the collations.
const MARK: &str = "howdah.rebuilds_for";
const MARKED: &str = "SELECT datname::text, substr(c, 21)::oid[] FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, \
    unnest(setconfig) c WHERE setrole = 0 AND c LIKE 'howdah.rebuilds_for=%'";
const ROW_VERSIONS: &str =
    "SELECT datname::text, xmin::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
const OTHER_DEFAULT: &str = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 \
    AND CASE WHEN datcollversion IS NOT NULL THEN datcollversion <> pg_database_collation_actual_version(oid) END";
/// The catalog names only the collations of plain columns. Expressions, predicates, and types such as `jsonb`, ranges and rows
/// compare text, too. So an index is spared only if each of its keys has another collation, or a type without any text.
const INDEXES: &str = "SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class c ON c.oid = indexrelid \
    WHERE relkind = 'i' AND relpersistence <> 't' AND indisready AND indexrelid >= 16384 AND cardinality($1::oid[]) > 0 \
      AND (indcollation::oid[] && $1 OR indexprs IS NOT NULL OR indpred IS NOT NULL OR EXISTS ( \
        SELECT FROM unnest(indclass::oid[], indcollation::oid[]) k (class, coll) \
        JOIN pg_opclass o ON o.oid = class JOIN pg_type t ON t.oid = opcintype \
        WHERE coll = 0 AND typcategory NOT IN ('B', 'D', 'G', 'I', 'N', 'T', 'V') \
          AND t.oid NOT IN ('uuid'::regtype, 'bytea'::regtype, 'anyenum'::regtype))) ORDER BY indexrelid";
const DEFAULT_COLLATION: u32 = 100;

/// Whether the members differ in their collations, or have done so until a moment ago.
fn is_likely(postgres: &LocalPostgres) -> bool {
    postgres.state().collations_differ()
        || !closed::read(&postgres.data_dir()).is_ok_and(|closed| closed.is_empty())
}

pub(super) fn interval(postgres: &LocalPostgres) -> Duration {
    if is_likely(postgres) { MARK_INTERVAL } else { Duration::from_secs(5) }
}

async fn marked(session: &Session) -> Result<BTreeMap<String, Vec<u32>>, SessionError> {
    let rows = session.query(MARKED, &[]).await?;
    rows.iter()
        .map(|row| Ok((get(row, 0, "a database")?, get(row, 1, "its collations")?)))
        .collect()
}

/// A standby that lags can replay a whole rebuild between two looks at the mark. The rebuild also changes the database's row,
/// which makes the last check of the databases void.
async fn notice_missed_rebuilds(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<(), SessionError> {
    let mut versions = BTreeMap::new();
    for row in session.query(ROW_VERSIONS, &[]).await? {
        versions.insert(get(&row, 0, "a database")?, get(&row, 1, "its version")?);
    }
    let before = postgres.checks.database_rows.send_replace(versions.clone());
    for (name, version) in &versions {
        if before.get(name).is_some_and(|old| old != version) && !is_settled(postgres, name).await {
            postgres.checks.databases_checked.send_replace(0);
            postgres.context.check_now.send_replace(());
        }
    }
    Ok(())
}

/// The subscriptions start with the promotion, so the server must know the closed databases before it.
pub(crate) async fn before_promotion(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<(), RequestError> {
    if may_differ(postgres) && close_known(postgres, session).await? {
        postgres.configuration.rewrite_files().await?;
    }
    Ok(())
}

/// On a primary, closes the databases that are known to differ. The next check of all databases can close further ones.
pub(crate) async fn before_clients(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let session = postgres.sessions.session(LIMIT).await?;
    notice_missed_rebuilds(postgres, &session).await?;
    postgres.checks.is_newly_open.store(may_differ(postgres), Ordering::Relaxed);
    close_known(postgres, &session).await.map(drop)
}

fn may_differ(postgres: &LocalPostgres) -> bool {
    postgres.has_unchecked_databases() || is_likely(postgres)
}

/// Returns whether the list of closed databases has changed.
async fn close_known(postgres: &LocalPostgres, session: &Session) -> Result<bool, RequestError> {
    let mut names = postgres.checks.other_collations.borrow().clone();
    if may_differ(postgres) {
        names.extend(marked(session).await?.into_keys());
        if versions::records_default_collation(postgres.install().major) {
            names.extend(with_other_default(session).await?);
        }
    }
    Ok(closed::update(&postgres.data_dir(), |closed| closed.extend(names))?)
}

async fn with_other_default(session: &Session) -> Result<Closed, SessionError> {
    if let Ok(rows) = session.query(OTHER_DEFAULT, &[]).await {
        return rows.iter().map(|row| get(row, 0, "a database")).collect();
    }
    // A database whose locale this machine lacks causes an error. It admits no client, but must not hide the others.
    let mut found = Closed::new();
    let of_one = format!("{OTHER_DEFAULT} AND oid = $1");
    for row in session.query("SELECT oid FROM pg_database", &[]).await? {
        let oid: u32 = get(&row, 0, "a database")?;
        if let Ok([row]) = session.query(&of_one, &[&oid]).await.as_deref() {
            found.insert(get(row, 0, "a database")?);
        }
    }
    Ok(found)
}

/// Called after each check of all databases, with those that differ.
pub(super) async fn after_check(
    postgres: &LocalPostgres,
    names: BTreeSet<String>,
) -> Result<(), RequestError> {
    postgres.checks.other_collations.send_replace(names.clone());
    let state = postgres.state();
    let must_close = match state.held() {
        Some(record) if record.holder == postgres.context.config.name => {
            postgres.checks.is_newly_open.swap(false, Ordering::Relaxed)
        }
        // If the leader has had the same difference for long, a standby's results are no worse than its own.
        _ => !state.leader_has(Unfit::OtherCollation),
    };
    if must_close { close(postgres, names).await } else { Ok(()) }
}

async fn close(postgres: &LocalPostgres, names: Closed) -> Result<(), RequestError> {
    if closed::update(&postgres.data_dir(), |closed| closed.extend(names.clone()))? {
        postgres.configuration.rewrite_files().await?;
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname::text = ANY($1) \
                   AND backend_type = 'client backend' AND application_name <> 'howdah'";
        postgres.sessions.session(LIMIT).await?.query(sql, &[&Vec::from_iter(names)]).await?;
    }
    Ok(())
}

async fn open(postgres: &LocalPostgres, name: &str) -> Result<(), RequestError> {
    postgres.checks.other_collations.send_modify(|names| names.retain(|other| other != name));
    closed::update(&postgres.data_dir(), |closed| closed.retain(|other| other != name))?;
    postgres.configuration.rewrite_files().await?;
    postgres.context.check_now.send_replace(());
    Ok(())
}

/// Closes the marked databases, and opens those that are right again. On a primary, that can take hours.
pub(super) async fn closed_databases(postgres: &LocalPostgres) -> Result<(), RequestError> {
    if postgres.configuration.last_written().1 == HbaMode::ClientsBlocked {
        return Ok(());
    }
    let session = postgres.sessions.for_checks(LIMIT).await?;
    let marks = marked(&session).await?;
    // While the leader differs, the check would close nothing.
    if !postgres.state().leader_has(Unfit::OtherCollation) {
        notice_missed_rebuilds(postgres, &session).await?;
    }
    close(postgres, marks.keys().cloned().collect()).await?;
    let mut failure = None;
    for name in closed::read(&postgres.data_dir())? {
        let problem = |cause| Some(Problem::RebuildsIndexes { database: plain(&name), cause });
        let exists = "SELECT pg_is_in_recovery() FROM pg_database WHERE datname::text = $1";
        let found = postgres.sessions.for_checks(LIMIT).await?.query(exists, &[&name]).await?;
        let is_right = match found.first().map(|row| get(row, 0, "the role")).transpose()? {
            None => true,
            Some(true) => !marks.contains_key(&name) && is_settled(postgres, &name).await,
            Some(false) => {
                postgres.context.problems.set(Detector::Rebuild, failure.clone().or(problem(None)));
                let result = rebuild(postgres, &name, marks.get(&name)).await;
                result.map_err(|why| failure = problem(Some(Diagnostic(why.to_string())))).is_ok()
            }
        };
        if is_right {
            open(postgres, &name).await?;
        }
    }
    let has_failed = failure.is_some();
    postgres.context.problems.set(Detector::Rebuild, failure);
    if has_failed {
        sleep(LIMIT).await;
    }
    Ok(())
}

/// Whether the catalog of this database has the versions of this machine's libraries.
async fn is_settled(postgres: &LocalPostgres, database: &str) -> bool {
    let Ok(session) = postgres.sessions.session_in(database, LIMIT).await else { return false };
    matches!(other_collation(&session, database, postgres.install().major).await, Ok(None))
}

/// `mark`: the collations of a rebuild that has not ended.
async fn rebuild(
    postgres: &LocalPostgres,
    database: &str,
    mark: Option<&Vec<u32>>,
) -> Result<(), SessionError> {
    let session = postgres.sessions.session_in(database, INDEX_LIMIT).await?;
    // With the check of the connection, the statement ends when the session is dropped.
    session.execute("SET lock_timeout = 0; SET client_connection_check_interval = 1000").await?;
    let (mut collations, mut last) =
        other_collations(&session, database, postgres.install().major).await?;
    let differs = !collations.is_empty();
    collations.extend(mark.into_iter().flatten());
    collations.sort_unstable();
    collations.dedup();
    let indexes = session.query(INDEXES, &[&collations]).await?;
    let alter = format!("ALTER DATABASE {}", identifier(database));
    let unmark = format!("{alter} RESET {MARK}");
    // This changes nothing but the version of the row.
    last.push(format!("{alter} ALLOW_CONNECTIONS true"));
    last.push(unmark.clone());
    let work = async {
        if !indexes.is_empty() {
            tracing::info!(
                database,
                indexes = indexes.len(),
                "rebuilding indexes before clients can use the database"
            );
            let list: Vec<String> = collations.iter().map(ToString::to_string).collect();
            session.execute(&format!("{alter} SET {MARK} = '{{{}}}'", list.join(","))).await?;
            sleep(3 * MARK_INTERVAL).await;
        }
        // The function of an index may rely on the usual path.
        session.execute("SET search_path = pg_catalog, public").await?;
        for row in &indexes {
            session.execute(&format!("REINDEX INDEX {}", get::<&str>(row, 0, "an index")?)).await?;
        }
        // One transaction records all versions, and removes the mark.
        session.execute(&last.join("; ")).await
    };
    // An operator who records the new versions accepts the indexes as they are.
    let accepted = async {
        sleep(CONSENT_INTERVAL).await;
        while !is_settled(postgres, database).await {
            sleep(CONSENT_INTERVAL).await;
        }
    };
    tokio::select! {
        result = work => result,
        () = accepted, if differs => postgres.sessions.session(LIMIT).await?.execute(&unmark).await,
    }
}

/// The collations of this database that differ, and the statements that record their new versions.
async fn other_collations(
    session: &Session,
    database: &str,
    major: u32,
) -> Result<(Vec<u32>, Vec<String>), SessionError> {
    let (mut collations, mut refreshes) = (Vec::new(), Vec::new());
    let differing = |from: &str| {
        format!(
            "SELECT * FROM (SELECT c.oid, c.oid::regcollation::text AS name, collversion {from} OFFSET 0) c WHERE collversion <> pg_collation_actual_version(oid)"
        )
    };
    let mut named = session.query(&differing(IN_USE), &[]).await?;
    if versions::records_default_collation(major) {
        let sql = format!("{OTHER_DEFAULT} AND datname = current_database()");
        if !session.query(&sql, &[]).await?.is_empty() {
            collations.push(DEFAULT_COLLATION);
            refreshes
                .push(format!("ALTER DATABASE {} REFRESH COLLATION VERSION", identifier(database)));
        }
    } else {
        let stand_ins = session.query(&differing(STAND_INS_IN_14), &[]).await?;
        collations.extend((!stand_ins.is_empty()).then_some(DEFAULT_COLLATION));
        named.extend(stand_ins);
    }
    for row in &named {
        collations.push(get(row, 0, "a collation")?);
        refreshes.push(format!(
            "ALTER COLLATION {} REFRESH VERSION",
            get::<&str>(row, 1, "a collation")?
        ));
    }
    Ok((collations, refreshes))
}
