//! The guards exchange beats, suspend PostgreSQL, and withdraw. Without [`Sim::with_support`], no datagram arrives, as if a
//! firewall blocked UDP.

use std::time::Duration;

use howdah_core::cluster::command::RecordVoters;
use howdah_core::cluster::rules::election::support::SupportReport;
use howdah_core::member::host::HostEvent;
use howdah_core::procedure::{AskGuard, Withdrawal};
use howdah_core::{BootInstant, Command, Incarnation, MemberName, NodeId, WallTime};
use howdah_guard::grace::Overload;
use howdah_guard::support::Pace;
use howdah_guard::support::datagram::Kind;
use howdah_guard::support::promise::Beat;

use super::host::reading;
use super::procedures::{Runners, Running, Simulated};
use crate::sim::Sim;

#[derive(Clone, Debug)]
pub(crate) struct Datagram {
    from: MemberName,
    /// That of the sender.
    node: NodeId,
    to: MemberName,
    arrives: BootInstant,
    beat: Beat,
    kind: Kind,
}

impl Simulated for Withdrawal {
    fn due(sim: &Sim, name: &MemberName) -> Option<Self> {
        Self::due(sim.applied_by(name)?, name, &sim.machines[name].agent.as_ref()?.support)
    }

    fn slot(runners: &mut Runners) -> &mut Option<Running<Self>> {
        &mut runners.withdrawal
    }

    fn perform(sim: &mut Sim, name: &MemberName, action: AskGuard) -> Option<Self::Answer> {
        let (AskGuard(Self { epoch, renewals }), now) = (action, sim.now);
        let guard = &mut sim.machines.get_mut(name)?.guard;
        Some(guard.support.withdraw(epoch, renewals, now).ok().map(|()| guard.incarnation))
    }
}

impl Sim {
    /// Lets the guards exchange beats.
    #[must_use]
    pub fn with_support(mut self) -> Self {
        self.datagrams = Some(Vec::new());
        if self.group.is_none() {
            let voters = self.machines.keys().cloned().collect();
            self.commit(Command::from(RecordVoters { voters, at: WallTime(0) }));
        }
        self
    }

    /// The leader's guard enforces the terms in the log (rule F5). After a recovery, the log can be outdated.
    pub(crate) fn check_terms(&mut self) -> Option<()> {
        let (record, terms) = (self.state.held()?, self.state.support_terms()?);
        let guard = &self.machines.get(&record.holder).filter(|_| self.group.is_none())?.guard;
        if guard.incarnation == record.incarnation
            && guard.support.terms(record.epoch) != Some(terms)
        {
            let what =
                format!("the guard of {} does not enforce the terms in the log", record.holder);
            self.fail(what);
        }
        Some(())
    }

    pub(crate) fn run_support(&mut self) {
        let Some(datagrams) = self.datagrams.as_mut().map(std::mem::take) else { return };
        datagrams.into_iter().for_each(|datagram| self.receive_datagram(datagram));
        for name in self.names.clone().iter() {
            if !self.machines[name].guard_runs(self.now) {
                continue;
            }
            self.configure_guard(name);
            self.run_procedure::<Withdrawal>(name);
            self.tick_guard(name);
        }
    }

    fn send_datagram(&mut self, from: &MemberName, to: MemberName, beat: Beat, kind: Kind) {
        let sender = &self.machines[from];
        let is_deaf = self.now < sender.deaf_until && !sender.is_outside && !sender.is_apart;
        let is_lost = sender.loses_datagrams(self.now) && !is_deaf || self.goes_wrong(8);
        let delay = if self.goes_wrong(20) { self.steps(1, 30) } else { Duration::ZERO };
        let datagram = Datagram {
            from: from.clone(),
            node: self.node_of(from).unwrap_or_default(),
            to,
            arrives: self.now + delay,
            beat,
            kind,
        };
        if !is_lost {
            self.receive_datagram(datagram);
        }
    }

    fn receive_datagram(&mut self, datagram: Datagram) {
        let now = self.now;
        let node = datagram.node;
        let Some(machine) = self.machines.get_mut(&datagram.to) else { return };
        let guard_exists = machine.guard.incarnation != Incarnation(0);
        if guard_exists && (now < datagram.arrives || !machine.guard_runs(now)) {
            return self.datagrams.get_or_insert_default().push(datagram);
        }
        let Datagram { from, to, beat, kind, .. } = datagram;
        if machine.loses_datagrams(now) || !guard_exists {
            return;
        }
        let is_overloaded = now < machine.busy_until;
        let guard = &mut machine.guard;
        let by = guard.incarnation;
        match kind {
            Kind::Answer(by) => guard.support.receive_answer(&from, by, &beat, now),
            Kind::Beat if guard.support.receive_beat(&beat, now) => {
                self.send_datagram(&to, from, beat, Kind::Answer(by))
            }
            Kind::GraceBeat if guard.grace.receive_beat(&beat, now) => {
                self.send_datagram(&to, from, beat, Kind::GraceAnswer { is_overloaded });
            }
            Kind::Beat | Kind::GraceBeat => {}
            Kind::GraceAnswer { is_overloaded } => {
                guard.grace.receive_answer(node, beat, is_overloaded, now);
            }
        }
    }

    /// What the guard does in one turn.
    fn tick_guard(&mut self, name: &MemberName) -> Option<()> {
        let (now, guard) = (self.now, &mut self.machines.get_mut(name)?.guard);
        for (to, beat) in guard.support.tick(guard.lease.armed(), now) {
            self.send_datagram(name, to, beat, Kind::Beat);
        }
        self.ask_for_grace(name);
        let machine = self.machines.get_mut(name)?;
        let primary = machine.server.as_ref().and_then(|server| server.primary_epoch);
        let change = machine.guard.support.update_suspension(primary, now);
        let guard = &machine.guard;
        let grace = Some(guard.grace.report(&guard.lease));
        let report = SupportReport { grace, ..guard.support.report(guard.lease.armed(), now) };
        if let Some(agent) = machine.agent.as_mut().filter(|agent| agent.support != report) {
            agent.support = report.clone();
            agent.inbox.push((now, HostEvent::Support(report)));
        }
        self.note_situation(
            name,
            if change? { "its guard suspends PostgreSQL" } else { "PostgreSQL continues" },
        );
        Some(())
    }

    fn ask_for_grace(&mut self, name: &MemberName) -> Option<()> {
        let (now, state) = (self.now, self.applied_by(name)?.clone());
        let machine = self.machines.get_mut(name)?;
        let overload =
            Overload { has_busy_disk: now < machine.busy_until, has_starved_agent: false };
        if let Some(beat) = machine.guard.grace.tick(&machine.guard.lease, || overload, now) {
            for to in state.grace_receivers(name) {
                self.send_datagram(name, to.clone(), beat, Kind::GraceBeat);
            }
        }
        let guard = &mut self.machines.get_mut(name)?.guard;
        let is_first = guard.lease.armed() == guard.lease.renewed();
        if guard.grace.postpone(&mut guard.lease, reading(now)) && is_first {
            self.note_situation(name, "it gets grace");
        }
        Some(())
    }

    /// The agent tells its guard where to send beats.
    fn configure_guard(&mut self, name: &MemberName) -> Option<()> {
        let state = self.applied_by(name)?.clone();
        let machine = self.machines.get_mut(name).filter(|machine| machine.agent.is_some())?;
        let peers = state.beat_receivers(name).cloned().collect();
        machine.guard.support.configure(state.needs_beats(), Pace::of(&state), peers);
        machine.guard.grace.configure(state.knows_grace().then(|| state.settings.ttl()));
        Some(())
    }
}
