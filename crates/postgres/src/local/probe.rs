//! A single probe of the server, and the interpretation of its result.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::member::host::{ProbeResult, ServerStatus};
use howdah_core::reason::Diagnostic;
use howdah_core::sync::Standby;
use howdah_core::{Lsn, Problem, Timeline};

use super::{LocalPostgres, RequestError, ServerDetails, lock};
use crate::control::ControlData;
use crate::history;
use crate::problems::ProblemKind;
use crate::session::{self, Probe, Session, SessionError, WalReceiver};
use crate::settings::{parse_application_name, parse_sync_names};
use crate::slots;

/// Pauses between probes of a server that is starting. They grow with the time that the start
/// takes.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

impl LocalPostgres {
    /// Opens a session as the local superuser.
    pub async fn session(&self, limit: Duration) -> Result<Session, SessionError> {
        let pg = &self.config;
        let user = &pg.superuser;
        session::connect(&self.socket_dir(), pg.port, user, limit).await
    }

    /// Probes the server with a new session.
    pub async fn probe(&self, limit: Duration) -> ProbeResult {
        self.open_and_probe(limit).await.1
    }

    /// Probes the server with a new session, and returns the session if it works.
    pub(super) async fn open_and_probe(&self, limit: Duration) -> (Option<Session>, ProbeResult) {
        let mut opened = false;
        let probed = async {
            let session = self.session(limit).await?;
            opened = true;
            let seen = self.read_status(&session).await?;
            Ok((session, seen))
        };
        let why = match probed.await {
            Ok((session, seen)) => {
                self.problems.set(ProblemKind::SessionsBlocked, None);
                return (Some(session), ProbeResult::Answer(Box::new(seen)));
            }
            Err(why) => why,
        };
        let result = match why {
            SessionError::TooManyClients(why) => {
                let problem = Problem::NoConnectionLeft(Diagnostic(why));
                self.problems.set(ProblemKind::Connections, Some(problem));
                ProbeResult::Alive
            }
            // A lock on a catalog or a hanging disk can prevent new sessions. If the postmaster
            // still forks processes, it does not hang, and a restart would only make things worse.
            SessionError::TimedOut(after) if self.accepts(limit).await.is_ok() => {
                let after_ms = after.as_millis().try_into().unwrap_or(u64::MAX);
                let problem = Problem::SessionsBlocked { after_ms };
                self.problems.set(ProblemKind::SessionsBlocked, Some(problem));
                ProbeResult::Alive
            }
            SessionError::TimedOut(_) => ProbeResult::NoResponse,
            error @ (SessionError::AuthFailed(_) | SessionError::Statement { .. }) if !opened => {
                let problem = Problem::LoginFails(Diagnostic(error.to_string()));
                self.problems.set(ProblemKind::SessionsBlocked, Some(problem));
                ProbeResult::Alive
            }
            error if error.proves_server_alive() => ProbeResult::Alive,
            // The server does not listen yet, or no longer, or has ended the session. The guard
            // reports its exit.
            error => {
                tracing::debug!(%error, "cannot connect to PostgreSQL");
                ProbeResult::Alive
            }
        };
        (None, result)
    }

    /// Checks that the postmaster accepts a connection and starts a process for it.
    pub(super) async fn accepts(&self, limit: Duration) -> Result<(), SessionError> {
        let port = self.config.port;
        session::accepts_connections(&self.socket_dir(), port, limit).await
    }

    /// On a primary, creates missing and lost slots, and drops those of former members.
    async fn maintain_slots(&self, session: &Session, probe: &Probe) -> Result<(), SessionError> {
        let state = self.state();
        // A state that does not contain this member may be incomplete. Slots that are still needed
        // would then be dropped.
        if probe.in_recovery
            || !state.settings.has_slots()
            || !state.members.contains_key(&self.config.name)
        {
            return Ok(());
        }
        let others = state.members.keys().filter(|name| **name != self.config.name).cloned();
        let changes = slots::on_primary(&others.collect(), &probe.slots);
        slots::change(session, &changes).await
    }

