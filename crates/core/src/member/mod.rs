//! One member as a state machine. Its host reports events, and carries out the effects that [`Member::step`] returns.
//!
//! The same code runs in production, in golden scripts and in the simulation. The member has no clock, randomness or
//! I/O of its own: each step is given the time, and random numbers come from a seed. When the agent ends, only the
//! contents of [`host::Adopted`] remain.

pub mod action;
mod actions;
mod answers;
mod ballot;
pub mod cascade;
pub mod decide;
mod evidence;
mod faults;
pub mod fetch;
pub mod grace;
pub mod health;
pub mod host;
mod identity;
mod inspection;
pub mod lease;
mod origin;
pub mod postgres;
pub mod reason;
pub mod source;
mod start;
mod status;
mod task;
mod upgrade;
pub mod view;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::activity::job::Job;
use crate::cluster::command::ProposalKind;
use crate::cluster::rules::election::support::SupportReport;
use crate::cluster::rules::peer::PeerView;
use crate::cluster::{ClusterState, LeaderRecord};
use crate::ids::{BootInstant, ClusterId, Epoch, MemberName, NodeId, Position};
use crate::member::action::{Action, Decision};
use crate::member::decide::decide;
use crate::member::reason::Reason;
use crate::member::view::{AgentView, Stopping, View};
use crate::safety_rules::safety_rules;
use crate::timings::{Timings, holder_limit};
use evidence::OwnEvidence;
use host::{Adopted, DiskEvidence, Effect, End, HostEvent, HostRequest, PeerReport, TaskId};
use identity::{DurableIdentity, IdentityChange};
pub use identity::{Identity, Origin};
use lease::{ForGuard, Lease};
use postgres::Postgres;
use task::{Purpose, Task, TaskStep};
pub use upgrade::{UpgradeAction, UpgradeStep, UpgradeWork};

/// Probes update the floor at most this often.
const FLOOR_INTERVAL: Duration = Duration::from_secs(1);

/// Random numbers from a seed (splitmix64).
#[derive(Clone, Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

/// The part of the configuration that decisions depend on.
#[derive(Clone, Debug)]
pub struct Config {
    pub me: MemberName,
    pub node_id: NodeId,
    /// HOST:PORT of this member's gRPC services.
    pub control_address: String,
    /// Those of the member's configuration, until it knows the cluster's settings.
    pub timings: Timings,
    /// Including this member.
    pub members_expected: usize,
    /// See `Reaction::Stop`.
    pub is_stopped_side: bool,
    /// See `AgentView::has_old_guard`.
    pub has_old_guard: bool,
}

#[derive(Clone, Debug)]
pub struct Member {
    config: Config,
    random: Random,
    /// When this agent started.
    started: BootInstant,
    /// See `AgentView::registered_at`.
    registered_at: BootInstant,
    now: BootInstant,
    state: Arc<ClusterState>,
    peers: BTreeMap<MemberName, PeerReport>,
    stopping: Stopping,
    stopping_since: BootInstant,
    identity: DurableIdentity,
    lease: Lease,
    support: SupportReport,
    /// When the last suspension of PostgreSQL ended.
    resumed: BootInstant,
    /// The last step in which no check was ordered. A check that began earlier proves nothing.
    unchecked_until: BootInstant,
    heard: health::Heard,
    faults: faults::Faults,
    /// When this agent last continued after a long time without a step.
    woke_at: BootInstant,
    /// See `View::has_offered_terms`: the epoch and the number of renewals at the last offer.
    offered: Option<(Epoch, u64)>,
    postgres: Postgres,
    tasks: BTreeMap<TaskId, Task>,
    last_task: TaskId,
    /// The kinds of proposals that have failed, and when each may be made again.
    pauses: BTreeMap<ProposalKind, BootInstant>,
    /// The end of a WAL record, from the last probe. It becomes the floor once it is known to be on disk.
    record_end: Position,
    floor_recorded: BootInstant,
    evidence: OwnEvidence,
    upgrade: UpgradeWork,
    fetch: fetch::FetchView,
    source: source::SourceView,
    decision: Decision,
    effects: Vec<Effect>,
    /// The adopted server, until its reload has begun.
    unreloaded: Option<i32>,
}

