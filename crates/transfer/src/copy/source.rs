//! The side of a copy that has the data.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use howdah_core::{ClusterId, Lsn};
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::session::Session;
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::kept_wal::Needed;
use howdah_pgdata::wal::walscan::segment_name;
use tokio::time::MissedTickBehavior;

use super::source_backup::Backup;
use super::source_files::{Files, read_part};
use super::{Answer, JOBS, Order, PIECE_BYTES, VERSION};
use crate::listing::{self, CONTROL_FILE};
use crate::{Incoming, Outgoing, TransferError, blocking, message};

const ENTRIES_PER_MESSAGE: usize = 500;
const WAL_INTERVAL: Duration = Duration::from_secs(1);
/// After a message has had to wait for the link, this many pieces are compressed. On a faster link, that would be slower.
const COMPRESSED_PIECES: u32 = 128;

pub struct Source {
    /// That of a superuser. Its time limit must allow for a checkpoint.
    pub session: Session,
    pub data_dir: PathBuf,
    pub major: u32,
    pub group: ClusterId,
}

/// Serves one copy. The receiver learns of an error only from the caller.
pub async fn serve(
    source: Source,
    mut requests: Incoming,
    answers: Outgoing,
) -> Result<(), TransferError> {
    let Source { session, data_dir, major, group } = source;
    let first = requests.next().await.transpose().map_err(TransferError::Broken)?;
    let (order, _): (Order, _) = message::decode(first.unwrap_or_default())?;
    if order.version != VERSION {
        return Err(TransferError::NotServed("it has another version of Howdah".to_owned()));
    }
    let backup =
        Backup::begin(session, (&data_dir, major), group, order.spreads_checkpoint).await?;
    let dir = data_dir.clone();
    let listing = blocking(move || Ok(listing::list(&dir, major)?)).await?;
    let verifies = order.verifies_checksums && backup.facts.has_checksums;
    let verified_below = if verifies { backup.start } else { Lsn(0) };
    let files = Arc::new(Files { data_dir, listing, seed: order.seed, verified_below });
    let next_segment = backup.start.0 / backup.segment_size;
    let to_compress = Arc::new(AtomicU32::new(COMPRESSED_PIECES));
    let mut sender = Sender { backup, files, answers, next_segment, to_compress };
    match sender.run(requests).await {
        Err(TransferError::Damaged { .. }) if !sender.backup.has_checksums().await? => {
            Err(TransferError::Broken("data checksums were switched off during the copy".into()))
        }
        Err(TransferError::Damaged { file, page }) => {
            sender.tell(&Answer::Damaged { file, page }, &[]).await
        }
        result => result,
    }
}

struct Sender {
    backup: Backup,
    files: Arc<Files>,
    answers: Outgoing,
    /// The first segment of WAL that was not sent completely.
    next_segment: u64,
    to_compress: Arc<AtomicU32>,
}

impl Sender {
    async fn run(&mut self, requests: Incoming) -> Result<(), TransferError> {
        for entries in self.files.listing.chunks(ENTRIES_PER_MESSAGE) {
            self.tell(&Answer::Entries(entries.to_vec()), &[]).await?;
        }
        self.tell(&Answer::Begun(self.backup.facts.clone()), &[]).await?;
        self.answer_all(requests).await?;
        self.send_file(Path::new(CONTROL_FILE), u64::MAX).await?;
        let (consistent, label) = self.backup.end().await?;
        let end = self.backup.position().await?;
        self.send_complete_segments(end).await?;
        let rest = end.0 % self.backup.segment_size;
        if rest > 0 {
            self.send_file(&self.next_segment_file(), rest).await?;
        }
        self.send_histories().await?;
        self.tell(&Answer::Extra { name: "backup_label".into(), offset: 0 }, label.as_bytes())
            .await?;
        self.tell(&Answer::Ended(consistent), &[]).await
    }