    /// Reads the server's status with this session, and maintains the slots.
    pub(super) async fn read_status(
        &self,
        session: &Session,
    ) -> Result<ServerStatus, SessionError> {
        let probe = session.probe().await?;
        self.adopt_sync_names(&probe.synchronous_standby_names);
        if let Err(why) = self.maintain_slots(session, &probe).await {
            tracing::debug!(%why, "cannot maintain the replication slots");
        }
        let mut seen = self.status_from(&probe);
        self.correct_timeline(&probe, &mut seen).await;
        Ok(seen)
    }

    /// Without a WAL receiver, a standby reports the newest timeline in its control file. If pg_wal
    /// contains the history of a newer timeline, the standby may have replayed WAL of that one, or
    /// may be past the fork point and unable to follow it. The WAL itself shows which is true.
    async fn correct_timeline(&self, probe: &Probe, seen: &mut ServerStatus) {
        if !seen.in_recovery || receiver_reports_timeline(probe) {
            return;
        }
        let newest = history::highest_with_entries(&self.data_dir()).unwrap_or_default();
        if newest <= seen.timeline {
            return;
        }
        let known = lock(&self.timeline_read_at).filter(|(lsn, _)| *lsn == seen.received);
        let on_disk = match known {
            Some((_, on_disk)) => on_disk,
            None => {
                let on_disk = self.timeline_on_disk(seen.received).await;
                *lock(&self.timeline_read_at) = Some((seen.received, on_disk));
                on_disk
            }
        };
        if let Some(timeline) = on_disk.filter(|timeline| *timeline > seen.timeline) {
            seen.timeline = timeline;
            seen.history = history::read_history(&self.data_dir(), timeline).unwrap_or_default();
        }
    }

    /// The timeline on which the WAL on disk ends. `None` if this WAL does not reach `lsn`, or if
    /// it cannot be read.
    async fn timeline_on_disk(&self, lsn: Lsn) -> Option<Timeline> {
        let control = ControlData::read(&self.install, &self.data_dir()).await.ok()?;
        let (end, _) = self.disk_end(&control).await.ok()?;
        (end.lsn >= lsn).then_some(end.timeline)
    }

    /// Returns the part of a probe's result that decisions use, and stores the [`ServerDetails`].
    pub fn status_from(&self, probe: &Probe) -> ServerStatus {
        *lock(&self.details) = ServerDetails {
            server_version: probe.server_version,
            started_ms: probe.started.0,
            replay_lag_ms: replay_lag_ms(probe),
            replication: probe.replication.clone(),
        };
        let timeline = timeline(probe);
        let history = history::read_history(&self.data_dir(), timeline);
        ServerStatus {
            in_recovery: probe.in_recovery,
            timeline,
            history: history.unwrap_or_default(),
            received: received(probe),
            replayed: probe.replay_lsn.or(probe.insert_lsn.map(end_of_record)).unwrap_or_default(),
            streaming: probe.wal_receiver.as_ref().is_some_and(WalReceiver::streams),
            has_upstream: !probe.upstream.is_empty(),
            standbys: streaming(probe),
            commit_quorum: parse_sync_names(&probe.synchronous_standby_names),
        }
    }

