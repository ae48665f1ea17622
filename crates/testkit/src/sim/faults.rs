//! Faults of the simulation, requests of operators, and the start of agents after faults.

use std::time::Duration;

use howdah_core::cluster::command::{Failover, RequestSwitchover, SetFence, SetPause};
use howdah_core::member::health::Symptom;
use howdah_core::member::host::HostEvent;
use howdah_core::safety_rules::safety_rules;
use howdah_core::{BootInstant, Command, DataId, Incarnation, MemberName, WallTime};

use super::machine::host::{Disk, Machine, Report};
use super::{STEP, Sim};

/// The number of faults and operators' requests, some of which occur more often than others.
pub(super) const FAULTS: u64 = FIRST_REQUEST + 10;
/// The lowest number of an operator's request. Lower numbers are faults.
const FIRST_REQUEST: u64 = 13;

/// What can happen to a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// All its processes end, and it starts again later.
    MachineCrash,
    AgentCrash,
    PostgresCrash,
    PostgresHang,
    /// PostgreSQL answers the probes, but its clients cannot write until it ends.
    Gray(Symptom),
    /// A standby receives WAL, but is too far behind to confirm commits.
    CatchUp,
    GuardHang,
    Isolation,
    /// The other members can connect to its agent, but not to its PostgreSQL.
    BlockedPort,
    /// The agent's probes cannot open a session, but clients can.
    BlockedSessions,
    /// Beats and their answers are lost.
    BlockedUdp,
    /// PostgreSQL remains connected, but receives no WAL.
    Lag,
    /// The machine receives nothing, but its beats arrive.
    InboundCut,
    /// A query holds back the replay of a standby.
    Report {
        is_stuck: bool,
    },
    SlowCheckpoints,
    /// All its processes are suspended.
    Suspension,
    /// The identity file cannot be written.
    FullDisk,
    Shutdown {
        fast: bool,
    },
}

impl Sim {
    pub(super) fn any_member(&mut self) -> MemberName {
        self.names[self.chance.index_of(&self.names)].clone()
    }

    /// Injects a fault every 1.5 seconds on average.
    pub(super) fn fault(&mut self) {
        self.change_settings();
        self.change_tags();
        self.fail_back();
        self.change_membership();
        self.make_mistakes();
        self.request_restores();
        self.request_sequences();
        self.request_upgrades();
        self.disturb_sites();
        self.disturb_source();
        self.disturb_stores();
        self.let_outsiders_act();
        self.begin_lasting_faults();
        self.begin_gray_faults();
        self.begin_workload_faults();
        if self.datagrams.is_some() && self.chance.once_in(150) {
            let fault = match self.chance.between(0, 4) {
                0 | 1 => Fault::BlockedUdp,
                2 => Fault::InboundCut,
                _ => Fault::Isolation,
            };
            let (name, lasts) = (self.any_member(), self.steps(4, 30));
            self.inject(&name, fault, lasts);
        }
        if self.chance.once_in(120) {
            let is_stuck = self.chance.once_in(3);
            let fault = [Fault::Report { is_stuck }, Fault::SlowCheckpoints]
                [usize::from(self.chance.once_in(3))];
            let (name, lasts) = (self.any_member(), self.steps(10, 300));
            self.inject(&name, fault, lasts);
        }
        if !self.chance.once_in(30) {
            return;
        }
        let name = self.any_member();
        let lasts = Duration::from_millis(self.chance.between(200, 12_000));
        let kind = match self.chance.between(0, FIRST_REQUEST) {
            FIRST_REQUEST => FIRST_REQUEST + self.chance.between(0, FAULTS - FIRST_REQUEST - 1),
            kind => kind,
        };
        self.disturb(&name, kind, lasts);
    }

    /// Injects the fault with this number, which is less than `FAULTS`.
    pub(super) fn disturb(&mut self, name: &MemberName, kind: u64, lasts: Duration) {
        let fault = match kind {
            0 => Fault::MachineCrash,
            1 => Fault::AgentCrash,
            2 => Fault::PostgresCrash,
            3 => Fault::BlockedPort,
            4 => Fault::Isolation,
            5 => Fault::Shutdown { fast: false },
            6 => Fault::PostgresHang,
            7 => Fault::Suspension,
            8 => Fault::GuardHang,
            9 => Fault::FullDisk,
            10 => return self.disturb_network(name),
            11 => return self.lose_wal(name),
            12 => return self.wipe(name),
            _ => return self.operator(name, kind - FIRST_REQUEST),
        };
        self.inject(name, fault, lasts);
    }

