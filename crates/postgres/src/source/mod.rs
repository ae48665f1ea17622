//! The source of a standby cluster: how to connect to it, what its hosts tell, and copies of its data.

mod copy;
mod hosts;

use std::time::Duration;

use howdah_core::Position;
use howdah_core::cluster::standby_cluster::Risk;
use howdah_core::member::host::Answer;
use howdah_core::member::source::{SourceReport, WalLine, upstream_among};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files;
use howdah_pgdata::tool::Tool;
use howdah_pgdata::wal::walscan::{WalScan, segment_name};

use crate::error::RequestError;
use crate::local::LocalPostgres;
pub use copy::{adopt_configuration, copy};

/// Time limit for fetching one segment.
const FETCH_LIMIT: Duration = Duration::from_secs(20);

/// See `Request::ExamineSource`. It also creates the slot at the source, which a failover there can have lost.
pub async fn examine(
    postgres: &LocalPostgres,
    promotion: Option<Risk>,
) -> Result<Answer, RequestError> {
    let source = postgres.state().settings.standby_cluster.clone().unwrap_or_default();
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    let details = postgres.probes.details();
    let (end, history) =
        postgres.data.scan(&control, control.scan_start(), details.replayed).await?;
    let scan = WalScan::of(&postgres.data_dir(), &control, &history, end.position.timeline);
    let shutdown = scan.is_shutdown_checkpoint(end.last_record).then_some(end.last_record);
    let hosts = match promotion {
        Some(Risk::Anything) => Vec::new(),
        _ => hosts::ask_all(postgres, &source.hosts).await?,
    };
    if let (Some((host, _)), Some(slot), None) = (upstream_among(&hosts), &source.slot, promotion)
        && let Err(why) = hosts::create_slot(postgres, host, slot).await
    {
        tracing::debug!(%why, "cannot create the slot at the source");
    }
    let archive_has_more = promotion.is_some()
        && shutdown.is_none()
        && archive_has_wal_after(postgres, end.position, control.wal_segment_size).await?;
    let own = WalLine { end: end.position, history };
    let last_commit = details.last_replayed;
    Ok(Answer::Source(Box::new(SourceReport {
        system_identifier: control.system_identifier,
        own,
        shutdown,
        last_commit,
        hosts,
        archive_has_more,
    })))
}

/// Runs `restore_command` for the next segment. PostgreSQL does not show whether its own last attempt has failed.
async fn archive_has_wal_after(
    postgres: &LocalPostgres,
    end: Position,
    segment_size: u64,
) -> Result<bool, RequestError> {
    let Some(command) = postgres.configuration.restore_command() else { return Ok(false) };
    let name = segment_name(end.timeline, end.lsn.0.div_ceil(segment_size), segment_size);
    let data_dir = postgres.data_dir();
    let to = "pg_wal/howdah_next_segment";
    let parts = command
        .split("%%")
        .map(|part| part.replace("%p", to).replace("%f", &name).replace("%r", &name));
    // The command can contain a password, so it is not an argument.
    let tool = Tool::at("/bin/sh".into()).with_environment().in_dir(&data_dir);
    let tool = tool
        .env("HOWDAH_RESTORE", parts.collect::<Vec<_>>().join("%"))
        .arg("-c")
        .arg(r#"eval "$HOWDAH_RESTORE""#);
    let finished = tokio::time::timeout(FETCH_LIMIT, tool.run_unchecked(|_| ())).await;
    files::remove_if_there(&data_dir.join(to))?;
    let too_slow =
        |_| RequestError::Unknown(format!("restore_command has not ended within {FETCH_LIMIT:?}"));
    Ok(finished.map_err(too_slow)??.status.success())
}
