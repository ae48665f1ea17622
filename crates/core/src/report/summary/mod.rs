//! The state of the cluster in a few sentences. `list`, `doctor`, `top`, the web page and the metrics show the same
//! summary; `writer` has its texts.

mod writer;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ClusterReport;
use crate::ids::{MemberName, WallTime};
use crate::message::ProblemCode;
use crate::status::{ClusterView, MemberState, NotWritable, Problem, Reported};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[default]
    Ok,
    /// An operator has requested this state, or it passes.
    Info,
    Warning,
    Error,
}

impl Level {
    pub const ALL: [Self; 4] = [Self::Ok, Self::Info, Self::Warning, Self::Error];

    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// See [`Situation::name`].
    pub state: String,
    pub level: Level,
    pub headline: String,
    /// Complete sentences: why, and since when.
    pub details: Vec<String>,
    /// What happens next, or if the leader fails now. It can be empty.
    pub outlook: String,
    /// The command that helps; empty if none is needed.
    pub command: String,
}

/// The most important fact about the cluster. The first variant that applies is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Situation {
    TwoPrimaries(Vec<MemberName>),
    Initializing,
    NoMajority,
    StandbyCluster,
    Restoring(MemberName),
    /// The step of a major upgrade, or of its undo, for which writes have stopped.
    Upgrading(String),
    Switchover {
        from: MemberName,
        to: MemberName,
    },
    CommitsWait(Vec<MemberName>),
    Election,
    NotWritable(NotWritable),
    LeaderLate {
        leader: MemberName,
        age: Duration,
    },
    /// The primary has no connection left, or opens no session.
    ClientsRefused,
    /// Most clients wait for a lock.
    ClientsBlocked,
    Paused,
    NoCandidate,
    MembersDown(Vec<MemberName>),
    BackupOverdue,
    /// The cluster has another problem.
    Problems,
    Healthy,
}

impl Situation {
    /// Programs compare these names, so they never change.
    pub fn name(&self) -> &'static str {
        match self {
            Self::TwoPrimaries(_) => "two_primaries",
            Self::Initializing => "initializing",
            Self::StandbyCluster => "standby_cluster",
            Self::NoMajority => "no_majority",
            Self::Restoring(_) => "restoring",
            Self::Upgrading(_) => "upgrading",
            Self::Switchover { .. } => "switchover",
            Self::CommitsWait(_) => "commits_wait",
            Self::Election => "election",
            Self::NotWritable(_) => "not_writable",
            Self::LeaderLate { .. } => "leader_not_responding",
            Self::ClientsRefused => "clients_refused",
            Self::ClientsBlocked => "clients_blocked",
            Self::Paused => "maintenance",
            Self::NoCandidate => "no_candidate",
            Self::MembersDown(_) => "member_down",
            Self::BackupOverdue => "backup_overdue",
            Self::Problems => "problem",
            Self::Healthy => "healthy",
        }
    }

    /// While the cluster accepts writes, the level is at least that of its worst problem.
    pub fn level(&self, report: &ClusterReport) -> Level {
        let problems = report
            .problems_without_advice()
            .filter(|problem| problem.code != ProblemCode::Maintenance);
        let worst = problems.map(|problem| Level::from(problem.severity)).max().unwrap_or_default();
        match self {
            Self::ClientsRefused
            | Self::ClientsBlocked
            | Self::TwoPrimaries(_)
            | Self::NoMajority
            | Self::CommitsWait(_)
            | Self::Election
            | Self::NotWritable(_) => Level::Error,
            Self::LeaderLate { .. }
            | Self::NoCandidate
            | Self::MembersDown(_)
            | Self::BackupOverdue
            | Self::Problems => worst.max(Level::Warning),
            Self::Paused | Self::StandbyCluster => worst.max(Level::Info),
            Self::Initializing
            | Self::Restoring(_)
            | Self::Upgrading(_)
            | Self::Switchover { .. } => Level::Info,
            Self::Healthy => Level::Ok,
        }
    }
}

