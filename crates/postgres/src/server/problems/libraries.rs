//! Compares the programs and libraries on this machine with what the running server and its databases assume.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::cluster::operation::postgres_version_number;
use howdah_core::text::clip;
use tokio::time::Instant;

use super::Detector;
use super::watch::log_failure;
use crate::install::Install;
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::{Session, get};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The check of the catalogs connects to each database, so the pause after it grows with their number.
const PAUSE_PER_DATABASE: Duration = Duration::from_secs(20);
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// The pause while something differs, so that a repair is noticed soon.
const REPAIR_PAUSE: Duration = Duration::from_secs(10);
/// Their names become a tag.
const MAX_EXTENSIONS: usize = 20;

/// The default collation of the current database, from PostgreSQL 15 on.
const DEFAULT: &str = "SELECT NULL::text, datcollversion, pg_database_collation_actual_version(oid) \
                       FROM pg_database WHERE datname = current_database()";
/// Version 14 records no version for it, but `initdb` has recorded that of the C library for its other collations.
const DEFAULT_IN_14: &str = "(SELECT NULL::text, collversion, pg_collation_actual_version(c.oid) \
                             FROM pg_collation c JOIN pg_database d ON d.datname = current_database() \
                             WHERE collprovider = 'c' AND collencoding = d.encoding \
                             AND split_part(collcollate, '.', 1) = split_part(datcollate, '.', 1) LIMIT 1)";
const OF_INDEXES: &str = "SELECT collname::text, collversion, pg_collation_actual_version(oid) FROM pg_collation \
                          WHERE collversion IS NOT NULL AND oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index)";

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

/// What the last checks have seen.
#[derive(Default)]
pub(super) struct Libraries {
    /// The postmaster whose catalogs were checked, and when the next check is due.
    catalogs: Option<(i32, Instant)>,
    /// Inode and time of the last change of the program `postgres`, and its version.
    program: Option<((u64, i64), Option<u32>)>,
}

impl Libraries {
    pub async fn check(&mut self, postgres: &LocalPostgres) -> Result<(), RequestError> {
        let postmaster = postgres.server.postmaster().await?;
        let (installed, running) =
            (self.installed(postgres).await, postgres.probes.details().server_version);
        let newer = installed.filter(|installed| is_minor_update(*installed, running));
        let problem = newer.map(|installed| Problem::NewPostgres { installed, running });
        postgres.context.problems.set(Detector::NewPostgres, problem);
        if self.catalogs.is_none_or(|(pid, due)| pid != postmaster || due <= Instant::now()) {
            let pause = check_catalogs(postgres).await?;
            self.catalogs = Some((postmaster, Instant::now() + pause));
        }
        // When the indexes are rebuilt for another member's libraries, this member is the one that differs.
        let differs = postgres.state().members.values().any(|it| it.tags.has_other_collation());
        if let Some((_, due)) = self.catalogs.as_mut().filter(|_| differs) {
            *due = (*due).min(Instant::now() + REPAIR_PAUSE);
        }
        Ok(())
    }

    /// The version of the program `postgres`. The program is run only after it has changed.
    async fn installed(&mut self, postgres: &LocalPostgres) -> Option<u32> {
        let file = tokio::fs::metadata(postgres.install().postgres()).await.ok()?;
        let (file, dir) = ((file.ino(), file.ctime()), postgres.install().bin_dir.clone());
        if self.program.is_none_or(|(known, _)| known != file) {
            let install = crate::spawn_blocking(move || Install::at(&dir)).await.ok()?.ok()?;
            let version = install.version.split_whitespace().find_map(postgres_version_number);
            self.program = Some((file, version));
        }
        self.program?.1
    }
}

/// A restart never changes the major version. Just after an upgrade, `running` can still be that of the previous server.
fn is_minor_update(installed: u32, running: u32) -> bool {
    installed > running && installed / 10_000 == running / 10_000
}

/// Compares the collations and the extensions of all databases with this machine. Returns the pause until the next check.
async fn check_catalogs(postgres: &LocalPostgres) -> Result<Duration, RequestError> {
    let sql = "SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate \
               AND datconnlimit <> -2 ORDER BY 1";
    let databases = postgres.sessions.session(QUERY_TIMEOUT).await?.query(sql, &[]).await?;
    let (mut collation, mut missing, began) = (None, BTreeMap::new(), Instant::now());
    let mut is_complete = true;
    for row in &databases {
        let mut database: String = get(row, 0, "a database")?;
        let session = postgres.sessions.session_in(&database, QUERY_TIMEOUT).await?;
        clip(&mut database);
        if collation.is_none() {
            collation = other_collation(&session, &database, postgres.install().major).await?;
        }
        // A damaged control file lets this fail, which must not hide a collation.
        let rows = log_failure(session.query(MISSING_EXTENSIONS, &[]).await.map_err(Into::into));
        is_complete &= rows.is_some();
        for row in rows.unwrap_or_default() {
            let name: String = get(&row, 0, "an extension")?;
            missing.entry(name).or_insert_with(|| database.clone());
        }
    }
    let pause = match collation.is_some() || !missing.is_empty() {
        true => REPAIR_PAUSE.max(began.elapsed() * 20),
        false => PAUSE_PER_DATABASE
            .saturating_mul(u32::try_from(databases.len().max(1)).unwrap_or(u32::MAX)),
    };
    let names: Vec<String> = missing.keys().take(MAX_EXTENSIONS).cloned().collect();
    let extensions = missing
        .into_values()
        .next()
        .map(|database| Problem::MissingExtensions { names: names.clone(), database });
    postgres.checks.has_other_collation.send_replace(Some(collation.is_some()));

    postgres.context.problems.set(Detector::Collation, collation);
    if is_complete || extensions.is_some() {
        postgres.checks.missing_extensions.send_replace(Some(names));
        postgres.context.problems.set(Detector::Extensions, extensions);
    }
    Ok(pause.min(MAX_PAUSE))
}

/// The first collation in use whose version differs from the one in the catalog.
async fn other_collation(
    session: &Session,
    database: &str,
    major: u32,
) -> Result<Option<Problem>, RequestError> {
    let default =
        if crate::versions::records_default_collation(major) { DEFAULT } else { DEFAULT_IN_14 };
    let sql = format!(
        "SELECT * FROM ({default} UNION ALL {OF_INDEXES}) c (name, recorded, actual) \
         WHERE recorded <> actual ORDER BY name NULLS FIRST LIMIT 1"
    );
    let Some(row) = session.query(&sql, &[]).await?.pop() else { return Ok(None) };
    let mut collation: Option<String> = get(&row, 0, "a collation")?;
    let (mut recorded, actual) = (get(&row, 1, "its version")?, get(&row, 2, "its version")?);
    collation.iter_mut().chain([&mut recorded]).for_each(clip);
    Ok(Some(Problem::OtherCollation { database: database.to_owned(), collation, recorded, actual }))
}

#[cfg(test)]
mod tests {
    use super::is_minor_update;

    #[test]
    fn only_a_minor_update_needs_a_restart() {
        assert!(is_minor_update(160_015, 160_014));
        for running in [0, 160_014, 180_006, 180_007] {
            assert!(!is_minor_update(180_006, running), "{running}");
        }
    }
}