impl Member {
    /// A member whose agent has just started. `seed` must be a new random number.
    pub fn new(config: Config, adopted: &Adopted, seed: u64, now: BootInstant) -> Self {
        Self {
            config,
            random: Random(seed),
            started: now,
            registered_at: now,
            now,
            state: Arc::default(),
            peers: BTreeMap::new(),
            stopping: Stopping::No,
            stopping_since: now,
            identity: DurableIdentity::new(adopted.identity),
            lease: Lease::new(adopted.incarnation, now),
            support: SupportReport::default(),
            resumed: BootInstant::default(),
            unchecked_until: now,
            heard: health::Heard::default(),
            faults: faults::Faults::default(),
            woke_at: BootInstant::default(),
            offered: None,
            postgres: Postgres::new(adopted, now),
            tasks: BTreeMap::new(),
            last_task: 0,
            pauses: BTreeMap::new(),
            record_end: Position::default(),
            floor_recorded: now,
            evidence: OwnEvidence::default(),
            upgrade: UpgradeWork::default(),
            fetch: fetch::FetchView::default(),
            source: source::SourceView::default(),
            decision: Decision::wait(Reason::Probing),
            effects: Vec::new(),
            unreloaded: adopted.server.as_ref().map(|server| server.pid),
        }
    }

    /// Whether this version must leave PostgreSQL alone; see `decide::outdated`.
    fn is_hindered(&self) -> bool {
        self.config.has_old_guard || self.state.is_too_old()
    }

    /// Reloads a server that an earlier agent started. That agent may have ended after it wrote the configuration
    /// files, but before the server read them.
    fn reload_adopted(&mut self, pid: i32, at: BootInstant) {
        let mut task = Task::new(Purpose::Adoption(pid), [TaskStep::Ask(HostRequest::Reload)]);
        task.not_before = at;
        self.begin_task(task);
    }

    /// Processes what has happened, decides, and returns what the host must do.
    pub fn step(
        &mut self,
        events: impl IntoIterator<Item = HostEvent>,
        now: BootInstant,
    ) -> Vec<Effect> {
        if now.since(self.now) > self.config.timings.status_recent {
            self.woke_at = now;
        }
        self.now = now;
        self.note_upgrade_work();
        for event in events {
            self.process(event);
        }
        if !self.is_hindered()
            && let Some(pid) = self.unreloaded.take()
            && self.postgres.pid() == Some(pid)
            && safety_rules().adopted_reload
        {
            self.reload_adopted(pid, now);
        }
        self.advance_all();
        let state = self.state.clone();
        self.update_lease(&state);
        self.record_group(now);
        self.inspect_if_due();
        // A failed switchover must not cancel the next one that an operator requests.
        if state.switchover.is_none() && !self.must_stop() {
            self.postgres.forget_failure(Job::SwitchOver);
        }
        self.observe_rounds();
        self.observe_checks_of_others();
        self.observe_faults(&state);
        self.decision = decide(&self.view(&state));
        self.fetch.note_decision(&self.decision.reason, now);
        match &self.decision.reason {
            Reason::GivesUpLease { epoch, reason } => {
                self.postgres.gives_up = Some((*epoch, reason.clone()));
            }
            Reason::RestartsForSessions { in_vain } => {
                self.postgres.restarted = Some(*in_vain);
                self.faults.unproven_restart = Some(now);
            }
            Reason::RestartsForWal => self.postgres.copies.has_restarted = true,
            _ => {}
        }
        for action in self.decision.actions.clone() {
            self.act(&state, &action);
        }
        self.forget_outdated_checks();
        // The agent ends if its data cannot be used, unless a server is still running, or a further inspection may find the
        // cause fixed.
        let cannot_use_data =
            matches!(self.decision.reason, Reason::UnusableData(_) | Reason::OtherSystem { .. });
        if cannot_use_data && self.postgres.pid().is_none() && self.postgres.inspect_again.is_none()
        {
            self.effects.push(Effect::End(End::UnusableData));
        }
        self.advance_all();
        std::mem::take(&mut self.effects)
    }

