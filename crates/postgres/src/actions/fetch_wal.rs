//! The files of a fetch of WAL in an election, on the donor and on the candidate.
//!
//! The candidate builds the segments in a directory of their own. It keeps its own bytes up to the end of its WAL, so a damaged
//! donor cannot shorten that. The segments are moved into `pg_wal` only while the server is stopped: a running one could still
//! have a replaced file open, and be promoted at its end.

use std::io::SeekFrom;
use std::ops::Range;
use std::path::{Path, PathBuf};

use howdah_core::cluster::plans::fetch::Fetch;
use howdah_core::{HistoryEntry, Lsn, Position, Timeline};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::layout;
use howdah_pgdata::files::{self, FileError, IoContext as _};
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::{WalScan, WalScanError, segment_name};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncSeekExt as _, BufReader, Take};

use crate::error::RequestError;
use crate::local::LocalPostgres;

const DIRECTORY: &str = "howdah_fetched";
const BUFFER_BYTES: usize = 1 << 20;

/// What the donor sends for one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub timeline: Timeline,
    /// Positions within one segment; `None` for the history file.
    pub range: Option<Range<u64>>,
}

fn wal_dir(postgres: &LocalPostgres) -> PathBuf {
    postgres.data_dir().join("pg_wal")
}

/// The directory for the WAL that is being fetched. [`discard`] removes it.
pub fn directory(postgres: &LocalPostgres) -> PathBuf {
    wal_dir(postgres).join(DIRECTORY)
}

/// On the donor: the bytes of a piece.
pub async fn open(postgres: &LocalPostgres, piece: &Piece) -> Result<Take<File>, RequestError> {
    let wal_dir = wal_dir(postgres);
    let Some(Range { start, end }) = piece.range else {
        let path = wal_dir.join(history::file_name(piece.timeline));
        return Ok(File::open(&path).await.context("open", &path)?.take(u64::MAX));
    };
    let size = postgres.data.segment_size().await;
    let size = size.ok_or_else(|| RequestError::Failed("cannot read its control file".into()))?;
    let path_on = |timeline| wal_dir.join(segment_name(timeline, start / size, size));
    // A promotion can rename the last segment, and copies its beginning to the next timeline.
    let exact = path_on(piece.timeline);
    let chain = postgres.state().timelines.chain();
    let later = chain
        .iter()
        .filter(|(timeline, _)| *timeline > piece.timeline)
        .map(|(timeline, _)| path_on(*timeline));
    let found = [exact.clone(), exact.with_extension("partial")]
        .into_iter()
        .chain(later)
        .find(|path| path.exists());
    let path = found.unwrap_or(exact);
    let mut file = File::open(&path).await.context("open", &path)?;
    file.seek(SeekFrom::Start(start % size)).await.context("read", &path)?;
    Ok(file.take(end.saturating_sub(start)))
}

/// The files that a WAL receiver would write between two positions, in the same order. `ancestors` are those of `to`.
fn pieces(
    ancestors: &[HistoryEntry],
    from: Position,
    to: Position,
    segment_size: u64,
) -> Vec<Piece> {
    let last = HistoryEntry { timeline: to.timeline, end: to.lsn };
    let mut pieces = Vec::new();
    let mut start = from.lsn.0;
    for entry in ancestors.iter().chain([&last]).filter(|entry| entry.timeline >= from.timeline) {
        let timeline = entry.timeline;
        if timeline > from.timeline {
            pieces.push(Piece { timeline, range: None });
        }
        while start < entry.end.0 {
            let end = entry.end.0.min((start / segment_size + 1) * segment_size);
            pieces.push(Piece { timeline, range: Some(start..end) });
            start = end;
        }
    }
    pieces
}

/// On the candidate: the WAL that is being fetched.
#[derive(Clone, Debug)]
pub struct Incoming {
    data_dir: PathBuf,
    control: ControlData,
    ancestors: Vec<HistoryEntry>,
    from: Position,
    to: Position,
}

impl Incoming {
    pub async fn of(postgres: &LocalPostgres, fetch: &Fetch) -> Result<Self, RequestError> {
        let data_dir = postgres.data_dir();
        let Fetch { from, to, .. } = fetch.clone();
        let control = ControlData::read(postgres.install(), &data_dir).await?;
        let chain = postgres
            .state()
            .timelines
            .chain()
            .into_iter()
            .filter(|(timeline, _)| *timeline < to.timeline);
        let ancestors = chain
            .filter_map(|(timeline, end)| Some(HistoryEntry { timeline, end: end? }))
            .collect();
        Ok(Self { data_dir, control, ancestors, from, to })
    }

