//! Compares the programs and libraries on this machine with what the running server and its indexes assume.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::operation::postgres_version_number;
use howdah_core::text::clip;
use tokio::time::Instant;

use super::Detector;
use crate::install::Install;
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::{Session, get};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The check connects to each database. A server loads other libraries only when it starts, but the catalog can change.
const COLLATIONS_INTERVAL: Duration = Duration::from_secs(600);
/// The same while the versions differ, so that a repair is noticed soon.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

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

/// What the last checks have seen.
#[derive(Default)]
pub(super) struct Libraries {
    /// The postmaster whose collations were checked, and when the next check is due.
    collations: Option<(i32, Instant)>,
    /// Inode and time of the last change of the program `postgres`, and its version.
    program: Option<((u64, i64), Option<u32>)>,
}

impl Libraries {
    pub async fn check(&mut self, postgres: &LocalPostgres) -> Result<(), RequestError> {
        let postmaster = postgres.server.postmaster().await?;
        let (installed, running) =
            (self.installed(postgres).await, postgres.probes.details().server_version);
        let newer = installed.filter(|installed| running != 0 && *installed > running);
        let problem = newer.map(|installed| Problem::NewPostgres { installed, running });
        postgres.context.problems.set(Detector::NewPostgres, problem);
        if self.collations.is_none_or(|(pid, due)| pid != postmaster || due <= Instant::now()) {
            let problem = other_collation(postgres).await?;
            let pause = if problem.is_some() { REPAIR_INTERVAL } else { COLLATIONS_INTERVAL };
            self.collations = Some((postmaster, Instant::now() + pause));
            postgres.checks.has_other_collation.send_replace(Some(problem.is_some()));
            postgres.context.problems.set(Detector::Collation, problem);
        }
        // When the indexes are rebuilt for another member's libraries, this member is the one that differs.
        let differs = postgres.state().members.values().any(|it| it.tags.has_other_collation());
        if let Some((_, due)) = self.collations.as_mut().filter(|_| differs) {
            *due = (*due).min(Instant::now() + REPAIR_INTERVAL);
        }
        Ok(())
    }

    /// The version of the program `postgres`. The program is run only after it has changed.
    async fn installed(&mut self, postgres: &LocalPostgres) -> Option<u32> {
        let file = tokio::fs::metadata(postgres.install().postgres()).await.ok()?;
        let (file, dir) = ((file.ino(), file.ctime()), postgres.install().bin_dir.clone());
        if self.program.is_none_or(|(known, _)| known != file) {
            let install =
                tokio::task::spawn_blocking(move || Install::at(&dir)).await.ok()?.ok()?;
            let version = install.version.split_whitespace().find_map(postgres_version_number);
            self.program = Some((file, version));
        }
        self.program?.1
    }
}

/// The first collation in use whose version differs from the one in the catalog.
async fn other_collation(postgres: &LocalPostgres) -> Result<Option<Problem>, RequestError> {
    let sql = "SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate \
               AND datconnlimit <> -2 ORDER BY 1";
    let databases = postgres.sessions.session(QUERY_TIMEOUT).await?.query(sql, &[]).await?;
    for row in databases {
        let database: String = get(&row, 0, "a database")?;
        let session = postgres.sessions.session_in(&database, QUERY_TIMEOUT).await?;
        if let Some(problem) = in_database(&session, database, postgres.install().major).await? {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}

async fn in_database(
    session: &Session,
    mut database: String,
    major: u32,
) -> Result<Option<Problem>, RequestError> {
    let default = if major >= 15 { DEFAULT } else { DEFAULT_IN_14 };
    let sql = format!(
        "SELECT * FROM ({default} UNION ALL {OF_INDEXES}) c (name, recorded, actual) \
         WHERE recorded <> actual ORDER BY name NULLS FIRST LIMIT 1"
    );
    let Some(row) = session.query(&sql, &[]).await?.pop() else { return Ok(None) };
    let mut collation: Option<String> = get(&row, 0, "a collation")?;
    let (mut recorded, actual) = (get(&row, 1, "its version")?, get(&row, 2, "its version")?);
    [&mut database, &mut recorded].into_iter().chain(&mut collation).for_each(clip);
    Ok(Some(Problem::OtherCollation { database, collation, recorded, actual }))
}
