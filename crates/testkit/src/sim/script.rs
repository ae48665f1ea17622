//! Runs the simulation for golden scripts: nothing is random, and nothing happens from outside except for the script's
//! commands. The runs of `explore.rs` also begin with a cluster from `Sim::scripted`.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::command::{FoundGroup, RetireNode, UpsertMember};
use howdah_core::cluster::sync::CommitQuorum;
use howdah_core::member::Identity;
use howdah_core::member::host::HostRequest;
use howdah_core::member::view::{Replay, Unloaded};
use howdah_core::{
    ClusterId, Command, DataId, Decision, Epoch, FEATURE_LEVEL, HistoryEntry, MemberName,
    MemberRecord, NodeId, Position, Settings, Timeline, WallTime,
};

use super::chance::Source;
use super::machine::host::Disk;
use super::{RECOVERY_LIMIT, STABLE_FOR, Sim};

#[derive(Clone, Debug, Default)]
pub(super) struct Script {
    /// How many members the configuration names. A value below the number of existing members has no effect.
    pub expected: usize,
    /// The requests that fail: member, name of the request, and how often.
    failing: Vec<(MemberName, String, u32)>,
    /// Names of the actions and reasons that occurred.
    seen: BTreeSet<String>,
}

/// The name of an enum's variant, from its debug output.
fn variant(debug: &str) -> &str {
    debug.split(['(', '{', ' ']).next().unwrap_or_default()
}

impl Script {
    pub fn observe(&mut self, decision: &Decision) {
        self.seen.insert(format!("Reason::{}", variant(&format!("{:?}", decision.reason))));
        for action in &decision.actions {
            self.seen.insert(format!("Action::{}", variant(&format!("{action:?}"))));
        }
    }

    /// Whether the script lets this request fail.
    pub fn fails(&mut self, name: &MemberName, request: &HostRequest) -> bool {
        !self.failing.is_empty() && self.fails_kind(name, variant(&format!("{request:?}")))
    }

    /// Whether the script lets this member's next request of the kind `request` fail.
    pub fn fails_kind(&mut self, name: &MemberName, request: &str) -> bool {
        let failing = self
            .failing
            .iter_mut()
            .find(|(member, wanted, left)| member == name && wanted == request && *left > 0);
        failing.map(|(_, _, left)| *left -= 1).is_some()
    }
}

/// The contents of a data directory, changed from outside while the member is not running.
pub(crate) struct Contents {
    pub system: Option<u64>,
    pub end: Position,
    /// Where the timeline of `end` begins, if it is not the first one.
    pub fork: Option<Position>,
    /// A promise that was made in another Raft group.
    pub promise: Option<u64>,
    /// See `Wal::writer`.
    pub writer: u8,
    /// The last server was not in recovery.
    pub was_writable: bool,
    /// The identity file is missing.
    pub is_new: bool,
    pub incomplete: bool,
    pub unusable: bool,
    pub in_use: bool,
}

impl Sim {
    /// A cluster of these members, for a script.
    pub(crate) fn scripted(settings: Settings, members: &[MemberName], expected: usize) -> Self {
        Self::scripted_at_level(settings, members, expected, FEATURE_LEVEL)
    }

    pub(super) fn scripted_at_level(
        settings: Settings,
        members: &[MemberName],
        expected: usize,
        level: u32,
    ) -> Self {
        let mut sim = Self::at_level(0, settings.clone(), level);
        sim.machines.clear();
        (sim.state, sim.first_state) = Default::default();
        sim.first_state = 1;
        sim.states.clear();
        sim.chance.source = Source::Script;
        sim.script.expected = expected;
        sim.commit(Command::from(FoundGroup {
            cluster_id: ClusterId(1),
            scope: "sim".into(),
            settings,
        }));
        members.iter().for_each(|name| sim.add_member(name.clone()));
        sim.trace.clear();
        sim
    }

    /// Lets time pass, and returns what has happened.
    pub fn run_for(&mut self, time: Duration) -> Result<String, String> {
        let end = self.now + time;
        while self.now < end && self.failure.is_none() {
            self.step();
        }
        self.happened()
    }

