//! Checks what clients need: that a new session opens, and that a primary completes commits (rule W1).
//!
//! The clients' own successes count. The agent logs in if none of them has just done so, and commits only if a statement is
//! waiting while no commit completes. An idle server therefore writes no WAL for these checks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::member::health::{CheckOrder, CheckResult, ClientCheck, Excuse, Symptom};
use howdah_core::member::host::HostEvent;
use howdah_core::status::Detector;
use howdah_core::status::problem::VolumeState;
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, Lsn, Problem};
use howdah_os::clock::{boot_now, next_tick};
use howdah_os::volume::Space;
use howdah_pgdata::server::process;
use howdah_pgdata::session::{ClientProgress, Session, SessionError};

use super::excuses::{self, Load};
use super::watch::LOGIN_INTERVAL;
use super::{NoStatus, Probes};

/// At this interval, the agent looks for a reason to check. Without one, it checks at `LOGIN_INTERVAL`.
const TICK: Duration = Duration::from_secs(1);
/// PostgreSQL logs each login that it refuses, so one that is refused for a known reason is repeated less often.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);
/// An older login is no evidence if there is a reason to doubt it.
const RECENT: Duration = Duration::from_secs(2);

/// Each session whose commit hangs keeps a connection. The second one shows that not only the first one hangs.
const HANGING_SESSIONS: usize = 2;

/// What the checks of one server remember.
struct Memory {
    order: CheckOrder,
    checked_at: Option<BootInstant>,
    /// The last check has failed, or has found a statement that may be stuck.
    must_repeat: bool,
    /// How often the postmaster had gone to sleep at the last tick.
    postmaster_waits: Option<u64>,
    /// The end of the WAL at the last tick, and whether it had advanced.
    wal: (Option<Lsn>, bool),
    last_commit: Option<u64>,
    /// The last time after which a commit is known to have completed.
    committed_after: Option<BootInstant>,
    /// Set if the last check got no answer.
    load: Option<Load>,
    /// Since when logins of clients have been waiting for a lock.
    logins_wait_since: Option<BootInstant>,
    /// The sessions whose commits have got no answer, since the last one that has completed.
    hanging: Vec<Session>,
}

impl Memory {
    fn new(order: CheckOrder) -> Self {
        Self {
            order,
            checked_at: None,
            must_repeat: true,
            postmaster_waits: None,
            wal: (None, false),
            last_commit: None,
            committed_after: None,
            load: None,
            logins_wait_since: None,
            hanging: Vec::new(),
        }
    }

    /// Whether a client may have connected since the last tick. One that was refused has left no process, but has woken
    /// the postmaster.
    fn has_arrivals(&mut self) -> bool {
        let waits = process::waits(self.order.pid);
        std::mem::replace(&mut self.postmaster_waits, waits) != waits
    }

    /// Whether the WAL has advanced until the last tick, but not since.
    fn has_gone_quiet(&mut self, end: Option<Lsn>) -> bool {
        let (before, had_advanced) = self.wal;
        self.wal = (end, end != before);
        had_advanced && end == before
    }

    /// Whether a commit has completed since the last check.
    fn has_new_commit(&mut self, clients: &ClientProgress) -> bool {
        let is_new = clients.last_commit > self.last_commit;
        self.last_commit = self.last_commit.max(clients.last_commit);
        if is_new {
            self.committed_after = self.checked_at;
            self.hanging.clear();
        }
        is_new
    }

    /// Whether a statement that has waited for this time may be stuck. One that is merely long needs a commit only now and then.
    fn may_be_stuck(&self, waited: Duration, now: BootInstant) -> bool {
        self.committed_after.is_none_or(|at| now.since(at) > waited.min(LOGIN_INTERVAL))
    }
}

/// The step of a check that has failed.
enum Failure {
    Login(SessionError),
    Commit(SessionError),
    Volume(Symptom, String),
}

impl Probes {
    /// Names the server to check; `None` pauses the checks.
    pub fn order_checks(&self, order: Option<CheckOrder>) {
        *self.state.check_order.lock() = order;
    }

    /// Whether the member has a server that is expected to serve clients, or that is being killed.
    pub(crate) fn has_server_to_check(&self) -> bool {
        self.state.check_order.lock().is_some()
    }

    /// Runs until the agent ends.
    pub async fn watch_clients(self: Arc<Self>, report: impl Fn(HostEvent)) {
        let mut known: Option<Memory> = None;
        let mut due = next_tick(TICK);
        loop {
            // After a check that has taken longer than a tick, the next one begins at once.
            tokio::time::sleep_until(due.into()).await;
            due = next_tick(TICK);
            let Some(order) = *self.state.check_order.lock() else {
                known = None;
                self.context.problems.set(Detector::LoginsWait, None);
                continue;
            };
            known.take_if(|old| {
                (old.order.pid, old.order.is_primary) != (order.pid, order.is_primary)
            });
            let memory = known.get_or_insert_with(|| Memory::new(order));
            memory.order = order;
            let started_at = boot_now();
            if let Some(result) = self.check_if_due(memory, started_at).await {
                memory.checked_at = Some(started_at);
                if let CheckResult::Excused(Excuse::AgentAccess | Excuse::Connections) = result {
                    due = next_tick(REFUSAL_PAUSE);
                }
                let commits_complete = memory
                    .committed_after
                    .is_some_and(|at| started_at.since(at) < self.context.timings().check_valid);
                report(HostEvent::Checked(ClientCheck {
                    pid: order.pid,
                    started_at,
                    result,
                    commits_complete,
                }));
            }
        }
    }

