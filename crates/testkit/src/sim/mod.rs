//! Simulates a cluster, usually of three members, in virtual time. Each member runs the production code,
//! `core::member`, with a simulated host and a replicated log that loses, delays and repeats proposals.
//!
//! A seed always gives the same run. A member's request to its host takes effect when it completes. If it fails, it can
//! still take effect, partially or later. The disk, the guard and the applied log survive a crash of the agent; its
//! memory does not.
//!
//! `check`, `durability` and `evidence` contain what must be true after each step, and `availability` when the cluster
//! may need an operator.

mod chance;
mod checks;
pub mod explore;
pub(crate) mod faults;
mod gray;
mod group;
pub mod interruptions;
mod lasting;
mod layouts;
mod log;
mod machine;
mod people;
pub(crate) mod script;
mod sites;
pub mod standby_cluster;
pub mod trial;
pub mod workload;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use checks::availability::Exception;
use howdah_core::cluster::activity::applying::Applying;
use howdah_core::cluster::command::{FoundGroup, UpsertMember};
use howdah_core::member::cascade::WalSource;
use howdah_core::member::host::{HostEvent, PeerReport};
use howdah_core::member::reason::Reason;
use howdah_core::member::{Config, Random};
use howdah_core::procedure::{CurrentStep, Restore};
use howdah_core::{
    BootInstant, ClusterId, ClusterState, Command, Epoch, FEATURE_LEVEL, MemberName, NodeId,
    Profile, Settings, Timeline, Timings, WallTime,
};
use machine::host::{Agent, Machine, Server, reading};

use chance::{Chance, Source};
pub use faults::Fault;
pub use lasting::KINDS_OF_WORK;
use log::Proposal;

const STEP: Duration = Duration::from_millis(50);
/// Duration of the faults.
const FAULTS_LAST: Duration = Duration::from_secs(90);
/// Time limit for the recovery after the last fault.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
/// The cluster must remain healthy for this time.
const STABLE_FOR: Duration = Duration::from_secs(10);
const TRACE_LINES_KEPT: usize = 400;
/// An agent makes a step at least this often.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// Many requests are answered without delay, so an agent can make several steps in one step of time. This is the limit.
const AGENT_STEPS: u32 = 8;

/// Counts the events of a run, so that tests can check that jobs and changes occurred.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of changes of the leader by kind, such as `election`.
    pub changes: BTreeMap<String, usize>,
    /// Number of successful jobs by name.
    pub jobs: BTreeMap<String, usize>,
    /// Number of commits that were acknowledged while synchronous replication was on.
    pub durable: usize,
    /// Number of changes of the synchronous standbys.
    pub sync_changes: usize,
    /// Number of times that each situation of `outsiders` and `take_over` occurred.
    pub situations: BTreeMap<&'static str, usize>,
    /// Time from the last fault to the recovery.
    pub recovered_after: Duration,
    /// The exception under which the cluster needed an operator.
    pub exception: Option<Exception>,
}

#[derive(Clone)]
pub struct Sim {
    chance: Chance,
    now: BootInstant,
    timings: Timings,
    machines: BTreeMap<MemberName, Machine>,
    /// The names of all machines. They are shared, because each step needs them several times.
    names: Arc<[MemberName]>,
    /// The state after the last entry of the log.
    state: Arc<ClusterState>,
    /// The states after the last entries, including `state`. Older ones are removed when every member has applied a
    /// later one. `first_state` is the index of the entry that led to the first of them.
    states: VecDeque<Arc<ClusterState>>,
    first_state: usize,
    proposals: Vec<Proposal>,
    used_timelines: BTreeMap<Timeline, Epoch>,
    durable: checks::durability::DurableCommits,
    faults_active: bool,
    trace: VecDeque<String>,
    failure: Option<String>,
    report: Report,
    /// Whether the log has accepted an operator's last command.
    was_accepted: bool,
    script: script::Script,
    /// `None` unless an operator changes the settings.
    first_settings: Option<Settings>,
    changes_tags: bool,
    restores: people::restore::Restores,
    upgrades: people::upgrade::Upgrades,
    rollout: people::rollout::Rollout,
    sites: sites::Sites,
    stores: people::stores::Stores,
    /// The source, if the cluster begins as a standby cluster.
    foreign: Option<standby_cluster::Foreign>,
    begins_sequences: bool,
    failback: Option<howdah_core::report::FailbackWatch>,
    interruptions: interruptions::Interruptions,
    evidence: checks::evidence::Evidence,
    lasting: lasting::Lasting,
    has_gray_faults: bool,
    workload: workload::Workload,
    donors: machine::fetch::Donors,
    outsiders: people::outsiders::Outsiders,
    /// `None` unless the membership changes. All machines vote then.
    group: Option<group::Group>,
    recovery: people::recovery::Recovery,
    recovers_during_rewinds: bool,
    /// `None` unless an operator makes mistakes.
    careless: Option<people::careless::Careless>,
    /// The beats and answers that are under way; `None` if the guards exchange none.
    datagrams: Option<Vec<machine::support::Datagram>>,
}

