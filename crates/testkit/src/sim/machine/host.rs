//! One machine of the simulation: disk, guard, PostgreSQL, and an agent that runs `howdah_core::member`.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::sync::{CommitQuorum, Standby};
use howdah_core::member::health::{CheckOrder, CheckResult, ClientCheck, Excuse, Symptom};
use howdah_core::member::host::{
    Adopted, AdoptedServer, Answer, DiskEvidence, HostEvent, HostRequest, PeerReport, Probe,
    ProbeResult, ServerStatus, TaskId, Upstream,
};
use howdah_core::member::reason::Reason;
use howdah_core::member::view::{ClusterData, DataView, Replay, Unloaded};
use howdah_core::member::{Config, Identity, Member};
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, Epoch, Incarnation, Lsn, MemberName, Position, Timeline};
use howdah_guard::lease::Lease;
use howdah_guard::terms::Refusal;
use howdah_os::clock::Reading;

use super::procedures::Runners;
use crate::wal::{Sender, Wal};

/// How long the agent waits for an answer from the guard.
pub(crate) const GUARD_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The system identifier, if there is a data directory.
    pub system: Option<u64>,
    pub wal: Wal,
    /// The data belongs to another version of PostgreSQL.
    pub unusable: bool,
    /// A server of someone else uses the data.
    pub in_use: bool,
    /// `initdb` or a rewind has begun and has not succeeded.
    pub incomplete: bool,
    /// A primary was shut down cleanly, and no server has been started since.
    pub shut_down: bool,
    /// The last server was not in recovery.
    pub was_writable: bool,
    /// It was rewound, and needs more WAL from the source of that rewind.
    pub is_inconsistent: bool,
    /// No server can start with this data.
    pub damaged: bool,
    pub identity: Identity,
    pub files: Files,
    /// The timeline that the next promotion begins, because of a leftover history file.
    pub next_timeline: Option<Timeline>,
    /// A copy of another member's data, which does not replace the present data yet.
    pub copy: Option<Wal>,
    /// WAL that was fetched in an election, and is not added yet.
    pub fetched: Option<Wal>,
    /// The data that this member has built for a new major version, and the data of the old one that it keeps.
    pub upgraded: Option<super::upgrade_steps::Staged>,
    pub previous: Option<(u64, Wal)>,
    /// The last server was shut down, whatever its role, and had replayed all WAL.
    pub is_clean: bool,
}

impl Disk {
    pub fn system_identifier(&self) -> Option<u64> {
        self.system.map(|first| first + self.wal.system)
    }
}

/// PostgreSQL's configuration files. A running server reads them only after a reload.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    pub admits_clients: bool,
    pub upstream: Option<Upstream>,
    /// The end of the WAL that the member knew when it set `upstream`.
    pub known_end: Position,
}

/// A running server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Server {
    pub pid: i32,
    pub in_recovery: bool,
    /// The configuration files, as the server has read them.
    pub files: Files,
    pub streaming: bool,
    pub replay: Replay,
    pub lacks_room: bool,
    pub report: Option<Report>,
    /// Commits are known to check for synchronous standbys, because a checkpoint has run with the setting.
    pub checks_standbys: bool,
    pub stalled: bool,
    pub unloaded: Option<Unloaded>,
    /// The server received more WAL from its old upstream after the member had decided to follow the new one. If this
    /// WAL extends beyond the fork point, PostgreSQL refuses to stream, and the member detects this later.
    pub received_past_fork: bool,
    pub primary_epoch: Option<Epoch>,
    pub hung: bool,
    /// It answers the probes, but its clients cannot write.
    pub gray: Option<Symptom>,
    /// A promotion that takes effect later, although its request has failed.
    pub promotes_at: Option<(BootInstant, Timeline)>,
    /// The commit quorum that the postmaster has read.
    pub commits: CommitQuorum,
    /// An operator has changed `synchronous_standby_names`, and Howdah has not restored it yet.
    pub altered: bool,
    /// The connected standbys, with the state of their WAL senders.
    pub senders: BTreeMap<Standby, Sender>,
    /// The ends of the commits that are not acknowledged yet.
    pub waiting: Vec<Lsn>,
    /// Its position when it became the primary. WAL up to here is visible to clients as soon as they are admitted.
    pub primary_since: Position,
}

