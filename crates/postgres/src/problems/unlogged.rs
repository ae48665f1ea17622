//! Finds the unlogged tables of the leader.
//!
//! Each has a file whose name ends with `_init`. A database is therefore queried only after these files have changed, and
//! its directory is read only after an entry has changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use howdah_core::status::UnloggedTables;
use howdah_core::text::clip;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::data::unlogged;
use howdah_pgdata::files::FileError;
use howdah_pgdata::session::{SessionError, get};
use tokio::time::{Instant, sleep};

use crate::error::RequestError;
use crate::local::LocalPostgres;

const SUBJECT: &str = "for unlogged tables";
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// A pause is this many times as long as the search before it.
const PAUSE_FACTOR: u32 = 100;
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The files of a table appear before its transaction commits, so a result is not trusted for longer than this.
const RESULT_LIFETIME: Duration = Duration::from_secs(60);
const TABLES: &str = "SELECT count(*), current_database() || '.' || min(oid::regclass::text) FROM pg_class \
                      WHERE relpersistence = 'u' AND relkind = 'r'";

/// For the directory of each database: when it was changed, and the files of its unlogged relations.
type Directories = BTreeMap<PathBuf, (Option<SystemTime>, Vec<PathBuf>)>;

pub(super) async fn watch(postgres: &LocalPostgres) {
    let mut dirs = Directories::new();
    let mut queried = None::<(Instant, BTreeMap<u32, usize>)>;
    loop {
        let began = Instant::now();
        if postgres
            .state()
            .held()
            .is_some_and(|record| record.holder == postgres.context.config.name)
        {
            let data_dir = postgres.data_dir();
            let major = postgres.install().major;
            let scanning = howdah_os::spawn_blocking(move || {
                let dirs = scan(&data_dir, major, &dirs)?;
                let files = dirs.values().flat_map(|(_, files)| files);
                let bytes: u64 =
                    files.filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum();
                Ok::<_, FileError>((dirs, bytes >> 20))
            });
            let scanned = async { Ok::<_, RequestError>(scanning.await??) }.await;
            let megabytes;
            (dirs, megabytes) = match scanned {
                Ok(scanned) => scanned,
                Err(why) => {
                    postgres.checks.outcomes.note(SUBJECT, Err::<(), _>(why));
                    (dirs, queried) = Default::default();
                    sleep(RESULT_LIFETIME).await;
                    continue;
                }
            };
            let files = by_database(&dirs);
            if queried
                .as_ref()
                .is_none_or(|(at, known)| *known != files || at.elapsed() > RESULT_LIFETIME)
            {
                let result = query(postgres, files.keys().copied().collect()).await;
                queried = postgres.checks.outcomes.note(SUBJECT, result).map(|()| (began, files));
            }
            postgres.checks.unlogged.send_modify(|tables| {
                tables.iter_mut().for_each(|tables| tables.megabytes = megabytes)
            });
        } else {
            postgres.checks.outcomes.note(SUBJECT, Ok::<_, RequestError>(()));
        }
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

/// A directory can disappear at any time.
fn scan(data_dir: &Path, major: u32, known: &Directories) -> Result<Directories, FileError> {
    let mut dirs = Vec::new();
    for tablespace in unlogged::tablespace_dirs(data_dir, major)? {
        dirs.extend(entries(&tablespace)?);
    }
    let examine = |dir: PathBuf| {
        let changed = dir.metadata().and_then(|metadata| metadata.modified()).ok();
        let list = || unlogged::files_in(&dir).unwrap_or_default().1;
        let files = known
            .get(&dir)
            .filter(|(at, _)| *at == changed)
            .map_or_else(list, |listed| listed.1.clone());
        (dir, (changed, files))
    };
    Ok(dirs.into_iter().map(examine).collect())
}

fn by_database(dirs: &Directories) -> BTreeMap<u32, usize> {
    let mut files = BTreeMap::new();
    for (dir, (_, listed)) in dirs.iter().filter(|(_, (_, listed))| !listed.is_empty()) {
        if let Some(oid) = dir.file_name().and_then(|name| name.to_str()?.parse().ok()) {
            *files.entry(oid).or_default() += listed.len();
        }
    }
    files
}

/// Publishes the tables. A database that does not answer is an error, but does not hide the tables of the others.
async fn query(postgres: &LocalPostgres, databases: Vec<u32>) -> Result<(), RequestError> {
    let sql = "SELECT datname::text FROM pg_database WHERE oid = ANY($1) AND datallowconn AND NOT datistemplate \
               AND datconnlimit <> -2 ORDER BY 1";
    let names = match databases.is_empty() {
        true => Vec::new(),
        false => postgres.sessions.session(QUERY_TIMEOUT).await?.query(sql, &[&databases]).await?,
    };
    let mut count = 0;
    let mut example = None::<String>;
    let mut result = Ok(());
    for name in names {
        let asking = async {
            let session =
                postgres.sessions.session_in(get(&name, 0, "a database")?, QUERY_TIMEOUT).await?;
            let row = session.row(TABLES).await?;
            Ok::<_, SessionError>((
                row.value::<u64>(0, "a number of tables")?,
                row.maybe(1, "a table")?,
            ))
        };
        match asking.await {
            Ok((more, first)) => (count, example) = (count + more, example.or(first)),
            Err(why) => result = Err(why.into()),
        }
    }
    example.iter_mut().for_each(clip);
    if result.is_ok() || example.is_some() {
        postgres.checks.unlogged.send_replace(example.map(|example| UnloggedTables {
            count,
            example,
            megabytes: 0,
        }));
    }
    result
}