impl Sim {
    /// A cluster of three members with empty data directories and these settings.
    pub fn with(seed: u64, settings: Settings) -> Self {
        Self::at_level(seed, settings, FEATURE_LEVEL)
    }

    /// The same cluster at this feature level. If that is an earlier one, the members are upgraded during the run.
    pub fn at_level(seed: u64, settings: Settings, level: u32) -> Self {
        let mut sim = Self::without_members(seed, settings, level);
        ["n1", "n2", "n3"].into_iter().for_each(|name| sim.add_member(name.into()));
        sim
    }

    fn without_members(seed: u64, settings: Settings, level: u32) -> Self {
        let timings = Timings::for_profile(Profile::Default, Profile::Default.ttl())
            .expect("the default profile is valid");
        let mut sim = Self {
            chance: Chance { random: Random(seed), source: Source::Random },
            now: BootInstant(0) + Duration::from_secs(1),
            timings,
            machines: BTreeMap::new(),
            names: Arc::default(),
            state: Arc::default(),
            states: VecDeque::new(),
            first_state: 1,
            proposals: Vec::new(),
            used_timelines: BTreeMap::new(),
            durable: checks::durability::DurableCommits::default(),
            faults_active: false,
            trace: VecDeque::new(),
            failure: None,
            report: Report::default(),
            was_accepted: false,
            script: script::Script::default(),
            first_settings: None,
            changes_tags: false,
            restores: people::restore::Restores::default(),
            upgrades: people::upgrade::Upgrades::default(),
            rollout: people::rollout::Rollout::new(seed, level),
            sites: sites::Sites::default(),
            stores: people::stores::Stores::default(),
            foreign: None,
            begins_sequences: false,
            failback: None,
            interruptions: interruptions::Interruptions::default(),
            evidence: checks::evidence::Evidence::default(),
            lasting: lasting::Lasting::default(),
            has_gray_faults: false,
            workload: workload::Workload::default(),
            donors: machine::fetch::Donors::default(),
            outsiders: people::outsiders::Outsiders::for_seed(seed),
            group: None,
            recovery: people::recovery::Recovery::None,
            recovers_during_rewinds: false,
            careless: None,
            datagrams: None,
        };
        sim.commit(Command::from(FoundGroup {
            cluster_id: ClusterId(1),
            scope: "sim".into(),
            settings,
        }));
        sim
    }

    fn add_member(&mut self, name: MemberName) {
        let member = howdah_core::MemberRecord {
            node_id: NodeId(self.machines.len() as u64 + 1),
            tags: self.sites.tags_of(&name),
            feature_level: self.installed_level(&name),
            ..Default::default()
        };
        self.machines.insert(name.clone(), Machine::default());
        self.names = self.machines.keys().cloned().collect();
        self.commit(Command::from(UpsertMember { name, member, at: WallTime(0) }));
    }