/// A query that holds back the replay of a standby. WAL still arrives, but a broken stream does not begin again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub replayed: Lsn,
    pub until: BootInstant,
    /// It ends only with the server.
    pub is_stuck: bool,
}

impl Server {
    pub fn admits_clients(&self) -> bool {
        self.files.admits_clients
    }

    pub fn accepts_writes(&self) -> bool {
        !self.in_recovery && self.admits_clients() && self.gray.is_none()
    }

    /// The result of a check whether clients can write.
    fn check(&self, are_sessions_blocked: bool) -> CheckResult {
        match self.gray.or(self.hung.then_some(Symptom::NoAnswer)) {
            Some(symptom) => CheckResult::Failed(symptom, Diagnostic("simulated".into())),
            None if are_sessions_blocked => CheckResult::Excused(Excuse::AgentAccess),
            None => CheckResult::Passed,
        }
    }

    /// Reads the configuration files. Since they were written, the server can have received more WAL from its old
    /// upstream.
    pub fn read(&mut self, files: &Files, wal_end: Position) {
        if self.files.upstream != files.upstream {
            self.received_past_fork = files.known_end != wal_end;
            self.streaming &= self.report.is_none();
        }
        self.files = files.clone();
    }
}

/// The guard. It survives a crash of the agent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard {
    pub incarnation: Incarnation,
    pub lease: Lease,
    pub support: howdah_guard::support::Support,
    pub grace: howdah_guard::grace::Grace,
    /// It answers no request until this time.
    pub hangs_until: BootInstant,
    /// It is of a version whose messages the agent does not support.
    pub is_old: bool,
}

impl Guard {
    pub fn enforce(
        &mut self,
        epoch: Epoch,
        seen: u64,
        terms: &howdah_core::cluster::support::Terms,
        now: BootInstant,
    ) -> Result<(), Refusal> {
        self.lease.authority(epoch, reading(now))?;
        self.support.enforce(self.lease.armed().ok_or(Refusal::NotArmed)?, seen, terms.clone(), now)
    }

    pub fn disarm(
        &mut self,
        epoch: Epoch,
        renewals: u64,
        lease_lost: bool,
        now: BootInstant,
    ) -> Result<(), Refusal> {
        self.lease.disarm(epoch, renewals, reading(now))?;
        if lease_lost {
            self.support.forget_terms();
            self.grace.forget_terms();
        } else {
            self.support.relax(epoch, renewals);
        }
        Ok(())
    }
}

/// A request that the host is carrying out.
#[derive(Clone, Debug)]
pub(crate) struct Running {
    pub task: TaskId,
    pub request: HostRequest,
    pub began: BootInstant,
    pub due: BootInstant,
    pub timer: howdah_core::stall::StallTimer,
    /// The agent has received an answer, or no longer waits for one.
    pub answered: bool,
}

/// An agent. Its memory is lost when it ends.
#[derive(Clone, Debug)]
pub(crate) struct Agent {
    pub member: Member,
    pub requests: Vec<Running>,
    /// Events, and when the agent receives them.
    pub inbox: Vec<(BootInstant, HostEvent)>,
    pub peers: BTreeMap<MemberName, PeerReport>,
    pub next_probe: BootInstant,
    /// It makes a step at this time, if nothing happens before.
    pub wakes_at: BootInstant,
    /// The value of `Machine::applied` at the last `HostEvent::Applied`.
    pub known: Option<usize>,
    /// The reason for the last decision. The trace contains a reason only when it changes.
    pub reason: Option<Reason>,
    pub runners: Runners,
    pub started_at: BootInstant,
    pub is_stopping: bool,
    /// The guard's last report.
    pub support: howdah_core::cluster::rules::election::support::SupportReport,
}

