//! Stops PostgreSQL with a fast shutdown.
//!
//! The shutdown may take any time while its checkpoint makes progress. It does not wait for other programs that receive
//! WAL, or for the archiver, or for a session that does not end, because clients cannot write in the meantime.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::member::host::Answer;
use howdah_pgdata::conf::settings::parse_application_name;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::server::procs::Kind;
use howdah_pgdata::session::Session;
use nix::libc;
use tokio::time::Instant;

use super::end_sessions::Ending;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::server::Processes;
use crate::server::activity::{Activity, Work};

/// The time that the archiver and dispensable WAL senders get.
const GRACE: Duration = Duration::from_millis(500);
/// After `GRACE`, the server is examined at this interval.
const INTERVAL: Duration = Duration::from_millis(50);

/// Shuts the server down. Unless this `is_urgent`, a session that does not end gets as much time as any other obstacle, and
/// another site gets all WAL, however far behind it is.
pub async fn shut_down(postgres: &LocalPostgres, is_urgent: bool) -> Result<Answer, RequestError> {
    let state = postgres.state();
    let me = &postgres.context.config.name;
    let needs_wal = |member: &MemberName| !is_urgent || state.are_at_same_site(member, me);
    let senders =
        async { other_walsenders(&postgres.sessions.any_session(GRACE).await?, needs_wal).await };
    let dispensable = senders.await.unwrap_or_else(|why| {
        tracing::debug!(%why, "cannot prepare the shutdown");
        Vec::new()
    });
    let Some(pid) = postgres.server.find_postmaster().await? else { return Ok(Answer::Done) };
    let limit = postgres.context.config.stop_timeout;
    let sessions_limit = if is_urgent { postgres.timings().sessions_end.min(limit) } else { limit };
    let obstacle = stop(postgres, pid, dispensable, limit, sessions_limit).await?;
    Ok(obstacle.map_or(Answer::Done, |_| Answer::StillRunning))
}

/// The WAL senders, except those of the members that need the last WAL.
pub async fn other_walsenders(
    session: &Session,
    needs_wal: impl Fn(&MemberName) -> bool,
) -> Result<Vec<i32>, RequestError> {
    let mut senders = session.probe().await?.replication;
    senders.retain(|one| {
        !parse_application_name(&one.application_name).is_some_and(|(name, _)| needs_wal(&name))
    });
    Ok(senders.iter().map(|sender| sender.pid).collect())
}

/// Stops the postmaster `pid`, and ends the `dispensable` WAL senders after a moment. If the server makes no progress for
/// `idle_limit`, or its sessions for `sessions_limit`, the caller must kill it. The reason is then recorded and returned.
pub async fn stop(
    postgres: &LocalPostgres,
    pid: i32,
    dispensable: Vec<i32>,
    idle_limit: Duration,
    sessions_limit: Duration,
) -> Result<Option<String>, RequestError> {
    if let Some(script) = &postgres.context.current_config().postgresql.hooks.before_stop {
        let result = script.run(&[], idle_limit / 2).await;
        postgres.context.script_ended(
            "before_stop",
            result.inspect_err(|why| tracing::warn!("before_stop: {why}")),
        );
    }
    postgres.server.signal(pid, libc::SIGINT, None).await?;
    postgres.writes.note_shutdown();
    let work =
        if postgres.state().switchover.is_some() { Work::Switchover } else { Work::Shutdown };
    let mut activity = Activity::of(work);
    let mut ending = Ending::new();
    let mut sent = Vec::new();
    let mut due = Instant::now() + GRACE;
    // If the guard does not answer, the server may still be running.
    while !postgres.server.find_postmaster().await.is_ok_and(|found| found != Some(pid)) {
        if Instant::now() >= due {
            // After the first signal, a sender can block while it reports its end to a client that does not read.
            let processes = postgres.server.processes().await.ok();
            let senders = processes.as_ref().map(|all| all.children().walsenders());
            for sender in senders.iter().flatten().filter(|pid| dispensable.contains(pid)) {
                // The process may already have ended.
                let _ = postgres.server.signal(*sender, libc::SIGTERM, None).await;
            }
            if has_written_and_sent_all_wal(postgres).await {
                if needs_archiver(postgres) {
                    due = Instant::now() + INTERVAL;
                    continue;
                }
                tracing::info!("PostgreSQL is shut down; not waiting for its archiver");
                return postgres.server.kill().await.map(|()| None);
            }
            let is_idle = activity.has_stalled(&postgres.server, idle_limit).await;
            let stuck = processes
                .and_then(|all| stuck_session(&all, &mut ending, &mut sent, sessions_limit));
            if let Some(why) =
                stuck.or_else(|| is_idle.then(|| "its shutdown made no progress".to_owned()))
            {
                tracing::warn!("killing PostgreSQL: {why}");
                postgres.context.cluster.record_kill(why.clone());
                return Ok(Some(why));
            }
            due = Instant::now() + INTERVAL;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(None)
}

/// A major upgrade deletes the old WAL, so the user's `archive_command` cannot catch up later. The attempt has its own time limit.
fn needs_archiver(postgres: &LocalPostgres) -> bool {
    let state = postgres.state();
    let leads = state.held().is_some_and(|record| record.holder == postgres.context.config.name);
    leads && state.upgrades.attempt.is_some() && !postgres.context.cluster.has_own_archive()
}

/// Names a session that keeps the shutdown from beginning. A kill would lose the WAL that is not sent yet, so the session is
/// awaited while a WAL sender advances. `sent` has the previous titles of the senders, which show their positions.
fn stuck_session(
    processes: &Processes,
    ending: &mut Ending,
    sent: &mut Vec<String>,
    limit: Duration,
) -> Option<String> {
    let children = processes.children();
    let senders = children.walsenders();
    let titles = children.all().filter(|(process, _)| {
        senders.contains(&process.pid) && process.title.contains(" streaming ")
    });
    let titles: Vec<String> = titles.map(|(process, _)| process.title.clone()).collect();
    if std::mem::replace(sent, titles) != *sent {
        *ending = Ending::new();
    }
    let is_stuck = ending.is_stuck(&children.clients(), limit);
    let (process, _) = children.all().find(|(_, kind)| is_stuck && *kind == Kind::Client)?;
    Some(format!("process {} did not end for its shutdown ({})", process.pid, process.title))
}

async fn has_written_and_sent_all_wal(postgres: &LocalPostgres) -> bool {
    let Ok(processes) = postgres.server.processes().await else { return false };
    let children = processes.children();
    children.archiver().is_some()
        && children.walsenders().is_empty()
        && ControlData::read(postgres.install(), &postgres.data_dir())
            .await
            .is_ok_and(|control| control.state.is_clean())
}