    /// Runs the simulation. The error contains the last events before the failure.
    pub fn run(mut self) -> Result<Report, String> {
        self.take_over();
        let begin = self.now;
        let faults =
            (begin + Duration::from_secs(20), begin + Duration::from_secs(20) + FAULTS_LAST);
        while self.now < faults.1 {
            self.faults_active = self.now >= faults.0;
            self.checked_step()?;
        }
        self.complete_rollout();
        self.faults_active = false;
        // A cause that has begun among the faults still strikes.
        self.outlast_cause(self.names.len())?;
        self.await_writes()?;
        if self.report.exception.is_none() && (self.disturb_last_leader() || self.lose_leader()) {
            self.await_writes()?;
        }
        self.repair();
        self.end_gray_faults();
        self.await_health(faults.1)
    }

    fn checked_step(&mut self) -> Result<(), String> {
        self.step();
        self.failure.as_ref().map_or(Ok(()), |failure| Err(self.error_report(failure)))
    }

    /// Runs until all members are healthy. An operator helps only if an exception applies.
    fn await_health(mut self, faults_ended: BootInstant) -> Result<Report, String> {
        let (mut healthy_since, limit) = (None, self.now + RECOVERY_LIMIT + STABLE_FOR);
        while self.now < limit {
            self.end_operator_requests();
            self.complete_migration();
            if self.report.exception.is_some() {
                self.help_blocked_election();
                self.name_complete_site();
                self.give_up_damaged_survivors();
            }
            self.checked_step()?;
            let is_healthy_now = self.is_healthy() && !self.has_work();
            healthy_since =
                if is_healthy_now { Some(healthy_since.unwrap_or(self.now)) } else { None };
            if let Some(since) = healthy_since.filter(|since| self.now.since(*since) >= STABLE_FOR)
            {
                self.report.recovered_after = since.since(faults_ended);
                self.check_takeover()?;
                self.check_feature_level()?;
                self.run_everyday_command()?;
                return Ok(self.report);
            }
        }
        if self.has_lost_all_data() {
            self.note_situation(&"all members".into(), "have lost their data");
            return Ok(self.report);
        }
        Err(self.error_report("the cluster did not recover"))
    }

    fn error_report(&self, failure: &str) -> String {
        let mut report = format!("{failure}\n");
        for line in &self.trace {
            report += &format!("{line}\n");
        }
        for (name, machine) in &self.machines {
            report += &format!("{name}: {:?}\n{name}: {:?}\n", machine.disk, machine.server);
        }
        report
            + &format!(
                "{:?}\n{:?}\n{:?}\n{:?}",
                self.state.leader, self.state.sync, self.state.election, self.lasting
            )
    }

    fn record(&mut self, line: String) {
        self.trace.push_back(format!("{:>7} {line}", self.now.since(BootInstant(0)).as_millis()));
        while self.trace.len() > TRACE_LINES_KEPT {
            self.trace.pop_front();
        }
    }

    fn note_situation(&mut self, name: &MemberName, situation: &'static str) {
        *self.report.situations.entry(situation).or_default() += 1;
        self.record(format!("{name}: {situation}"));
    }

    /// The state that this member has applied.
    fn applied_by(&self, name: &MemberName) -> Option<&Arc<ClusterState>> {
        self.states.get(self.machines[name].applied.wrapping_sub(self.first_state))
    }

    fn wall_time(&self) -> WallTime {
        WallTime(howdah_core::millis(self.now.since(BootInstant(0))))
    }

    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    /// Like `Chance::goes_wrong`, but only while faults are active.
    fn goes_wrong(&mut self, n: u64) -> bool {
        self.faults_active && self.chance.goes_wrong(n)
    }

    fn step(&mut self) {
        self.now = self.now + STEP;
        if self.faults_active && self.chance.source == Source::Random {
            self.fault();
        }
        self.run_workload();
        self.continue_recovery();
        self.run_strays();
        self.tidy_after_upgrades();
        self.run_group();
        self.start_agents();
        self.run_rollout();
        self.deliver();
        self.promote_late();
        self.run_source();
        self.run_archivers();
        // Before the guards act, because a resumed server may write for a moment after its deadline.
        self.write_and_stream();
        self.acknowledge();
        self.guards();
        self.run_support();
        let now = self.now;
        self.machines.values_mut().for_each(|machine| machine.observe(now));
        for name in self.names.clone().iter() {
            if !self.machines[name].is_frozen(now) {
                self.apply_log(name);
                self.run_agent(name);
                self.run_procedure::<Restore>(name);
                self.run_procedure::<CurrentStep>(name);
                self.run_procedure::<Applying>(name);
            }
        }
        self.exchange_status();
        self.observe_candidates();
        self.observe_donors();
        self.forget_states();
        self.check();
    }

