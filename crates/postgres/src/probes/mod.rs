//! A single probe of the server, and the interpretation of its result.

pub mod arrivals;
pub mod client_check;
pub mod excuses;
pub mod watch;
pub mod watch_disk;
pub mod write_evidence;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use howdah_core::cluster::standby_cluster::SourceHost;
use howdah_core::cluster::sync::Standby;
use howdah_core::member::health::CheckOrder;
use howdah_core::member::host::ServerStatus;
use howdah_core::member::view::{Replay, Unloaded};
use howdah_core::status::problem::VolumeState;
use howdah_core::status::{Detector, WalClock};
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, Lsn, Problem, Timeline};
use howdah_os::clock::boot_now;
use howdah_pgdata::conf::limits;
use howdah_pgdata::conf::settings::{parse_application_name, parse_sync_names};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::session::{Probe, Replication, Session, SessionError, WalReceiver};
use howdah_pgdata::sockets;
use howdah_pgdata::wal::history;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::configuration::Configuration;
use crate::context::Context;
use crate::data_directory::DataDirectory;
use crate::details::ServerDetails;
use crate::diagnosis::Diagnosis;
use crate::server::Server;
use crate::sessions::Sessions;
use crate::slots::Slots;
use write_evidence::{Writes, confirmed};

/// The SQLSTATE if all replication slots are in use.
const NO_FREE_SLOT: &str = "53400";

/// Why a probe has no status.
#[derive(Debug)]
pub(super) enum NoStatus {
    /// The server works, but refuses all accounts of the agent.
    LoginRefused(String),
    /// The server is ready, but the agent's socket was deleted. Only a restart helps.
    SocketMissing,
    NoConnectionLeft,
    /// The server is starting or stopping.
    NotReady,
    /// It opens no session for another reason, although the postmaster responds.
    Alive,
    NoResponse,
}

/// Observes the running server, and passes what it sees to the other parts.
pub struct Probes {
    pub(super) context: Arc<Context>,
    pub(super) data: Arc<DataDirectory>,
    pub(super) server: Arc<Server>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) configuration: Arc<Configuration>,
    pub(super) slots: Arc<Slots>,
    pub(super) diagnosis: Arc<Diagnosis>,
    pub(super) writes: Arc<Writes>,
    pub(super) state: State,
}

#[derive(Default)]
pub(super) struct State {
    /// The part of the last status that decisions do not use.
    details: Mutex<ServerDetails>,
    /// For a standby without a WAL receiver: the last position for which the timeline was read from
    /// the WAL, and the result.
    timeline_read_at: Mutex<Option<(Lsn, Option<Timeline>)>>,
    /// Since when a query has held back the replay.
    blocked_since: Mutex<Option<BootInstant>>,
    wal_clock: Mutex<WalClock>,
    pub probe_often: AtomicBool,
    /// PostgreSQL has got a reserve, which it would have to give back as the primary.
    uses_reserve: AtomicBool,
    /// Wakes `watch_disk` after a failed probe.
    pub read_disk_now: Notify,
    /// The server that `watch_clients` checks.
    pub check_order: Mutex<Option<CheckOrder>>,
}

impl Probes {
    /// The end of the WAL that the last primary had flushed. Only the first call after a probe returns it.
    pub(super) fn take_flushed(&self) -> Option<Lsn> {
        self.state.details.lock().flushed.take()
    }

    /// The same, for any number of calls.
    pub(super) fn flushed(&self) -> Option<Lsn> {
        self.state.details.lock().flushed
    }

    /// Opens a session, probes the server, and returns the session that works. The `kept` one is preferred, because its
    /// queries are prepared.
    pub(super) async fn open_and_probe(
        &self,
        limit: Duration,
        kept: Option<&Session>,
    ) -> (Option<Session>, Result<ServerStatus, NoStatus>) {
        let mut opened = false;
        let probed = async {
            let session = self.sessions.session(limit).await?;
            opened = true;
            if let Some(kept) = kept.filter(|kept| kept.is_superuser == session.is_superuser)
                && let Ok(seen) = self.read_status(kept).await
            {
                return Ok((kept.clone(), seen));
            }
            let seen = self.read_status(&session).await?;
            Ok((session, seen))
        };
        let why = match probed.await {
            Ok((session, seen)) => {
                self.context.problems.set(Detector::SessionsBlocked, None);
                return (Some(session), Ok(seen));
            }
            Err(why) => why,
        };
        let result = match why {
            SessionError::TooManyClients(why) => {
                let problem = Problem::NoConnectionLeft(Diagnostic(why));
                self.context.problems.set(Detector::Connections, Some(problem));
                NoStatus::NoConnectionLeft
            }
            // A lock on a catalog or a hanging disk can prevent new sessions. If the postmaster
            // still forks processes, it does not hang, and a restart would only make things worse.
            SessionError::TimedOut(after) if self.sessions.accepts(limit).await.is_ok() => {
                self.report_blocked_sessions(after);
                NoStatus::Alive
            }
            SessionError::TimedOut(_) => NoStatus::NoResponse,
            error if error.depends_on_account() && !opened => {
                // Other errors affect all clients, and `watch_clients` reports them.
                let problem = excuses::concerns_account(&error)
                    .then(|| Problem::LoginFails(Diagnostic(error.to_string())));
                self.context.problems.set(Detector::SessionsBlocked, problem);
                NoStatus::LoginRefused(error.to_string())
            }
            SessionError::StartingUp(_) => NoStatus::NotReady,
            error if error.proves_server_alive() => NoStatus::Alive,
            // The server does not listen yet, or no longer, or has ended the session. The guard
            // reports its exit.
            error => {
                tracing::debug!(%error, "cannot connect to PostgreSQL");
                self.check_socket()
            }
        };
        (None, Err(result))
    }

