//! Copies the data of another member through its agent, which sends only the pages that this member lacks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::level::V0_7_0;
use howdah_core::member::host::Answer;
use howdah_core::message::size;
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, MemberName};
use howdah_pgdata::create::clone::{Destination, Progress};
use howdah_pgdata::create::rewind;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::layout::{self, tablespace_links};
use howdah_pgdata::data::signals;
use howdah_pgdata::install;
use howdah_pgdata::session::{Session, SessionError};
use howdah_transfer::TransferError;
use howdah_transfer::copy::proof::Origin;
use howdah_transfer::copy::{self, Receiver, Totals};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::copy::{
    announced_size, check_system, lack_of_room, no_room, show_progress, until_nearly_full,
};
use super::rebuild::{find_diverged, rewind_source};
use super::until_epoch_ends;
use crate::details::Progress as Reached;
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// This many requests can wait for the connection.
const QUEUE: usize = 16;
/// An agent restarts within this time.
const AGENT_WAIT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Below this, a rewind is quick in any case.
const SURPLUS_BYTES_MIN: u64 = 512 << 20;
const QUERY_LIMIT: Duration = Duration::from_secs(5);

/// The origin of the present data, if it is certain.
async fn origin(postgres: &LocalPostgres) -> Result<Option<Origin>, RequestError> {
    let (data_dir, state) = (postgres.data_dir(), postgres.state());
    let is_complete =
        !Marker::Rewinding.is_set(&data_dir)? && !signals::has_backup_label(&data_dir)?;
    // A page can be wrong in spite of its checksum, and the next server would then end in the same way.
    if !is_complete
        || postgres.diagnosis.suspects_damage()
        || !postgres.data.has_data_of_cluster()?
    {
        return Ok(None);
    }
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let (end, history) = postgres.data.disk_end(&control).await?;
    // Only the replicated log knows a timeline that was begun by hand.
    let fork = find_diverged(postgres).await?.map(|(_, fork, _)| fork);
    let origin = Origin::of_data(state.cluster_id, &control, end, history);
    Ok(origin.filter(|origin| {
        let until = origin.hints_until();
        let is_common =
            fork.is_none_or(|fork| until.timeline <= fork.timeline && until.lsn <= fork.lsn);
        is_common && state.may_have_granted(until.timeline)
    }))
}

/// Whether a copy would probably transfer much less than the restore of a backup.
pub async fn has_head_start(postgres: &LocalPostgres) -> bool {
    !postgres.data.prefers_backup.load(Ordering::Relaxed)
        && (matches!(copy::is_interrupted(&postgres.data_dir()), Ok(true))
            || matches!(origin(postgres).await, Ok(Some(_))))
}

async fn connect(
    postgres: &LocalPostgres,
    source: &MemberName,
) -> Result<Result<Session, SessionError>, RequestError> {
    let (_, password) = postgres.roles.passwords()?;
    Ok(rewind::connect(&rewind_source(postgres, source)?, &password, QUERY_LIMIT).await)
}

/// Why a copy is better than a rewind, if it is. In the worst case, a copy transfers all data, and needs as much space.
pub(super) async fn beats_rewind(postgres: &LocalPostgres, source: &MemberName) -> Option<String> {
    let surplus = rewind::surplus_bytes(&connect(postgres, source).await.ok()?.ok()?).await.ok()?;
    if surplus < SURPLUS_BYTES_MIN || postgres.server.find_postmaster().await.ok()?.is_some() {
        return None;
    }
    origin(postgres).await.ok()??;
    let data_dir = postgres.data_dir();
    let mut dirs = vec![data_dir.join("base")];
    dirs.extend(tablespace_links(&data_dir).ok()?.into_iter().map(|(_, location)| location));
    let measure = move || dirs.iter().map(|dir| howdah_os::files::bytes_below(dir)).sum::<u64>();
    let data = howdah_os::spawn_blocking(measure).await.ok()?;
    let has_room = layout::room_in([data_dir]).is_some_and(|room| room > 2 * data);
    (has_room && data < surplus).then(|| {
        format!(
            "pg_rewind would fetch {} of WAL and logs for {} of data, so the changed pages are copied instead",
            size(surplus),
            size(data)
        )
    })
}

/// The value of `--max-rate`, as pg_basebackup reads it.
fn bytes_per_second(arguments: &[String]) -> Option<u64> {
    let text =
        arguments.iter().rev().find_map(|argument| argument.strip_prefix("--max-rate="))?.trim();
    let (number, unit) =
        text.strip_suffix('M').map_or((text.trim_end_matches('k'), 10), |number| (number, 20));
    let rate = number.trim().parse::<f64>().ok()? * f64::from(1 << unit);
    (rate > 0.0).then(|| (rate as u64).max(32 << 10))
}

