//! A single probe of the server, and the interpretation of its result.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::member::host::ServerStatus;
use howdah_core::reason::Diagnostic;
use howdah_core::sync::Standby;
use howdah_core::view::Replay;
use howdah_core::{Lsn, Problem, Timeline};

use super::{LocalPostgres, ServerDetails, lock};
use crate::conf::settings::{parse_application_name, parse_sync_names};
use crate::conf::{limits, sockets};
use crate::data::control::ControlData;
use crate::server::problems::Detector;
use crate::server::session::{self, Probe, Replication, Session, SessionError, WalReceiver};
use crate::wal::history;

/// The SQLSTATE if all replication slots are in use.
const NO_FREE_SLOT: &str = "53400";

/// Why a probe has no status.
#[derive(Debug)]
pub(super) enum NoStatus {
    /// The server works, but refuses all accounts of the agent.
    LoginRefused(String),
    /// See `ProbeResult::Alive`.
    Alive,
    NoResponse,
}

impl LocalPostgres {
    /// Probes the server with a new session, and returns the session if it works.
    pub(super) async fn open_and_probe(
        &self,
        limit: Duration,
    ) -> (Option<Session>, Result<ServerStatus, NoStatus>) {
        let mut opened = false;
        let probed = async {
            let session = self.session(limit).await?;
            opened = true;
            let seen = self.read_status(&session).await?;
            Ok((session, seen))
        };
        let why = match probed.await {
            Ok((session, seen)) => {
                self.problems.set(Detector::SessionsBlocked, None);
                return (Some(session), Ok(seen));
            }
            Err(why) => why,
        };
        let result = match why {
            SessionError::TooManyClients(why) => {
                let problem = Problem::NoConnectionLeft(Diagnostic(why));
                self.problems.set(Detector::Connections, Some(problem));
                NoStatus::Alive
            }
            // A lock on a catalog or a hanging disk can prevent new sessions. If the postmaster
            // still forks processes, it does not hang, and a restart would only make things worse.
            SessionError::TimedOut(after) if self.accepts(limit).await.is_ok() => {
                let after_ms = after.as_millis().try_into().unwrap_or(u64::MAX);
                let problem = Problem::SessionsBlocked { after_ms };
                self.problems.set(Detector::SessionsBlocked, Some(problem));
                NoStatus::Alive
            }
            SessionError::TimedOut(_) => NoStatus::NoResponse,
            error if error.depends_on_account() && !opened => {
                let problem = Problem::LoginFails(Diagnostic(error.to_string()));
                self.problems.set(Detector::SessionsBlocked, Some(problem));
                NoStatus::LoginRefused(error.to_string())
            }
            error if error.proves_server_alive() => NoStatus::Alive,
            // The server does not listen yet, or no longer, or has ended the session. The guard
            // reports its exit.
            error => {
                tracing::debug!(%error, "cannot connect to PostgreSQL");
                sockets::admit_owner(&self.config.socket_dir, self.config.port);
                NoStatus::Alive
            }
        };
        (None, Err(result))
    }

    /// Checks that the postmaster accepts a connection and starts a process for it.
    pub(crate) async fn accepts(&self, limit: Duration) -> Result<(), SessionError> {
        let port = self.config.port;
        session::accepts_connections(&self.config.socket_dir, port, limit).await
    }

    /// Reads the server's status with this session, and maintains the slots.
    pub(super) async fn read_status(
        &self,
        session: &Session,
    ) -> Result<ServerStatus, SessionError> {
        let probe = session.probe().await?;
        self.adopt_sync_names(&probe.synchronous_standby_names);
        if !probe.in_recovery {
            self.report_slots(self.maintain_slots(session, &probe).await);
        }
        let mut seen = self.status_from(&probe);
        self.correct_timeline(&probe, &mut seen).await;
        self.note_writes(session, &probe, &seen).await;
        self.server_is_ready();
        // PostgreSQL pauses the replay when the primary has raised a limit, and has then updated the control file.
        if probe.replay_paused
            && let Ok(control) = ControlData::read(&self.install, &self.config.data_dir).await
            && limits::are_too_low(session, &control).await?
        {
            seen.replay = Replay::NeedsRestart;
        }
        Ok(seen)
    }