    /// Lets time pass until one member leads and the others stream.
    pub(crate) fn run_until_healthy(&mut self) -> Result<String, String> {
        let (limit, mut healthy) = (self.now + RECOVERY_LIMIT, Duration::ZERO);
        while healthy < STABLE_FOR / 10 && self.failure.is_none() {
            if self.now >= limit {
                return Err(self.error_report("the cluster did not recover"));
            }
            self.step();
            healthy = if self.is_healthy() { healthy + super::STEP } else { Duration::ZERO };
        }
        self.happened()
    }

    fn happened(&mut self) -> Result<String, String> {
        if let Some(failure) = &self.failure {
            return Err(self.error_report(failure));
        }
        Ok(self.trace.drain(..).map(|line| line + "\n").collect())
    }

    /// Names of the actions and reasons that occurred.
    pub(crate) fn seen(&self) -> &BTreeSet<String> {
        &self.script.seen
    }

    pub(crate) fn has_member(&self, name: &MemberName) -> bool {
        self.machines.contains_key(name)
    }

    /// An operator's command, which any member can propose.
    pub(crate) fn commit_operator_command(
        &mut self,
        make: impl FnOnce(&howdah_core::ClusterState) -> Command,
    ) {
        let command = make(&self.state);
        self.commit(command);
    }

    /// Lets the member's next `times` requests of the kind `request` fail.
    pub(crate) fn fail_next_requests(&mut self, name: MemberName, request: String, times: u32) {
        self.script.failing.push((name, request, times));
    }

    /// A client writes this many bytes of WAL on the primary.
    pub(crate) fn write(&mut self, bytes: u64) {
        let primaries = self.machines.values_mut().filter(|machine| machine.is_primary());
        for machine in primaries {
            machine.disk.wal.end.lsn.0 += bytes;
        }
    }

    /// A primary without room fails its checks. A standby still has a reserve.
    pub(crate) fn set_room(&mut self, name: &MemberName, has_room: bool) {
        if let Some(server) =
            self.machines.get_mut(name).and_then(|machine| machine.server.as_mut())
        {
            server.lacks_room = !has_room;
            server.gray = (!has_room && !server.in_recovery)
                .then_some(howdah_core::member::health::Symptom::VolumeFull);
        }
    }