    /// Finds out whether the agent's socket is the reason for a failed connection.
    pub(super) fn check_socket(&self) -> NoStatus {
        let config = &self.context.config;
        sockets::admit_owner(&config.socket_dir(), config.postgresql.port);
        let socket = sockets::file(&config.socket_dir(), config.postgresql.port);
        if !sockets::was_deleted(&socket, &config.postgresql.data_dir) {
            return NoStatus::NotReady;
        }
        let problem = Problem::SocketMissing(socket.display().to_string());
        self.context.problems.set(Detector::SessionsBlocked, Some(problem));
        NoStatus::SocketMissing
    }

    /// The next session that opens ends this problem.
    pub(super) fn report_blocked_sessions(&self, waited: Duration) {
        let after_ms = waited.as_millis().try_into().unwrap_or(u64::MAX);
        let problem = Problem::SessionsBlocked { after_ms };
        self.context.problems.set(Detector::SessionsBlocked, Some(problem));
    }

    /// Reads the server's status with this session, and maintains the slots.
    pub(super) async fn read_status(
        &self,
        session: &Session,
    ) -> Result<ServerStatus, SessionError> {
        let probe = session.probe().await?;
        self.configuration.adopt_sync_names(&probe.synchronous_standby_names);
        if self.context.is_first_upstream(probe.in_recovery) {
            self.report_slots(self.slots.maintain_slots(session, &probe).await);
        }
        let is_blocked = self.is_replay_blocked(session, &probe).await?;
        if probe.in_recovery
            && self.is_leader_changing()
            && let Err(why) = self.server.free_replay_from_archiver(session).await
        {
            tracing::debug!(%why, "cannot end archive_command");
        }
        let mut seen = self.status_from(&probe);
        if is_blocked {
            seen.replay = Replay::Blocked;
        }
        if seen.in_recovery && seen.has_upstream && !seen.streaming {
            seen.is_busy_replaying = session.is_busy_replaying(&probe).await?;
        }
        self.correct_timeline(&probe, &mut seen).await;
        self.writes.note_writes(session, &probe, &seen).await;
        self.diagnosis.server_is_ready();
        // PostgreSQL pauses the replay when the primary has raised a limit, and has then updated the control file.
        if probe.replay_paused
            && let Ok(control) =
                ControlData::read(self.context.install(), &self.context.config.postgresql.data_dir)
                    .await
            && limits::are_too_low(session, &control).await?
        {
            seen.replay = Replay::NeedsRestart;
        }
        Ok(seen)
    }

    /// No member archives WAL until a leader admits clients.
    fn is_leader_changing(&self) -> bool {
        let state = self.context.state();
        state.followable().is_none() || state.barrier_pending()
    }

