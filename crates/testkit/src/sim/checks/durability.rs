//! Commits in the simulation: when they are acknowledged, and which must never be lost.
//!
//! As in PostgreSQL, each WAL sender releases commits according to the `synchronous_standby_names` that it read last,
//! and a new setting reaches the WAL senders one by one.

use std::collections::BTreeMap;

use howdah_core::cluster::plans::recovery::{Loss, RecoveryPlan};
use howdah_core::{BootInstant, ClusterState, Epoch, Lsn, MemberName, Timeline};

use crate::sim::Sim;
use crate::sim::machine::requests::standby;
use crate::wal::{Sender, Wal, acknowledged};

/// The commits that must never be lost: on each timeline, the last one that was acknowledged or seen by a
/// client while `synchronous_mode` was on.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableCommits {
    last: BTreeMap<Timeline, Lsn>,
    /// For each ended epoch: whether replication was synchronous when it ended.
    ended: BTreeMap<Epoch, bool>,
    /// When a commit of any kind was last acknowledged.
    pub last_acknowledgement: BootInstant,
}

impl Sim {
    /// Called after a change of the log. Without synchronous replication, commits can be lost.
    pub(crate) fn note_sync_change(&mut self, before: &ClusterState) {
        if self.state.sync.generation() != before.sync.generation() {
            self.report.sync_changes += 1;
        }
        if !self.state.may_be_synchronous() {
            self.durable.last.clear();
        }
        if self.state.epoch() != before.epoch() {
            self.durable.ended.insert(before.epoch(), before.may_be_synchronous());
        }
    }

    /// Gives up the commits that this WAL lacks.
    pub(crate) fn forget_commits_beyond(&mut self, wal: &Wal) {
        self.durable.last.retain(|timeline, lsn| {
            wal.end_on(*timeline).inspect(|end| *lsn = (*lsn).min(*end)).is_some()
        });
    }

    /// Called after an operator has discarded commits on purpose, including those of a primary that is resumed later.
    pub(crate) fn forget_commits(&mut self) {
        self.evidence.acknowledged.clear();
        self.durable.last.clear();
        self.durable.ended.values_mut().for_each(|are_durable| *are_durable = false);
    }

    /// An operator has accepted the loss of what this WAL lacks. The other commits must still survive.
    pub(crate) fn keep_only_commits_of(&mut self, wal: &Wal) {
        self.forget_commits_beyond(wal);
        let kept = std::mem::take(&mut self.durable.last);
        self.forget_commits();
        self.durable.last = kept;
    }

    /// The first commit that must never be lost, and that this WAL lacks.
    pub(crate) fn first_commit_missing_in(&self, wal: &Wal) -> Option<(Timeline, Lsn)> {
        let mut commits = self.durable.last.iter().map(|(timeline, lsn)| (*timeline, *lsn));
        commits.find(|(timeline, lsn)| !wal.holds(*timeline, *lsn))
    }

    /// With synchronous replication, none of this WAL may be lost from now on.
    pub(crate) fn keep_commits_of(&mut self, wal: &Wal) {
        if self.state.may_be_synchronous() {
            self.durable.last.insert(wal.written_on(wal.end), wal.end.lsn);
        }
    }

    /// Called before a recovery. `before` is what had been acknowledged when the survivors were cut off.
    pub(crate) fn keep_only_announced(
        &mut self,
        before: DurableCommits,
        loss: &Loss,
        plan: &RecoveryPlan,
    ) {
        self.durable.ended.insert(self.state.epoch(), false);
        self.forget_commits();
        self.durable.last = before.last;
        if *loss == Loss::Nothing {
            return;
        }
        // The operator gives up the data of the lost members, not that of any member that runs.
        let with_data = plan.survivors.iter().filter(|it| it.data_id.is_some());
        let wals = with_data.map(|it| &self.machines[&it.name].disk.wal);
        self.durable.last.retain(|timeline, lsn| {
            let end = wals.clone().filter_map(|wal| wal.end_on(*timeline)).max();
            end.inspect(|end| *lsn = (*lsn).min(*end)).is_some()
        });
    }