    async fn check_if_due(&self, memory: &mut Memory, now: BootInstant) -> Option<CheckResult> {
        let last_login = self.sessions.last_login();
        let is_own = last_login.is_some_and(|(at, _)| now.since(at) < RECENT);
        let doubts_logins = memory.has_arrivals() && !is_own
            || memory.order.is_urgent
            || memory.checked_at.is_none()
            // The probes log in regularly, unless they hang.
            || last_login.is_none_or(|(at, succeeded)| !succeeded || now.since(at) > LOGIN_INTERVAL + RECENT);
        let volume = self.failed_volume().await;
        let is_due = memory.has_gone_quiet(self.flushed())
            || doubts_logins
            || memory.must_repeat
            || volume.is_some()
            || memory.checked_at.is_none_or(|at| now.since(at) >= LOGIN_INTERVAL);
        if !is_due {
            return None;
        }
        let outcome = self.check(memory, doubts_logins, volume.clone()).await;
        if doubts_logins || memory.logins_wait_since.is_some() {
            self.report_waiting_logins(memory, now).await;
        }
        let load = memory.load.take();
        let Err(failure) = outcome else { return Some(CheckResult::Passed) };
        memory.must_repeat = true;
        let result = self.judge(memory, failure, volume, load).await;
        tracing::debug!(?result, "a check of PostgreSQL has failed");
        Some(result)
    }

    /// The login of an ordinary role reads more catalogs than that of the superuser, so a lock can block only the clients.
    async fn report_waiting_logins(&self, memory: &mut Memory, now: BootInstant) {
        let pid = memory.order.pid;
        let limit = self.context.timings().check_step;
        let reading = howdah_os::spawn_blocking(move || excuses::login_waits_for_lock(pid));
        let Ok(Ok(do_wait)) = tokio::time::timeout(limit, reading).await else { return };
        memory.logins_wait_since = do_wait.then(|| memory.logins_wait_since.unwrap_or(now));
        memory.must_repeat |= do_wait;
        let problems = &self.context.problems;
        let is_reported = memory.logins_wait_since.is_some_and(|since| now.since(since) >= limit)
            && !problems.has(Detector::SessionsBlocked);
        let problem = Problem::SessionsBlocked { after_ms: howdah_core::millis(limit) };
        problems.set(Detector::LoginsWait, is_reported.then_some(problem));
    }

    async fn check(
        &self,
        memory: &mut Memory,
        doubts_logins: bool,
        volume: Option<(Symptom, String)>,
    ) -> Result<(), Failure> {
        let now = boot_now();
        let limit = self.context.timings().check_step;
        let mut clients = None;
        if memory.order.is_primary
            && let Some(kept) = self.sessions.lent_session()
        {
            clients = kept.client_progress().await.ok();
        }
        let has_new_commit = clients.is_some_and(|clients| memory.has_new_commit(&clients));
        let has_new_client =
            clients.and_then(|seen| seen.logged_in).is_some_and(|age| age < RECENT);
        let needs_session = memory.order.is_primary && clients.is_none();
        let mut session = None;
        let mut login = Ok(());
        if doubts_logins && !has_new_client || needs_session {
            match self.sessions.session(limit).await {
                Ok(opened) => session = Some(opened),
                // Open sessions must still be able to commit, whatever keeps new ones out.
                Err(why) if clients.is_some() && excuses::of_error(&why, true).is_some() => {
                    login = Err(Failure::Login(why));
                }
                Err(why) => return Err(Failure::Login(why)),
            }
        }
        memory.must_repeat = false;
        if let Some((symptom, problem)) = volume {
            return Err(Failure::Volume(symptom, problem));
        }
        if !memory.order.is_primary {
            return Ok(());
        }
        if let (None, Some(session)) = (clients, &session) {
            clients = Some(session.client_progress().await.map_err(Failure::Commit)?);
        }
        let clients = clients.unwrap_or_default();
        // The next check shows whether the statement has ended.
        memory.must_repeat = clients.is_active;
        if has_new_commit || memory.has_new_commit(&clients) {
            return login;
        }
        if clients.waited.is_some_and(|waited| memory.may_be_stuck(waited, now)) {
            self.commit(session, memory).await?;
            memory.hanging.clear();
            memory.committed_after = Some(now);
        }
        login
    }