    async fn answer_all(&mut self, requests: Incoming) -> Result<(), TransferError> {
        let (files, to_compress) = (self.files.clone(), self.to_compress.clone());
        let answer = move |request: Result<Vec<u8>, String>| {
            let (files, to_compress) = (files.clone(), to_compress.clone());
            blocking(move || {
                let (request, _) = message::decode(request.map_err(TransferError::Broken)?)?;
                let (answer, body) = files.answer(&request)?;
                let is_large = body.len() as u64 > PIECE_BYTES / 2;
                let count_down = |left: u32| left.checked_sub(u32::from(is_large));
                let counted =
                    to_compress.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down);
                message::encode(&answer, &body, counted.is_ok())
            })
        };
        let mut pieces = requests.map(answer).buffered(JOBS);
        let mut ticks = tokio::time::interval(WAL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                piece = pieces.next() => match piece {
                    Some(piece) => self.send(piece?).await?,
                    None => return Ok(()),
                },
                _ = ticks.tick() => self.send_complete_segments(self.backup.position().await?).await?,
            }
        }
    }

    async fn send(&self, message: Vec<u8>) -> Result<(), TransferError> {
        if self.answers.capacity() == 0 {
            self.to_compress.store(COMPRESSED_PIECES, Ordering::Relaxed);
        }
        let sent = self.answers.send(message).await;
        sent.map_err(|_| TransferError::Broken("the receiver has ended the copy".to_owned()))
    }

    async fn tell(&self, answer: &Answer, body: &[u8]) -> Result<(), TransferError> {
        self.send(message::encode(answer, body, false)?).await
    }

    fn next_segment_file(&self) -> PathBuf {
        let Backup { facts, start, segment_size, .. } = &self.backup;
        let history = facts.origin.history.clone();
        let wal = Needed { from: *start, to: facts.position, history, segment_size: *segment_size };
        let timeline = wal.timeline_of(self.next_segment);
        Path::new("pg_wal").join(segment_name(timeline, self.next_segment, *segment_size))
    }

    /// The source need not keep the WAL of a long copy.
    async fn send_complete_segments(&mut self, end: Lsn) -> Result<(), TransferError> {
        let size = self.backup.segment_size;
        while self.next_segment < end.0 / size {
            self.send_archived(&self.next_segment_file()).await?;
            self.next_segment += 1;
            let sent = Lsn(self.next_segment * size);
            self.backup.release_wal(sent).await?;
            self.tell(&Answer::WalSent(sent), &[]).await?;
        }
        Ok(())
    }

    async fn send_histories(&self) -> Result<(), TransferError> {
        for path in entries(&self.files.data_dir.join("pg_wal"))? {
            let name = path.file_name().unwrap_or_default();
            let timeline = name.to_str().and_then(history::timeline_of);
            if timeline.is_some_and(|timeline| timeline <= self.backup.facts.position.timeline) {
                self.send_archived(&Path::new("pg_wal").join(name)).await?;
            }
        }
        Ok(())
    }

    /// Sends a file of `pg_wal` that the source archives, so that the receiver does not.
    async fn send_archived(&self, path: &Path) -> Result<(), TransferError> {
        self.send_file(path, u64::MAX).await?;
        let status = Path::new("pg_wal/archive_status").join(path.file_name().unwrap_or_default());
        self.tell(
            &Answer::Extra { name: status.with_added_extension("done").into(), offset: 0 },
            &[],
        )
        .await
    }

    /// Sends a file that is not in the listing, or its first bytes.
    async fn send_file(&self, name: &Path, limit: u64) -> Result<(), TransferError> {
        for offset in (0..limit).step_by(PIECE_BYTES as usize) {
            let path = self.files.data_dir.join(name);
            let answer = Answer::Extra { name: name.into(), offset };
            let read = move || {
                let bytes = read_part(&path, offset, PIECE_BYTES.min(limit - offset))?;
                let removed = || format!("{} was removed during the copy", path.display());
                let bytes = bytes.ok_or_else(|| TransferError::Broken(removed()))?;
                Ok((message::encode(&answer, &bytes, true)?, bytes.len() as u64))
            };
            let (message, length) = blocking(read).await?;
            self.send(message).await?;
            if length < PIECE_BYTES {
                break;
            }
        }
        Ok(())
    }
}