    /// Lets a fault happen to a machine, if that is possible now.
    pub(crate) fn inject(&mut self, name: &MemberName, fault: Fault, lasts: Duration) {
        let (now, until) = (self.now, self.now + lasts);
        let Some(machine) = self.machines.get_mut(name) else { return };
        let what = match fault {
            Fault::MachineCrash if machine.agent.is_some() => {
                machine.crash(until);
                "its machine crashed"
            }
            Fault::AgentCrash if machine.agent.is_some() => {
                // Guard and server continue to run.
                machine.back_at = now + STEP * 4;
                self.end_agent(name);
                "its agent crashed"
            }
            Fault::PostgresCrash if machine.server.is_some() => {
                self.crash_server(name);
                "PostgreSQL crashed"
            }
            Fault::PostgresHang if machine.server.is_some() => {
                if let Some(server) = &mut machine.server {
                    server.hung = true;
                }
                "PostgreSQL hangs"
            }
            Fault::Gray(symptom) => {
                let Some(server) = &mut machine.server else { return };
                server.gray = Some(symptom);
                return self.record(format!("{name}: its clients cannot write ({symptom:?})"));
            }
            // A guard that hangs while its deadline is set cannot enforce the deadline.
            Fault::GuardHang if machine.guard.lease.armed().is_none() => {
                machine.guard.hangs_until = until;
                "its guard hangs"
            }
            Fault::Report { is_stuck } => {
                let replayed = machine.disk.wal.end.lsn;
                let standby =
                    machine.server.as_mut().filter(|it| it.in_recovery && it.admits_clients());
                let Some(standby) = standby else { return };
                standby.report = Some(Report { replayed, until, is_stuck });
                "a query holds back its replay"
            }
            Fault::SlowCheckpoints => {
                machine.checkpoints_until = until;
                "its checkpoints are slow"
            }
            Fault::Suspension => {
                machine.frozen_until = until;
                "suspended"
            }
            Fault::FullDisk => {
                machine.full_until = until;
                "its disk is full"
            }
            Fault::Shutdown { fast } => {
                machine.tell(now, HostEvent::Terminate { fast });
                "shutdown requested"
            }
            _ => {
                let Some(what) = cut_off(machine, fault, now, until) else { return };
                what
            }
        };
        self.record(format!("{name}: {what}"));
    }

    /// At first, a member applies no entries of the log, and soon its proposals are lost, too. Then it applies for a
    /// moment what has happened in the meantime, and is isolated after that. If it holds the lease, it can thus apply an
    /// old renewal after newer ones were lost; its deadline must then be based on the old one (rule S2).
    fn disturb_network(&mut self, name: &MemberName) {
        let (inbound, outbound) = (self.chance.between(1, 4), self.chance.between(3, 8));
        let now = self.now;
        let receives_again = now + Duration::from_secs(inbound);
        let until = receives_again + Duration::from_secs(outbound);
        if let Some(machine) = self.machines.get_mut(name) {
            machine.receives_nothing_until = receives_again;
            machine.sends_nothing = (now + Duration::from_millis(100 * outbound), until);
            machine.cut = (receives_again + STEP * 4, until);
        }
        self.record(format!("{name}: receives nothing, sends nothing, and is isolated"));
    }

    /// The operator's request with this number.
    fn operator(&mut self, name: &MemberName, request: u64) {
        let Some(record) = self.state.leader.clone() else { return };
        if self.awaits_recovery() && self.careless.is_none() {
            return;
        }
        let (epoch, from, at) = (record.epoch, record.holder, WallTime(0));
        let member = name.clone();
        let command = match request {
            0..=2 => Command::from(Failover {
                epoch,
                candidate: Some(member),
                allow_data_loss: false,
                holder_is_stopped: false,
                at,
            }),
            3..=5 => Command::from(RequestSwitchover { epoch, from, to: member, at }),
            6 => {
                if self.agent(name).is_some_and(|agent| agent.member.restart().is_ok()) {
                    self.record(format!("{name}: an operator requested a restart"));
                }
                return;
            }
            7 => Command::from(SetPause { paused: !self.state.pause_wanted, at }),
            _ => {
                let fenced = !self.state.fenced.contains(&member);
                Command::from(SetFence { member, fenced, at })
            }
        };
        self.propose(name, None, command);
    }

    /// After the faults, the operator ends maintenance mode and unfences all members.
    pub(super) fn end_operator_requests(&mut self) {
        let at = WallTime(0);
        if !self.chance.once_in(20) || self.state.awaits_other_data() {
            return;
        }
        self.restore_settings();
        self.confirm_stopped_holder();
        if self.state.pause_wanted {
            self.commit(Command::from(SetPause { paused: false, at }));
        }
        while let Some(member) = self.state.fenced.first().cloned() {
            self.commit(Command::from(SetFence { member, fenced: false, at }));
        }
    }

    /// Replaces a member's machine by one without data, if the cluster can do without it.
    fn wipe(&mut self, name: &MemberName) {
        if self.may_lose(name) {
            self.replace_machine(name, STEP * 10);
            self.record(format!("{name}: its machine was replaced by an empty one"));
        }
    }

    pub(super) fn may_lose(&self, name: &MemberName) -> bool {
        let leads = self.state.leader.as_ref().is_some_and(|record| record.holder == *name);
        !leads
            && self.others_have_data(name)
            && self.state.election.is_none()
            && !self.needs(name)
            && !self.is_near_restore()
            && !self.is_recovering()
    }