    fn agent(&mut self, name: &MemberName) -> Option<&mut Agent> {
        self.machines.get_mut(name)?.agent.as_mut()
    }

    fn server(&mut self, name: &MemberName) -> Option<&mut Server> {
        self.machines.get_mut(name)?.server.as_mut()
    }

    /// Ends a server. Its agent learns this soon.
    fn crash_server(&mut self, name: &MemberName) {
        let (now, delay) = (self.now, self.steps(0, 2));
        if let Some(machine) = self.machines.get_mut(name) {
            machine.end_server(now, delay);
        }
    }

    /// Lets an agent process its events, and carries out what it asks for.
    fn run_agent(&mut self, name: &MemberName) {
        let (now, every) = (self.now, self.timings.probe_every);
        if let Some(machine) = self.machines.get_mut(name) {
            machine.probe(now, every);
        }
        for _ in 0..AGENT_STEPS {
            self.carry_out_requests(name);
            let Some(agent) = self.agent(name) else { return };
            let events = agent.take_events(now);
            if events.is_empty() && now < agent.wakes_at {
                return;
            }
            let effects = agent.member.step(events, now);
            let longest = now + MAX_SLEEP;
            agent.wakes_at = agent.member.wake_at().map_or(longest, |at| at.min(longest));
            agent.wakes_at = agent.wakes_at.max(now + STEP);
            let decision = agent.member.decision().clone();
            if agent.reason.as_ref() != Some(&decision.reason) {
                agent.reason = Some(decision.reason.clone());
                // The trace already contains the reason for which the running job was started.
                if !matches!(decision.reason, Reason::Busy(_)) {
                    self.record(format!("{name}: {}", decision.reason));
                }
            }
            self.check_maintenance_mode(name, &decision);
            self.check_resignation(name, &decision);
            if self.chance.is_script() {
                self.script.observe(&decision);
            }
            for effect in effects {
                self.begin(name, effect);
            }
        }
    }

    /// The guards kill PostgreSQL at the deadline, also without an agent.
    fn guards(&mut self) {
        let now = self.now;
        for name in self.names.clone().iter() {
            let new_incarnation = howdah_core::Incarnation(self.chance.next());
            let Some(machine) = self.machines.get_mut(name) else { continue };
            if machine.is_frozen(now) || machine.guard.lease.expire(reading(now)).is_none() {
                continue;
            }
            machine.server = None;
            machine.guard.lease.reset();
            machine.guard.support.forget_terms();
            machine.guard.grace.forget_terms();
            machine.guard.incarnation = new_incarnation;
            machine.tell(now, HostEvent::DeadlineFired { new_incarnation });
            self.record(format!("{name}: the guard killed PostgreSQL at the deadline"));
        }
    }

