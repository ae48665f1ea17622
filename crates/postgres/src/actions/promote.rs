//! Promotes PostgreSQL.
//!
//! Clients are blocked before the server becomes writable (rule S9). The new timeline has the
//! number that the grant has reserved. The guard promotes the server, and only before the deadline
//! of the granted epoch.

use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::status::Detector;
use howdah_core::{Epoch, Problem, Timeline};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::failpoint;
use howdah_pgdata::session::{Probe, Session};
use tokio::time::Instant;

use super::block_clients;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::server::activity::{Activity, Work};

/// Time limit for opening a session.
const SESSION_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// If the replayed position has not changed for this time, the startup process is examined, and then at this interval.
const EXAMINATION_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `pre_promote`, ends all client sessions, and finds the end of the WAL on disk.
pub async fn block_clients(postgres: &LocalPostgres) -> Result<Answer, RequestError> {
    if let Some(script) = &postgres.context.current_config().postgresql.hooks.pre_promote {
        let result = script.run(&[], postgres.context.config.stop_timeout).await;
        postgres.context.script_ended("pre_promote", result.clone());
        result.map_err(|why| RequestError::Failed(format!("pre_promote: {why}")))?;
    }
    // After the promise, no more WAL arrives, so the disk end does not change while sessions are
    // terminated. It is read from the files.
    let disk_end = async {
        let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
        postgres.data.disk_end_after(&control, postgres.probes.details().replayed).await
    };
    let (blocked, end) = tokio::join!(block_clients::block(postgres), disk_end);
    let (position, history) = blocked.and(end)?;
    Ok(Answer::End { position, history })
}

/// Promotes the server under `epoch`. Its WAL is on timeline `from`, and it must begin `timeline`.
pub async fn promote(
    postgres: &LocalPostgres,
    epoch: Epoch,
    from: Timeline,
    timeline: Timeline,
) -> Result<Answer, RequestError> {
    let (session, reserved) = tokio::join!(
        postgres.sessions.any_session(SESSION_LIMIT),
        postgres.data.reserve_timeline(from, timeline)
    );
    let session = session?;
    reserved?;
    crate::problems::rebuild::before_promotion(postgres, &session).await?;
    let has_unlogged = postgres.prepare_unlogged(&session).await?;
    failpoint::point("Promote", "reserved");
    postgres.server.leave_recovery(epoch).await?;
    failpoint::point("Promote", "requested");
    let probe = until_promoted(postgres, &session).await?;
    if has_unlogged {
        postgres.check_unlogged().await?;
    }
    let status = postgres.probes.status_from(&probe);
    failpoint::point("Promote", "promoted");
    if status.timeline != timeline {
        return Err(RequestError::Failed(format!(
            "PostgreSQL began timeline {}, but timeline {timeline} was granted",
            status.timeline
        )));
    }
    // The slots must exist before the timeline is recorded, because the other members follow as
    // soon as it is. A member that finds no slot tries again only after a pause.
    if let Err(why) = postgres.slots.maintain_slots(&session, &probe).await {
        tracing::warn!(
            %why,
            "cannot create the other members' slots yet; each probe tries again"
        );
    }
    Ok(Answer::Status(Box::new(status)))
}

/// Waits for the end of the promotion. After the last record, PostgreSQL still resets the unlogged tables and removes recycled
/// WAL, which can take minutes. A lack of progress is reported after `ttl`, and the promotion fails after 3 × `ttl`.
async fn until_promoted(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<Probe, RequestError> {
    let limit = postgres.timings().promotion_failed;
    let mut replayed = String::new();
    let mut examined = Instant::now();
    let mut activity = Activity::of(Work::Promotion);
    let mut checkpointer = Activity::of(Work::Sync);
    loop {
        let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()::text \
                   ELSE 'promoted' END";
        let now = session.row(sql).await?.text(0, "the replayed position")?.to_owned();
        if now == "promoted" {
            return Ok(session.probe().await?);
        }
        if now != replayed {
            (replayed, examined) = (now, Instant::now());
            activity.note_progress();
        } else if examined.elapsed() >= EXAMINATION_INTERVAL {
            // While it waits for another process, it wakes up regularly, which is no progress.
            let has_stalled = match session.startup_wait().await?.as_deref() {
                None => activity.has_stalled(&postgres.server, limit).await,
                // Since version 19, each promotion needs an answer from all processes.
                Some("ProcSignalBarrier") if checkpointer.observe(&postgres.server).await => {
                    activity.note_progress();
                    false
                }
                Some(_) => activity.idle() >= limit,
            };
            if has_stalled {
                let text = format!("PostgreSQL has made no progress at {replayed} for {limit:?}");
                return Err(RequestError::Failed(text));
            }
            examined = Instant::now();
        }
        let problem = (activity.idle() >= postgres.timings().promotion_stuck).then(|| {
            Problem::PromotionStuck { replayed: replayed.clone(), limit_s: limit.as_secs() }
        });
        postgres.context.problems.set(Detector::Promotion, problem);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
