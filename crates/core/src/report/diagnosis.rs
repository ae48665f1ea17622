//! The rules of `howdah doctor`: what needs attention in a cluster. `message` has the texts and the remedies.

use std::collections::BTreeMap;

use serde::Serialize;

use super::problem::Problem;
use super::{
    ClusterReport, MemberReport, MemberState, NotWritable, PendingChange, RaftRole, Reported,
    Voters,
};
use crate::{MemberName, Reason};

/// A standby whose replay is further behind is reported.
const MAX_REPLAY_LAG_BYTES: u64 = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A failure, or any problem of the leader.
    Error,
    /// A condition that can lead to an error, or that needs attention.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// This member cannot write to the log, although it can reach a majority of the voters.
    NoRaftLeader(MemberName),
    NoMajority {
        seen_from: MemberName,
        voters: Voters,
    },
    VotersMissing(Voters),
    NotWritable(Reported<NotWritable>),
    /// The cluster has no data yet, and this is what the member that has answered is doing.
    NotCreated(Reported<Reason>),
    Paused,
    PauseRequested,
    NoCandidate,
    TwoVoters,
    /// There are several members with PostgreSQL, but only this one votes.
    OneVoter(MemberName),
    /// The oldest and the newest version of PostgreSQL, each with a member that runs it.
    DifferentVersions([(u32, MemberName); 2]),
    /// The members have applied the same entries, but have different states. The cause is a bug or defective memory.
    DifferentStates {
        members: [MemberName; 2],
        index: u64,
    },
    Member(MemberName, MemberFinding),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberFinding {
    Unreachable(Reported<Reason>),
    Problem { problem: Reported<Problem>, is_urgent: bool },
    Fenced,
    Copying { percent: u32 },
    NotReplicating { state: MemberState, reason: Reported<Reason> },
    PendingRestart(BTreeMap<String, PendingChange>),
    ReplayBehind { bytes: u64 },
}

impl Finding {
    pub fn severity(&self) -> Severity {
        match self {
            Self::NoRaftLeader(_)
            | Self::NoMajority { .. }
            | Self::NotWritable(_)
            | Self::NotCreated(_)
            | Self::DifferentStates { .. } => Severity::Error,
            Self::VotersMissing(_)
            | Self::Paused
            | Self::PauseRequested
            | Self::NoCandidate
            | Self::TwoVoters
            | Self::OneVoter(_)
            | Self::DifferentVersions(_) => Severity::Warning,
            Self::Member(_, finding) => match finding {
                MemberFinding::Unreachable(_) | MemberFinding::Problem { is_urgent: true, .. } => {
                    Severity::Error
                }
                MemberFinding::Problem { is_urgent: false, .. }
                | MemberFinding::Fenced
                | MemberFinding::Copying { .. }
                | MemberFinding::NotReplicating { .. }
                | MemberFinding::PendingRestart(_)
                | MemberFinding::ReplayBehind { .. } => Severity::Warning,
            },
        }
    }

    /// `None` if the finding concerns the whole cluster.
    pub fn member(&self) -> Option<&MemberName> {
        match self {
            Self::Member(name, _) => Some(name),
            _ => None,
        }
    }
}

