//! For how long the leader's guard relies on the answers that it has. This is the arithmetic on which the safety of grace rests
//! (rules G1 and G3).

use std::collections::BTreeMap;

use howdah_core::member::grace::GraceTerms;
use howdah_core::safety_rules::safety_rules;
use howdah_core::{BootInstant, NodeId};
use howdah_os::clock::Reading;

use crate::lease::Lease;
use crate::support::promise::Beat;
use crate::terms::Refusal;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Claim {
    terms: Option<GraceTerms>,
    /// The newest beat with a promise that each machine has answered.
    answers: BTreeMap<NodeId, Beat>,
}

impl Claim {
    pub fn terms(&self) -> Option<&GraceTerms> {
        self.terms.as_ref()
    }

    /// Takes the terms of a renewal that is about to be proposed. Each proposal that has seen the same renewal can still be
    /// applied, so the terms of all of them must be met.
    pub fn set_terms(
        &mut self,
        mut new: GraceTerms,
        lease: &mut Lease,
        now: Reading,
    ) -> Result<(), Refusal> {
        // A renewal would only delay the next leader.
        if lease.authority(new.epoch, now) == Err(Refusal::Expired) {
            return Err(Refusal::Expired);
        }
        match self.terms.as_ref().filter(|old| old.epoch == new.epoch) {
            // The log rejects this proposal if it changes anything.
            Some(old) if old.seen > new.seen => return Ok(()),
            Some(old) if old.seen == new.seen => {
                new.guards = old.guards.as_ref().zip(new.guards).map(|(old, new)| old | &new);
                new.times = new.times.min(old.times);
            }
            _ => {}
        }
        lease.limit_grace(now.boot + new.times.limit);
        self.terms = Some(new);
        Ok(())
    }

    pub fn answered(&mut self, by: NodeId, mut beat: Beat, now: BootInstant) {
        beat.sent = if safety_rules().grace_from_send { beat.sent.min(now) } else { now };
        let is_newest = self.answers.get(&by).is_none_or(|known| known.sent <= beat.sent);
        if is_newest && !beat.promise.is_zero() {
            self.answers.insert(by, beat);
        }
    }

    /// Postpones the deadline as far as the answers permit. The last beat was sent at `asked_at`. Returns whether the
    /// deadline is later now.
    pub fn postpone(&self, lease: &mut Lease, asked_at: BootInstant, now: Reading) -> bool {
        let until = self.end(lease, asked_at);
        self.terms
            .as_ref()
            .zip(until)
            .is_some_and(|(terms, until)| lease.give_grace(terms.epoch, until, now))
    }

    fn end(&self, lease: &Lease, asked_at: BootInstant) -> Option<BootInstant> {
        let GraceTerms { epoch, guards, times, .. } = self.terms.as_ref()?;
        let mut oldest = asked_at;
        for guard in guards.as_ref()? {
            let beat = self.answers.get(guard)?;
            if beat.epoch != *epoch || beat.promise < times.promise {
                return None;
            }
            oldest = oldest.min(beat.sent);
        }
        Some((oldest + times.limit).min(lease.renewed()?.deadline + times.longest))
    }
}