impl ClusterView<'_> {
    /// The report with its summary.
    pub fn report_at(&self, now: WallTime) -> ClusterReport {
        let report = self.report();
        let summary = writer::summary(self, &report, &self.situation(&report), now);
        ClusterReport { summary: Some(summary), ..report }
    }

    pub fn situation(&self, report: &ClusterReport) -> Situation {
        let late = self.state.settings.timings().leader_late;
        let serves = |name: &&MemberName| {
            self.status_of(name).is_some_and(|(status, age)| {
                status.is_primary() && status.admits_clients && age <= late
            })
        };
        let primaries: Vec<_> = self.state.members.keys().filter(serves).cloned().collect();
        if primaries.len() > 1 {
            return Situation::TwoPrimaries(primaries);
        }
        let why = report.not_writable.as_ref().and_then(Reported::known);
        let leader = self.leader().and_then(|name| Some((name.clone(), self.status_of(name)?.1)));
        let leader = leader.filter(|(_, age)| *age > late);
        let upgrade = crate::message::upgrade_in_progress(self.state);
        if let Some(step) =
            upgrade.filter(|_| why.is_some_and(|why| !matches!(why, NotWritable::NoMajority(_))))
        {
            return Situation::Upgrading(step);
        }
        match (why, self.state.backups.restore(), self.switchover().filter(|_| leader.is_none())) {
            (Some(NotWritable::NoData), ..) => Situation::Initializing,
            (Some(NotWritable::StandbyCluster), ..) => Situation::StandbyCluster,
            (Some(NotWritable::NoMajority(_)), ..) => Situation::NoMajority,
            (_, Some(run), _) => Situation::Restoring(run.runner.clone()),
            (.., Some((from, to))) => Situation::Switchover { from, to },
            (Some(NotWritable::CommitsWait { why, .. }), ..) => Situation::CommitsWait(
                why.known().map(|waiting| waiting.missing.clone()).unwrap_or_default(),
            ),
            (Some(NotWritable::StandbysSilent(standbys)), ..) => {
                Situation::CommitsWait(standbys.clone())
            }
            (Some(NotWritable::ElectionOpen(_)), ..) => Situation::Election,
            (Some(why), ..) => Situation::NotWritable(why.clone()),
            (None, ..) => match leader {
                Some((leader, age)) => Situation::LeaderLate { leader, age },
                None => while_writable(report),
            },
        }
    }

    /// A switchover lasts until its target accepts writes, or is late.
    fn switchover(&self) -> Option<(MemberName, MemberName)> {
        let pending = self
            .state
            .switchover
            .as_ref()
            .map(|pending| (pending.from.clone(), pending.to.clone()));
        pending.or_else(|| {
            let change = self
                .state
                .changes
                .back()
                .filter(|change| change.kind == crate::cluster::ChangeKind::Switchover)?;
            let is_open = self.own.outage.as_ref()?.from.as_ref()?.epoch < change.epoch
                && self.state.held().is_some_and(|record| record.renewals < 5)
                && self.why_not_serving().is_some();
            change.from.clone().filter(|_| is_open).map(|from| (from, change.to.clone()))
        })
    }
}

fn while_writable(report: &ClusterReport) -> Situation {
    let is_down = |state: &MemberState| {
        matches!(state, MemberState::Unreachable | MemberState::Stopped | MemberState::Hung)
    };
    let down = report.all_members().filter(|member| is_down(&member.state) && !member.fenced);
    let down: Vec<_> = down.map(|member| member.name.clone()).collect();
    let worst = report.problems_without_advice().next();
    let of_leader =
        report.members.iter().filter(|member| member.leads()).flat_map(|member| &member.problems);
    if of_leader.filter_map(Reported::known).any(Problem::refuses_clients) {
        Situation::ClientsRefused
    } else if report.problems.iter().any(|problem| problem.code == ProblemCode::ClientsBlocked) {
        Situation::ClientsBlocked
    } else if report.paused {
        Situation::Paused
    } else if report.members.len() > 1 && report.candidates.as_ref().is_some_and(Vec::is_empty) {
        Situation::NoCandidate
    } else if !down.is_empty() {
        Situation::MembersDown(down)
    } else if worst.is_some_and(|problem| problem.code == ProblemCode::BackupOverdue) {
        Situation::BackupOverdue
    } else if worst.is_some() {
        Situation::Problems
    } else {
        Situation::Healthy
    }
}