    fn write_and_stream(&mut self) {
        let now = self.now;
        let more = match self.chance.source {
            // In a script, clients write only through its command `write`.
            Source::Script => 0,
            _ => self.chance.between(0, 1000).max(1),
        };
        for machine in self.machines.values_mut().filter(|machine| !machine.is_halted(now)) {
            let server = machine.server.as_mut();
            if let Some(server) = server.filter(|one| one.accepts_writes()) {
                machine.disk.wal.end.lsn.0 += more;
                server.waiting.push(machine.disk.wal.end.lsn);
            }
        }
        for name in self.names.clone().iter() {
            let machine = &self.machines[name];
            let Some(server) = machine.server.as_ref().filter(|_| !machine.is_frozen(now)) else {
                continue;
            };
            let Some(upstream) = &server.files.upstream else { continue };
            if upstream.source == WalSource::External {
                let new = self.wal_of_source(name).filter(|wal| machine.disk.wal.is_prefix_of(wal));
                let new = new.filter(|_| machine.disk.system == Some(machine::requests::SYSTEM));
                let new = new.filter(|_| server.streaming || server.report.is_none()).cloned();
                self.stream(name, new.is_some(), new);
                continue;
            }
            // The archive has the leader's WAL.
            let source = &self.machines[upstream.server().unwrap_or(&upstream.leader)];
            if source.is_halted(now) {
                continue;
            }
            let cascades =
                matches!(upstream.source, WalSource::Standby(_)) || upstream.epoch == Epoch(0);
            let serves = (source.serves(now) || cascades && source.is_reachable(now))
                && !machine.is_cut(now)
                && (server.streaming || server.report.is_none());
            let (wal, known_epoch) =
                (&source.disk.wal, source.server.as_ref().and_then(|server| server.primary_epoch));
            let streams = serves && machine.disk.wal.is_prefix_of(wal);
            let differs = serves && !streams && known_epoch == Some(upstream.epoch);
            let (here, leader) = (machine.disk.wal.end, upstream.leader.clone());
            let new = Some(wal).filter(|wal| streams && **wal != machine.disk.wal).cloned();
            if differs && !server.received_past_fork {
                self.fail(format!("{name} at {here} follows {leader}, whose history differs"));
            }
            self.stream(name, streams, new);
        }
    }

    /// `new` is the leader's WAL, if this member does not have all of it yet.
    fn stream(&mut self, name: &MemberName, streams: bool, new: Option<crate::wal::Wal>) {
        let (now, late) = (self.now, self.goes_wrong(4));
        let Some(machine) = self.machines.get_mut(name) else { return };
        let lag = late || now < machine.lags_until || self.lasting.is_silent(name);
        let Some(server) = machine.server.as_mut() else { return };
        server.streaming = streams
            && server.files.upstream.as_ref().is_some_and(|one| one.source != WalSource::Archive);
        machine.disk.is_inconsistent &= !streams;
        if let Some(wal) = new.filter(|_| !lag) {
            machine.disk.wal = wal;
        }
    }

    fn exchange_status(&mut self) {
        let now = self.now;
        let due = match self.chance.source {
            // Sufficient, and faster than in every step.
            Source::Exploration(_) => now.0.is_multiple_of(250_000_000),
            _ => self.chance.once_in(5),
        };
        self.sites.silence += STEP;
        self.sites.longest_silence = self.sites.longest_silence.max(self.sites.silence);
        if !due {
            return;
        }
        self.sites.silence = Duration::ZERO;
        let connected = self.machines.iter().filter(|(_, machine)| machine.connected(now));
        let reports: Vec<(MemberName, PeerReport)> = connected
            .filter_map(|(name, machine)| {
                let node_id = self.node_of(name)?;
                let status = machine.agent.as_ref()?.member.status();
                Some((name.clone(), PeerReport { node_id, received_at: now, status }))
            })
            .collect();
        for (name, machine) in &mut self.machines {
            if !machine.connected(now) {
                continue;
            }
            let Some(agent) = &mut machine.agent else { continue };
            agent.peers.extend(reports.iter().filter(|(peer, _)| peer != name).cloned());
            agent.inbox.push((now, HostEvent::Peers(agent.peers.clone())));
        }
    }

    /// What the member's configuration says. It contains another `ttl` than the cluster's settings, which apply.
    fn config(&self, name: &MemberName) -> Config {
        let timings = Timings::for_profile(Profile::Default, self.timings.ttl * 2);
        let timings = timings.expect("a longer ttl is valid, too");
        Config {
            me: name.clone(),
            node_id: self.node_of(name).unwrap_or_default(),
            control_address: self.machines[name].address.clone(),
            timings: Timings { switchover: self.timings.switchover, ..timings },
            members_expected: self.script.expected.max(self.machines.len()),
            is_stopped_side: self.is_stopped_side(),
            has_old_guard: self.machines[name].guard.is_old,
        }
    }
}
