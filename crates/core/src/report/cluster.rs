//! The state of the cluster as users see it.

use std::collections::BTreeMap;

use super::{ProblemReport, Summary};
use crate::cluster::activity::schedule::{Scheduled, ScheduledPlan};
use crate::cluster::activity::sequence::Sequence;
use crate::cluster::sync::{CommitQuorum, Mode};
use crate::cluster::{LeaseState, SyncState, sites};
use crate::ids::{Epoch, MemberName, Timeline, WallTime};
use crate::member::reason::Reason;
use crate::status::{
    ClusterView, Lease, LeftBehind, MemberReport, MemberRole, MemberState, NotWritable, Reported,
    ScheduledKind, Voters,
};

/// The cluster, from the point of view of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The name of the cluster.
    pub scope: String,
    /// `None` before the bootstrap.
    pub system_identifier: Option<u64>,
    pub epoch: Epoch,
    /// The latest timeline in the replicated log.
    pub timeline: Option<Timeline>,
    pub leader: Option<MemberName>,
    pub lease: Lease,
    pub ttl_ms: u64,
    /// `None` if the cluster accepts writes.
    pub not_writable: Option<Reported<NotWritable>>,
    /// A primary serves clients, but PostgreSQL refuses their writes.
    pub refuses_writes: bool,
    pub raft_leader: Option<MemberName>,
    pub voters: Voters,
    /// The member whose point of view this is.
    pub answered_by: MemberName,
    /// What that member is doing.
    pub reason: Reported<Reason>,
    pub open_election: Option<Epoch>,
    /// The present and the next leader of a switchover that is in progress.
    pub switchover: Option<(MemberName, MemberName)>,
    pub scheduled: Vec<ScheduledOperation>,
    /// The sequence that is in progress, or else the last one.
    pub sequence: Option<Sequence>,
    /// One line for each procedure of an operator that is in progress.
    pub steps_in_progress: Vec<String>,
    /// A `howdah apply` is in progress.
    pub is_applying: bool,
    /// The level that all members support; 0 if it is not known.
    pub feature_level: u32,
    /// The members' tag `site` is the user's own, and names no site.
    pub ignores_site_tag: bool,
    /// `None` if `synchronous_mode` is off, and commits wait for no standby.
    pub synchrony: Option<Reported<Synchrony>>,
    /// The leader has applied maintenance mode.
    pub paused: bool,
    pub pause_wanted: bool,
    /// In alphabetical order.
    pub members: Vec<MemberReport>,
    /// The members without PostgreSQL, in alphabetical order.
    pub witnesses: Vec<MemberReport>,
    /// The members that could take over now.
    pub candidates: Option<Vec<MemberName>>,
    /// What a change of leader would lose, apart from WAL.
    pub left_behind: Vec<Reported<LeftBehind>>,
    /// The problems of the cluster and of its members, errors first.
    pub problems: Vec<ProblemReport>,
    /// `None` in the result of [`ClusterView::report`], which does not know the time.
    pub summary: Option<Summary>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledOperation {
    pub kind: ScheduledKind,
    pub at: WallTime,
    /// The member that hands over or restarts.
    pub member: MemberName,
    pub candidate: Option<MemberName>,
}

/// The configured mode, and what commits wait for. This can be less than configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synchrony {
    pub mode: Mode,
    pub commits: Option<CommitQuorum>,
}

impl ClusterReport {
    /// Why no primary serves clients. Unlike a refusal of writes by PostgreSQL, Howdah can end this.
    pub fn not_serving(&self) -> Option<&Reported<NotWritable>> {
        self.not_writable.as_ref().filter(|_| !self.refuses_writes)
    }

    pub fn member(&self, name: &str) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.name.0 == name)
    }

    /// The members with PostgreSQL, and then the witnesses.
    pub fn all_members(&self) -> impl Iterator<Item = &MemberReport> + Clone {
        self.members.iter().chain(&self.witnesses)
    }

    pub fn any_member(&self, name: &str) -> Option<&MemberReport> {
        self.all_members().find(|member| member.name.0 == name)
    }

    /// What commits lose while this standby is stopped; `None` if another one streams.
    pub fn without_standby(&self, name: &str) -> Option<String> {
        let mut streaming =
            self.members.iter().filter(|member| member.state == MemberState::Streaming);
        let is_last = streaming.next()?.name.0 == name && streaming.next().is_none();
        is_last.then(|| crate::message::without_last_standby(name, self.synchrony.is_some()))
    }

    /// Whether no primary serves clients, but a member makes progress with work that can lead to one.
    pub fn works_on_leadership(&self) -> bool {
        let mut reachable =
            self.members.iter().filter(|member| member.state != MemberState::Unreachable);
        self.not_serving().is_some() && reachable.any(|member| member.facts.is_working)
    }

    /// The site of a member with these tags.
    pub fn site_of<'t>(&self, tags: &'t BTreeMap<String, String>) -> &'t str {
        if self.ignores_site_tag { sites::DEFAULT_SITE } else { sites::named_by(tags) }
    }

    pub(super) fn is_at_leaders_site(&self, member: &MemberReport) -> bool {
        self.members
            .iter()
            .find(|member| member.leads())
            .is_none_or(|leader| self.site_of(&leader.tags) == self.site_of(&member.tags))
    }

    /// `None` unless this is a standby cluster.
    pub fn standby_leader(&self) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.role == MemberRole::StandbyLeader)
    }

    /// A standby cluster that has just been created may not have its standby leader yet.
    pub fn is_standby_cluster(&self) -> bool {
        self.standby_leader().is_some()
    }

    pub fn is_leader(&self, name: &str) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.0 == name)
    }
}

