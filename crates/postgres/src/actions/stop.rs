//! Stops PostgreSQL with a fast shutdown.
//!
//! The shutdown may take any time while its checkpoint makes progress. It does not wait for other programs that receive
//! WAL, or for the archiver, because clients cannot write in the meantime.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::member::host::Answer;
use nix::libc;
use tokio::time::Instant;

use crate::conf::settings::parse_application_name;
use crate::data::control::ControlData;
use crate::server::local::{Activity, LocalPostgres, RequestError};
use crate::server::procs::Kind;
use crate::server::session::Session;

/// Time limit for a checkpoint while clients can work.
pub const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);
/// The time that the archiver and dispensable WAL senders get.
const GRACE: Duration = Duration::from_millis(500);
/// After `GRACE`, the server is examined at this interval.
const INTERVAL: Duration = Duration::from_millis(50);

/// Shuts the server down. With `checkpoint`, a checkpoint runs first, while clients can still work, so that the shutdown
/// is shorter.
pub async fn shut_down(postgres: &LocalPostgres, checkpoint: bool) -> Result<Answer, RequestError> {
    let senders = async {
        let limit = if checkpoint { postgres.timings().checkpoint_login } else { GRACE };
        let session = postgres.sessions.session(limit).await?;
        if checkpoint {
            session.checkpoint_if_allowed(CHECKPOINT_LIMIT).await?;
        }
        other_walsenders(&session, |_| true).await
    };
    let dispensable = senders.await.unwrap_or_else(|why| {
        tracing::debug!(%why, "cannot prepare the shutdown");
        Vec::new()
    });
    let Some(pid) = postgres.server.find_postmaster().await? else { return Ok(Answer::Done) };
    if stop(postgres, pid, dispensable, postgres.context.config.stop_timeout).await? {
        return Ok(Answer::Done);
    }
    tracing::warn!("the shutdown of PostgreSQL makes no progress; killing it");
    Ok(Answer::StillRunning)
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

/// Stops the postmaster `pid`, and ends the `dispensable` WAL senders after a moment. Returns false if the server has made
/// no progress for `idle_limit`, and may still be running.
pub async fn stop(
    postgres: &LocalPostgres,
    pid: i32,
    dispensable: Vec<i32>,
    idle_limit: Duration,
) -> Result<bool, RequestError> {
    if let Some(script) = &postgres.context.current_config().hooks.before_stop {
        let result = script.run(&[], idle_limit / 2).await;
        postgres.context.script_ended(
            "before_stop",
            result.inspect_err(|why| tracing::warn!("before_stop: {why}")),
        );
    }
    postgres.server.signal(pid, libc::SIGINT, None).await?;
    postgres.writes.note_shutdown();
    let (mut activity, mut due) = (Activity::new(), Instant::now() + GRACE);
    // If the guard does not answer, the server may still be running.
    while !postgres.server.find_postmaster().await.is_ok_and(|found| found != Some(pid)) {
        if Instant::now() >= due {
            // After the first signal, a sender can block while it reports its end to a client that does not read.
            let senders = postgres.server.processes().await.map(|all| all.children().walsenders());
            for sender in senders.iter().flatten().filter(|pid| dispensable.contains(pid)) {
                // The process may already have ended.
                let _ = postgres.server.signal(*sender, libc::SIGTERM, None).await;
            }
            if has_written_and_sent_all_wal(postgres).await {
                tracing::info!("PostgreSQL is shut down; not waiting for its archiver");
                return postgres.server.kill().await.map(|()| true);
            }
            if !activity.observe(&postgres.server).await && activity.idle() >= idle_limit {
                return Ok(false);
            }
            due = Instant::now() + INTERVAL;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(true)
}

async fn has_written_and_sent_all_wal(postgres: &LocalPostgres) -> bool {
    let Ok(processes) = postgres.server.processes().await else { return false };
    let children = processes.children();
    let archives = children
        .all()
        .any(|(process, kind)| kind == Kind::Auxiliary && process.title.contains("archiver"));
    archives
        && children.walsenders().is_empty()
        && ControlData::read(postgres.install(), &postgres.data_dir())
            .await
            .is_ok_and(|control| control.state.is_clean())
}
