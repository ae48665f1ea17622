//! Keeps a member operable on a full volume (docs/troubleshooting.md, "A disk is full").
//!
//! The agent has a reserve for its own files, and PostgreSQL one on the volume of its WAL and on that of its data. A primary
//! keeps its reserves while it admits clients, so they find less room than a start needs, or than a standby needs to replay
//! what they have written.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::status::MemberState;
use howdah_core::{ClusterState, Position};
use howdah_node::{NodeHandle, clock};
use howdah_os::files::parent;
use howdah_os::reserve::{self, Reserve};
use howdah_os::spawn_blocking;
use howdah_os::volume::Space;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::wal::archived;
use howdah_postgres::error::RequestError;
use tokio::time::sleep_until;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(2);
/// Four segments of the usual size: a promotion copies one, and begins another one.
const SMALL_BYTES: u64 = 64 << 20;
/// On a volume that is getting full, the reserve grows to a twentieth of it, up to this size.
const LARGE_BYTES: u64 = 1 << 30;
/// PostgreSQL does not get this part of its reserves, which the agent can need for its small files.
const AGENT_BYTES: u64 = 1 << 20;
/// A primary leaves this free for the small files of a checkpoint.
const SLACK_BYTES: u64 = 1 << 20;
/// The first checkpoint can only mark segments for the archive, and a standby needs one of the leader first.
const CHECKPOINTS: u32 = 3;
const LOGIN_LIMIT: Duration = Duration::from_secs(5);
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(600);

/// Call this before the replicated log is opened.
pub fn use_own_reserve(config: &Config) -> &'static Reserve {
    // The log may have a volume of its own, and the agent also writes files in and beside the data directory.
    reserve::borrow_from(reserve_files(&config.postgresql.data_dir).into());
    reserve::use_own(howdah_consensus::reserve_file(&config.raft.data_dir))
}

pub async fn keep_own_reserve(node: Arc<NodeHandle>) {
    let own = use_own_reserve(&node.config);
    loop {
        if let Ok(Err(why)) = spawn_blocking(|| own.fill(SLACK_BYTES)).await {
            tracing::debug!(%why, "cannot fill the reserve of the replicated log");
        }
        sleep_until(clock::next_tick(INTERVAL)).await;
    }
}

pub async fn run(context: Arc<Context>) {
    // Version 0.6.0 had its reserve here.
    let earlier = SideFile::Backup.path(context.node.data_dir()).join("reserve");
    let _ = spawn_blocking(|| std::fs::remove_file(earlier)).await;
    let mut checkpoints_due = 0;
    loop {
        sleep_until(clock::next_tick(INTERVAL)).await;
        match tend(&context).await {
            Ok(true) => checkpoints_due = CHECKPOINTS,
            Ok(false) => {}
            Err(why) => tracing::debug!(%why, "cannot make room for PostgreSQL"),
        }
        // PostgreSQL's own checkpoint would remove old WAL only after the reserve is used up.
        if checkpoints_due > 0 && request_checkpoint(&context).await.is_ok() {
            checkpoints_due -= 1;
        }
    }
}

/// Gives PostgreSQL its reserves if it could not start otherwise.
pub async fn before_start(context: &Context) {
    if let Err(why) = make_room(context, true).await {
        tracing::debug!(%why, "cannot make room for the start of PostgreSQL");
    }
}

/// Takes back what a primary has not needed for its start, before its clients can use that.
pub async fn before_clients(context: &Context) {
    if context.node.state().held().is_some_and(|record| record.holder == context.node.me)
        && let Err(why) = fill(context, true).await
    {
        tracing::debug!(%why, "cannot fill the reserve for PostgreSQL");
    }
}

/// Frees a little for a session of an operator, because even a login or a `TRUNCATE` needs a few pages. Clients can take that
/// space, so half of the reserve is kept for a start. Returns whether anything was freed.
pub fn before_operator(data_dir: &Path) -> std::io::Result<bool> {
    let mut has_freed = false;
    for reserve in reserves(data_dir).iter().filter(|reserve| reserve.free_bytes() < SLACK_BYTES) {
        has_freed |= reserve.release(2 * SLACK_BYTES, SMALL_BYTES / 2)?;
    }
    Ok(has_freed)
}

/// Returns whether a volume is full, and a checkpoint may now help.
async fn tend(context: &Context) -> Result<bool, RequestError> {
    let (is_primary, is_standby) =
        context.node.with_view(|view| (view.own.is_primary(), view.own.is_standby()));
    if (is_primary || is_standby) && !fill(context, is_primary).await? {
        return Ok(false);
    }
    let has_made_room = make_room(context, is_standby).await?;
    // A standby removes WAL only at the end of a restartpoint, which it spreads over minutes unless it is asked for one.
    Ok(has_made_room || is_standby && has_slack(context).await?)
}

/// Without it, a checkpoint would end in a panic.
async fn has_slack(context: &Context) -> Result<bool, RequestError> {
    let data_dir = context.node.data_dir().to_owned();
    let has_slack = |reserve: &Reserve| reserve.free_bytes() >= SLACK_BYTES;
    Ok(spawn_blocking(move || reserves(&data_dir).iter().all(has_slack)).await?)
}