    /// The time of the next step, if no event arrives earlier.
    pub fn wake_at(&self) -> Option<BootInstant> {
        let tasks = self.tasks.values().filter(|task| task.asked.is_none());
        let tasks = tasks.map(|task| task.not_before);
        let later = self.pauses.values().copied().chain(tasks).chain(self.postgres.inspect_again);
        self.decision.wake_at.into_iter().chain(later.filter(|at| *at > self.now)).min()
    }

    fn process(&mut self, event: HostEvent) {
        let now = self.now;
        match event {
            HostEvent::Applied(state) => self.observe_state(state),
            HostEvent::Peers(peers) => self.peers = peers,
            HostEvent::ServerExited { pid } => {
                self.note_end_of_server(pid);
                self.postgres.server_exited(pid, now);
            }
            HostEvent::DeadlineFired { new_incarnation } => {
                self.lease.incarnation = new_incarnation;
                self.lease.lose();
                self.postgres.exited(now);
                // A start that was already requested can still take effect.
                let starts = |task: &Task| matches!(task.asked, Some(HostRequest::Start(_)));
                if self.tasks.values().any(starts) {
                    self.begin_job(&Action::Kill);
                } else if !self.job().is_some_and(replaces_data) {
                    self.abort_job();
                }
            }
            HostEvent::Support(report) => {
                if self.support.is_suspended && !report.is_suspended {
                    self.resumed = now;
                }
                self.lease.grace = report.grace.as_ref().and_then(|grace| grace.deadline);
                self.support = report;
            }
            HostEvent::Terminate { fast } => {
                if self.stopping == Stopping::No {
                    self.stopping_since = now;
                }
                self.stopping = if fast { Stopping::Fast } else { Stopping::Orderly };
            }
            HostEvent::RestoreReady { keep_old } => self.use_restored_data(keep_old),
            // The member does not know this server: its start took effect after it was aborted.
            HostEvent::Probed(probe)
                if self.job().is_none() && self.postgres.is_unknown(probe.pid) =>
            {
                self.begin_job(&Action::Kill);
            }
            // A suspended server cannot answer. Probes that overlap a suspension are ignored, so that it does not seem to
            // hang.
            HostEvent::Probed(probe)
                if self.support.is_suspended || probe.started_at < self.resumed => {}
            HostEvent::Probed(probe) => {
                // The standby has begun to get WAL, so the data that a copy has replaced is no longer needed.
                if self.postgres.probed(probe, now) {
                    self.begin(Purpose::Cleanup, [TaskStep::Ask(HostRequest::RemoveOldData)]);
                }
                self.record_floor();
                self.collect_evidence();
                if self.postgres.gets_wal() && self.state.pending_promotion().is_none() {
                    self.forget_source();
                }
                if self.postgres.streams_from_source() {
                    self.source.streamed(self.now);
                }
            }
            HostEvent::Checked(check) => self.checked(check),
            HostEvent::SeenOnDisk { pid, evidence } if self.postgres.pid() == Some(pid) => {
                self.seen_on_disk(evidence);
            }
            HostEvent::SeenOnDisk { .. } => {}
            HostEvent::Answered { task, result } => self.answered(task, result),
        }
    }

    fn observe_state(&mut self, state: Arc<ClusterState>) {
        // The cluster's ttl applies even if this member's configuration contains another one.
        if let Some(timings) = state.timings() {
            let switchover = self.config.timings.switchover;
            self.config.timings = Timings { switchover, ..timings };
        }
        if state.epoch() != self.state.epoch() {
            self.postgres.copies.forget();
        }
        self.observe_upgrade(&state);
        self.observe_election(&state);
        let is_elsewhere = |name: &&MemberName| {
            !state.are_at_same_site(name, &self.config.me) && safety_rules().site_commits
        };
        self.postgres.elsewhere = state.members.keys().filter(is_elsewhere).cloned().collect();
        self.postgres.silence_limit = self.config.timings.standby_silence;
        if self.own_record(&self.state).is_none() {
            self.registered_at = self.now;
        }
        self.state = state;
    }

    /// Whether PostgreSQL must be stopped, with or without a switchover.
    fn must_stop(&self) -> bool {
        self.stopping != Stopping::No || self.state.fenced.contains(&self.config.me)
    }