    /// Finds out whether a query holds back the replay, if that has not advanced since the last probe. Such a query is reported
    /// if this member may have to take over.
    async fn is_replay_blocked(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<bool, SessionError> {
        let has_stopped = probe.receive_lsn > probe.replay_lsn
            && self.state.details.lock().replayed == probe.replay_lsn;
        let blocker = match has_stopped && !probe.replay_paused && !probe.replay_delayed {
            true => session.replay_blockers().await?.into_iter().next(),
            false => None,
        };
        let mut since = self.state.blocked_since.lock();
        let now = boot_now();
        *since = blocker.as_ref().map(|_| since.unwrap_or(now));
        let is_reported = since
            .is_some_and(|at| now.since(at) >= self.context.timings().replay_blocked)
            && self.context.state().restrictions(&self.context.config.name).permit_leading();
        let named = blocker.filter(|_| is_reported).map(|session| Diagnostic(session.to_string()));
        self.context.problems.set(Detector::ReplayBlocked, named.map(Problem::ReplayBlocked));
        Ok(since.is_some())
    }

    /// Reports if no place was left for a slot. Other errors pass, or are reported as those of the probe.
    pub(crate) fn report_slots(&self, result: Result<(), SessionError>) {
        let refused = result.err().filter(
            |why| matches!(why, SessionError::Statement { code, .. } if code == NO_FREE_SLOT),
        );
        let problem = refused.map(|why| Problem::SlotsMissing(Diagnostic(why.to_string())));
        self.context.problems.set(Detector::Slots, problem);
    }

    /// Without a WAL receiver, a standby reports the newest timeline in its control file. If pg_wal
    /// contains the history of a newer timeline, the standby may have replayed WAL of that one, or
    /// may be past the fork point and unable to follow it. The WAL itself shows which is true.
    async fn correct_timeline(&self, probe: &Probe, seen: &mut ServerStatus) {
        if !seen.in_recovery || receiver_reports_timeline(probe) {
            return;
        }
        let newest = history::highest_with_entries(&self.context.data_dir()).unwrap_or_default();
        if newest <= seen.timeline {
            return;
        }
        let known = self.state.timeline_read_at.lock().filter(|(lsn, _)| *lsn == seen.received);
        let on_disk = match known {
            Some((_, on_disk)) => on_disk,
            None => {
                let on_disk = self.timeline_on_disk(seen.replayed).await;
                *self.state.timeline_read_at.lock() = Some((seen.received, on_disk));
                on_disk
            }
        };
        if let Some(timeline) = on_disk.filter(|timeline| *timeline > seen.timeline) {
            seen.timeline = timeline;
            seen.history =
                history::read_history(&self.context.data_dir(), timeline).unwrap_or_default();
        }
    }

    /// The timeline on which the WAL on disk ends. `None` if this WAL does not reach `replayed`, or if
    /// it cannot be read. It need not reach the received position, which can be inside a record.
    async fn timeline_on_disk(&self, replayed: Lsn) -> Option<Timeline> {
        let control =
            ControlData::read(self.context.install(), &self.context.data_dir()).await.ok()?;
        let (end, _) = self.data.disk_end_after(&control, Some(replayed)).await.ok()?;
        (end.lsn >= replayed).then_some(end.timeline)
    }

    fn commits_wait_for_replay(&self) -> bool {
        let name = "synchronous_commit";
        let state = self.context.state();
        let config = self.context.current_config();
        let value = config.postgresql.parameters.get(name).or(state.settings.parameters.get(name));
        value.is_some_and(|value| value.eq_ignore_ascii_case("remote_apply"))
    }

    /// Returns the part of a probe's result that decisions use, and stores the [`ServerDetails`].
    pub fn status_from(&self, probe: &Probe) -> ServerStatus {
        self.configuration.has_logical_wal.store(probe.has_logical_wal, Ordering::Relaxed);
        self.state.wal_clock.lock().observe(boot_now(), received(probe));
        let follows = !probe.upstream.is_empty() || self.configuration.uses_only_archive();
        *self.state.details.lock() = ServerDetails {
            server_version: probe.server_version,
            started_ms: probe.started.0,
            replay_lag_ms: replay_lag_ms(probe),
            replay_paused: probe.replay_paused,
            replayed: probe.replay_lsn,
            flushed: probe.flush_lsn,
            is_delayed: (follows || !probe.has_apply_delay).then_some(probe.has_apply_delay),
            last_replayed: probe.last_replayed,
            upstream: probe.wal_receiver.as_ref().and_then(|receiver| {
                Some(SourceHost {
                    host: receiver.host.clone()?,
                    port: receiver.port?.try_into().ok()?,
                })
            }),
            replication: probe.replication.clone(),
            logical_slots: self.slots.slots_left_behind(probe),
            copied_slots: Some(self.slots.copied_slots(probe)),

            slot_positions: self.slots.slot_positions(probe),
        };
        let timeline = timeline(probe);
        let history = history::read_history(&self.context.data_dir(), timeline);
        let streams = probe.wal_receiver.as_ref().is_some_and(WalReceiver::streams);
        let reported = self.context.problems.get(Detector::NotStreaming);
        let was_promoted = !probe.in_recovery && matches!(reported, Some(Problem::NotStreaming(_)));
        if streams || was_promoted {
            self.context.problems.set(Detector::NotStreaming, None);
        }
        let dead_end = self.diagnosis.dead_end().filter(|_| !streams);
        let is_held = probe.replay_paused || probe.replay_delayed;
        let has_remote_apply = self.commits_wait_for_replay();
        ServerStatus {
            replay: if is_held {
                Replay::Held
            } else if self.configuration.may_catch_up(probe) {
                Replay::FromArchive
            } else {
                dead_end.unwrap_or_default()
            },
            has_remote_apply,
            replayed_by: if has_remote_apply && !probe.in_recovery {
                streaming(probe, |sender| sender.replay)
            } else {
                BTreeMap::new()
            },
            stalled: self.context.problems.has(Detector::Stalled),
            lacks_room: self.lacks_room(),
            lacks_tablespace: self.context.problems.has(Detector::MissingTablespace),
            unloaded: self.unloaded(probe),
            lacks_slot: self.slots.lacks_logical_slot(probe),
            in_recovery: probe.in_recovery,
            timeline,
            history: history.unwrap_or_default(),
            received: received(probe),
            replayed: probe.replay_lsn.or(probe.insert_lsn.map(end_of_record)).unwrap_or_default(),
            streaming: streams,
            has_upstream: !probe.upstream.is_empty(),
            is_busy_replaying: false,
            standbys: streaming(probe, |sender| sender.flush),
            commit_quorum: parse_sync_names(&probe.synchronous_standby_names),
        }
    }

    pub fn note_use_of_reserve(&self, is_used: bool) {
        self.state.uses_reserve.store(is_used, Ordering::Relaxed);
    }

    fn unloaded(&self, probe: &Probe) -> Option<Unloaded> {
        if !probe.in_recovery {
            return None;
        }
        if !self.slots.unloaded_slots(probe).is_empty() {
            return Some(Unloaded::Slot);
        }
        let needs_library =
            self.configuration.workers_await_library() && self.context.state().collations_differ();
        needs_library.then_some(Unloaded::Library)
    }

    fn lacks_room(&self) -> bool {
        if self.state.uses_reserve.load(Ordering::Relaxed) {
            return true;
        }
        let volumes = [Detector::DataVolume, Detector::WalVolume];
        let mut problems =
            volumes.into_iter().filter_map(|volume| self.context.problems.get(volume));
        problems.any(|problem| {
            matches!(problem, Problem::Volume { state: VolumeState::NearlyFull { .. }, .. })
        })
    }

    pub fn with_wal_clock<T>(&self, read: impl FnOnce(&WalClock) -> T) -> T {
        read(&self.state.wal_clock.lock())
    }

    /// For how long this server has had WAL after this position.
    pub(crate) fn wal_age(&self, position: Lsn) -> Duration {
        self.with_wal_clock(|clock| clock.age(position, boot_now()))
    }

    /// The part of the server's last status that decisions do not use.
    pub fn details(&self) -> ServerDetails {
        self.state.details.lock().clone()
    }

    /// Whether the WAL that the primary has flushed by now reaches its commit quorum within the limit. Without a quorum,
    /// one standby suffices, if any is streaming.
    pub async fn is_replicated(
        &self,
        session: &Session,
        limit: Duration,
    ) -> Result<bool, SessionError> {
        let began = boot_now();
        let mut seen = self.status_from(&session.probe().await?);
        let end = seen.received;
        let has_left =
            |seen: &ServerStatus| seen.standbys.values().max().is_none_or(|lsn| *lsn >= end);
        while seen.in_recovery || confirmed(&seen) < Some(end) || !has_left(&seen) {
            if boot_now().since(began) >= limit {
                return Ok(false);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            seen = self.status_from(&session.probe().await?);
        }
        Ok(true)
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

/// The members that stream, each with a position of its WAL sender. A member that has reconnected can be listed
/// twice while its old WAL sender is ending: the higher position is used.
fn streaming(
    probe: &Probe,
    position: impl Fn(&Replication) -> Option<Lsn>,
) -> BTreeMap<Standby, Lsn> {
    let mut streaming = BTreeMap::new();
    for sender in probe.replication.iter().filter(|sender| sender.state == "streaming") {
        if let Some((member, data_id)) = parse_application_name(&sender.application_name) {
            let known: &mut Lsn = streaming.entry(Standby { member, data_id }).or_default();
            *known = position(sender).unwrap_or_default().max(*known);
        }
    }
    streaming
}

/// The age of the last replayed commit, if more WAL is waiting to be replayed. It is rounded to
/// seconds, so that the status does not change with each probe. The commit time comes from the
/// primary's clock, so the value may be inaccurate and is only displayed.
fn replay_lag_ms(probe: &Probe) -> u64 {
    let of_upstream = probe.wal_receiver.as_ref().and_then(|receiver| receiver.latest_end);
    let left = probe.in_recovery && probe.receive_lsn.max(of_upstream) > probe.replay_lsn;
    let last = probe.last_replayed.filter(|_| left);
    last.map_or(0, |last| probe.now.0.saturating_sub(last.0) / 1000 * 1000)
}