    /// The disk loses this many bytes at the end of the WAL.
    pub(crate) fn roll_back(&mut self, name: &MemberName, bytes: u64) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.wal.end.lsn.0 -= bytes;
        }
    }

    /// An operator starts the stopped server read-write without a promotion, writes this many bytes, and stops it.
    pub(crate) fn write_by_hand(&mut self, name: &MemberName, bytes: u64) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.wal.end.lsn.0 += bytes;
            machine.disk.was_writable = true;
        }
    }

    pub(crate) fn damage(&mut self, name: &MemberName) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.damaged = true;
        }
    }

    /// The member's next start of PostgreSQL needs this time for recovery.
    pub(crate) fn set_recovery(&mut self, name: &MemberName, time: Duration) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.recovery = time;
        }
    }

    /// Sets whether the server's volume is stalled, until the server ends.
    pub(crate) fn set_stalled(&mut self, name: &MemberName, stalled: bool) {
        if let Some(server) = self.server(name) {
            server.stalled = stalled;
        }
    }

    /// The agent has provided something that only the next server loads.
    pub(crate) fn set_unloaded(&mut self, name: &MemberName, what: Unloaded) {
        if let Some(server) = self.server(name) {
            server.unloaded = Some(what);
        }
    }

    /// Sets the state of the replay until the server ends.
    pub(crate) fn set_replay(&mut self, name: &MemberName, replay: Replay) {
        if let Some(server) = self.server(name) {
            server.replay = replay;
        }
    }

    /// An operator empties `synchronous_standby_names`, so that commits do not wait for standbys.
    pub(crate) fn clear_commit_quorum(&mut self, name: &MemberName) {
        if let Some(server) = self.server(name) {
            (server.commits, server.altered) = (CommitQuorum::none(), true);
        }
    }

    /// If `now`, an operator promotes the server by hand, which begins this timeline. Otherwise, the server's next
    /// promotion begins it, as if leftover history files had made PostgreSQL skip the timelines in between.
    pub(crate) fn begin_timeline(&mut self, name: &MemberName, timeline: Timeline, now: bool) {
        if now {
            let _ = self.promote(name, None, timeline);
        } else if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.next_timeline = Some(timeline);
        }
    }

    /// The guard counts as one of version 0.1.0. The member's next agent finds this.
    pub(crate) fn age_guard(&mut self, name: &MemberName) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.guard.is_old = true;
        }
    }

    /// Makes the state one that members of this feature level have stored. All machines must be down.
    pub(crate) fn lower_level(&mut self, level: u32) {
        let state = std::sync::Arc::make_mut(&mut self.state);
        state.feature_level = level;
        state.members.values_mut().for_each(|member| member.feature_level = level);
        // The machines get a state only with an entry of the log.
        self.commit(RetireNode { node_id: NodeId(0) }.into());
    }

    /// The member records that it runs this version.
    pub(crate) fn register(&mut self, name: &MemberName) {
        let member =
            MemberRecord { feature_level: FEATURE_LEVEL, ..self.state.members[name].clone() };
        self.commit(UpsertMember { name: name.clone(), member, at: WallTime(0) }.into());
    }

    /// Replaces the contents of the data directory. The machine must not be running.
    pub(crate) fn set_contents(&mut self, name: &MemberName, contents: &Contents) {
        let Some(machine) = self.machines.get_mut(name) else { return };
        let mut identity = machine.disk.identity;
        if contents.is_new {
            identity = Identity::new(DataId(identity.data_id.0 ^ 1), identity.promise);
        }
        if let Some(promise) = contents.promise {
            (identity.promise, identity.group) = (Epoch(promise), ClusterId(99));
        }
        machine.disk = Disk {
            system: contents.system,
            incomplete: contents.incomplete,
            unusable: contents.unusable,
            in_use: contents.in_use,
            was_writable: contents.was_writable,
            identity,
            ..Disk::default()
        };
        (machine.disk.wal.end, machine.disk.wal.writer) = (contents.end, contents.writer);
        let fork = contents.fork.map(|at| HistoryEntry { timeline: at.timeline, end: at.lsn });
        machine.disk.wal.history = fork.into_iter().collect();
    }

    /// Runs an operator's request on a member.
    pub(crate) fn on_member<T>(
        &mut self,
        name: &MemberName,
        run: impl FnOnce(&mut howdah_core::member::Member) -> T,
    ) -> Option<T> {
        let agent = self.agent(name)?;
        agent.wakes_at = howdah_core::BootInstant(0);
        Some(run(&mut agent.member))
    }

    /// Starts a machine that is not running.
    pub(crate) fn start_machine(&mut self, name: &MemberName) {
        let now = self.now;
        if let Some(machine) = self.machines.get_mut(name) {
            machine.back_at = now;
        }
    }

    /// The member's configuration gets a new address, as on a clone of its machine.
    pub(crate) fn change_address(&mut self, name: &MemberName) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.address = format!("{name}-new:7432");
        }
    }

    /// The Raft group has accepted the member's new address.
    pub(crate) fn accept_address(&mut self, name: &MemberName) {
        let Some(mut member) = self.state.members.get(name).cloned() else { return };
        member.control_address.clone_from(&self.machines[name].address);
        self.commit(Command::from(UpsertMember { name: name.clone(), member, at: WallTime(0) }));
    }

    /// The tags of a member are changed in its configuration.
    pub fn tag(&mut self, name: &MemberName, change: impl FnOnce(&mut howdah_core::Tags)) {
        let Some(mut member) = self.state.members.get(name).cloned() else { return };
        change(&mut member.tags);
        self.commit(Command::from(UpsertMember { name: name.clone(), member, at: WallTime(0) }));
    }
}
