//! Probes the server regularly, and immediately on request.
//!
//! The probes check two things. A new connection shows whether the postmaster
//! still accepts connections, because existing sessions continue to work when it hangs. A query in
//! a session that is kept open reads the server's status, because opening a session costs
//! PostgreSQL much more than the query. Every [`SESSION_LIFETIME`], and after a failed probe, the
//! session is opened again, because only a new session shows a lock on a catalog or a lack of
//! connections. The steps of a failover borrow this session, because a new one would take longer than
//! most of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::member::host::{Event, Probe, ProbeResult, ServerStatus};
use howdah_guard::clock::next_tick;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use tokio::time::Instant;

use super::probe::NoStatus;
use super::{Activity, LocalPostgres, lock};
use crate::server::session::{DATABASES, Session, SessionError};

/// The pause between probes while a decision, here or on another member, waits for the results, and
/// after a failed probe.
const SHORT_PAUSE: Duration = Duration::from_millis(15);
/// The pause while commits wait, so that the end of this outage is measured precisely.
const WAITING_PAUSE: Duration = Duration::from_millis(100);
/// Each further failed probe extends the pause by `SHORT_PAUSE`, up to this many times, because
/// PostgreSQL logs failed connections.
const MAX_PAUSE_FACTOR: u32 = 16;
/// A session is kept open for this time.
const SESSION_LIFETIME: Duration = Duration::from_secs(10);
/// A kept session that does not answer within this time is not lent.
const LENDING_LIMIT: Duration = Duration::from_millis(200);

/// The session that is kept open for probes.
struct KeptSession {
    session: Session,
    postmaster: i32,
    opened: Instant,
    /// When the postmaster last accepted a connection.
    accepted: Instant,
}

impl KeptSession {
    fn is_old(&self) -> bool {
        self.opened.elapsed() >= SESSION_LIFETIME
    }

    /// While this holds, the guard need not be asked for the postmaster: it starts no other one before this one has ended.
    fn is_current(&self) -> bool {
        !self.is_old() && kill(Pid::from_raw(self.postmaster), None).is_ok()
    }
}

impl LocalPostgres {
    /// The session of the probes and the id of its process, if it works.
    pub(crate) async fn kept_session(&self) -> Option<(Session, i32)> {
        let session = lock(&self.kept_session).clone()?.with_timeout(LENDING_LIMIT);
        let pid = session.row("SELECT pg_backend_pid()").await.ok()?.value(0, "the process id");
        Some((session, pid.ok()?))
    }

    /// A session for short statements that change no setting. It can be older than the last reload.
    pub(crate) async fn any_session(&self, limit: Duration) -> Result<Session, SessionError> {
        match self.kept_session().await {
            Some((session, _)) => Ok(session.with_timeout(limit)),
            None => self.session(limit).await,
        }
    }

    /// Probes the server until the agent ends. The interval is normally `ttl`/10, or twice as
    /// long while the results do not change.
    pub async fn watch(self: Arc<Self>, report: impl Fn(Event)) {
        let (mut last, mut kept, mut failures) = (None, None, 0);
        let (mut activity, mut running) = (Activity::new(), None);
        loop {
            let (every, limit) = (self.timings().probe_every, self.timings().probe_timeout);
            let mut pause = every;
            if !kept.as_ref().is_some_and(KeptSession::is_current) {
                running = self.guard_status().await.ok().and_then(|status| status.postmaster);
            }
            if let Some(postmaster) = &running {
                let started_at = howdah_guard::clock::boot_now();
                let result =
                    match self.probe_with_kept_session(postmaster.pid, &mut kept, limit).await {
                        Ok(seen) => ProbeResult::Answer(Box::new(seen)),
                        Err(NoStatus::NoResponse) => ProbeResult::NoResponse,
                        // Its clients can work, and a restart would only stop them.
                        Err(NoStatus::LoginRefused(_)) if postmaster.authority.is_some() => {
                            ProbeResult::Working
                        }
                        Err(_) if failures == MAX_PAUSE_FACTOR && activity.observe(&self).await => {
                            ProbeResult::Working
                        }
                        Err(_) => ProbeResult::Alive,
                    };
                let probe_often = self.probe_often.load(Ordering::Relaxed);
                if probe_often {
                    pause = SHORT_PAUSE;
                }
                if matches!(result, ProbeResult::Answer(_)) {
                    failures = 0;
                } else {
                    failures = MAX_PAUSE_FACTOR.min(failures + 1);
                    pause = SHORT_PAUSE * failures;
                    // A start or a shutdown also makes probes fail, but usually not for so long.
                    if postmaster.authority.is_none() || failures == MAX_PAUSE_FACTOR {
                        self.read_disk_now.notify_one();
                    }
                }
                if let ProbeResult::Answer(seen) = &result {
                    if last.as_ref() == Some(seen) && !probe_often {
                        pause = every * 2;
                    }
                    if self.commits_wait() {
                        pause = pause.min(WAITING_PAUSE);
                    }
                    last = Some(seen.clone());
                }
                let probe = Probe { pid: postmaster.pid, started_at, result };
                report(Event::Probed(probe));
            } else {
                (kept, failures) = (None, 0);
            }
            *lock(&self.kept_session) = kept.as_ref().map(|kept| kept.session.clone());
            let next = if pause < every { Instant::now() + pause } else { next_tick(pause).into() };
            let _ = tokio::time::timeout_at(next, self.probe_now.notified()).await;
        }
    }

    /// Probes the server with the kept session, or with a new one, which is then kept.
    async fn probe_with_kept_session(
        &self,
        postmaster: i32,
        kept: &mut Option<KeptSession>,
        limit: Duration,
    ) -> Result<ServerStatus, NoStatus> {
        let mut old = kept.take().filter(|kept| kept.postmaster == postmaster);
        if let Some(old) = old.take_if(|kept| !kept.is_old()) {
            // Each connection starts a process, which costs more than the rest of the probe.
            let is_due = old.accepted.elapsed() >= self.timings().probe_every * 3;
            let accepts = async { if is_due { self.accepts(limit).await } else { Ok(()) } };
            let (accepts, seen) = tokio::join!(accepts, self.read_status(&old.session));
            match (accepts, seen) {
                (Ok(()), Ok(seen)) => {
                    let accepted = if is_due { Instant::now() } else { old.accepted };
                    *kept = Some(KeptSession { accepted, ..old });
                    return Ok(seen);
                }
                // A new session would have the same result, only later.
                (Err(SessionError::TimedOut(_)), _) => return Err(NoStatus::NoResponse),
                (Err(why), _) | (_, Err(why)) => {
                    tracing::debug!(%why, "the session for probes has ended");
                }
            }
        }
        // The connection must be free if the server has no other one.
        lock(&self.kept_session).take();
        let (mut session, mut result) = self.open_and_probe(limit).await;
        // The status must remain current while PostgreSQL accepts no new session.
        if let (Err(NoStatus::Alive | NoStatus::LoginRefused(_)), Some(old)) = (&result, old)
            && let Ok(seen) = self.read_status(&old.session).await
        {
            if let Err(why) = self.keep_way_in(&old.session).await {
                tracing::debug!(%why, "cannot check the agent's databases");
            }
            (session, result) = (Some(old.session), Ok(seen));
        }
        // A session in template1 prevents CREATE DATABASE.
        let session = session.filter(|session| session.database == DATABASES[0]);
        let opened = Instant::now();
        *kept =
            session.map(|session| KeptSession { session, postmaster, opened, accepted: opened });
        result
    }
}