impl Agent {
    /// The events that the agent receives now.
    pub fn take_events(&mut self, now: BootInstant) -> Vec<HostEvent> {
        let mut due = Vec::new();
        for (at, event) in std::mem::take(&mut self.inbox) {
            if at <= now {
                self.is_stopping |= matches!(event, HostEvent::Terminate { .. });
                due.push(event);
            } else {
                self.inbox.push((at, event));
            }
        }
        due
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    pub disk: Disk,
    pub server: Option<Server>,
    pub guard: Guard,
    /// `None` if the agent does not run. It starts at `back_at`.
    pub agent: Option<Agent>,
    pub back_at: BootInstant,
    /// The machine is disconnected from the network between these times.
    pub cut: (BootInstant, BootInstant),
    /// It is disconnected for the duration of a recovery.
    pub is_apart: bool,
    /// Its node is not in the Raft group.
    pub is_outside: bool,
    /// It applies no entries of the log until this time, but its proposals are committed.
    pub receives_nothing_until: BootInstant,
    /// Its proposals are lost between these times, but it applies the log.
    pub sends_nothing: (BootInstant, BootInstant),
    /// Other members cannot connect to its PostgreSQL until this time.
    pub port_blocked_until: BootInstant,
    /// It neither sends nor receives beats until this time.
    pub udp_blocked_until: BootInstant,
    /// Its agent's probes get no status until this time.
    pub sessions_blocked_until: BootInstant,
    /// Its standby receives no WAL until this time, although it is connected.
    pub lags_until: BootInstant,
    /// Its WAL sender is in the state `catchup`, so it confirms no commit.
    pub catches_up_until: BootInstant,
    /// All its processes are suspended until this time.
    pub frozen_until: BootInstant,
    /// The identity file cannot be written until this time.
    pub full_until: BootInstant,
    /// The disk of its tablespace is not mounted until this time.
    pub unmounted_until: BootInstant,
    /// Since when the agent has worked without disturbance.
    pub steady_since: BootInstant,
    /// Two earlier states of the WAL, and when each was noted. The first one is older, by at least 2 seconds.
    pub earlier: [(BootInstant, Wal); 2],
    /// An older state of the disk, to which `Sim::lose_wal` returns.
    pub snapshot: Option<Disk>,
    /// An older state of the disk, with the identity, to which `Sim::restore_snapshot` returns.
    pub image: Option<Disk>,
    /// The control address in its configuration.
    pub address: String,
    /// The number of log entries that the member has applied.
    pub applied: usize,
    pub servers_started: i32,
    /// The libraries that its last server has loaded.
    pub libraries: Option<String>,
    /// The epoch for which the last rewind was prepared.
    pub rewinds_in: Epoch,
    /// Its next start of PostgreSQL takes this much longer.
    pub recovery: Duration,
    /// In a major upgrade, linking the files takes this much longer.
    pub linking: Duration,
    /// Its checkpoints end no earlier than this.
    pub checkpoints_until: BootInstant,
    /// It receives no datagrams until this time, but the others receive its own.
    pub deaf_until: BootInstant,
    /// Its disk works through a queue until this time.
    pub busy_until: BootInstant,
}

impl Machine {
    pub fn connected(&self, now: BootInstant) -> bool {
        self.is_up(now) && !self.is_outside
    }

    pub fn is_up(&self, now: BootInstant) -> bool {
        self.agent.is_some() && !self.is_cut(now) && !self.is_frozen(now)
    }

    pub fn is_cut(&self, now: BootInstant) -> bool {
        self.is_apart || (self.cut.0..self.cut.1).contains(&now)
    }

    /// Whether the member's proposals reach the others.
    pub fn can_send(&self, now: BootInstant) -> bool {
        self.connected(now) && !(self.sends_nothing.0..self.sends_nothing.1).contains(&now)
    }

    /// Whether PostgreSQL is a primary that other members can reach.
    pub fn serves(&self, now: BootInstant) -> bool {
        self.is_primary() && self.is_reachable(now)
    }

    /// Whether other members can reach its PostgreSQL.
    pub fn is_reachable(&self, now: BootInstant) -> bool {
        self.server.is_some() && !self.is_cut(now) && now >= self.port_blocked_until
    }