/// Returns whether a volume is full.
async fn fill(context: &Context, is_primary: bool) -> Result<bool, RequestError> {
    let data_dir = context.node.data_dir().to_owned();
    let filling = spawn_blocking(move || {
        let reserves = reserves(&data_dir);
        for reserve in &reserves {
            // A primary takes back only what it has had: a volume that was small from the start must still hold data.
            let takes_all = is_primary && reserve.file.exists();
            let spare_bytes = if takes_all { SLACK_BYTES } else { reserve.bytes };
            if takes_all
                || reserve.free_bytes() >= 2 * reserve.bytes.saturating_sub(reserve.held_bytes())
            {
                reserve.fill(spare_bytes).map_err(|why| RequestError::Failed(why.to_string()))?;
            }
        }
        Ok::<_, RequestError>((reserves.iter().any(is_full), reserves.iter().any(is_used)))
    });
    let (is_full, is_used) = filling.await??;
    context.postgres.probes.note_use_of_reserve(is_used);
    Ok(is_full)
}

/// Removes archived WAL from a full volume. With `may_release`, PostgreSQL also gets the reserve of such a volume. Returns
/// whether there is more room now.
async fn make_room(context: &Context, may_release: bool) -> Result<bool, RequestError> {
    let (state, data_dir) = (context.node.state(), context.node.data_dir().to_owned());
    let dir = data_dir.clone();
    let full =
        spawn_blocking(move || Vec::from_iter(reserves(&dir).into_iter().filter(is_full))).await?;
    let (has_data, is_rewinding) = context.node.with_view(|view| {
        let is_rewinding = view.own.state == MemberState::Rewinding;
        (is_rewinding || view.own.system_identifier() == state.system_identifier(), is_rewinding)
    });
    if full.is_empty() || !has_data || state.upgrades.attempt.is_some() {
        return Ok(false);
    }
    let control = ControlData::read(context.postgres.install(), &data_dir).await?;
    let making = spawn_blocking(move || {
        // A rewind needs WAL from before the last checkpoint.
        let (removed, is_archive_behind) = match is_rewinding {
            true => (0, false),
            false => remove_archived_wal(&state, &data_dir, &control)?,
        };
        let mut has_room = removed > 0;
        // If the store fails, PostgreSQL would fill this space with WAL, too.
        for reserve in
            full.iter().filter(|reserve| may_release && !is_archive_behind && is_full(reserve))
        {
            if reserve
                .release(u64::MAX, AGENT_BYTES)
                .map_err(|why| RequestError::Failed(why.to_string()))?
            {
                tracing::warn!(
                    "the volume of {} is full, so PostgreSQL gets this reserve",
                    reserve.file.display()
                );
                has_room = true;
            }
        }
        Ok(has_room)
    });
    making.await?
}

/// Returns the number of removed segments, and whether others are waiting for Howdah's backups.
fn remove_archived_wal(
    state: &ClusterState,
    data_dir: &Path,
    control: &ControlData,
) -> Result<(u64, bool), RequestError> {
    let size = control.wal_segment_size;
    let path = WalPath::current(&state.timelines, size);
    let Some((path, next)) = path.zip(state.archived_anywhere()) else { return Ok((0, false)) };
    let is_own = |segment: Position| path.segment(segment.lsn) == segment;
    let is_archived = |segment: Position| is_own(segment) && segment.lsn < next.lsn;
    let removed = archived::remove_unneeded(data_dir, (control.redo, size), is_archived)?;
    if removed > 0 {
        tracing::warn!("the volume of pg_wal is full; removed {removed} archived segments");
    }
    Ok((removed, archived::waiting(data_dir, size)?.into_iter().any(is_own)))
}

async fn request_checkpoint(context: &Context) -> Result<(), RequestError> {
    let session = context.postgres.sessions.session(LOGIN_LIMIT).await?;
    Ok(Box::pin(session.checkpoint_if_allowed(CHECKPOINT_LIMIT)).await?)
}

/// A volume that was always too small for its reserve has no such file.
fn is_used(reserve: &Reserve) -> bool {
    reserve.file.exists() && reserve.held_bytes() < SMALL_BYTES
}

fn is_full(reserve: &Reserve) -> bool {
    reserve.free_bytes() < SMALL_BYTES / 2
}

fn reserve_files(data_dir: &Path) -> [PathBuf; 2] {
    [SideFile::Reserve.path(data_dir), data_dir.join("pg_wal/howdah_reserve")]
}

/// Outside the data if possible, because pg_rewind would copy it.
fn reserves(data_dir: &Path) -> Vec<Reserve> {
    let [beside, in_wal] = reserve_files(data_dir);
    let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
    let (outer, data, wal) = (device(parent(&beside)), device(data_dir), device(parent(&in_wal)));
    let files = [
        (outer == data || outer == wal).then_some(beside),
        (wal.is_some() && wal != outer).then_some(in_wal),
    ];
    let with_size = |file: PathBuf| {
        let space = Space::of(parent(&file)).ok()?;
        let large = (space.total_bytes / 20).clamp(SMALL_BYTES, LARGE_BYTES);
        Some(Reserve {
            file,
            bytes: if space.free_bytes < 8 * large { large } else { SMALL_BYTES },
        })
    };
    files.into_iter().flatten().filter_map(with_size).collect()
}
