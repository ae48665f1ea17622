//! Probes the server regularly, and immediately on request.
//!
//! The probes check two things. A new connection shows whether the postmaster
//! still accepts connections, because existing sessions continue to work when it hangs. This connection
//! is omitted while no client can be waiting; see [`Arrivals`]. A query in
//! a session that is kept open reads the server's status, because opening a session costs
//! PostgreSQL much more than the query. Every [`LOGIN_INTERVAL`], and after a failed probe,
//! another session is opened, because only a new one shows a lock on a catalog or a lack of
//! connections. The steps of a failover borrow the kept session, because a new one would take longer than
//! most of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::Timings;
use howdah_core::member::host::{HostEvent, Probe, ProbeResult, ServerStatus};
use howdah_os::clock::next_tick;
use howdah_pgdata::server::process::is_only_slow;
use howdah_pgdata::session::{DATABASES, Session, SessionError};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use tokio::time::Instant;

use super::arrivals::Arrivals;
use super::{NoStatus, Probes};
use crate::server::activity::{Activity, Work};

/// The pause between probes while a decision, here or on another member, waits for the results, and
/// after a failed probe.
const SHORT_PAUSE: Duration = Duration::from_millis(15);
/// The pause while commits wait, so that the end of this outage is measured precisely.
const WAITING_PAUSE: Duration = Duration::from_millis(100);
/// Each further failed probe extends the pause by `SHORT_PAUSE`, up to this many times, because
/// PostgreSQL logs failed connections.
const MAX_PAUSE_FACTOR: u32 = 16;
pub(super) const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

/// The session that is kept open for probes.
struct KeptSession {
    session: Session,
    postmaster: i32,
    /// When a login was last tried.
    logged_in: Instant,
    /// When the postmaster last accepted a connection.
    accepted: Instant,
    /// The postmaster's processes just before that connection.
    arrivals: Arrivals,
}

impl KeptSession {
    fn needs_login(&self) -> bool {
        self.logged_in.elapsed() >= LOGIN_INTERVAL
    }

    /// While this holds, the guard need not be asked for the postmaster: it starts no other one before this one has ended.
    fn is_current(&self) -> bool {
        !self.needs_login() && kill(Pid::from_raw(self.postmaster), None).is_ok()
    }
}

impl Probes {
    /// Probes the server until the agent ends. The interval is normally `ttl`/10, or twice as
    /// long while the results do not change.
    pub async fn watch(self: Arc<Self>, report: impl Fn(HostEvent)) {
        let mut last = None;
        let mut kept = None;
        let mut failures = 0;
        let mut recovery = Activity::of(Work::Recovery);
        let mut replay = Activity::of(Work::Replay);
        let mut running = None;
        loop {
            let Timings { probe_every: every, probe_timeout: limit, .. } = self.context.timings();
            let mut pause = every;
            if !kept.as_ref().is_some_and(KeptSession::is_current) {
                running =
                    self.server.guard_status().await.ok().and_then(|status| status.postmaster);
            }
            if let Some(postmaster) = &running {
                let started_at = howdah_os::clock::boot_now();
                let result =
                    match self.probe_with_kept_session(postmaster.pid, &mut kept, limit).await {
                        Ok(seen) => ProbeResult::Answer(Box::new(seen)),
                        Err(NoStatus::NoResponse) if is_only_slow(postmaster.pid, limit).await => {
                            // The processes that it starts may all hang, for example because they cannot write to the log.
                            if failures > 0 {
                                self.report_blocked_sessions(limit);
                            }
                            ProbeResult::Alive
                        }
                        Err(NoStatus::NoResponse) => ProbeResult::NoResponse,
                        // Its clients can work, and a restart would only stop them.
                        Err(NoStatus::LoginRefused(_) | NoStatus::NoConnectionLeft)
                            if postmaster.authority.is_some() =>
                        {
                            ProbeResult::Working
                        }
                        // No replay brings the socket back, so replay must not postpone a restart.
                        Err(NoStatus::SocketMissing) => ProbeResult::Alive,
                        Err(_) if failures < MAX_PAUSE_FACTOR => ProbeResult::Alive,
                        Err(NoStatus::NotReady) if recovery.observe(&self.server).await => {
                            ProbeResult::Working
                        }
                        Err(NoStatus::NotReady) => ProbeResult::Alive,
                        // Replay can release a lock or repair a role, but a restartpoint brings no session.
                        Err(_) if replay.observe(&self.server).await => ProbeResult::Working,
                        Err(_) => ProbeResult::Alive,
                    };
                let probe_often = self.state.probe_often.load(Ordering::Relaxed);
                pause = if probe_often { SHORT_PAUSE } else { every };
                if matches!(result, ProbeResult::Answer(_)) {
                    failures = 0;
                } else {
                    failures = MAX_PAUSE_FACTOR.min(failures + 1);
                    pause = SHORT_PAUSE * failures;
                    // A start or a shutdown also makes probes fail, but usually not for so long.
                    if postmaster.authority.is_none() || failures == MAX_PAUSE_FACTOR {
                        self.state.read_disk_now.notify_one();
                    }
                }
                if let ProbeResult::Answer(seen) = &result {
                    if last.as_ref() == Some(seen) && !probe_often {
                        pause = every * 2;
                    }
                    if self.writes.commits_wait() {
                        pause = pause.min(WAITING_PAUSE);
                    }
                    last = Some(seen.clone());
                }
                report(HostEvent::Probed(Probe { pid: postmaster.pid, started_at, result }));
            } else {
                (kept, failures) = (None, 0);
            }
            self.sessions.lend(kept.as_ref().map(|kept| kept.session.clone()));
            let next = if pause < every { Instant::now() + pause } else { next_tick(pause).into() };
            let _ = tokio::time::timeout_at(next, self.context.probe_now.notified()).await;
        }
    }