    pub fn is_frozen(&self, now: BootInstant) -> bool {
        now < self.frozen_until
    }

    /// Whether PostgreSQL is suspended, with or without the other processes.
    pub fn is_halted(&self, now: BootInstant) -> bool {
        self.is_frozen(now) || self.guard.support.is_suspended()
    }

    pub fn guard_runs(&self, now: BootInstant) -> bool {
        !self.is_frozen(now) && now >= self.guard.hangs_until
    }

    /// The guards of different Raft groups have different keys.
    pub fn loses_datagrams(&self, now: BootInstant) -> bool {
        self.is_cut(now) || self.is_outside || now < self.udp_blocked_until
    }

    pub fn streams_from(&self, upstream: &MemberName) -> bool {
        self.server.as_ref().is_some_and(|server| {
            server.streaming
                && server
                    .files
                    .upstream
                    .as_ref()
                    .is_some_and(|one| one.leader == *upstream && one.server().is_some())
        })
    }

    pub fn is_primary(&self) -> bool {
        self.server.as_ref().is_some_and(|server| !server.in_recovery)
    }

    /// Ends all processes of the machine.
    pub fn crash(&mut self, back_at: BootInstant) {
        (self.agent, self.server) = (None, None);
        self.guard = Guard::default();
        self.back_at = back_at;
    }

    /// Ends the server. The agent learns this from the guard, `delay` later.
    pub fn end_server(&mut self, now: BootInstant, delay: Duration) {
        let Some(server) = self.server.take() else { return };
        let reported = now.max(self.guard.hangs_until) + delay;
        self.tell(reported, HostEvent::ServerExited { pid: server.pid });
    }

    /// Shuts the server down. Only a primary writes a shutdown checkpoint.
    pub fn shut_down(&mut self, now: BootInstant, delay: Duration) {
        self.disk.shut_down |= self.is_primary();
        self.disk.is_clean |= self.server.as_ref().is_some_and(|server| server.report.is_none());
        self.end_server(now, delay);
    }

    /// Sends an event to the agent.
    pub fn tell(&mut self, at: BootInstant, event: HostEvent) {
        if let Some(agent) = &mut self.agent {
            agent.inbox.push((at, event));
        }
    }

    pub fn answer(&mut self, at: BootInstant, task: TaskId, result: Result<Answer, Diagnostic>) {
        self.tell(at, HostEvent::Answered { task, result });
    }

    /// Starts an agent, which takes over what the last one has left.
    pub fn start_agent(&mut self, config: Config, seed: u64, now: BootInstant) {
        let server = self.server.as_ref().map(|server| AdoptedServer {
            pid: server.pid,
            primary_epoch: server.primary_epoch,
            admits_clients: self.disk.files.admits_clients,
            proven_quorum: None,
        });
        let (incarnation, identity) = (self.guard.incarnation, self.disk.identity);
        self.guard.lease.forget_newest();
        self.agent = Some(Agent {
            member: Member::new(config, &Adopted { incarnation, identity, server }, seed, now),
            requests: Vec::new(),
            inbox: Vec::new(),
            peers: BTreeMap::new(),
            next_probe: now,
            wakes_at: now,
            known: None,
            reason: None,
            runners: Runners::default(),
            started_at: now,
            is_stopping: false,
            support: Default::default(),
        });
    }

    pub fn data(&self, now: BootInstant) -> DataView {
        if self.disk.unusable {
            return DataView::Unusable(Diagnostic("it belongs to PostgreSQL 9.6".into()));
        }
        if self.disk.in_use {
            return DataView::InUse;
        }
        if self.disk.incomplete {
            return DataView::Incomplete;
        }
        let Some(system_identifier) = self.disk.system_identifier() else { return DataView::Empty };
        let stopped = self.server.is_none();
        DataView::Cluster(ClusterData {
            system_identifier,
            disk_end: stopped.then_some(self.disk.wal.end),
            history: if stopped { self.disk.wal.history.clone() } else { Vec::new() },
            wal_segment_bytes: 16 << 20,
            can_rewind: true,
            was_writable: self.disk.was_writable,
            is_provisional: false,
            missing_tablespace: (now < self.unmounted_until).then(|| "/srv/disk2".to_owned()),
            damage: self.disk.damaged.then(|| Diagnostic("invalid checkpoint record".into())),
            shutdown_end: self.disk.shut_down.then_some(self.disk.wal.end.lsn),
        })
    }

