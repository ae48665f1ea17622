//! Reads the archived WAL from its end backwards, as far as a restore can return.

use std::ops::RangeInclusive;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use howdah_backup::branches::Branch;
use howdah_backup::choice::{self, Opened};
use howdah_backup::pgbackrest::PgBackRest;
use howdah_backup::plan::Reader;
use howdah_backup::progress::Meter;
use howdah_backup::recovery::Site;
use howdah_backup::worker::{flush, preview};
use howdah_backup::{Contents, store};
use howdah_core::Lsn;
use howdah_core::cluster::backup::catalog::Backup;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_migration::side::{Result, error};
use howdah_pgdata::wal::walscan::Record;

use crate::job::{Job, time};

/// The store that has all commits up to now.
pub(crate) struct Archive {
    pub engine: PgBackRest,
    contents: Contents,
    path: WalPath,
    /// The backups from which complete WAL leads to the present, newest first.
    pub backups: Vec<Backup>,
    segments: RangeInclusive<u64>,
    jobs: u32,
}

impl Archive {
    /// The earliest time that can be restored.
    pub fn since(&self) -> String {
        time(self.backups.last().map_or(0, |oldest| oldest.ended_at.0 * 1000))
    }

    /// `archived` is the end of the WAL that it must have.
    async fn of(opened: Opened, (jobs, archived): (u32, Lsn)) -> Result<Self> {
        let (engine, contents) = match opened {
            Opened::Archive(archive) => *archive,
            Opened::Nothing(why) | Opened::Unreadable(why) => return Err(error(why)),
        };
        let path = Branch::newest(&engine, &contents).await.map_err(error)?.path;
        let catalog = &contents.catalog;
        let is_complete = |backup: &&Backup| catalog.reach(&path, backup.start).end >= archived;
        let backups = Vec::from_iter(catalog.usable(&path).take_while(is_complete).cloned());
        let oldest = backups.last().ok_or_else(|| {
            error("no backup with complete WAL leads to the present; see `howdah backup list`, or name a time with --at")
        })?;
        let size = path.segment_size;
        let segments = oldest.start.0 / size..=(archived.0 / size).saturating_sub(1);
        Ok(Self { engine, contents, path, backups, segments, jobs })
    }
}

impl Job {
    /// Lets the leader archive all commits up to now. Returns the end of the archived WAL.
    pub async fn flush(&self) -> Result<Lsn> {
        store::configured(&self.node.config).map_err(error)?;
        let (is_flushed, archived) =
            self.during("archiving the last commits", flush(&self.node)).await;
        // A search could find an earlier mistake than the last one. The plan checks a target itself.
        if !is_flushed && self.order.target.is_none() {
            return Err(error(
                "the store has not received the last commits; see `howdah doctor`, or name an earlier time with --at",
            ));
        }
        Ok(archived)
    }

    pub async fn archive(&self, archived: Lsn) -> Result<Archive> {
        let configured = store::configured(&self.node.config).map_err(error)?;
        let mut failures = Vec::new();
        for store in choice::named(configured, &self.order.store).map_err(error)? {
            let opened = preview::open(&self.node, store, (self.install.major, archived)).await;
            match Archive::of(opened, (store.jobs, archived)).await {
                Ok(archive) => return Ok(archive),
                Err(why) => failures.push(format!("{}: {why}", store.destination)),
            }
        }
        Err(error(failures.join("; ")))
    }

    /// Passes the records that `is_wanted` accepts to `visit`, newest first, until that returns `true`.
    pub async fn search(
        &self,
        archive: &Archive,
        is_wanted: impl Fn(&Record) -> bool + Clone + Send + Sync + 'static,
        mut visit: impl FnMut(Record) -> bool + Send,
    ) -> Result<()> {
        let Archive { engine, contents, path, segments, jobs, .. } = archive;
        let (install, data_dir, meter) = (&self.install, self.node.data_dir(), &Meter::new(|_| ()));
        let site = Site { engine, install, data_dir, jobs: *jobs, meter };
        let reader = Reader::new(&site, contents).await.map_err(error)?;
        let keep = move |kept: &mut Vec<Record>, record| {
            if is_wanted(&record) {
                kept.push(record);
            }
        };
        let mut read: BoxStream<'_, _> =
            reader.fold_backwards((path, segments.clone(), *jobs), keep).boxed();
        while let Some((number, records)) = read.try_next().await.map_err(error)? {
            let reached =
                records.iter().find_map(Record::time).map(|at| format!(", back to {}", time(at)));
            if records.into_iter().rev().any(&mut visit) {
                break;
            }
            let percent =
                (segments.end() - number + 1) * 100 / (segments.end() - segments.start() + 1);
            self.show(|| format!("searching the WAL: {percent} %{}", reached.unwrap_or_default()));
        }
        Ok(())
    }
}