    /// Probes the server with the kept session, or with a new one, which is then kept.
    async fn probe_with_kept_session(
        &self,
        postmaster: i32,
        kept: &mut Option<KeptSession>,
        limit: Duration,
    ) -> Result<ServerStatus, NoStatus> {
        let may_stay = self.sessions.uses_first_database();
        let mut old = kept.take().filter(|kept| kept.postmaster == postmaster && may_stay);
        if let Some(open) = old.take_if(|kept| !kept.needs_login()) {
            // Each connection starts a process, which costs more than the rest of the probe.
            let is_due = open.accepted.elapsed() >= self.context.timings().probe_every * 3
                && !open.arrivals.nobody_waits();
            let (accepted, arrivals) = match is_due {
                true => (Instant::now(), Arrivals::until_now(postmaster)),
                false => (open.accepted, open.arrivals),
            };
            let accepts =
                async { if is_due { self.sessions.accepts(limit).await } else { Ok(()) } };
            let (accepts, seen) = tokio::join!(accepts, self.read_status(&open.session));
            match (accepts, seen) {
                (Ok(()), Ok(seen)) => {
                    *kept = Some(KeptSession { accepted, arrivals, ..open });
                    return Ok(seen);
                }
                // A new session would have the same result, only later.
                (Err(SessionError::TimedOut(_)), _) => return Err(NoStatus::NoResponse),
                // At a limit on processes, a client would get that of this session, which alone shows whether commits complete.
                (Err(_), Ok(_)) => old = Some(KeptSession { accepted, arrivals, ..open }),
                (_, Err(why)) => {
                    tracing::debug!(%why, "the session for probes has ended");
                }
            }
        }
        // A session that has failed must free its connection, because the server may have no other one. One that stays open
        // must remain available to `make_way`, because the login can wait for a statement that waits for this session.
        self.sessions.lend(old.as_ref().map(|old| old.session.clone()));
        let arrivals = Arrivals::until_now(postmaster);
        let (mut session, mut result) =
            self.open_and_probe(limit, old.as_ref().map(|old| &old.session)).await;
        // The status must remain current while PostgreSQL accepts no new session.
        if let (Err(why), Some(old)) = (&result, old)
            && !matches!(why, NoStatus::NoResponse)
            && let Ok(seen) = self.read_status(&old.session).await
        {
            if let Err(why) = self.sessions.keep_way_in(&old.session).await {
                tracing::debug!(%why, "cannot check the agent's databases");
            }
            (session, result) = (Some(old.session), Ok(seen));
        }
        // A session in template1 prevents CREATE DATABASE.
        let session = session.filter(|session| session.database == DATABASES[0]);
        let now = Instant::now();
        *kept = session.map(|session| KeptSession {
            session,
            postmaster,
            logged_in: now,
            accepted: now,
            arrivals,
        });
        result
    }

    /// Probes the server more often while a decision, here or on another member, waits for the results.
    pub fn set_probe_often(&self, probe_often: bool) {
        if self.state.probe_often.swap(probe_often, Ordering::Relaxed) != probe_often && probe_often
        {
            self.context.probe_now.notify_one();
        }
    }
}