/// `None` if the source's agent cannot send the data, so that pg_basebackup must do that.
pub(super) async fn copy(
    postgres: &LocalPostgres,
    (source, epoch): (&MemberName, Epoch),
    to: &Destination,
    wal_saved: bool,
) -> Result<Option<Answer>, RequestError> {
    // Unlike the agents, pg_basebackup then needs a password, and can use PostgreSQL's TLS.
    if postgres.context.config.tls.is_none() {
        return Ok(None);
    }
    if let Some(why) = announced_size(postgres).and_then(|needed| lack_of_room(to, 0, needed)) {
        return Ok(Some(Answer::CopyBroke(Diagnostic(why.to_string()))));
    }
    let data_dir = postgres.data_dir();
    let has_pages = install::data_major(&data_dir).is_some() || copy::is_interrupted(&data_dir)?;
    // pg_basebackup would discard these pages, so an agent that may only be restarting gets some time.
    let may_wait = has_pages && postgres.state().feature_level >= V0_7_0;
    let deadline = Instant::now() + if may_wait { AGENT_WAIT } else { Duration::ZERO };
    loop {
        let ended = tokio::select! {
            ended = attempt(postgres, (source, epoch), to, wal_saved) => ended,
            why = until_epoch_ends(postgres, epoch) => Ended::Interrupted(why),
            why = until_nearly_full(to.dirs().collect()) => Ended::Failed(why),
        };
        if !matches!(ended, Ended::Complete) {
            postgres.data.copied_to.send_replace(None);
        }
        let broke = |why: RequestError| Ok(Some(Answer::CopyBroke(Diagnostic(why.to_string()))));
        match ended {
            Ended::Complete => return Ok(Some(Answer::Copied { wal_saved })),
            Ended::NotServed(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            Ended::NotServed(why) => {
                // If its server is down, too, the pages stay for the next source.
                if has_pages
                    && let Err(
                        why @ (SessionError::Refused(_)
                        | SessionError::TimedOut(_)
                        | SessionError::StartingUp(_)),
                    ) = connect(postgres, source).await?
                {
                    return Err(RequestError::Failed(format!(
                        "cannot copy the data of {source}: {why}"
                    )));
                }
                tracing::info!(
                    why,
                    "the agent of {source} cannot send the data; using pg_basebackup"
                );
                return Ok(None);
            }
            Ended::Interrupted(why) => return Err(why),
            Ended::Stuck(why) => return broke(why),
            Ended::Failed(why) => {
                postgres.data.furthest_copy.store(0, Ordering::Relaxed);
                if let Err(why) = copy::discard(to).await {
                    tracing::debug!(%why, "cannot remove the failed copy; the next one does so");
                }
                return broke(why);
            }
        }
    }
}

enum Ended {
    Complete,
    /// The source's agent has not begun.
    NotServed(String),
    /// The next attempt continues. This one does not count as useless.
    Interrupted(RequestError),
    /// The same, but this attempt has got no further than an earlier one.
    Stuck(RequestError),
    /// What has arrived is of no use, or takes space that the member needs.
    Failed(RequestError),
}

async fn attempt(
    postgres: &LocalPostgres,
    (source, epoch): (&MemberName, Epoch),
    to: &Destination,
    wal_saved: bool,
) -> Ended {
    let (data, system) = (&postgres.data, postgres.state().system_identifier());
    let has_data = install::data_major(&postgres.data_dir()).is_some();
    let (requests, queue) = mpsc::channel(QUEUE);
    let answers = postgres.context.cluster.copy_from(source, queue);
    let report = |progress: Progress| {
        // If the copy fails, the present data needs the WAL that this member's slot retains.
        let wal_end = progress.wal_end.filter(|_| !has_data || progress.bytes == progress.total);
        show_progress(postgres, epoch, Progress { wal_end, ..progress });
    };
    let receiver = Box::pin(receiver(postgres, to, wal_saved)).await;
    let why = match Box::pin(copy::receive(receiver, requests, answers, report)).await {
        Ok(Totals { data: all, sent }) => {
            tracing::info!("the copy has transferred {} of {}", size(sent), size(all));
            data.furthest_copy.store(0, Ordering::Relaxed);
            return check_system(postgres, to, system)
                .await
                .map_or_else(Ended::Failed, |()| Ended::Complete);
        }
        Err(TransferError::NotServed(why)) => return Ended::NotServed(why),
        Err(why) => why,
    };
    let Reached { percent, bytes } = data.progress();
    // An attempt that has read all files has met something that may recur.
    let is_further = percent < 99 && data.furthest_copy.fetch_max(bytes, Ordering::Relaxed) < bytes;
    if is_further && matches!(why, TransferError::Broken(_)) {
        return Ended::Interrupted(why.into());
    }
    data.prefers_backup.store(true, Ordering::Relaxed);
    match why {
        TransferError::Broken(_) | TransferError::Damaged { .. } => Ended::Stuck(why.into()),
        TransferError::NoRoom { needed, free } => {
            data.announced_size.send_replace(Some((needed, Instant::now())));
            Ended::Failed(no_room(needed, free))
        }
        _ => Ended::Failed(why.into()),
    }
}

async fn receiver<'a>(
    postgres: &'a LocalPostgres,
    to: &Destination,
    wal_saved: bool,
) -> Receiver<'a> {
    let origin = origin(postgres).await.unwrap_or_else(|why| {
        tracing::debug!(%why, "the origin of the present data is unknown");
        None
    });
    let arguments = &postgres.context.config.postgresql.basebackup;
    let has = |argument: &str| arguments.iter().any(|given| given.eq_ignore_ascii_case(argument));
    Receiver {
        install: postgres.install(),
        data_dir: postgres.data_dir(),
        to: to.clone(),
        origin,
        has_doubts: postgres.data.is_distrusted.load(Ordering::Relaxed),
        // The member decides this when the copy is complete. Then, a lack of room would be noticed too late.
        keeps_present: !wal_saved || !matches!(postgres.data.has_data_of_cluster(), Ok(true)),
        spreads_checkpoint: has("--checkpoint=spread"),
        verifies_checksums: !has("--no-verify-checksums"),
        bytes_per_second: bytes_per_second(arguments),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_the_units_of_pg_basebackup() {
        let rate = |value: &str| {
            bytes_per_second(&["--verbose".to_owned(), format!("--max-rate={value}")])
        };
        assert_eq!(rate("100M"), Some(100 << 20));
        assert_eq!(rate("0.5 M"), Some(512 << 10));
        assert_eq!(rate("64k"), Some(64 << 10));
        assert_eq!(rate("2048"), Some(2 << 20));
        assert_eq!(rate("0"), None);
    }
}
