//! Finds out what has filled the volume of the data.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt as _};
use howdah_core::status::problem::Consumer;
use howdah_core::text::plain;
use howdah_os::files::bytes_below;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::session::SessionError;
use tokio::task::JoinError;
use tokio::time::timeout;

use crate::local::LocalPostgres;

const LIMIT: Duration = Duration::from_secs(2);
/// A check waits this long for the sizes. A later one finds them otherwise.
const READING_WAIT: Duration = Duration::from_millis(500);
/// After reading the sizes, the disk rests for this many times as long.
const REST_FACTOR: u32 = 20;

/// A relation, as its files name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FileNode {
    database: u32,
    number: u32,
}

/// The largest consumers of each kind, with their sizes in bytes.
struct Sizes {
    directory: Option<(Consumer, u64)>,
    relation: Option<(FileNode, u64)>,
    valid_until: Instant,
}

impl Sizes {
    fn read(data_dir: &Path) -> Self {
        let began = Instant::now();
        let (directory, relation) = (largest_directory(data_dir), largest_relation(data_dir));
        Self { directory, relation, valid_until: Instant::now() + began.elapsed() * REST_FACTOR }
    }
}

/// Reading the size of each file can take minutes, which must neither delay the report of a full volume nor keep its disk busy.
#[derive(Default)]
pub(super) struct ConsumerWatch {
    reading: Option<BoxFuture<'static, Result<Sizes, JoinError>>>,
    last: Option<Sizes>,
}

impl ConsumerWatch {
    /// The largest consumer, and its size in MB; `None` until that is known.
    pub async fn largest(&mut self, postgres: &LocalPostgres) -> Option<(Consumer, u64)> {
        let data_dir = postgres.data_dir();
        let Sizes { directory, relation, .. } = self.sizes(move || Sizes::read(&data_dir)).await?;
        let (consumer, bytes) = match *relation {
            Some((node, bytes)) if directory.as_ref().is_none_or(|(_, other)| bytes > *other) => {
                (name_of(postgres, node).await.unwrap_or(Consumer::UnnamedRelation), bytes)
            }
            _ => directory.clone()?,
        };
        Some((consumer, bytes >> 20))
    }

    async fn sizes(&mut self, read: impl FnOnce() -> Sizes + Send + 'static) -> Option<&Sizes> {
        let is_due = self.last.as_ref().is_none_or(|last| last.valid_until <= Instant::now());
        if is_due && self.reading.is_none() {
            self.reading = Some(howdah_os::spawn_blocking(read).boxed());
        }
        if let Some(reading) = &mut self.reading
            && let Ok(result) = timeout(READING_WAIT, reading).await
        {
            (self.reading, self.last) = (None, result.ok());
        }
        self.last.as_ref()
    }
}

fn largest_directory(data_dir: &Path) -> Option<(Consumer, u64)> {
    let kept = [SideFile::LostWal, SideFile::Diverged].map(|kind| kind.path(data_dir));
    let own = [
        (Consumer::Wal, "pg_wal"),
        (Consumer::TemporaryFiles, "base/pgsql_tmp"),
        (Consumer::Log, "log"),
    ];
    let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
    own.into_iter()
        .map(|(consumer, name)| (consumer, data_dir.join(name)))
        .chain(kept.map(|dir| (Consumer::Kept(dir.display().to_string()), dir)))
        .filter(|(_, dir)| device(dir) == device(data_dir))
        .map(|(consumer, dir)| (consumer, bytes_below(&dir)))
        .max_by_key(|(_, bytes)| *bytes)
}

fn largest_relation(data_dir: &Path) -> Option<(FileNode, u64)> {
    // The further files of relation 16384 have names like `16384.1` and `16384_fsm`.
    let number = |path: &Path| path.file_name()?.to_str()?.split(['.', '_']).next()?.parse().ok();
    let mut sizes = BTreeMap::<FileNode, u64>::new();
    for dir in entries(&data_dir.join("base")).ok()? {
        let Some(database) = number(&dir) else { continue };
        for file in entries(&dir).unwrap_or_default() {
            if let (Some(number), Ok(found)) = (number(&file), file.metadata()) {
                *sizes.entry(FileNode { database, number }).or_default() += found.len();
            }
        }
    }
    sizes.into_iter().max_by_key(|(_, bytes)| *bytes)
}

async fn name_of(postgres: &LocalPostgres, node: FileNode) -> Result<Consumer, SessionError> {
    let sql = format!("SELECT datname::text FROM pg_database WHERE oid = {}", node.database);
    let database: String =
        postgres.sessions.any_session(LIMIT).await?.row(&sql).await?.value(0, "a database")?;
    // For the long values of a table, that table is named.
    let sql = format!(
        "SELECT coalesce((SELECT oid::regclass FROM pg_class WHERE reltoastrelid = found), found)::text
         FROM pg_filenode_relation(0, {}) found",
        node.number
    );
    let name: String = postgres
        .sessions
        .session_in(&database, LIMIT)
        .await?
        .row(&sql)
        .await?
        .value(0, "a relation")?;
    Ok(Consumer::Relation { name: plain(&name), database: plain(&database) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_reading_delays_no_check_and_is_not_repeated_at_once() {
        let mut watch = ConsumerWatch::default();
        let (finish, finished) = std::sync::mpsc::channel();
        let slow = move || {
            finished.recv().unwrap();
            let valid_until = Instant::now() + Duration::from_secs(3600);
            Sizes { directory: Some((Consumer::Wal, 7)), relation: None, valid_until }
        };
        let another = || panic!("the sizes are read again");
        assert!(watch.sizes(slow).await.is_none());
        finish.send(()).unwrap();
        while watch.reading.is_some() {
            watch.sizes(another).await;
        }
        assert_eq!(watch.sizes(another).await.unwrap().directory, Some((Consumer::Wal, 7)));
    }

    #[test]
    fn all_files_of_a_relation_count() {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in [
            ("base/5/100", 40),
            ("base/5/100.1", 40),
            ("base/5/100_fsm", 1),
            ("base/7/100", 60),
            ("base/pgsql_tmp/pgsql_tmp1.0", 90),
            ("pg_wal/1", 70),
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, vec![0; bytes]).unwrap();
        }
        assert_eq!(largest_relation(dir.path()), Some((FileNode { database: 5, number: 100 }, 81)));
        assert_eq!(largest_directory(dir.path()), Some((Consumer::TemporaryFiles, 90)));
    }
}