    /// Waits for at most `limit` until the server's status meets the condition, and returns the
    /// status. `pid` is the postmaster.
    pub async fn wait_until_ready(
        &self,
        pid: i32,
        limit: Duration,
        mut is_ready: impl FnMut(&ServerStatus) -> bool,
    ) -> Result<ServerStatus, RequestError> {
        let started_at = tokio::time::Instant::now();
        loop {
            let result = self.probe(Duration::from_secs(5)).await;
            let postmaster = self.find_postmaster().await;
            // The answer can be that of a server which was started by hand.
            if let ProbeResult::Answer(seen) = result
                && matches!(postmaster, Ok(Some(found)) if found == pid)
                && is_ready(&seen)
            {
                return Ok(*seen);
            }
            // The postmaster has ended, and will never answer.
            if postmaster.is_ok_and(|found| found != Some(pid)) {
                let last = last_log_error(&self.data_dir()).unwrap_or_default();
                return Err(RequestError::Failed(format!(
                    "PostgreSQL ended during its start; {last}see {}/log",
                    self.data_dir().display()
                )));
            }
            if started_at.elapsed() >= limit {
                let text = format!("PostgreSQL was not ready within {} s", limit.as_secs());
                return Err(RequestError::Failed(text));
            }
            // PostgreSQL logs each failed connection: do not fill its log during a long recovery.
            let pause = started_at.elapsed() / 20;
            tokio::time::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
    }
}

fn receiver_reports_timeline(probe: &Probe) -> bool {
    probe.wal_receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming")
}

/// The timeline in the control file can be older than that of the replay. A WAL receiver reports
/// the current one.
fn timeline(probe: &Probe) -> Timeline {
    let receiver = probe.wal_receiver.as_ref().filter(|_| receiver_reports_timeline(probe));
    receiver.map_or(probe.timeline, |receiver| receiver.timeline.max(probe.timeline))
}

/// The end of the last record. If it is at the end of a page, PostgreSQL reports the position after
/// the next page's header.
fn end_of_record(inserted: Lsn) -> Lsn {
    const PAGE: u64 = 8192;
    const HEADERS: [u64; 2] = [24, 40];
    let offset = inserted.0 % PAGE;
    if HEADERS.contains(&offset) { Lsn(inserted.0 - offset) } else { inserted }
}

fn received(probe: &Probe) -> Lsn {
    if probe.in_recovery {
        probe.receive_lsn.max(probe.replay_lsn).unwrap_or_default()
    } else {
        probe.flush_lsn.or(probe.write_lsn).unwrap_or_default()
    }
}

/// The members that stream, and what they have flushed. A member that has reconnected can be listed
/// twice while its old WAL sender is ending: the higher position is used.
fn streaming(probe: &Probe) -> BTreeMap<Standby, Lsn> {
    let mut streaming = BTreeMap::new();
    for sender in probe.replication.iter().filter(|sender| sender.state == "streaming") {
        if let Some((member, data_id)) = parse_application_name(&sender.application_name) {
            let flushed: &mut Lsn = streaming.entry(Standby { member, data_id }).or_default();
            *flushed = sender.flush.unwrap_or_default().max(*flushed);
        }
    }
    streaming
}

/// The age of the last replayed commit, if more WAL is waiting to be replayed. It is rounded to
/// seconds, so that the status does not change with each probe. The commit time comes from the
/// primary's clock, so the value may be inaccurate and is only displayed.
fn replay_lag_ms(probe: &Probe) -> u64 {
    let left = probe.in_recovery && probe.receive_lsn > probe.replay_lsn;
    let last = probe.last_replayed.filter(|_| left);
    last.map_or(0, |last| probe.now.0.saturating_sub(last.0) / 1000 * 1000)
}

/// The last fatal error in PostgreSQL's log.
fn last_log_error(data_dir: &std::path::Path) -> Option<String> {
    let logs = std::fs::read_dir(data_dir.join("log")).ok()?.filter_map(Result::ok);
    let newest = logs.max_by_key(|entry| entry.metadata().and_then(|meta| meta.modified()).ok())?;
    let bytes = std::fs::read(newest.path()).ok()?;
    let tail = &bytes[bytes.len().saturating_sub(16 << 10)..];
    let text = String::from_utf8_lossy(tail);
    let line = text.lines().rev().find(|line| {
        line.contains("PANIC:") || (line.contains("FATAL:") && !line.contains("starting up"))
    })?;
    let from = line.find("PANIC:").or_else(|| line.find("FATAL:"))?;
    Some(format!("last error: {}; ", &line[from..]))
}