    /// Whether commits that this server acknowledges must never be lost. If the server's epoch has ended, this depends
    /// on whether replication was synchronous at that time: the server continues with the setting of its epoch, even if
    /// it is resumed much later.
    fn commits_are_durable(&self, name: &MemberName) -> bool {
        let server = self.machines.get(name).and_then(|member| member.server.as_ref());
        let ended = server.and_then(|server| self.durable.ended.get(&server.primary_epoch?));
        ended.copied().unwrap_or_else(|| self.state.may_be_synchronous())
    }

    /// Updates the WAL senders, and acknowledges commits.
    pub(crate) fn acknowledge(&mut self) {
        for name in self.names.clone().iter() {
            self.update_walsenders(name);
            self.acknowledge_commits(name);
        }
        self.check_durability();
    }

    fn update_walsenders(&mut self, name: &MemberName) {
        let now = self.now;
        let connected: BTreeMap<_, Lsn> = self
            .machines
            .iter()
            .filter(|(_, machine)| now >= machine.catches_up_until)
            .filter_map(|(other, machine)| {
                let server = machine.server.as_ref().filter(|server| server.streaming)?;
                let upstream =
                    server.files.upstream.as_ref().filter(|one| one.server() == Some(name))?;
                Some((standby(other, upstream), machine.disk.wal.end.lsn))
            })
            .collect();
        let Some(member) = self.machines.get_mut(name) else { return };
        if member.is_halted(now) {
            return;
        }
        let Some(server) = &mut member.server else { return };
        server.senders.retain(|standby, _| connected.contains_key(standby));
        for (standby, flushed) in connected {
            let fresh = || Sender { commits: server.commits.clone(), flushed };
            server.senders.entry(standby).or_insert_with(fresh).flushed = flushed;
        }
    }

    fn acknowledge_commits(&mut self, name: &MemberName) {
        let now = self.now;
        let durable = self.commits_are_durable(name);
        let Some(member) = self.machines.get_mut(name) else { return };
        if member.is_halted(now) {
            return;
        }
        let timeline = member.disk.wal.end.timeline;
        let Some(server) = member.server.as_mut().filter(|server| !server.in_recovery) else {
            return;
        };
        let is_acknowledged = |lsn: &Lsn| acknowledged(&server.commits, &server.senders, *lsn);
        let (done, left): (Vec<Lsn>, Vec<Lsn>) =
            server.waiting.iter().copied().partition(is_acknowledged);
        server.waiting = left;
        if !done.is_empty() {
            self.durable.last_acknowledgement = now;
        }
        // No status can show in time what a deposed leader still sends to one standby.
        if let Some(last) = done.iter().max().filter(|_| durable || self.state.election.is_none()) {
            self.evidence.acknowledged.insert(timeline, *last);
        }
        if durable && let Some(last) = done.iter().max() {
            self.report.durable += done.len();
            let known = self.durable.last.entry(timeline).or_default();
            *known = (*last).max(*known);
        }
    }

    /// Called when clients are admitted. All commits so far become visible to them.
    pub(crate) fn becomes_visible(&mut self, name: &MemberName) {
        let member = &self.machines[name];
        let Some(server) = member.server.as_ref().filter(|server| !server.in_recovery) else {
            return;
        };
        let (timeline, lsn) =
            (member.disk.wal.written_on(server.primary_since), server.primary_since.lsn);
        if self.commits_are_durable(name) {
            let known = self.durable.last.entry(timeline).or_default();
            *known = lsn.max(*known);
        }
    }

    /// Checks that the primary with the newest grant has all durable commits.
    fn check_durability(&mut self) {
        let epoch = self.state.epoch();
        let newest = self.machines.iter().find(|(_, member)| {
            let primary_epoch = member.server.as_ref().and_then(|server| server.primary_epoch);
            member.is_primary() && primary_epoch == Some(epoch)
        });
        let Some((name, member)) = newest else { return };
        if let Some((timeline, lsn)) = self.first_commit_missing_in(&member.disk.wal) {
            let what = format!(
                "{name} leads in epoch {epoch} at {}, but does not have the acknowledged commit \
                 at {lsn} of timeline {timeline}",
                member.disk.wal.end
            );
            self.fail(what);
        }
    }
}
