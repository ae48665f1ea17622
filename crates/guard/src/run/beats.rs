//! Exchanges beats with the other guards, and suspends PostgreSQL while it lacks their support.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use howdah_core::Epoch;
use howdah_core::cluster::rules::election::support::SupportReport;
use howdah_core::cluster::support::Terms;
use howdah_os::clock::{Reading, boot_now};
use nix::sys::signal::Signal;

use super::Guard;
use super::kill::{KillReason, send};
use super::overload::OverloadWatch;
use crate::grace::Grace;
use crate::log::log;
use crate::procfs::Scan;
use crate::support::datagram::{self, Datagram, Kind};
use crate::terms::Refusal;
use crate::wire::{Event, Network};

/// A flood of datagrams must not delay the deadline.
const DATAGRAMS_PER_TURN: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Beats {
    /// Opened when early elections or grace are first wanted.
    pub socket: Option<UdpSocket>,
    pub network: Option<Network>,
    pub grace: Grace,
    pub overload: OverloadWatch,
    /// What the running agent knows.
    pub reported: SupportReport,
}

impl Beats {
    pub fn send(&self, datagram: &Datagram, to: SocketAddr) {
        let (Some(socket), Some(network)) = (&self.socket, &self.network) else { return };
        let to = match (network.listen, to.ip()) {
            (SocketAddr::V6(_), IpAddr::V4(ip)) => {
                SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
            }
            _ => to,
        };
        // A datagram that cannot be sent is like one that is lost.
        let _ = socket.send_to(&datagram.encode(&network.key), to);
    }
}

impl Guard {
    pub(super) fn configure_beats(&mut self, network: Network) -> Result<(), Refusal> {
        let before = self.beats.network.take();
        if before.as_ref().is_some_and(|before| before.group != network.group) {
            self.support.join_other_group();
            self.beats.grace.join_other_group();
        }
        self.beats.socket.take_if(|_| before.is_some_and(|before| before.listen != network.listen));
        let listen = network.listen;
        let is_wanted = network.is_wanted;
        self.support.configure(is_wanted, network.pace, network.peers.keys().cloned().collect());
        let grace_ttl = network.grace.as_ref().map(|grace| grace.ttl);
        self.beats.grace.configure(grace_ttl);
        self.beats.network = Some(network);
        if (is_wanted || grace_ttl.is_some()) && self.beats.socket.is_none() {
            let socket = UdpSocket::bind(listen)
                .and_then(|socket| socket.set_nonblocking(true).map(|()| socket));
            let what = format!("listen on {listen} with UDP");
            self.beats.socket =
                Some(socket.map_err(|why| Refusal::System { what, error: why.to_string() })?);
        }
        Ok(())
    }

    pub(super) fn enforce(&mut self, epoch: Epoch, seen: u64, terms: Terms) -> Result<(), Refusal> {
        self.lease.authority(epoch, Reading::take())?;
        self.keep_used_pages();
        let armed = self.lease.armed().ok_or(Refusal::NotArmed)?;
        self.support.enforce(armed, seen, terms, boot_now())?;
        // Sets the watchdog before the agent proposes the terms.
        self.check_support();
        Ok(())
    }

    /// Whether an action that needs the lease is permitted now. Call it immediately before the effect.
    pub(super) fn authority(&self, epoch: Epoch) -> Result<(), Refusal> {
        let now = Reading::take();
        self.lease.authority(epoch, now).and_then(|()| self.support.permits(epoch, now.boot))
    }