impl ClusterView<'_> {
    pub fn report(&self) -> ClusterReport {
        let state = self.state;
        let record = self.state.leader.as_ref();
        let witnesses = state.membership.witnesses.keys();
        let report = ClusterReport {
            scope: state.scope.clone(),
            system_identifier: state.system_identifier(),
            epoch: state.epoch(),
            timeline: state.timelines.newest(),
            leader: self.leader().cloned(),
            lease: match record.map(|record| record.state) {
                Some(LeaseState::Held) => Lease::Held,
                Some(LeaseState::Released) => Lease::Released,
                Some(LeaseState::Revoked) => Lease::Revoked,
                None => Lease::None,
            },
            ttl_ms: record.map_or(state.settings.ttl_ms, |record| record.ttl_ms),
            refuses_writes: matches!(self.why_not_writable(), Some(NotWritable::Refused { .. })),
            not_writable: self.why_not_writable().map(Reported::Known),
            raft_leader: self.raft.leader_name.clone().map(MemberName),
            voters: self.voters(),
            answered_by: self.me.clone(),
            reason: self.own.reason.clone(),
            open_election: state.election.as_ref().map(|open| open.epoch),
            switchover: state
                .switchover
                .as_ref()
                .map(|pending| (pending.from.clone(), pending.to.clone())),
            scheduled: state.schedule.iter().map(ScheduledOperation::of).collect(),
            sequence: state.sequence.clone(),
            ignores_site_tag: state.ignores_site_tag(),
            steps_in_progress: crate::message::steps_in_progress(state),
            is_applying: state.running_apply().is_some(),
            feature_level: state.feature_level,
            synchrony: self.synchrony().map(Reported::Known),
            paused: record.is_some_and(|record| record.paused),
            pause_wanted: state.pause_wanted,
            members: state.members.keys().filter_map(|name| self.shown_member(name)).collect(),
            witnesses: witnesses.filter_map(|name| self.shown_member(name)).collect(),
            candidates: Some(self.failover_candidates()),
            left_behind: self.left_behind([]).into_iter().map(Reported::Known).collect(),
            problems: Vec::new(),
            summary: None,
        };
        let mut problems = report.diagnose();
        problems
            .extend(self.site_problems().iter().map(|problem| ProblemReport::new(problem, None)));
        ClusterReport { problems, ..report }
    }

    /// For an unreachable member, the reason says what is known about its absence.
    fn shown_member(&self, name: &MemberName) -> Option<MemberReport> {
        let mut member = self.member_report(name)?;
        if self.is_other_node(name) {
            member.reason = Reported::Text(crate::message::answers_as_other_node());
        } else if self.status_of(name).is_some() && self.recent_status(name).is_none() {
            member.reason = Reported::Text(crate::message::no_status_for(member.age));
        }
        Some(member)
    }

    fn synchrony(&self) -> Option<Synchrony> {
        let mode = self.state.settings.synchronous_mode;
        let commits = match &self.state.sync {
            SyncState::Async { .. } if mode == Mode::Off => return None,
            SyncState::Async { .. } => self.state.is_strict().then(CommitQuorum::blocked),
            SyncState::Sync(sync) => Some(sync.elections.commit_quorum()),
        };
        Some(Synchrony { mode, commits })
    }
}

impl ScheduledOperation {
    fn of(entry: &Scheduled) -> Self {
        let (kind, candidate) = match &entry.plan {
            ScheduledPlan::Switchover { candidate } => {
                (ScheduledKind::Switchover, candidate.clone())
            }
            ScheduledPlan::Restart { .. } => (ScheduledKind::Restart, None),
        };
        Self { kind, at: entry.at, member: entry.member.clone(), candidate }
    }
}

impl std::fmt::Display for Synchrony {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.commits {
            Some(commits) => write!(f, "{}: {commits}", self.mode),
            None => write!(f, "{}, but commits wait for no standby", self.mode),
        }
    }
}
