//! Carries out the actions of a decision: as a job of the local PostgreSQL, or as a proposal.

use std::time::Duration;

use super::grace::{GraceTerms, GraceTimes};
use super::host::{Arming, Effect, End, HostRequest};
use super::identity::IdentityChange;
use super::source::Circumstances;
use super::task::{self, Purpose, TaskStep};
use super::{Member, replaces_data};
use crate::cluster::ClusterState;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Command, ProposalKind, Renew};
use crate::cluster::grace::Expiry;
use crate::cluster::support::Terms;
use crate::ids::{DataId, Epoch, Nonce};
use crate::member::action::Action;
use crate::member::view::DataView;
use crate::safety_rules::safety_rules;
use crate::timings::{Timings, holder_limit};

impl Member {
    pub(super) fn act(&mut self, state: &ClusterState, action: &Action) {
        if self.inspect_before(action) {
            return;
        }
        match action {
            Action::Renew { epoch, paused, support } => {
                self.renew(state, *epoch, *paused, support.clone())
            }
            Action::Propose(command) => self.propose((**command).clone()),
            Action::Vote { epoch, ineligible, non_electable } => {
                let epoch = *epoch;
                let non_electable = *non_electable;
                let ineligible = ineligible.clone();
                let cast = TaskStep::CastBallot { epoch, ineligible, non_electable };
                let promise = TaskStep::Record(IdentityChange::Promise(epoch));
                self.begin_proposal(
                    ProposalKind::Ballot,
                    [promise, TaskStep::Ask(HostRequest::FindEnd), cast],
                );
            }
            Action::RecordTimeline { epoch, timeline } => {
                let epoch = *epoch;
                let timeline = *timeline;
                let record = TaskStep::RecordTimeline { epoch, timeline };
                let read = TaskStep::Ask(HostRequest::ReadHistory(timeline));
                self.begin_proposal(ProposalKind::Timeline, [read, record]);
            }
            Action::Checkpoint => {
                if let Some(pid) = self.postgres.checkpoint_begins(self.now) {
                    self.begin(Purpose::Checkpoint(pid), [TaskStep::Ask(HostRequest::Checkpoint)]);
                }
            }
            Action::UnblockReplay if self.runs(Purpose::Unblock) => {}
            Action::UnblockReplay => {
                self.begin(Purpose::Unblock, [TaskStep::Ask(HostRequest::UnblockReplay)])
            }
            Action::PrepareUpgrade { .. } if self.runs(Purpose::Preparation) => {}
            Action::PrepareUpgrade { id } => {
                let prepare = HostRequest::Upgrade { id: *id, step: super::UpgradeStep::Prepare };
                self.begin(Purpose::Preparation, [TaskStep::Ask(prepare)]);
            }
            Action::ExamineSource(_) if self.runs(Purpose::Examination) => {}
            Action::ExamineSource(accepts) => {
                let promotion = accepts.and(state.bootstrap.attempt());
                let was_detached = self.local().promise_proven.is_some();
                self.source.examining = Some(Circumstances { promotion, was_detached });
                self.begin(
                    Purpose::Examination,
                    [TaskStep::Ask(HostRequest::ExamineSource(*accepts))],
                );
            }
            Action::FetchWal(_) if self.runs(Purpose::Fetch) => {}
            Action::FetchWal(fetch) => {
                self.fetch.note_begun(fetch);
                self.begin(Purpose::Fetch, [TaskStep::Ask(HostRequest::FetchWal(fetch.clone()))]);
            }
            Action::End => self.effects.push(Effect::End(End::Orderly)),
            other => self.begin_job(other),
        }
    }

    pub(super) fn begin_job(&mut self, action: &Action) {
        let running = self.job();
        // One job runs at a time, and only a kill may interrupt another one.
        let interrupts = *action == Action::Kill && running != Some(Job::Kill);
        if running.is_some() && !interrupts {
            return;
        }
        // A primary that is killed may have been promoted by hand. Its timeline is then recorded in the identity,
        // because another member may have been granted the same timeline number.
        let foreign = if *action == Action::Kill { self.foreign_timeline() } else { None };
        let present = self.identity().data_id;
        let random = &mut self.random;
        let Some((job, mut steps)) = task::job(action, present, || DataId(random.draw())) else {
            return;
        };
        steps.extend(foreign.map(|timeline| TaskStep::Record(IdentityChange::Foreign(timeline))));
        // After a major upgrade, the copy can have another system identifier than the state that the next agent applies
        // first. The promise shows that agent that its state is outdated (rule U4; see `has_outdated_state` in `decide`).
        if let Action::Clone { epoch, .. } = action
            && self.state.upgrades.last.is_some()
        {
            steps.insert(0, TaskStep::Record(IdentityChange::Promise(*epoch)));
        }
        // If a copy replaces the data of another system, that data is kept, unless an upgrade has carried over all of it.
        let is_dispensable = self.data_of_other_system().map(|data| self.is_superseded(data));
        if let Some(TaskStep::UseCopy { keep_old, .. }) = steps.last_mut() {
            *keep_old = is_dispensable == Some(false);
        }
        self.abort_job();
        if replaces_data(job) {
            self.forget_source();
            self.fetch.received = None;
        }
        match action {
            Action::Promote { epoch, .. } => {
                self.postgres.may_become_primary(*epoch);
                self.postgres.unprepared();
            }
            Action::StartInPlace { .. } => self.postgres.unprepared(),
            Action::SetSynchronousStandbys { .. } => self.postgres.quorum_unproven(self.now),
            _ if job == Job::Convert => self.upgrade.paused_at = Some(self.now),
            _ if replaces_data(job) => self.postgres.data = DataView::Unknown,
            _ => {}
        }
        self.begin(Purpose::Job(job), steps);
    }

