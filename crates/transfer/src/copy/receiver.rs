//! The side of a copy that needs the data. It changes only the stage of the copy.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use howdah_core::Lsn;
use howdah_pgdata::create::clone::{
    Destination, PREPARATION_IDLE_LIMIT, Progress, TRANSFER_IDLE_LIMIT,
};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files;
use howdah_pgdata::install::Install;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::proof::{Origin, SourceFacts};
use super::stage::Stage;
use super::writer::{Writer, pieces, require_room};
use super::{Answer, JOBS, Order, Piece, VERSION};
use crate::listing::Entry;
use crate::{Incoming, Outgoing, TransferError, blocking, message};

/// Up to this many messages that have arrived are written in one step.
const BATCH: usize = 8;

/// A thread can still write for a copy that was dropped.
static WRITING: Mutex<()> = Mutex::const_new(());

pub struct Receiver<'a> {
    pub install: &'a Install,
    pub data_dir: PathBuf,
    pub to: Destination,
    /// That of the present data. Without it, only pages that are identical with the source's are kept.
    pub origin: Option<Origin>,
    /// The member's pages may be wrong in spite of their checksums, so their rows are compared, too.
    pub has_doubts: bool,
    /// The present data stays, so the copy needs all pages itself.
    pub keeps_present: bool,
    pub spreads_checkpoint: bool,
    pub verifies_checksums: bool,
    /// Limits how fast the source reads.
    pub bytes_per_second: Option<u64>,
}

/// In bytes, before compression and without the WAL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub data: u64,
    pub sent: u64,
}

async fn next(answers: &mut Incoming, limit: Duration) -> Result<Vec<u8>, String> {
    let silent = |_| format!("the source has made no progress for {} s", limit.as_secs());
    timeout(limit, answers.next()).await.map_err(silent)?.ok_or("the source has ended the copy")?
}

fn ended_early() -> TransferError {
    TransferError::Broken("the source has ended the copy".to_owned())
}

/// Makes a complete and durable copy in the stage `New`. `report` is first called when the source has begun.
pub async fn receive(
    receiver: Receiver<'_>,
    requests: Outgoing,
    mut answers: Incoming,
    mut report: impl FnMut(Progress) + Send,
) -> Result<Totals, TransferError> {
    let Receiver { install, data_dir, mut to, origin, has_doubts, keeps_present, .. } = receiver;
    let Receiver { spreads_checkpoint, verifies_checksums, bytes_per_second, .. } = receiver;
    let writing = WRITING.lock().await;
    let tokens = to.put_tokens()?;
    let order =
        Order { version: VERSION, seed: rand::random(), spreads_checkpoint, verifies_checksums };
    // The answers have the cause of a failure.
    let _ = requests.send(message::encode(&order, &[], false)?).await;
    let (listing, source) = begin(&mut answers).await?;
    let total = listing.iter().map(|entry| entry.bytes).sum();
    let mut stage = Stage {
        new: to.new_data(),
        listing,
        seed: order.seed,
        allows_group: source.allows_group,
        uses_present: files::exists(&data_dir.join("global/pg_control"))?,
        present_settled: origin.and_then(|origin| origin.settled_below(&source)),
        staged_settled: None,
        has_doubts,
        data_dir,
    };
    report(Progress { bytes: 0, total, wal_end: None });
    let facts = source.clone();
    let prepare = move || {
        stage.prepare(&mut to, &facts)?;
        require_room(&to, stage.least_needed(keeps_present))?;
        Ok((Writer::new(Arc::new(stage), writing)?, to))
    };
    let (writer, to) = blocking(prepare).await?;
    let requesting = request_all(writer.stage.clone(), requests, bytes_per_second);
    let writing = write_all(writer, answers, total, &mut report);
    let ((), (mut writer, consistent)) = futures::try_join!(requesting, writing)?;
    tokens.check_not_copied()?;
    let control = ControlData::read(install, &writer.stage.new).await?;
    let totals = Totals { data: total, sent: writer.sent_bytes };
    let major = install.major;
    let check = move || {
        writer.check_wal(&control, &source, (consistent, major))?;
        writer.provide_kept_pages(&to, keeps_present)?;
        Ok((writer, to))
    };
    let (writer, to) = blocking(check).await?;
    // After this report, the source may remove the WAL that the present data needs.
    report(Progress { bytes: total, total, wal_end: Some(consistent) });
    blocking(move || writer.end(&to)).await?;
    Ok(totals)
}

/// Removes the stage, when no thread writes to it any more.
pub async fn discard(to: &Destination) -> Result<(), TransferError> {
    let _writing = WRITING.lock().await;
    Ok(to.clear().await?)
}

async fn begin(answers: &mut Incoming) -> Result<(Vec<Entry>, SourceFacts), TransferError> {
    let mut listing = Vec::new();
    loop {
        let answer =
            next(answers, PREPARATION_IDLE_LIMIT).await.map_err(TransferError::NotServed)?;
        match message::decode(answer)?.0 {
            Answer::Entries(entries) => listing.extend(entries),
            Answer::Begun(source) => return Ok((listing, source)),
            _ => return Err(message::invalid("the listing is incomplete")),
        }
    }
}

async fn request_all(
    stage: Arc<Stage>,
    requests: Outgoing,
    bytes_per_second: Option<u64>,
) -> Result<(), TransferError> {
    let prepare = |piece: Piece| {
        let stage = stage.clone();
        blocking(move || {
            let bytes = stage.listing[piece.file].bytes_at(piece.offset);
            Ok((message::encode(&stage.request(piece)?, &[], false)?, bytes))
        })
    };
    let mut prepared = stream::iter(pieces(stage.clone())).map(prepare).buffered(JOBS);
    let mut due = Instant::now();
    while let Some(request) = prepared.next().await {
        let (request, bytes) = request?;
        if let Some(rate) = bytes_per_second {
            sleep_until(due).await;
            due = due.max(Instant::now() - Duration::from_millis(100));
            due += Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
        // The answers have the cause of a failure.
        if requests.send(request).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Returns when the source has ended its backup, with the position at which the copy is consistent.
async fn write_all(
    mut writer: Writer,
    mut answers: Incoming,
    total: u64,
    report: &mut (impl FnMut(Progress) + Send),
) -> Result<(Writer, Lsn), TransferError> {
    loop {
        let limit =
            if writer.awaits_pieces() { TRANSFER_IDLE_LIMIT } else { PREPARATION_IDLE_LIMIT };
        let mut batch = vec![next(&mut answers, limit).await];
        let mut has_ended = false;
        while batch.len() < BATCH
            && let Some(arrived) = answers.next().now_or_never()
        {
            has_ended = arrived.is_none();
            let Some(arrived) = arrived else { break };
            batch.push(arrived);
        }
        let write = move || {
            for message in batch {
                let (answer, body) = message::decode(message.map_err(TransferError::Broken)?)?;
                writer.write(answer, &body)?;
            }
            Ok(writer)
        };
        writer = blocking(write).await?;
        match writer.consistent {
            Some(consistent) => return Ok((writer, consistent)),
            None if has_ended => return Err(ended_early()),
            // Only a complete copy reports all bytes.
            None => report(Progress {
                bytes: writer.done_bytes.min(total.saturating_sub(1)),
                total,
                wal_end: writer.wal_end,
            }),
        }
    }
}
