//! What users expect of an election in every mode: if a reachable, eligible member has an acknowledged commit, no
//! automatic decision loses it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::{BootInstant, ClusterState, Epoch, Lsn, MemberName, OpenReason, Timeline};

use crate::sim::Sim;
use crate::sim::people::recovery::is_first_of_recovery;
use crate::wal::Wal;

/// After this time, the other members must have noticed that a member is reachable.
const KNOWN_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// The last commit that was acknowledged on each timeline, whether or not it has waited for standbys.
    pub acknowledged: BTreeMap<Timeline, Lsn>,
    /// Since when each member has been in contact with the others.
    connected_since: BTreeMap<MemberName, BootInstant>,
    /// Since when it has also been able to lead.
    able_since: BTreeMap<MemberName, BootInstant>,
    /// An election, and the members that were reachable and eligible whenever one proposed to close it.
    witnesses: Option<(Epoch, BTreeSet<MemberName>)>,
}

impl Evidence {
    /// A timeline of which `other` has acknowledged commits that `wal` lacks.
    pub fn timeline_lost_with(&self, wal: &Wal, other: &Wal) -> Option<Timeline> {
        let lost = self.acknowledged.iter().find(|(timeline, last)| {
            other.end_on(**timeline).is_some_and(|end| !wal.holds(**timeline, end.min(**last)))
        });
        lost.map(|(timeline, _)| *timeline)
    }
}

impl Sim {
    pub(crate) fn observe_candidates(&mut self) {
        let now = self.now;
        let note = |since: &mut BTreeMap<_, _>, name: &MemberName, holds: bool| {
            if !holds {
                since.remove(name);
            } else if !since.contains_key(name) {
                since.insert(name.clone(), now);
            }
        };
        for (name, machine) in &self.machines {
            let is_connected = machine.can_send(now) && now >= machine.receives_nothing_until;
            let status = machine.agent.as_ref().map(|agent| agent.member.status());
            let is_able = status
                .is_some_and(|it| it.facts.candidacy.is_some() && it.data.is_some())
                && !machine.server.as_ref().is_some_and(|server| server.hung);
            note(&mut self.evidence.connected_since, name, is_connected);
            note(&mut self.evidence.able_since, name, is_connected && is_able);
        }
    }

    /// Called when `closer` proposes to close the election of `epoch`.
    pub(crate) fn note_witnesses(&mut self, closer: &MemberName, epoch: Epoch) {
        let is_known = |since: &BootInstant| self.now.since(*since) >= KNOWN_AFTER;
        let is_informed = self.evidence.connected_since.get(closer).is_some_and(is_known);
        let Some(state) = self.applied_by(closer).filter(|_| epoch > self.state.epoch()) else {
            return;
        };
        // The simulated network can lose all statuses for a while.
        let peers = self.machines[closer].agent.as_ref().map(|agent| &agent.peers);
        let is_heard = |name: &MemberName| {
            let age = peers.and_then(|it| it.get(name)).map(|it| self.now.since(it.received_at));
            name == closer || age.is_some_and(|age| age < self.timings.status_recent)
        };
        let able = self.evidence.able_since.iter().filter(|(_, since)| is_known(since));
        let mut names: BTreeSet<MemberName> = able
            .map(|(name, _)| name.clone())
            .filter(|name| is_informed && is_heard(name) && !state.fenced.contains(name))
            .collect();
        if let Some((_, earlier)) = self.evidence.witnesses.take().filter(|(it, _)| *it == epoch) {
            names.retain(|name| earlier.contains(name));
        }
        self.evidence.witnesses = Some((epoch, names));
    }

    /// Called after an election has granted the lease.
    pub(crate) fn check_election(&mut self, before: &ClusterState) -> Option<()> {
        let (open, winner) = (before.election.as_ref()?, self.state.held()?.holder.clone());
        let wal = self.machines[&winner].disk.wal.clone();
        let witnesses = self.evidence.witnesses.take().map(|(_, names)| names).unwrap_or_default();
        if before.leader.as_ref().is_some_and(is_first_of_recovery) {
            // The recovery has announced what it may lose.
            self.evidence.acknowledged.clear();
            return Some(());
        }
        self.check_fetched(before, &winner);
        if open.allow_data_loss {
            self.outsiders.writer = wal.writer;
            self.keep_only_commits_of(&wal);
            return Some(());
        }
        if wal.writer != self.outsiders.writer && !self.chance.is_script() {
            self.fail(format!("{winner} wins with data that another primary has written"));
        }
        // A disk that was changed after its ballot is checked again before the promotion.
        open.ballots.get(&winner).filter(|ballot| ballot.position <= wal.end)?;
        let is_eligible = |name: &&MemberName| {
            let is_deposed =
                open.reason == OpenReason::Operator && open.former.as_ref() == Some(name);
            let has_objected = open.ballots.get(*name).is_some_and(|ballot| {
                ballot.ineligible.is_some() || ballot.non_electable || ballot.unknown_origin
            });
            !is_deposed
                && !has_objected
                && before.site_may_lead(name)
                && !before.fenced.contains(*name)
                && before.members.get(*name).is_some_and(|member| !member.tags.nofailover)
        };
        let loss = witnesses.iter().filter(is_eligible).find_map(|name| {
            let other = &self.machines[name].disk.wal;
            before.timelines.diverges_at(other.end, &other.history).is_none().then_some(())?;
            let timeline = self.evidence.timeline_lost_with(&wal, other)?;
            Some(format!(
                "{winner} wins without acknowledged commits of timeline {timeline} that {name} has"
            ))
        });
        if let Some(loss) = loss {
            self.fail(loss);
        }
        // After a snapshot, the commits since the last renewal may be lost if no reachable member has them.
        let reach = before.timelines.reach(wal.end, &wal.history);
        if self.outsiders.has_rolled_back && reach >= before.acknowledged {
            self.forget_commits_beyond(&wal);
        }
        Some(())
    }
}
