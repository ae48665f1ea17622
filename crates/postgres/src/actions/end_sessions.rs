//! Ends client sessions. One may never end: extensions, procedural languages and connections to other servers can ignore
//! signals.

use std::net::IpAddr;
use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::status::ClientSession;
use howdah_pgdata::server::process::state;
use howdah_pgdata::session::Session;
use nix::libc;
use tokio::time::{Instant, sleep};

use crate::error::RequestError;
use crate::local::LocalPostgres;

const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Observes terminated processes while they end.
pub(super) struct Ending {
    left: usize,
    progressed: Instant,
}

impl Ending {
    pub fn new() -> Self {
        Self { left: usize::MAX, progressed: Instant::now() }
    }

    /// Whether none of the remaining processes has ended, or has used a disk, for `limit`.
    pub fn is_stuck(&mut self, left: &[i32], limit: Duration) -> bool {
        let has_shrunk = std::mem::replace(&mut self.left, left.len()) > left.len();
        if has_shrunk || left.iter().any(|pid| state(*pid) == Some('D')) {
            self.progressed = Instant::now();
        }
        !left.is_empty() && self.progressed.elapsed() >= limit
    }
}

/// Terminates these sessions, and returns one that does not end.
async fn terminate(
    postgres: &LocalPostgres,
    mut sessions: Vec<ClientSession>,
) -> Result<Option<ClientSession>, RequestError> {
    for session in &sessions {
        tracing::info!(%session, "terminating a session");
        match postgres.server.signal(session.pid, libc::SIGTERM, None).await {
            Err(why) if state(session.pid).is_some() => return Err(why),
            _ => {}
        }
    }
    let timings = postgres.timings();
    let began = Instant::now();
    let mut ending = Ending::new();
    loop {
        sessions.retain(|session| state(session.pid).is_some());
        let left: Vec<i32> = sessions.iter().map(|session| session.pid).collect();
        if left.is_empty()
            || ending.is_stuck(&left, timings.sessions_end)
            || began.elapsed() >= timings.shutdown_progress
        {
            return Ok(sessions.pop());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Ends the long queries of a primary before its shutdown, which cannot be taken back. Refuses if one does not end.
pub async fn end_long_queries(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<(), RequestError> {
    let Some(stuck) = terminate(postgres, session.long_queries().await?).await? else {
        return Ok(());
    };
    Err(RequestError::Refused(format!(
        "{stuck} does not end, so PostgreSQL cannot shut down; `howdah failover` kills it"
    )))
}

/// Ends the sessions for which the replay is waiting.
pub async fn unblock_replay(postgres: &LocalPostgres) -> Result<Answer, RequestError> {
    let session = postgres.sessions.any_session(postgres.timings().probe_timeout).await?;
    let blockers = session.replay_blockers().await?;
    if blockers.is_empty() {
        return Ok(Answer::Done);
    }
    if let Some(stuck) = terminate(postgres, blockers).await? {
        tracing::warn!(session = %stuck, "a session holds back the replay, and does not end");
        return Ok(Answer::StillRunning);
    }
    // The startup process sleeps for up to a second between its attempts. Any signal wakes it.
    if let Some(startup) = postgres.server.processes().await?.children().startup() {
        postgres.server.signal(startup, libc::SIGUSR1, None).await?;
    }
    Ok(Answer::Done)
}

/// Ends the sessions from a failed machine that hold locks for which others wait. PostgreSQL would keep them until TCP gives
/// up. `has_failed` is asked only if there are such sessions.
pub async fn end_orphans(
    postgres: &LocalPostgres,
    machine: IpAddr,
    has_failed: impl Future<Output = bool>,
) -> Result<(), RequestError> {
    let session = postgres.sessions.any_session(postgres.timings().probe_timeout).await?;
    if session.idle_blockers(machine).await?.is_empty() || !has_failed.await {
        return Ok(());
    }
    tracing::warn!(
        "the machine at {machine} does not answer, and its sessions hold locks for which others wait"
    );
    // Further sessions from that machine can have waited for the same locks.
    loop {
        let orphans = session.idle_blockers(machine).await?;
        if orphans.is_empty() || terminate(postgres, orphans).await?.is_some() {
            return Ok(());
        }
    }
}
