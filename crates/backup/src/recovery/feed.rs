//! Puts the WAL in `pg_wal` while a recovery replays it, and removes it afterwards.
//!
//! PostgreSQL would fetch one segment at a time, and keep it until a later checkpoint; in single-user mode, until the
//! end. Here, segments are fetched ahead into a spool, and their records are read before PostgreSQL sees them.
//! `restore_command` only waits until its file is in `pg_wal`, where PostgreSQL looks when the command has failed.

use std::collections::VecDeque;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use howdah_core::cluster::backup::progress::Phase;
use howdah_core::cluster::backup::{RestorePlan, Target};
use howdah_core::{Lsn, Position};
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::saved_wal::segment_of;
use howdah_pgdata::wal::walscan::{Halt, Patch, RecordCursor};
use nix::sys::stat::Mode;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

use super::notes::Notes;
use super::{Room, Route, Site, Until};
use crate::{BackupError, Engine, Result, create_dir, file_name, remove_dir, wal};

const SPOOL: &str = "pg_wal/howdah";
pub(super) const RESTORE_COMMAND: &str =
    "echo %f >pg_wal/howdah/request && read -r _ <pg_wal/howdah/answer || exit 255; exit 1";
/// A long recovery must survive a short failure of the store.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The usual number of segments on disk: those that are fetched, read, ready, replayed, and the first one.
pub(crate) fn working_segments(jobs: u32) -> u64 {
    u64::from(jobs) + 5
}

pub(super) struct Feed<'a, E> {
    site: &'a Site<'a, E>,
    route: Route<'a>,
    target: Target,
    /// A standby replays the same WAL again when it starts.
    keeps_wal: bool,
    dir: PathBuf,
    spool: PathBuf,
    requests: Option<(pipe::Receiver, pipe::Sender)>,
    notes: Mutex<Notes>,
    patches: Mutex<Vec<Patch>>,
    /// See [`Self::link_for_ancestors`].
    links: Mutex<Vec<PathBuf>>,
    /// Why the WAL has ended before the end of the archive.
    failure: Mutex<Option<String>>,
}