    /// The session of the probes is not used, because it would be lost if the commit hangs.
    async fn commit(&self, session: Option<Session>, memory: &mut Memory) -> Result<(), Failure> {
        let limit = self.context.timings().check_step;
        memory.hanging.retain(|session| !session.is_closed());
        let session = match session {
            _ if memory.hanging.len() >= HANGING_SESSIONS => memory.hanging.remove(0),
            Some(session) => session,
            // Clients whose commits hang soon use up all connections, which must not excuse the hang.
            None => match self.sessions.for_checks(limit).await {
                Ok(session) => session,
                Err(why) => memory.hanging.pop().ok_or(Failure::Login(why))?,
            },
        };
        let logs = excuses::log_is_full(memory.order.pid);
        let committed = session.clone().with_timeout(limit).commit_for_check(logs).await;
        // Only this session may hang, so the next check uses another one.
        if matches!(committed, Err(SessionError::TimedOut(_))) {
            self.sessions.close_check_session();
            memory.hanging.push(session);
        }
        committed.map_err(Failure::Commit)
    }

    /// A volume of the data on which a statement that needs it would fail or hang.
    async fn failed_volume(&self) -> Option<(Symptom, String)> {
        use Detector::{DataVolume, Stalled, TablespaceVolume, WalVolume};
        use VolumeState::{Inaccessible, NearlyFull, ReadOnly};
        for detector in [Stalled, WalVolume, DataVolume, TablespaceVolume] {
            let Some(problem) = self.context.problems.get(detector) else { continue };
            let Problem::Volume { path, state, .. } = &problem else { continue };
            let symptom = match state {
                VolumeState::Stalled | ReadOnly | Inaccessible(_) => Symptom::VolumeFails,
                NearlyFull { free_mb: 0, .. } if !self.has_room_now(path).await => {
                    Symptom::VolumeFull
                }
                _ => continue,
            };
            return Some((symptom, problem.texts().0));
        }
        None
    }

    /// The report of a full volume is some seconds old. A query whose temporary files have filled it frees them when it fails.
    async fn has_room_now(&self, path: &str) -> bool {
        let path = PathBuf::from(path);
        let space = howdah_os::spawn_blocking(move || Space::of(&path));
        let space = tokio::time::timeout(self.context.timings().check_step, space).await;
        matches!(space, Ok(Ok(Ok(space))) if space.free_bytes >= 1 << 20)
    }

    /// `before` describes the server's processes at the end of the previous check, if that got no answer.
    async fn judge(
        &self,
        memory: &mut Memory,
        failure: Failure,
        volume: Option<(Symptom, String)>,
        before: Option<Load>,
    ) -> CheckResult {
        let failed = |symptom, cause: String| CheckResult::Failed(symptom, Diagnostic(cause));
        let (symptom, error) = match failure {
            Failure::Volume(symptom, problem) => return failed(symptom, problem),
            Failure::Login(error) => (Symptom::NoSessions, error),
            Failure::Commit(error) => (Symptom::NoCommits, error),
        };
        if let Some(excuse) = excuses::of_error(&error, symptom.affects_logins()) {
            return CheckResult::Excused(excuse);
        }
        match volume {
            // A login needs no room, but a commit can.
            Some((Symptom::VolumeFull, problem))
                if symptom == Symptom::NoCommits && !excuses::is_timeout(&error) =>
            {
                return failed(Symptom::VolumeFull, problem);
            }
            Some((_, problem)) => return failed(symptom, problem),
            None => {}
        }
        if !excuses::is_timeout(&error) {
            if !symptom.affects_logins() || !excuses::ends_with_restart(&error) {
                return failed(symptom, error.to_string());
            }
            if let Some(refusal) = self.sessions.refusal_of_postmaster().await {
                return failed(Symptom::NoProcesses, refusal);
            }
            return match self.check_socket() {
                NoStatus::SocketMissing => CheckResult::Excused(Excuse::AgentAccess),
                _ => failed(Symptom::NeedsRestart, error.to_string()),
            };
        }
        let symptom = if symptom.affects_logins() { Symptom::NoAnswer } else { symptom };
        if excuses::log_is_full(memory.order.pid) {
            return failed(symptom, "its log accepts no more output".to_owned());
        }
        match self.excuse_for_delay(memory, before).await {
            Some(excuse) => CheckResult::Excused(excuse),
            None => {
                failed(symptom, "there was no answer, and no process makes progress".to_owned())
            }
        }
    }

    async fn excuse_for_delay(&self, memory: &mut Memory, before: Option<Load>) -> Option<Excuse> {
        let pid = memory.order.pid;
        // Reading a title can wait for the process.
        let wal_dir = self.context.data_dir().join("pg_wal");
        let reading = howdah_os::spawn_blocking(move || {
            (Load::read(pid, &wal_dir), excuses::login_waits_for_lock(pid))
        });
        let limit = self.context.timings().check_step;
        let (load, mut is_locked) =
            howdah_os::time_limit::while_running(limit, reading).await.ok()?.ok()?;
        let is_overload = before.is_some_and(|before| load.is_overload(&before));
        memory.load = Some(load);
        if !is_locked
            && !is_overload
            && let Some(session) = self.sessions.lent_session()
        {
            is_locked = match session.catalog_is_locked().await {
                Ok(is_locked) => is_locked,
                Err(why) => excuses::of_error(&why, false) == Some(Excuse::Lock),
            };
        }
        if is_locked { Some(Excuse::Lock) } else { is_overload.then_some(Excuse::Overload) }
    }
}