impl ClusterReport {
    /// What needs attention, errors first.
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = self.cluster_findings();
        for member in self.all_members() {
            let of_member = self.member_findings(member).into_iter();
            found.extend(of_member.map(|finding| Finding::Member(member.name.clone(), finding)));
        }
        found.extend(self.different_versions());
        found.sort_by_key(Finding::severity);
        found
    }

    /// Why the member that has answered has no majority, if it knows another cause than silence.
    pub fn why_apart(&self) -> Option<&Problem> {
        let own = self.any_member(self.answered_by.as_str()).filter(|_| !self.voters.has_quorum)?;
        let mut problems = own.problems.iter().filter_map(Reported::known);
        problems
            .find(|it| matches!(it, Problem::TwoSides { .. } | Problem::OtherCertificate { .. }))
    }

    fn cluster_findings(&self) -> Vec<Finding> {
        let (mut found, voters) = (Vec::new(), self.voters);
        if self.why_apart().is_some() {
            // The advice to start the others, or to recover without them, would be wrong.
            return found;
        } else if voters.lacks_only_a_raft_leader() {
            found.push(Finding::NoRaftLeader(self.answered_by.clone()));
        } else if !voters.has_quorum {
            found.push(Finding::NoMajority { seen_from: self.answered_by.clone(), voters });
        } else if voters.reachable < voters.total {
            found.push(Finding::VotersMissing(voters));
        }
        found.extend(self.not_writable.clone().map(|why| match self.system_identifier {
            None if self.leader.is_none() && !self.members.is_empty() => {
                Finding::NotCreated(self.reason.clone())
            }
            _ => Finding::NotWritable(why),
        }));
        if self.paused {
            found.push(Finding::Paused);
        } else if self.pause_wanted {
            found.push(Finding::PauseRequested);
        }
        let may_take_over = |member: &MemberReport| {
            !member.leads()
                && member.state == MemberState::Streaming
                && !member.has_tag("nofailover")
        };
        // The findings about too few voters have a remedy that fits.
        let has_candidate = match self.candidates.as_ref().filter(|_| voters.total > 2) {
            Some(candidates) => !candidates.is_empty(),
            None => self.members.iter().any(may_take_over),
        };
        if self.members.len() > 1 && self.not_serving().is_none() && !has_candidate {
            found.push(Finding::NoCandidate);
        }
        if voters.total == 2 {
            found.push(Finding::TwoVoters);
        } else if voters.total == 1 && self.members.len() > 1 {
            let voter = self.members.iter().find(|member| member.raft_role == RaftRole::Voter);
            found.extend(voter.map(|voter| Finding::OneVoter(voter.name.clone())));
        }
        found
    }

    fn member_findings(&self, member: &MemberReport) -> Vec<MemberFinding> {
        if member.state == MemberState::Unreachable {
            let finding = MemberFinding::Unreachable(member.reason.clone());
            return Vec::from_iter(self.why_apart().is_none().then_some(finding));
        }
        let leads = member.leads();
        let problems = member.problems.iter().cloned();
        let finding = |problem| {
            // These endanger no writes.
            let is_harmless = matches!(
                problem,
                Reported::Known(
                    Problem::NewHowdah
                        | Problem::NewPostgres { .. }
                        | Problem::NotificationsFail(_)
                        | Problem::SettingsOverridden(_)
                        | Problem::ScheduleFailed { .. }
                )
            );
            let is_split = matches!(
                problem,
                Reported::Known(Problem::TwoSides { .. } | Problem::OtherCertificate { .. })
            );
            MemberFinding::Problem { problem, is_urgent: leads && !is_harmless || is_split }
        };
        let mut found: Vec<_> = problems.map(finding).collect();
        if member.is_witness() {
            return found;
        }
        if member.fenced {
            found.push(MemberFinding::Fenced);
        } else if !leads && !member.gets_wal() && self.not_serving().is_none() {
            // Only while a primary serves clients: otherwise, the leader is usually the cause.
            found.push(match member.state.clone() {
                MemberState::Copying => {
                    MemberFinding::Copying { percent: member.progress.map_or(0, |it| it.percent) }
                }
                state => MemberFinding::NotReplicating { state, reason: member.reason.clone() },
            });
        }
        if !member.pending_restart.is_empty() {
            found.push(MemberFinding::PendingRestart(member.pending_restart.clone()));
        }
        if let Some(lag) = member.lag.filter(|lag| lag.replay_bytes > MAX_REPLAY_LAG_BYTES) {
            found.push(MemberFinding::ReplayBehind { bytes: lag.replay_bytes });
        }
        found
    }

    fn different_versions(&self) -> Option<Finding> {
        let versions =
            self.members.iter().filter_map(|it| Some((it.server_version?, it.name.clone())));
        let (oldest, newest) = (versions.clone().min()?, versions.max()?);
        (oldest.0 != newest.0).then_some(Finding::DifferentVersions([oldest, newest]))
    }
}