    /// Reports if no place was left for a slot. Other errors pass, or are reported as those of the probe.
    pub(crate) fn report_slots(&self, result: Result<(), SessionError>) {
        let refused = result.err().filter(
            |why| matches!(why, SessionError::Statement { code, .. } if code == NO_FREE_SLOT),
        );
        let problem = refused.map(|why| Problem::SlotsMissing(Diagnostic(why.to_string())));
        self.problems.set(Detector::Slots, problem);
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

    fn commits_wait_for_replay(&self) -> bool {
        let (name, state, config) = ("synchronous_commit", self.state(), self.current_config());
        let value = config.parameters.get(name).or(state.settings.parameters.get(name));
        value.is_some_and(|value| value.eq_ignore_ascii_case("remote_apply"))
    }

    /// Returns the part of a probe's result that decisions use, and stores the [`ServerDetails`].
    pub fn status_from(&self, probe: &Probe) -> ServerStatus {
        let follows = !probe.upstream.is_empty() || self.uses_only_archive();
        *lock(&self.details) = ServerDetails {
            server_version: probe.server_version,
            started_ms: probe.started.0,
            replay_lag_ms: replay_lag_ms(probe),
            replay_paused: probe.replay_paused,
            replayed: probe.replay_lsn,
            flushed: probe.flush_lsn,
            is_delayed: (follows || !probe.has_apply_delay).then_some(probe.has_apply_delay),
            last_replayed: probe.last_replayed,
            replication: probe.replication.clone(),
            logical_slots: self.slots_left_behind(probe),
            copied_slots: Some(self.copied_slots(probe)),
            has_logical_wal: probe.has_logical_wal,
            slot_positions: self.slot_positions(probe),
        };
        let timeline = timeline(probe);
        let history = history::read_history(&self.data_dir(), timeline);
        let streams = probe.wal_receiver.as_ref().is_some_and(WalReceiver::streams);
        let reported = self.problems.get(Detector::NotStreaming);
        let was_promoted = !probe.in_recovery && matches!(reported, Some(Problem::NotStreaming(_)));
        if streams || was_promoted {
            self.problems.set(Detector::NotStreaming, None);
        }
        let does_not_fit = lock(&self.diagnosis).wal_does_not_fit.clone().filter(|_| !streams);
        let is_held = probe.replay_paused || probe.replay_delayed;
        let waits_for_replay = !probe.in_recovery && self.commits_wait_for_replay();
        ServerStatus {
            replay: if is_held {
                Replay::Held
            } else if self.may_catch_up(probe) {
                Replay::FromArchive
            } else {
                does_not_fit.map_or(Replay::Continues, Replay::WalDoesNotFit)
            },
            replayed_by: if waits_for_replay {
                streaming(probe, |sender| sender.replay)
            } else {
                BTreeMap::new()
            },
            stalled: self.problems.has(Detector::Stalled),
            lacks_tablespace: self.problems.has(Detector::MissingTablespace),
            has_unloaded_slot: probe.in_recovery && !self.unloaded_slots(probe).is_empty(),
            lacks_slot: self.lacks_logical_slot(probe),
            in_recovery: probe.in_recovery,
            timeline,
            history: history.unwrap_or_default(),
            received: received(probe),
            replayed: probe.replay_lsn.or(probe.insert_lsn.map(end_of_record)).unwrap_or_default(),
            streaming: streams,
            has_upstream: !probe.upstream.is_empty(),
            standbys: streaming(probe, |sender| sender.flush),
            commit_quorum: parse_sync_names(&probe.synchronous_standby_names),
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
    let left = probe.in_recovery && probe.receive_lsn > probe.replay_lsn;
    let last = probe.last_replayed.filter(|_| left);
    last.map_or(0, |last| probe.now.0.saturating_sub(last.0) / 1000 * 1000)
}