    /// A full volume would also keep the server from starting again.
    pub fn check_room(&self) -> Result<(), RequestError> {
        let needed = self.to.lsn.bytes_since(self.from.lsn) + 2 * self.control.wal_segment_size;
        let Some(room) = layout::room_in([self.wal_dir()]).filter(|room| *room < needed) else {
            return Ok(());
        };
        let [needed, room] = [needed, room].map(howdah_core::message::size);
        Err(RequestError::Failed(format!(
            "the WAL needs {needed}, but only {room} are free; enlarge the volume"
        )))
    }

    pub fn pieces(&self) -> Vec<Piece> {
        pieces(&self.ancestors, self.from, self.to, self.control.wal_segment_size)
    }

    fn wal_dir(&self) -> PathBuf {
        self.data_dir.join("pg_wal")
    }

    fn dir(&self) -> PathBuf {
        self.wal_dir().join(DIRECTORY)
    }

    fn name(&self, piece: &Piece) -> String {
        let size = self.control.wal_segment_size;
        match &piece.range {
            Some(range) => segment_name(piece.timeline, range.start / size, size),
            None => history::file_name(piece.timeline),
        }
    }

    pub fn path(&self, piece: &Piece) -> PathBuf {
        self.dir().join(self.name(piece))
    }

    /// Creates the file for a piece, with the WAL that precedes the piece in its segment.
    pub async fn begin(&self, piece: &Piece) -> Result<File, FileError> {
        let path = self.path(piece);
        let preceding = self.preceding_file(piece);
        std::fs::create_dir_all(self.dir()).context("create", &self.dir())?;
        files::overwrite(&path, &[], 0o600)?;
        let mut file = File::options().write(true).open(&path).await.context("open", &path)?;
        let offset =
            piece.range.as_ref().map_or(0, |range| range.start % self.control.wal_segment_size);
        if offset > 0 {
            let source = File::open(&preceding).await.context("open", &preceding)?;
            append(&mut file, source.take(offset), &path).await?;
        }
        Ok(file)
    }

    /// The newest file with the beginning of the piece's segment: that of an earlier piece, or else the server's own.
    fn preceding_file(&self, piece: &Piece) -> PathBuf {
        let timelines =
            self.ancestors.iter().map(|entry| entry.timeline).chain([self.to.timeline]).rev();
        let name = |timeline| self.name(&Piece { timeline, ..piece.clone() });
        let fetched = timelines.clone().map(|timeline| self.dir().join(name(timeline)));
        let own = timelines.filter(|timeline| *timeline <= self.from.timeline);
        let mut paths = fetched.chain(own.map(|timeline| self.wal_dir().join(name(timeline))));
        paths.find(|path| path.exists()).unwrap_or_else(|| self.wal_dir().join(self.name(piece)))
    }

    /// Builds the file for a piece from its whole `segment`, which is moved if the piece is all of it.
    pub async fn take_from(&self, piece: &Piece, segment: &Path) -> Result<(), FileError> {
        let size = self.control.wal_segment_size;
        let path = self.path(piece);
        let Range { start, end } = piece.range.clone().unwrap_or_default();
        if end - start == size {
            std::fs::rename(segment, &path).context("rename", segment)?;
            return self.complete(piece, File::open(&path).await.context("open", &path)?).await;
        }
        let mut source = File::open(segment).await.context("open", segment)?;
        source.seek(SeekFrom::Start(start % size)).await.context("read", segment)?;
        let mut file = self.begin(piece).await?;
        append(&mut file, source.take(end - start), &path).await?;
        self.complete(piece, file).await
    }

    /// Fills the rest of a segment with zeros, and flushes the file.
    pub async fn complete(&self, piece: &Piece, mut file: File) -> Result<(), FileError> {
        let size = self.control.wal_segment_size;
        let rest =
            piece.range.as_ref().map_or(0, |range| range.end.next_multiple_of(size) - range.end);
        append(&mut file, tokio::io::repeat(0).take(rest), &self.path(piece)).await?;
        file.sync_all().await.context("fsync", &self.path(piece))
    }

