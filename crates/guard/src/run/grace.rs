//! Asks the other guards for grace, and answers them.

use std::net::SocketAddr;

use howdah_core::member::grace::GraceTerms;
use howdah_os::clock::{Reading, boot_now};

use super::Guard;
use crate::log::log;
use crate::support::datagram::{Datagram, Kind};
use crate::terms::Refusal;

impl Guard {
    pub(super) fn set_grace_terms(&mut self, terms: GraceTerms) -> Result<(), Refusal> {
        let before = self.lease.armed();
        self.beats.grace.set_terms(terms, &mut self.lease, Reading::take())?;
        if self.lease.armed().is_some_and(|armed| Some(armed) != before) {
            self.extend_vip(self.lease.armed());
        }
        Ok(())
    }

    pub(super) fn answer_grace_beat(&mut self, received: Datagram, from: SocketAddr) {
        if self.beats.grace.receive_beat(&received.beat, boot_now()) {
            let device = self.log_device();
            let is_overloaded = self.beats.overload.examine(device, self.agent.pid()).exists();
            let kind = Kind::GraceAnswer { is_overloaded };
            self.beats.send(&Datagram { kind, ..received }, from);
        }
    }

    /// Sends the beats that are due, and postpones the deadline if the answers permit that.
    pub(super) fn continue_grace(&mut self) {
        let (device, agent) = (self.log_device(), self.agent.pid());
        let overload = || self.beats.overload.examine(device, agent);
        if let Some(beat) = self.beats.grace.tick(&self.lease, overload, boot_now()) {
            let network = self.beats.network.as_ref().and_then(|network| network.grace.as_ref());
            for (node, to) in network.iter().flat_map(|network| &network.peers) {
                self.beats.send(&Datagram { beat, node: *node, kind: Kind::GraceBeat }, *to);
            }
        }
        let is_first = self.lease.armed() == self.lease.renewed();
        if self.beats.grace.postpone(&mut self.lease, Reading::take()) {
            self.extend_vip(self.lease.armed());
            if is_first {
                log!("overload delays the renewal of the lease; the other members wait for it");
            }
        }
    }

    fn log_device(&self) -> Option<u64> {
        self.beats.network.as_ref()?.grace.as_ref()?.log_device
    }
}