    pub(super) fn exchange_beats(&mut self) {
        let mut buffer = [0; datagram::SIZE + 1];
        for _ in 0..DATAGRAMS_PER_TURN {
            let (Some(socket), Some(network)) = (&self.beats.socket, &self.beats.network) else {
                break;
            };
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { break };
            let Some(received) = Datagram::decode(&buffer[..length], &network.key) else {
                continue;
            };
            let Datagram { beat, node, kind } = received;
            match kind {
                Kind::Answer(by) => {
                    for (name, _) in network.peers.iter().filter(|(_, (id, _))| *id == node) {
                        self.support.receive_answer(name, by, &beat, boot_now());
                    }
                }
                Kind::GraceAnswer { is_overloaded } => {
                    self.beats.grace.receive_answer(node, beat, is_overloaded, boot_now());
                }
                Kind::Beat | Kind::GraceBeat if node != network.me => {}
                Kind::Beat if self.support.receive_beat(&beat, boot_now()) => {
                    self.beats
                        .send(&Datagram { kind: Kind::Answer(self.incarnation), ..received }, from);
                }
                Kind::Beat => {}
                Kind::GraceBeat => self.answer_grace_beat(received, from),
            }
        }
        self.continue_grace();
        for (name, beat) in self.support.tick(self.lease.armed(), boot_now()) {
            if let Some((node, to)) =
                self.beats.network.as_ref().and_then(|network| network.peers.get(&name))
            {
                self.beats.send(&Datagram { beat, node: *node, kind: Kind::Beat }, *to);
            }
        }
    }

    pub(super) fn report_support(&mut self) {
        let grace = Some(self.beats.grace.report(&self.lease));
        let report = SupportReport { grace, ..self.support.report(self.lease.armed(), boot_now()) };
        if report != self.beats.reported {
            self.beats.reported = report.clone();
            self.send_event(Event::Support(report));
        }
    }

    /// Rule F2. Processes that are being killed are not continued.
    pub(super) fn check_support(&mut self) {
        let primary =
            self.postmaster.as_ref().filter(|_| self.killing.is_none() && self.enforces_deadline);
        let epoch = primary.and_then(|postmaster| postmaster.authority);
        let change = self.support.update_suspension(epoch, boot_now());
        if change == Some(true) {
            self.halt_server();
            self.signal_all(Signal::SIGSTOP);
            self.thaw();
            self.release_vip();
            log!("too few members answer the heartbeats, so PostgreSQL is suspended");
        }
        // The watchdog is set during all the time in which PostgreSQL can run.
        let deadline = self.lease.armed().map(|armed| armed.deadline);
        let end =
            epoch.and_then(|epoch| self.support.ends_at(epoch).into_iter().chain(deadline).min());
        self.watchdog.set(end.filter(|_| !self.support.is_suspended()), boot_now());
        if change == Some(false) {
            self.signal_all(Signal::SIGCONT);
            log!("the members answer the heartbeats again, so PostgreSQL continues");
        }
    }

    /// Undoes a suspension by the agent, unless the guard's own has replaced it.
    pub(super) fn continue_if_supported(&mut self) {
        let Ok(scan) = self.scan() else {
            log!("cannot list processes, which may be suspended; PostgreSQL is killed");
            return self.kill_postgres(KillReason::Shutdown, boot_now());
        };
        self.check_deadline();
        if !self.support.is_suspended() && self.killing.is_none() {
            let processes = scan.descendants_except(self.own_pid(), &self.excluded_from_kill());
            processes.into_iter().for_each(|pid| send(pid, Signal::SIGCONT));
        }
    }

    /// Scans until no new process appears, because one can fork before its signal arrives.
    pub(super) fn signal_all(&mut self, signal: Signal) {
        let mut reached = BTreeSet::new();
        let mut new = Vec::from_iter(self.postmaster.as_ref().map(|postmaster| postmaster.pid));
        loop {
            for pid in new.iter().filter(|pid| reached.insert(**pid)) {
                send(*pid, signal);
            }
            match Scan::take() {
                Ok(scan) => {
                    new = scan.descendants_except(self.own_pid(), &self.excluded_from_kill())
                }
                Err(error) => {
                    log!("cannot list processes: {error}; PostgreSQL is killed");
                    return self.kill_postgres(KillReason::Shutdown, boot_now());
                }
            }
            new.retain(|pid| !reached.contains(pid));
            // Processes that continue can fork at once, and their children are not suspended.
            if new.is_empty() || signal == Signal::SIGCONT && reached.len() > 1 {
                return;
            }
        }
    }
}