    /// Whether all other members have data of the cluster, and know this.
    pub(super) fn others_have_data(&self, name: &MemberName) -> bool {
        let mut others = self
            .machines
            .iter()
            .filter(|(other, _)| *other != name && self.node_of(other).is_some());
        others.all(|(_, Machine { disk, .. })| {
            let is_known = disk.identity.descends_from(self.state.cluster_id);
            self.has_current_system(disk) && !disk.incomplete && is_known
        })
    }

    /// The new machine has no data, and starts after this time.
    pub(super) fn replace_machine(&mut self, name: &MemberName, after: Duration) {
        let Some(machine) = self.machines.get_mut(name) else { return };
        machine.crash(self.now + after);
        let data_id = machine.disk.identity.data_id;
        (machine.disk, machine.image) = (Disk::default(), None);
        if !safety_rules().data_id {
            machine.disk.identity.data_id = data_id;
        }
    }

    /// After a loss of power, a member's disk has lost WAL that it had confirmed. A loss of only the last seconds
    /// cannot be noticed, and does not occur here.
    fn lose_wal(&mut self, name: &MemberName) {
        let leads = self.state.leader.as_ref().is_some_and(|record| record.holder == *name);
        let needed = self.needs(name) || self.is_near_restore() || self.is_recovering();
        let now = self.now;
        let Some(machine) = self.machines.get_mut(name) else { return };
        let has_data = machine.disk.system.is_some() && !machine.disk.incomplete;
        let old = machine.snapshot.replace(machine.disk.clone()).filter(|_| has_data);
        let Some(old) = old.filter(|old| old.system.is_some() && !old.incomplete) else { return };
        let same_data = old.identity.data_id == machine.disk.identity.data_id
            && old.wal.system == machine.disk.wal.system;
        let noticeable = old.wal.end.lsn < machine.earlier[0].1.end.lsn
            && now.since(machine.steady_since) > Duration::from_secs(5);
        if leads || needed || !same_data || !noticeable || self.state.election.is_some() {
            return;
        }
        machine.crash(now + STEP * 10);
        machine.disk = Disk { identity: machine.disk.identity, ..old };
        self.record(format!("{name}: its disk has lost WAL"));
    }

    /// Whether no election could be completed without this member's data. Only an operator could then continue,
    /// and writes might be lost.
    pub(super) fn needs(&self, name: &MemberName) -> bool {
        let Some(sync) = self.state.sync.record() else {
            return self.state.last_leaders().contains(name);
        };
        let intact = |one: &&howdah_core::cluster::sync::Standby| {
            one.member != *name
                && self.machines.get(&one.member).is_some_and(|member| {
                    member.disk.identity.data_id == one.data_id && !member.disk.incomplete
                })
        };
        let votes = sync.elections.voters.iter().filter(intact).count();
        votes < sync.elections.votes && !sync.complete.iter().any(|one| intact(&one))
    }

    /// Starts agents that are due.
    pub(super) fn start_agents(&mut self) {
        let now = self.now;
        for name in self.names.clone().iter() {
            let (incarnation, data_id) =
                (Incarnation(self.chance.next()), DataId(self.chance.next()));
            let seed = self.chance.next();
            let machine = &self.machines[name];
            let is_due =
                machine.agent.is_none() && now >= machine.back_at.max(machine.frozen_until);
            if !is_due || self.node_of(name).is_none() {
                continue;
            }
            let config = self.config(name);
            let Some(machine) = self.machines.get_mut(name) else { continue };
            if machine.guard.incarnation == Incarnation(0) {
                machine.guard.incarnation = incarnation;
            }
            if machine.disk.identity.data_id == DataId(0) {
                machine.disk.identity.data_id = data_id;
            }
            machine.start_agent(config, seed, now);
            self.start_with_old_state(name);
            self.forget_tasks(name);
            self.record(format!("{name}: its agent started"));
        }
    }
}

/// Injects a fault of the connections, and describes it. Returns `None` for other faults.
fn cut_off(
    machine: &mut Machine,
    fault: Fault,
    now: BootInstant,
    until: BootInstant,
) -> Option<&'static str> {
    Some(match fault {
        Fault::Isolation => {
            machine.cut = (now, until);
            "isolated"
        }
        Fault::Lag => {
            machine.lags_until = until;
            "receives no WAL"
        }
        Fault::CatchUp => {
            machine.catches_up_until = until;
            "is catching up"
        }
        Fault::BlockedPort => {
            machine.port_blocked_until = until;
            "its PostgreSQL port is blocked"
        }
        Fault::BlockedSessions => {
            machine.sessions_blocked_until = until;
            "its agent cannot open a session"
        }
        Fault::BlockedUdp => {
            machine.udp_blocked_until = until;
            "UDP is blocked"
        }
        Fault::InboundCut => {
            (machine.cut, machine.deaf_until) = ((now, until), until);
            "receives nothing"
        }
        _ => return None,
    })
}