    pub fn status(&self) -> Option<ServerStatus> {
        let server = self.server.as_ref()?;
        let standbys = server.senders.iter().map(|(one, sender)| (one.clone(), sender.flushed));
        Some(ServerStatus {
            in_recovery: server.in_recovery,
            timeline: self.disk.wal.end.timeline,
            history: self.disk.wal.history.clone(),
            received: self.disk.wal.end.lsn,
            replayed: server.report.map_or(self.disk.wal.end.lsn, |report| report.replayed),
            replay: if server.report.is_some() { Replay::Blocked } else { server.replay.clone() },
            has_remote_apply: false,
            replayed_by: BTreeMap::new(),
            stalled: server.stalled,
            lacks_room: server.lacks_room,
            is_busy_replaying: false,
            lacks_tablespace: false,
            unloaded: server.unloaded,
            lacks_slot: server.unloaded == Some(Unloaded::Slot),
            streaming: server.streaming,
            has_upstream: server.files.upstream.is_some(),
            standbys: standbys.collect(),
            commit_quorum: Some(server.commits.clone()),
        })
    }

    /// Probes the server, if that is due.
    pub fn probe(&mut self, now: BootInstant, every: Duration) {
        let status = self.status();
        let (Some(agent), Some(server), Some(status)) = (&mut self.agent, &self.server, status)
        else {
            return;
        };
        if now < agent.next_probe && !agent.member.is_awaited() {
            return;
        }
        agent.next_probe = now + every;
        let result = if server.hung || self.guard.support.is_suspended() {
            ProbeResult::NoResponse
        } else if now < self.sessions_blocked_until {
            let evidence = match server.primary_epoch {
                Some(_) => Some(DiskEvidence::WalEnd(status.received)),
                None => (!server.in_recovery).then_some(DiskEvidence::NoStandbySignal),
            };
            let seen = |evidence| (now, HostEvent::SeenOnDisk { pid: server.pid, evidence });
            agent.inbox.extend(evidence.map(seen));
            ProbeResult::Alive
        } else {
            ProbeResult::Answer(Box::new(status))
        };
        let probe = Probe { pid: server.pid, started_at: now, result };
        agent.inbox.push((now, HostEvent::Probed(probe)));
        if let Some(CheckOrder { pid, .. }) = agent.member.check_order() {
            let result = server.check(now < self.sessions_blocked_until);
            agent.inbox.push((
                now,
                HostEvent::Checked(ClientCheck {
                    pid,
                    started_at: now,
                    result,
                    commits_complete: false,
                }),
            ));
        }
    }

    /// Ends a report that is complete. Updates `earlier`, and `steady_since`: the time since which the agent has been able to record the end of the WAL
    /// on disk.
    pub fn observe(&mut self, now: BootInstant) {
        if let Some(server) = &mut self.server {
            server.report.take_if(|report| now >= report.until);
        }
        let known = |server: &Server| {
            !server.hung && server.report.is_none() && (!server.in_recovery || server.streaming)
        };
        let undisturbed = self.agent.is_some() && !self.is_frozen(now) && now >= self.full_until;
        if !undisturbed || !self.server.as_ref().is_some_and(known) {
            self.steady_since = now;
        }
        if now.since(self.earlier[1].0) >= Duration::from_secs(2) {
            let present = (now, self.disk.wal.clone());
            self.earlier[0] = std::mem::replace(&mut self.earlier[1], present);
        }
    }
}

/// The time that the guard's clock shows.
pub(crate) fn reading(now: BootInstant) -> Reading {
    Reading { boot: now, suspended: Duration::ZERO }
}