/// How far a member has applied the replicated log, and the checksum of the resulting state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedLog {
    pub member: MemberName,
    pub index: u64,
    pub checksum: u32,
}

/// The members answer at different moments, so only states with the same index can be compared.
pub fn different_states(logs: &[AppliedLog]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (nth, one) in logs.iter().enumerate() {
        let differs =
            |other: &&AppliedLog| other.index == one.index && other.checksum != one.checksum;
        found.extend(logs[nth + 1..].iter().filter(differs).map(|other| {
            let members = [one.member.clone(), other.member.clone()];
            Finding::DifferentStates { members, index: one.index }
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::MemberRole;

    fn healthy() -> ClusterReport {
        let member = |name: &str, role, state| MemberReport {
            name: name.into(),
            role,
            state,
            server_version: Some(150_018),
            ..MemberReport::default()
        };
        ClusterReport {
            leader: Some("n1".into()),
            voters: Voters { reachable: 3, total: 3, has_quorum: true },
            members: vec![
                member("n1", MemberRole::Leader, MemberState::Running),
                member("n2", MemberRole::Replica, MemberState::Streaming),
                member("n3", MemberRole::Replica, MemberState::Streaming),
            ],
            ..ClusterReport::default()
        }
    }

    #[test]
    fn healthy_cluster_has_no_findings() {
        assert_eq!(healthy().findings(), []);
    }

    #[test]
    fn majority_is_called_lost_only_if_too_few_voters_are_reachable() {
        for (reachable, total, expected) in [
            (5, 5, "no contact with a Raft leader"),
            (3, 5, "no contact with a Raft leader"),
            (2, 5, "only 2 of 5 voters, which is not a majority"),
            (2, 4, "only 2 of 4 voters, which is not a majority"),
        ] {
            let voters = Voters { reachable, total, has_quorum: false };
            let found = ClusterReport { voters, ..healthy() }.findings();
            assert!(found[0].text().what.contains(expected), "{found:?}");
        }
    }

    #[test]
    fn different_states_are_reported_only_for_the_same_index() {
        let log =
            |member: &str, index, checksum| AppliedLog { member: member.into(), index, checksum };
        assert_eq!(different_states(&[log("n1", 7, 1), log("n2", 7, 1), log("n3", 8, 2)]), []);
        assert_eq!(
            different_states(&[log("n1", 7, 1), log("n2", 8, 3), log("n3", 7, 2)]),
            [Finding::DifferentStates { members: ["n1".into(), "n3".into()], index: 7 }]
        );
    }

    #[test]
    fn every_problem_is_reported_with_a_remedy() {
        let mut report = healthy();
        report.voters.reachable = 2;
        report.paused = true;
        let [first, second, third] = &mut report.members[..] else { panic!("three members") };
        first
            .problems
            .push(Reported::Text("the volume has only 1 MB free: free some space".into()));
        first.pending_restart.insert("max_connections".into(), PendingChange::parse("40->50"));
        second.state = MemberState::Unreachable;
        (third.fenced, third.server_version) = (true, Some(150_017));
        let found = report.findings();
        let texts: Vec<_> = found.iter().map(Finding::text).collect();
        for expected in [
            "volume",
            "unreachable",
            "fenced",
            "max_connections 40->50",
            "2 of 3",
            "maintenance",
            "15.17 on n3, 15.18 on n2",
        ] {
            assert!(texts.iter().any(|it| it.what.contains(expected)), "{expected}: {texts:#?}");
        }
        assert!(texts.iter().all(|it| !it.remedy.is_empty()));
        assert_eq!((found[0].severity(), &*texts[0].remedy), (Severity::Error, "free some space"));
    }
}