    pub(super) fn renew(
        &mut self,
        state: &ClusterState,
        epoch: Epoch,
        paused: bool,
        support: Option<Terms>,
    ) {
        let now = self.now;
        let nonce = Nonce(self.random.draw());
        self.lease.sending(nonce, now);
        let wanted_ms = state.settings.lease_ms();
        let limit = holder_limit(state.settings.profile, Duration::from_millis(wanted_ms));
        let ttl_ms = state.held().map(|record| self.lease.ttl_to_propose(record, wanted_ms, limit));
        let seen = state.held().map_or(0, |record| record.renewals);
        // New terms of support are given to the guard before they are proposed, so that it enforces them by the time other
        // members rely on them.
        let new_terms = support
            .clone()
            .filter(|terms| state.support_terms() != Some(terms) && safety_rules().enforce_first);
        self.offered = new_terms.as_ref().map(|_| (epoch, seen)).or(self.offered);
        // The renewal that begins maintenance mode can be as slow as the others.
        let grace = state.held().filter(|record| !record.paused).and_then(|_| self.wanted_grace());
        let grace_terms = state.held().and_then(|record| {
            let ttl = Duration::from_millis(record.ttl_ms.min(wanted_ms));
            let times = GraceTimes::of(&Timings::new(state.settings.profile, ttl));
            GraceTerms::before_renewal(record, grace.as_ref(), times)
        });
        let command = Command::from(Renew {
            epoch,
            incarnation: self.lease.incarnation,
            nonce,
            ttl_ms: ttl_ms.unwrap_or(wanted_ms),
            wal_lsn: self.postgres.written(),
            paused,
            seen,
            acknowledged: self.evidence.acknowledged_in(epoch),
            support,
            grace,
            at: None,
        });
        let mut steps =
            Vec::from_iter(grace_terms.map(|terms| TaskStep::Ask(HostRequest::Grace(terms))));
        steps.extend(
            new_terms.map(|terms| TaskStep::Ask(HostRequest::Enforce { epoch, seen, terms })),
        );
        // When the renewal that ends maintenance mode is applied, other members rely on the guard's deadline.
        // Therefore, the deadline is set first.
        if let Some(record) = state.held().filter(|record| record.paused && !paused) {
            let renewals = record.renewals + 1;
            let deadline = now + limit;
            let arming =
                Arming { epoch, renewals, sent: now, deadline, first: true, has_support: false };
            steps.push(TaskStep::Ask(HostRequest::Arm(arming)));
        }
        let command = Box::new(command);
        let limit = self.config.timings.renew_every;
        steps.push(TaskStep::Ask(HostRequest::Propose { command, limit }));
        self.begin(Purpose::Renewal, steps);
    }

    pub(super) fn propose(&mut self, command: Command) {
        let kind = command.kind();
        if !self.may_propose(kind) {
            return;
        }
        if kind.withholds_renewals() {
            self.lease.withhold(self.now);
        }
        // Until this proposal has succeeded, it can be applied at any time, so the quorum in the log is not settled (rule
        // S8).
        if kind == ProposalKind::Sync {
            self.postgres.sync_settled = None;
        }
        let consent = self.consent_for(&command).map(TaskStep::Ask);
        let propose = TaskStep::Ask(self.proposal(command));
        self.begin(Purpose::Proposal(kind), Vec::from_iter(consent.into_iter().chain([propose])));
    }

    /// The request to the guard that must succeed before this command is proposed (rule G2).
    fn consent_for(&self, command: &Command) -> Option<HostRequest> {
        if !matches!(command, Command::OpenElection(_)) {
            return None;
        }
        let record = self.state.held()?;
        (record.expiry_for(self.config.node_id) == Expiry::WithConsent
            && safety_rules().grace_consent)
            .then_some(HostRequest::EndGrace { epoch: record.epoch, renewals: record.renewals })
    }

    pub(super) fn proposal(&self, command: Command) -> HostRequest {
        HostRequest::Propose { command: Box::new(command), limit: self.config.timings.proposal }
    }

    /// False while a proposal of this kind is pending, and for a moment after one has failed.
    pub(super) fn may_propose(&self, kind: ProposalKind) -> bool {
        !self.runs(Purpose::Proposal(kind))
            && self.pauses.get(&kind).is_none_or(|at| *at <= self.now)
    }

    pub(super) fn begin_proposal<const N: usize>(
        &mut self,
        kind: ProposalKind,
        steps: [TaskStep; N],
    ) {
        if self.may_propose(kind) {
            self.begin(Purpose::Proposal(kind), steps);
        }
    }
}
