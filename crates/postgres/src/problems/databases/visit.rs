//! Tries one database as a client would, and compares its catalogs with this machine's libraries.

use std::time::Duration;

use howdah_core::Problem;
use howdah_core::text::clip;
use howdah_pgdata::session::{Session, SessionError, get};

use super::libraries::Libraries;
use crate::local::LocalPostgres;

/// The catalogs of a database can be large, and its disk slow. A visit that delays others is given up much earlier.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The default collation of the current database, from PostgreSQL 15 on.
const DEFAULT: &str = "SELECT NULL::text, datcollversion, pg_database_collation_actual_version(oid) \
                       FROM pg_database WHERE datname = current_database()";
/// Version 14 records no version for it, but `initdb` has recorded that of the C library for its other collations.
pub(in crate::problems) const STAND_INS_IN_14: &str = "FROM pg_collation c JOIN pg_database d ON d.datname = current_database() \
    WHERE collprovider = 'c' AND collencoding = d.encoding AND split_part(collcollate, '.', 1) = split_part(datcollate, '.', 1)";
/// The collations that an index can use: in a column, in an expression, or within a range or a row.
pub(in crate::problems) const IN_USE: &str = "FROM pg_collation c WHERE collversion IS NOT NULL AND c.oid IN ( \
    SELECT unnest(indcollation::oid[]) FROM pg_index UNION SELECT rngcollation FROM pg_range \
    UNION SELECT refobjid FROM pg_depend JOIN pg_class r ON r.oid = objid AND relkind IN ('i', 'c') \
      WHERE refclassid = 'pg_collation'::regclass AND classid = 'pg_class'::regclass)";

/// The extensions of the current database whose control file is missing, or a library in PostgreSQL's own directory.
const MISSING_EXTENSIONS: &str = "WITH libraries AS MATERIALIZED ( \
      SELECT DISTINCT d.refobjid AS extension, \
             (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR') || substr(p.probin, 8) AS path \
      FROM pg_proc p JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e' \
      WHERE p.oid >= 16384 AND p.probin LIKE '$libdir/%' AND current_setting('dynamic_library_path') = '$libdir') \
    SELECT extname::text FROM pg_extension WHERE oid >= 16384 \
      AND (extname NOT IN (SELECT name FROM pg_available_extensions()) OR oid IN ( \
        SELECT extension FROM libraries \
        WHERE (pg_stat_file(path, true)).size IS NULL AND (pg_stat_file(path || '.so', true)).size IS NULL))";

/// What is known of one database. A part that a visit cannot determine keeps its value.
#[derive(Debug, Default)]
pub(super) struct Database {
    /// PostgreSQL's message, if the database cannot be used.
    pub failure: Option<String>,
    pub collation: Option<Problem>,
    pub missing_extensions: Vec<String>,
}

pub(super) enum Failure {
    /// A client would get the same error.
    Broken(String),
    /// The error says nothing about the database.
    Unknown(String),
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        // A conflict with the replay, a lack of resources, a lock, or a time limit.
        let is_passing =
            |code: &str| ["40", "53", "55P03", "57"].iter().any(|class| code.starts_with(class));
        match error {
            SessionError::Statement { code, message, .. } if !is_passing(&code) => {
                Self::Broken(message)
            }
            other => Self::Unknown(other.to_string()),
        }
    }
}

/// Updates the collation and the extensions in `known`.
pub(super) async fn visit(
    postgres: &LocalPostgres,
    name: &str,
    known: &mut Database,
    libraries: &mut Libraries,
) -> Result<(), Failure> {
    let session = postgres.sessions.session_like_client(name, QUERY_TIMEOUT).await?;
    let row = session.row("SELECT EXISTS (SELECT FROM pg_extension WHERE oid >= 16384)").await?;
    let has_extensions = row.flag(0, "the extensions")?;
    // The database works. One of the further checks can fail without hiding the result of the other.
    let collation = other_collation(&session, name, postgres.install().major).await;
    let collation = collation.map(|found| known.collation = found);
    let missing = if has_extensions { missing_extensions(&session).await } else { Ok(Vec::new()) };
    let missing = missing.map(|found| known.missing_extensions = found);
    if has_extensions && known.missing_extensions.is_empty() {
        libraries.load(&session).await?;
    }
    collation.and(missing).map_err(|why| Failure::Unknown(why.to_string()))
}

async fn missing_extensions(session: &Session) -> Result<Vec<String>, SessionError> {
    let rows = session.query(MISSING_EXTENSIONS, &[]).await?;
    rows.iter().map(|row| get(row, 0, "an extension")).collect()
}

/// The first collation in use whose version differs from the one in the catalog.
pub(in crate::problems) async fn other_collation(
    session: &Session,
    database: &str,
    major: u32,
) -> Result<Option<Problem>, SessionError> {
    let default = if howdah_pgdata::versions::records_default_collation(major) {
        DEFAULT.to_owned()
    } else {
        format!(
            "(SELECT NULL::text, collversion, pg_collation_actual_version(c.oid) {STAND_INS_IN_14} LIMIT 1)"
        )
    };
    let sql = format!(
        "SELECT * FROM ({default} UNION ALL SELECT collname::text, collversion, pg_collation_actual_version(c.oid) {IN_USE}) c (name, recorded, actual) \
         WHERE recorded <> actual ORDER BY name NULLS FIRST LIMIT 1"
    );
    let Some(row) = session.query(&sql, &[]).await?.pop() else { return Ok(None) };
    let mut collation: Option<String> = get(&row, 0, "a collation")?;
    let mut recorded = get(&row, 1, "its version")?;
    let actual = get(&row, 2, "its version")?;
    let mut database = database.to_owned();
    collation.iter_mut().chain([&mut recorded, &mut database]).for_each(clip);
    Ok(Some(Problem::OtherCollation { database, collation, recorded, actual }))
}
