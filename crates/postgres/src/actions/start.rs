//! Starts PostgreSQL.

use std::time::Duration;

use howdah_core::member::host::{Answer, Start};
use howdah_core::{Lsn, MemberName};
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::settings::{Dynamic, TargetTimeline};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::signals;
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::kept_wal::{self, Needed};

use super::{follow, torn_record, until_epoch_ends};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::local::start::{StartAs, StartOptions};

/// How often a starting server is checked for WAL that it cannot get.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Settings without a source of WAL, and with the newest timeline on disk as the target. See
/// docs/protocol.md, "Starting PostgreSQL".
pub(super) fn isolation() -> Dynamic {
    Dynamic { target: TargetTimeline::Latest, ..Dynamic::isolated() }
}

/// Starts the server, and waits until it answers. Without an upstream, the server gets no WAL.
pub async fn start(postgres: &LocalPostgres, start: Start) -> Result<Answer, RequestError> {
    let primary_epoch = start.primary_epoch;
    if primary_epoch.is_none()
        && let Err(why) = torn_record::remove(postgres).await
    {
        tracing::warn!(%why, "cannot check the WAL for an incomplete record");
    }
    let Some(upstream) = start.upstream else {
        let role = primary_epoch
            .map_or(StartAs::Standby { holds_lease: start.holds_lease }, StartAs::Primary);
        let options =
            StartOptions { role_settings: isolation(), access: start.access, more_args: &[] };
        let pid = postgres.start(role, options).await?;
        wait_for_start(postgres, pid, primary_epoch.is_none()).await?;
        if primary_epoch.is_some() {
            // The guard removed standby.signal for this start. The server has started, so the file
            // affects only later starts.
            postgres.server.put_standby_signal().await?;
        }
        return Ok(Answer::Started { pid });
    };
    let required = required_wal(postgres).await?;
    let role_settings = follow::settings(postgres, &upstream)?;
    let options = StartOptions { role_settings, access: start.access, more_args: &[] };
    let pid = postgres.start(StartAs::Standby { holds_lease: start.holds_lease }, options).await?;
    let wal_unavailable = async {
        match &required {
            Some(required) => until_wal_unavailable(postgres, required, &upstream.leader).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        answered = wait_for_start(postgres, pid, true) => answered?,
        why = until_epoch_ends(postgres, upstream.epoch) => return Err(why),
        why = wal_unavailable => {
            postgres.server.kill().await?;
            // Because of the marker, this member copies the leader's data next. Another rewind
            // would need the same missing WAL.
            Marker::Rewinding.set(&postgres.data_dir())?;
            return Err(why);
        }
    }
    Ok(Answer::Started { pid })
}

/// After a rewind or a copy, the WAL that recovery must read before the server accepts connections.
/// `None` if there is no `backup_label`, so that recovery begins at the latest checkpoint.
pub(super) async fn required_wal(postgres: &LocalPostgres) -> Result<Option<Needed>, RequestError> {
    let data_dir = postgres.data_dir();
    let Some(from) = signals::backup_start(&data_dir)?.map(|position| position.lsn) else {
        return Ok(None);
    };
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let to = control.min_recovery_end;
    let segment_size = control.wal_segment_size;
    let history = history::read_history(&data_dir, to.timeline).unwrap_or_default();
    Ok(Some(Needed { from, to, history, segment_size }))
}

/// Returns an error if the server can never start, because the leader no longer has WAL that it
/// needs. PostgreSQL would request this WAL forever, and accept no connections that could show the
/// problem. The leader's status contains the oldest WAL that it still has.
pub(super) fn check_wal_available(
    postgres: &LocalPostgres,
    required: &Needed,
    leader: &MemberName,
) -> Option<RequestError> {
    let missing = kept_wal::first_missing(&postgres.data_dir(), required).ok()??;
    let oldest = postgres.context.cluster.oldest_wal(leader)?;
    (oldest > missing).then(|| {
        RequestError::Failed(format!(
            "PostgreSQL needs WAL from {missing} on, which {leader} no longer has"
        ))
    })
}

async fn until_wal_unavailable(
    postgres: &LocalPostgres,
    required: &Needed,
    leader: &MemberName,
) -> RequestError {
    loop {
        if let Some(why) = check_wal_available(postgres, required, leader) {
            return why;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// The end of the WAL that recovery needs, if a part of it is not on disk. The missing part can be
/// at the end or in the middle, because a rewind copies the newest segments of the source,
/// regardless of what precedes them.
pub async fn missing_wal(postgres: &LocalPostgres) -> Result<Option<Lsn>, RequestError> {
    if let Some(required) = required_wal(postgres).await?
        && kept_wal::first_missing(&postgres.data_dir(), &required)?.is_some()
    {
        return Ok(Some(required.to.lsn));
    }
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    if control.state.is_clean() {
        return Ok(None);
    }
    let (end, _) = postgres.data.disk_end(&control).await?;
    let required_end = control.min_recovery_end.lsn;
    Ok((required_end > end.lsn).then_some(required_end))
}

async fn wait_for_start(
    postgres: &LocalPostgres,
    pid: i32,
    in_recovery: bool,
) -> Result<(), RequestError> {
    postgres.wait_until_ready(pid, |status| status.in_recovery == in_recovery).await?;
    // From now on, PostgreSQL keeps Howdah's map if it refuses one of the user's.
    if let (role_settings, HbaMode::Readers { has_maps: false }) =
        postgres.configuration.last_written()
    {
        postgres.configuration.write_files(role_settings, HbaMode::Readers { has_maps: true })?;
        postgres.server.reload().await?;
    }
    Ok(())
}