    /// Keeps the checkpoints that prepare a shutdown, and notes how far the candidate of a switchover has replayed them.
    fn observe_rounds(&mut self) {
        let pending =
            self.state.switchover.as_ref().filter(|switchover| switchover.from == self.config.me);
        if pending.is_none() && !self.postgres.restart && !self.must_stop() {
            self.postgres.checkpoints().rounds.clear();
        }
        let candidate = pending.and_then(|pending| self.peers.get(&pending.to));
        if let Some(replayed) = candidate.and_then(|report| report.status.replayed) {
            self.postgres.checkpoints().candidate_replayed(replayed, self.now);
        }
    }

    fn seen_on_disk(&mut self, evidence: DiskEvidence) {
        match evidence {
            _ if !safety_rules().disk_evidence => {}
            DiskEvidence::NoStandbySignal if self.postgres.may_write() => {}
            // Howdah has not made this server the primary, so it may have been promoted by hand, and be writing without a
            // lease (rule S1).
            DiskEvidence::NoStandbySignal => self.begin_job(&Action::Kill),
            DiskEvidence::WalEnd(end) => self.postgres.wal_found(end),
        }
    }

    /// Records on disk to which Raft group this member belongs, and whether the group has continued with foreign data,
    /// but not before the time `at`.
    fn record_group(&mut self, at: BootInstant) {
        if self.runs(Purpose::Group) {
            return;
        }
        let group = self.state.cluster_id;
        let change = if group != ClusterId(0) && group != self.identity().group {
            // The identity does not name this group yet. For a survivor of a recovery, the group continues the recorded one,
            // so the promise and the origin remain valid (`Successor`).
            if self.group_of_data() == group {
                IdentityChange::Group(group)
            } else {
                IdentityChange::Successor(group)
            }
        } else if let Some(epoch) = self.unrecorded_foreign_data() {
            IdentityChange::ForeignData(epoch)
        } else {
            return;
        };
        let mut task = Task::new(Purpose::Group, [TaskStep::Record(change)]);
        task.not_before = at;
        self.begin_task(task);
    }

    /// Records on disk which position the WAL has reached, and that the server is a standby. An inspection can then
    /// notice lost WAL, and WAL that the server wrote itself.
    fn record_floor(&mut self) {
        let floor = self.higher_floor();
        let is_due = self.now.since(self.floor_recorded) >= FLOOR_INTERVAL;
        if !is_due || self.postgres.status().is_none() || self.runs(Purpose::Floor) {
            return;
        }
        let change = match floor {
            _ if self.has_become_standby() => IdentityChange::Standby,
            Some(floor) if safety_rules().floor => IdentityChange::Floor(floor),
            _ => return,
        };
        self.floor_recorded = self.now;
        self.begin(Purpose::Floor, [TaskStep::Record(change)]);
    }

    /// The end of a record that is on disk, if it is beyond the recorded floor. Call this after each probe.
    fn higher_floor(&mut self) -> Option<Position> {
        let status = self.postgres.status()?;
        let is_flushed = !status.in_recovery || status.streaming;

        // The received WAL can end in the middle of a record, so the replayed position is used. It can be ahead of the
        // received one in the same probe, and then the position of the previous probe is used.
        let newest = Position { timeline: status.timeline, lsn: status.replayed };
        let received = status.received;
        let previous = std::mem::replace(&mut self.record_end, newest);
        let on_disk = [newest, previous]
            .into_iter()
            .find(|end| end.timeline == newest.timeline && end.lsn <= received && end.lsn.0 > 0)?;
        (is_flushed && on_disk.lsn > self.identity().floor.lsn).then_some(on_disk)
    }

    /// Whether the server gets the cluster's WAL, and the identity does not say so yet.
    fn has_become_standby(&self) -> bool {
        let epoch = self.postgres.streaming_epoch();
        let follows = epoch != Epoch(0) || self.gets_wal_of_source();
        let is_current = epoch >= self.state.foreign_data_since.unwrap_or_default();
        let is_recorded = self.identity().standby && self.identity().has_followed;
        follows && is_current && !is_recorded && self.job().is_none()
    }