    /// Reads the new records, and returns the end of the last valid one.
    pub async fn valid_end(self) -> Result<Option<Position>, RequestError> {
        howdah_os::spawn_blocking(move || {
            let scan =
                WalScan::of(&self.data_dir, &self.control, &self.ancestors, self.to.timeline);
            match (WalScan { wal_dir: self.dir(), ..scan }).disk_end(self.from) {
                // At a fork point, the scan can name the next timeline, of which no record has arrived.
                Ok(end) => Ok(Some(self.written_on(end.position.lsn))),
                Err(WalScanError::BadStart { .. }) => Ok(None),
                Err(other) => Err(other.into()),
            }
        })
        .await?
    }

    fn written_on(&self, lsn: Lsn) -> Position {
        let ancestor = self.ancestors.iter().find(|entry| lsn <= entry.end);
        Position { timeline: ancestor.map_or(self.to.timeline, |entry| entry.timeline), lsn }
    }

    /// After a crash, `pg_wal` has a beginning of the files, as if a WAL receiver had been interrupted.
    fn move_files(&self) -> Result<(), RequestError> {
        let mut parent = self.from.timeline;
        for piece in self.pieces() {
            let target = self.wal_dir().join(self.name(&piece));
            if piece.range.is_none() && !files::exists(&target)? {
                history::put_comment_history(&self.data_dir, parent, piece.timeline)?;
            }
            std::fs::rename(self.path(&piece), &target).context("rename to", &target)?;
            files::sync_parent(&target)?;
            parent = piece.timeline;
        }
        Ok(())
    }
}

async fn append(
    file: &mut File,
    source: impl AsyncRead + Unpin,
    path: &Path,
) -> Result<(), FileError> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    tokio::io::copy_buf(&mut source, file).await.map(drop).context("write", path)
}

/// Adds the fetched WAL to that of the stopped server.
pub async fn add(postgres: &LocalPostgres, fetch: &Fetch) -> Result<(), RequestError> {
    let incoming = Incoming::of(postgres, fetch).await?;
    let find_end = || postgres.data.disk_end_after(&incoming.control, Some(fetch.from.lsn));
    // The zeros at the end must not replace WAL that an interrupted attempt has added.
    if find_end().await?.0.lsn < fetch.to.lsn {
        let files = incoming.clone();
        howdah_os::spawn_blocking(move || files.move_files()).await??;
    }
    discard(postgres).await?;
    let (end, _) = find_end().await?;
    if end.lsn < fetch.to.lsn {
        return Err(RequestError::Failed(format!(
            "the fetched WAL does not continue this member's at {end}"
        )));
    }
    Ok(())
}

/// Howdah takes back its own parameters if a start fails, but not those that were set by hand.
pub async fn check_restart(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let sql = "SELECT coalesce(name, sourcefile) FROM pg_file_settings WHERE error IS NOT NULL AND sourcefile NOT LIKE '%howdah.conf' \
               AND (name IS NULL OR name NOT IN (SELECT name FROM pg_settings WHERE source = 'command line'))";
    let session = postgres.sessions.session(postgres.timings().probe_timeout).await?;
    let Some(row) = session.rows(sql).await?.concat().pop() else { return Ok(()) };
    let name = row.text(0, "a parameter")?;
    Err(RequestError::Failed(format!(
        "PostgreSQL might not start again, because {name} was changed by hand"
    )))
}

/// Removes the WAL that was fetched, but not added.
pub async fn discard(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let dir = directory(postgres);
    Ok(howdah_os::spawn_blocking(move || files::remove_tree(&dir)).await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timeline_gets_its_history_and_its_part_of_each_segment() {
        let ancestors = [(1, 50), (2, 230), (5, 260)]
            .map(|(timeline, end)| HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) });
        let at = |timeline, lsn| Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
        let expected = [
            (2, Some(170..200)),
            (2, Some(200..230)),
            (5, None),
            (5, Some(230..260)),
            (6, None),
            (6, Some(260..300)),
            (6, Some(300..400)),
        ]
        .map(|(timeline, range)| Piece { timeline: Timeline(timeline), range });
        assert_eq!(pieces(&ancestors, at(2, 170), at(6, 400), 100), expected);
        assert_eq!(pieces(&ancestors, at(2, 230), at(6, 400), 100), expected[2..]);
        assert_eq!(pieces(&ancestors, at(6, 300), at(6, 400), 100), expected[6..]);
    }
}