impl<'a, E: Engine> Feed<'a, E> {
    pub fn new(
        site: &'a Site<'a, E>,
        route: Route<'a>,
        until: Until<'_>,
        dir: &Path,
    ) -> Result<Self> {
        let spool = dir.join(SPOOL);
        create_dir(&spool)?;
        let [request, answer] = ["request", "answer"].map(|name| spool.join(name));
        for path in [&request, &answer] {
            let made = nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR);
            made.map_err(std::io::Error::from).context("create", path)?;
        }
        // The pipes stay open between two commands.
        let mut options = pipe::OpenOptions::new();
        let requests =
            options.read_write(true).open_receiver(&request).context("open", &request)?;
        let answers = options.open_sender(&answer).context("open", &answer)?;
        let wanted = match until {
            Until::Target(RestorePlan { target: Target::Time(micros), .. }, _) => {
                Some((*micros, route.backup.stop.lsn))
            }
            _ => None,
        };
        Ok(Self {
            site,
            route,
            target: match until {
                Until::Consistent => Target::Lsn(Lsn(route.backup.stop.lsn.0.saturating_sub(1))),
                Until::Target(plan, _) => plan.end(),
            },
            keeps_wal: matches!(until, Until::Consistent),
            dir: dir.to_owned(),
            spool,
            requests: Some((requests, answers)),
            notes: Mutex::new(Notes::new(wanted)),
            patches: Mutex::default(),
            links: Mutex::default(),
            failure: Mutex::default(),
        })
    }

    pub fn notes(&self) -> Notes {
        self.notes.lock().clone()
    }

    pub fn failure(&self) -> Option<BackupError> {
        self.failure.lock().clone().map(BackupError)
    }

    /// Returns only if it fails.
    pub async fn run(&mut self, room: &mut Room) -> BackupError {
        let (sender, ready) = mpsc::channel(1);
        let pipes = self.requests.take();
        let supply = async {
            self.supply(room, sender).await?;
            std::future::pending::<Result<()>>().await
        };
        let ended = tokio::select! {
            ended = supply => ended,
            ended = self.answer(pipes, ready) => ended,
        };
        ended.err().unwrap_or_else(|| BackupError("the recovery has closed its pipe".to_owned()))
    }

    fn name(&self, segment: Position) -> String {
        file_name(segment, self.route.path.segment_size)
    }

    /// Returns whether the archive has the file.
    async fn fetch(&self, name: String, to: &Path) -> Result<bool> {
        let partial = self.spool.join(format!("{name}.tmp"));
        let file = to.join(&name);
        let mut attempt = 1;
        loop {
            match self.site.engine.fetch(&self.dir, &name, &partial).await {
                Ok(true) => {
                    std::fs::rename(&partial, file).context("rename", &partial)?;
                    return Ok(true);
                }
                Ok(false) => return Ok(false),
                Err(_) if attempt < ATTEMPTS => tokio::time::sleep(RETRY_PAUSE).await,
                Err(why) => return Err(BackupError(format!("cannot fetch {name}: {why}"))),
            }
            attempt += 1;
        }
    }

    /// Sends each segment when all records that begin in it are read, until the target or the end of the WAL.
    async fn supply(&self, room: &mut Room, ready: mpsc::Sender<Position>) -> Result<()> {
        let path = self.route.path;
        let start = self.route.backup.start;
        let fetch = |segment| self.fetch(self.name(segment), &self.spool);
        let damaged = self.route.damaged;
        let intact =
            path.segments_from(start).take_while(move |position| Some(position.lsn) != damaged);
        let mut fetched =
            futures::stream::iter(intact).map(fetch).buffered(self.site.jobs as usize);
        let mut cursor = RecordCursor::new(start);
        let mut next = path.segment(start);
        let mut fetched_until = path.segment(start);
        loop {
            let found = fetched.next().await.unwrap_or(Ok(false));
            // PostgreSQL reads ahead, so a segment that fails may be after the target.
            let mut has_ended = !found.as_ref().is_ok_and(|is_found| *is_found);
            let is_lost = has_ended && fetched_until.lsn < self.route.archived_until;
            let lost = || format!("the archive lacks the segment {}", self.name(fetched_until));
            *self.failure.lock() = found.err().map(|why| why.0).or_else(|| is_lost.then(lost));
            let mut until = fetched_until.lsn;
            if !has_ended {
                fetched_until = path.after(fetched_until);
                let halt = self.read(room, &mut cursor, fetched_until.lsn).await?;
                has_ended = matches!(halt, Halt::ByVisitor | Halt::Invalid(_));
                until = match halt {
                    // PostgreSQL reads the record at which it stops, too. That can end in a segment that was fetched ahead.
                    Halt::ByVisitor => cursor.at,
                    Halt::Invalid(_) => fetched_until.lsn,
                    _ => path.segment_start(cursor.at).min(fetched_until.lsn),
                };
                if let Halt::Invalid(why) = halt {
                    *self.failure.lock() =
                        Some(format!("the WAL in the archive is damaged: {why}"));
                }
            }
            while next.lsn < until && ready.send(next).await.is_ok() {
                next = path.after(next);
            }
            if has_ended {
                return Ok(());
            }
        }
    }

    /// Reads the records before `until`, and prepares their tablespaces.
    async fn read(&self, room: &mut Room, cursor: &mut RecordCursor, until: Lsn) -> Result<Halt> {
        let spool = self.spool.clone();
        let path = self.route.path.clone();
        let target = self.target.clone();
        let mut notes = self.notes.lock().clone();
        let mut at = *cursor;
        let major = self.site.install.major;
        let read = move || {
            let scan = wal::scan(spool, &path);
            let halt = scan.records(&mut at, (until, major), |record| notes.add(record, &target));
            halt.map(|halt| (halt, at, notes))
        };
        let (halt, at, mut notes) = howdah_os::spawn_blocking(read).await??;
        for new in std::mem::take(&mut notes.tablespaces) {
            let link = self.dir.join("pg_tblspc").join(new.oid.to_string());
            // The backup has a tablespace that was created while it ran.
            if !link.is_symlink() {
                symlink(room.tablespace(new.oid, &new.location).await?, &link)
                    .context("create", &link)?;
            }
            for patch in new.patches {
                let path = self.route.path;
                let timeline = self.route.path.segment(patch.at).timeline;
                patch.write(patch.new, (&self.spool, timeline), path.segment_size)?;
                self.patches.lock().push(patch);
            }
        }
        (*cursor, *self.notes.lock()) = (at, notes);
        Ok(halt)
    }

    async fn answer(
        &self,
        pipes: Option<(pipe::Receiver, pipe::Sender)>,
        mut ready: mpsc::Receiver<Position>,
    ) -> Result<()> {
        let Some((requests, mut answers)) = pipes else { return Ok(()) };
        let path = self.route.path;
        let wal_dir = self.dir.join("pg_wal");
        let mut requests = BufReader::new(requests).lines();
        let mut given = VecDeque::new();
        // PostgreSQL first reads the checkpoint record, which can be in a later segment.
        let first = path.segment(self.route.backup.start);
        let mut has_begun = false;
        while let Some(name) = requests.next_line().await.context("read", &self.spool)? {
            let timeline = history::timeline_of(&name);
            if timeline
                .is_some_and(|number| path.contains(Position { timeline: number, lsn: Lsn(0) }))
            {
                self.fetch(name, &wal_dir).await?;
            } else if let Some(wanted) = self.segment_of(&name) {
                while given.back().is_none_or(|last: &Position| last.lsn < wanted.lsn)
                    && let Some(segment) = ready.recv().await
                {
                    let file = self.spool.join(self.name(segment));
                    std::fs::rename(&file, wal_dir.join(self.name(segment)))
                        .context("rename", &file)?;
                    self.link_for_ancestors(segment)?;
                    given.push_back(segment);
                }
                has_begun |= wanted == first;
                if has_begun {
                    self.report(wanted.lsn);
                    self.remove_replayed(&mut given, wanted.lsn).await?;
                }
            }
            answers.write_all(b"\n").await.context("write", &self.spool)?;
        }
        Ok(())
    }

    /// A timeline begins with a copy of the segment in which its parent has ended. If the recovery ends before that fork point,
    /// PostgreSQL reads the prepared transactions from the parent's file.
    fn link_for_ancestors(&self, segment: Position) -> Result<()> {
        let path = self.route.path;
        let file =
            |timeline| self.dir.join("pg_wal").join(self.name(Position { timeline, ..segment }));
        for fork in path.ancestors.iter().filter(|fork| path.segment_start(fork.end) == segment.lsn)
        {
            let link = file(fork.timeline);
            std::fs::hard_link(file(segment.timeline), &link).context("create", &link)?;
            self.links.lock().push(link);
        }
        Ok(())
    }

    /// `None` for other files, and for the segments of other timelines, which PostgreSQL asks for, too.
    fn segment_of(&self, name: &str) -> Option<Position> {
        let path = self.route.path;
        let (timeline, number) = segment_of(name, path.segment_size)?;
        Some(path.segment(Lsn(number * path.segment_size)))
            .filter(|position| position.timeline == timeline)
    }

    async fn remove_replayed(&self, given: &mut VecDeque<Position>, wanted: Lsn) -> Result<()> {
        let mut replayed = Vec::new();
        given.retain(|segment| {
            let wal: Range<Lsn> = segment.lsn..self.route.path.after(*segment).lsn;
            // The checkpoint record can end in the wanted segment, after which the replay begins in the one before.
            let keeps = self.keeps_wal || wal.end >= wanted || self.notes.lock().is_needed(&wal);
            replayed.extend((!keeps).then(|| self.dir.join("pg_wal").join(self.name(*segment))));
            keeps
        });
        let remove =
            move || replayed.iter().try_for_each(|path| files::remove_if_there(path).map(drop));
        Ok(howdah_os::spawn_blocking(remove).await??)
    }

    fn report(&self, at: Lsn) {
        let backup = self.route.backup;
        let end = if let Target::Lsn(lsn) = self.target { lsn } else { self.route.archived_until };
        let (done, total) = (at.bytes_since(backup.start), end.bytes_since(backup.start));
        self.site.meter.set(Phase::ReplayingWal, done as f64 * 100.0 / total.max(1) as f64);
    }

    /// Removes the spool, and undoes the patches: other servers will replay this WAL. `fork` is where a new timeline
    /// has begun, with a copy of the segment up to there.
    pub async fn clean_up(self, fork: Option<Lsn>) -> Result<()> {
        let path = self.route.path;
        let wal_dir = self.dir.join("pg_wal");
        for link in self.links.into_inner() {
            files::remove_if_there(&link)?;
        }
        let patches = self.patches.into_inner();
        for file in entries(&wal_dir)? {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let Some((timeline, number)) = segment_of(&name, path.segment_size) else { continue };
            let is_in_file = |patch: &&Patch| {
                patch.at.0 / path.segment_size == number
                    && (timeline <= path.timeline || fork.is_some_and(|fork| patch.at < fork))
            };
            for patch in patches.iter().filter(is_in_file) {
                patch.write(patch.old, (&wal_dir, timeline), path.segment_size)?;
            }
        }
        remove_dir(&self.spool).await
    }
}
