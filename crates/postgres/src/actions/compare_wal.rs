//! Compares the WAL of data of unknown origin with the leader's (rule S10).

use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::{HistoryEntry, MemberName, Position};
use howdah_pgdata::create::rewind;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::wal::wal_sample::Sample;

use super::rebuild::rewind_source;
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Time limit for each call to the leader's PostgreSQL.
const LIMIT: Duration = Duration::from_secs(5);

/// Compares up to 1 MB of WAL with the leader's, ending at `fork` or, without one, at the last local record.
pub async fn compare(
    postgres: &LocalPostgres,
    source: &MemberName,
    fork: Option<Position>,
) -> Result<Answer, RequestError> {
    let data_dir = postgres.data_dir();
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let (end, history) = postgres.data.scan_wal(&control, control.scan_start()).await?;
    let until = fork.map_or(end.last_header_end(), |fork| fork.lsn);
    let chain = postgres.state().timelines.chain();
    let (Some(sample), Some((newest, _))) =
        (Sample::before(until, control.wal_segment_size), chain.last())
    else {
        return Ok(Answer::SameWal(None));
    };
    let read = move || sample.read(&data_dir, &history, end.position.timeline);
    let Some(own) = howdah_os::spawn_blocking(read).await?? else {
        return Ok(Answer::SameWal(None));
    };
    let ended = |&(timeline, end): &(_, Option<_>)| Some(HistoryEntry { timeline, end: end? });
    let history: Vec<HistoryEntry> = chain.iter().filter_map(ended).collect();
    let (_, password) = postgres.roles.passwords()?;
    let leader = rewind::connect(&rewind_source(postgres, source)?, &password, LIMIT).await;
    let leader = leader.map_err(RequestError::of_source)?;
    Ok(Answer::SameWal(sample.matches(&own, &leader, &history, *newest).await?))
}
