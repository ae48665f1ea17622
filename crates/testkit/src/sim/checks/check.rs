//! What must be true after each step, and when the cluster has recovered.

use howdah_core::{Action, Decision, MemberName, Reason};

use crate::sim::{RECOVERY_LIMIT, Sim};

impl Sim {
    pub(crate) fn check(&mut self) {
        let primaries: Vec<&str> = self
            .machines
            .iter()
            // While a machine is suspended, its guard cannot enforce the deadline. Its primary is therefore ignored
            // until the guard runs again. Synchronous replication protects the data in the meantime.
            .filter(|(_, machine)| machine.is_primary() && self.now > machine.frozen_until)
            .filter(|(_, machine)| !machine.guard.support.is_suspended())
            // A script can promote a server by hand.
            .filter(|(_, machine)| {
                !self.chance.is_script() || machine.guard.lease.armed().is_some()
            })
            .map(|(name, _)| name.as_str())
            .collect();
        if primaries.len() > 1 {
            let what = format!("more than one primary: {}", primaries.join(" and "));
            return self.fail(what);
        }
        self.check_quorums();
        self.check_terms();
        self.check_commits_stay_at_site();
        // A member votes only when its promise is on disk.
        let Some(open) = &self.state.election else { return };
        let broken = open.ballots.iter().find(|(name, ballot)| {
            let identity = &self.machines[*name].disk.identity;
            identity.data_id == ballot.data_id && identity.promise < open.epoch
        });
        if let Some((name, _)) = broken {
            let what =
                format!("{name} voted in epoch {}, but its promise is not on disk", open.epoch);
            self.fail(what);
        }
    }

    /// In maintenance mode, a member starts, stops, promotes or replaces nothing unless an operator has requested it.
    pub(crate) fn check_maintenance_mode(
        &mut self,
        name: &MemberName,
        decision: &Decision,
    ) -> Option<()> {
        let state = self.applied_by(name).filter(|state| state.paused())?;
        let agent = self.machines[name].agent.as_ref()?;
        let action = decision.actions.iter().find(|action| {
            !matches!(
                action,
                Action::Renew { .. }
                    | Action::Propose(_)
                    | Action::Follow { .. }
                    | Action::AdmitClients { .. }
                    | Action::Checkpoint
                    | Action::UnblockReplay
                    | Action::SetSynchronousStandbys { .. }
            )
        })?;
        let local = agent.member.local();
        let is_requested = agent.is_stopping
            || local.restart
            || local.reinit
            || state.fenced.contains(name)
            || state.election.is_some()
            || state.held().is_some_and(|record| record.evicted && record.holder == *name);
        if !is_requested && decision.reason != Reason::KillsWithoutLease {
            self.fail(format!("{name} decides in maintenance mode: {action}"));
        }
        Some(())
    }

    /// Every set of ballots that can close an election must overlap with every set of standbys that can acknowledge a
    /// commit. A WAL sender that has not read the newest setting can still acknowledge commits by an older one.
    fn check_quorums(&mut self) {
        let Some(sync) = self.state.sync.record() else { return };
        let primary = self.machines.iter().find_map(|(name, machine)| {
            let server = machine.server.as_ref()?;
            let current = server.primary_epoch == Some(sync.epoch) && server.admits_clients();
            (current && !server.altered && !machine.is_outside).then_some((name, server))
        });
        let Some((name, server)) = primary else { return };
        let all = || server.senders.values().map(|one| &one.commits).chain([&server.commits]);
        let found = all().find(|commits| !commits.is_blocked() && !sync.elections.covers(commits));
        let what = found.map(|commits| {
            format!("{name} uses {commits:?}, but an election needs only {:?}", sync.elections)
        });
        if let Some(what) = what {
            self.fail(what);
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        let Some(record) = self.state.held() else { return false };
        if record.paused || self.state.pause_wanted || !self.state.fenced.is_empty() {
            return false;
        }
        if self.is_recovering() || !self.has_settled_group() {
            return false;
        }
        // A script can leave a machine switched off.
        let mut running = self.machines.iter().filter(|(name, machine)| {
            let is_off = machine.agent.is_none() && machine.back_at >= self.now + RECOVERY_LIMIT;
            !is_off && self.node_of(name).is_some()
        });
        running.all(|(name, machine)| {
            machine.server.as_ref().is_some_and(|server| {
                let leads = *name == record.holder && !server.in_recovery;
                let follows = server.files.upstream.as_ref().is_some_and(|upstream| {
                    upstream.leader == record.holder && upstream.epoch == record.epoch
                });
                !server.hung && server.admits_clients() && (leads || server.streaming && follows)
            })
        })
    }
}