    /// Processes the applied leader record, and tells the guard how long PostgreSQL may be writable.
    fn update_lease(&mut self, state: &ClusterState) {
        let limit = |record: &LeaderRecord| {
            let ttl_ms = record.ttl_ms.min(state.settings.lease_ms());
            holder_limit(state.settings.profile, Duration::from_millis(ttl_ms))
        };
        let request = match self.lease.process_state(state, &self.config.me, limit, self.now) {
            Some(ForGuard::Arm(arming)) => Some(HostRequest::Arm(arming)),
            // While a server is running, the deadline remains as a safeguard, in case the server accepts writes.
            Some(ForGuard::Disarm { lease_lost: true, .. }) if self.postgres.pid().is_some() => {
                None
            }
            Some(ForGuard::Disarm { epoch, renewals, lease_lost }) => {
                Some(HostRequest::Disarm { epoch, renewals, lease_lost })
            }
            None => None,
        };
        if let Some(request) = request {
            self.begin(Purpose::Deadline, [TaskStep::Ask(request)]);
        }
        let withholds = self.tasks.values().any(|task| match task.purpose {
            Purpose::Job(job) => job == Job::SwitchOver,
            Purpose::Proposal(kind) => kind.withholds_renewals(),
            _ => false,
        });
        self.lease.withhold_while(withholds);
    }

    fn begin(&mut self, purpose: Purpose, steps: impl Into<VecDeque<TaskStep>>) {
        self.begin_task(Task::new(purpose, steps));
    }

    fn begin_task(&mut self, task: Task) {
        self.last_task += 1;
        let id = self.last_task;
        self.tasks.insert(id, task);
        self.advance(id);
    }

    fn runs(&self, purpose: Purpose) -> bool {
        self.tasks.values().any(|task| task.purpose == purpose)
    }

    fn abort(&mut self, purpose: Purpose) {
        let id = self.tasks.iter().find(|(_, task)| task.purpose == purpose).map(|(id, _)| *id);
        if let Some(id) = id {
            self.tasks.remove(&id);
            self.effects.push(Effect::Abort(id));
        }
    }

    /// Called when the WAL or the data changes, because the findings concern its previous end.
    fn forget_source(&mut self) {
        self.abort(Purpose::Examination);
        self.source = source::SourceView::default();
    }

    /// Aborts the running job. If it was replacing the data, the data directory must be inspected again.
    fn abort_job(&mut self) {
        if let Some(job) = self.job() {
            self.abort(Purpose::Job(job));
            self.postgres.inspect |= replaces_data(job);
        }
    }

    pub fn job(&self) -> Option<Job> {
        self.tasks.values().find_map(|task| match task.purpose {
            Purpose::Job(job) => Some(job),
            _ => None,
        })
    }

    fn own_record<'a>(&self, state: &'a ClusterState) -> Option<&'a crate::cluster::MemberRecord> {
        state.members.get(&self.config.me).filter(|member| member.node_id == self.config.node_id)
    }

    fn view<'a>(&self, state: &'a ClusterState) -> View<'a> {
        let now = self.now;
        let timings = self.config.timings;
        let peers = self.peers.iter().filter_map(|(name, report)| {
            let member = state.members.get(name)?;
            let age = now.since(report.received_at);
            (report.node_id == member.node_id)
                .then(|| (name.clone(), PeerView { age, ..report.status.clone() }))
        });
        let own = self.own_record(state);
        View {
            state,
            me: self.config.me.clone(),
            now,
            timings,
            agent: AgentView {
                node_id: self.config.node_id,
                incarnation: self.lease.incarnation,
                started: self.started,
                stopping: self.stopping,
                stopping_since: self.stopping_since,
                members_expected: self.config.members_expected,
                is_stopped_side: self.config.is_stopped_side,
                has_old_guard: self.config.has_old_guard,
                registered: own.is_some(),
                registered_at: self.registered_at,
                has_moved: own
                    .is_some_and(|member| member.control_address != self.config.control_address),
            },
            lease: self.lease.view(),
            support: self.support.clone(),
            has_offered_terms: state
                .held()
                .is_some_and(|record| self.offered == Some((record.epoch, record.renewals))),
            local: self.local(),
            peers: peers.collect(),
        }
    }
}

/// Whether the job replaces data or WAL. Until it has ended, the contents of the data directory are not known.
fn replaces_data(job: Job) -> bool {
    matches!(job, Job::Clone | Job::Rewind | Job::Initdb | Job::Swap | Job::AddWal)
}
