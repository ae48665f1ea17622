//! Finds the problems of a cluster: those that its members report, and those that follow from its state.

use super::{ClusterReport, Level};
use crate::cluster::history::journal::Severity;
use crate::cluster::{NODE, ZONE};
use crate::ids::MemberName;
use crate::member::reason::Reason;
use crate::message::{
    Description, ProblemCode, UNREACHABLE_WITHOUT_MAJORITY, VOTERS_WILL_RETURN, describe,
};
use crate::status::{MemberReport, MemberRole, MemberState, Problem, RaftRole, Reported};

/// A standby whose replay is further behind is reported.
const MAX_REPLAY_LAG_BYTES: u64 = 256 << 20;
/// More than the default of `max_standby_streaming_delay`, which ordinary queries on a standby can use up.
const LATE_S: u64 = 45;

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Error => Self::Error,
            Severity::Warning => Self::Warning,
        }
    }
}

/// A problem as users see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProblemReport {
    pub code: ProblemCode,
    pub severity: Severity,
    /// `None` if the problem concerns the whole cluster.
    pub member: Option<MemberName>,
    /// A member can have several problems with one code, for example one for each volume. This tells them apart.
    pub subject: String,
    pub what: String,
    pub remedy: String,
}

impl ProblemReport {
    /// `member` is `None` for a problem of the whole cluster.
    pub fn new(problem: &Problem, member: Option<&MemberReport>) -> Self {
        let name = member.map(|member| member.name.clone());
        let Description { code, severity, mut what, mut remedy } =
            describe(problem, name.as_ref().map_or("MEMBER", MemberName::as_str));
        if member.is_some_and(|member| member.role == MemberRole::StandbyLeader) {
            crate::message::for_standby_leader(&code, &mut what, &mut remedy);
        }
        let severity = match member {
            // An operator has taken it out of service, for example to repair its machine.
            Some(member) if member.fenced && !member.leads() => Severity::Warning,
            _ => severity.severity(member.is_some_and(MemberReport::leads)),
        };
        Self { code, severity, member: name, subject: problem.subject(), what, remedy }
    }
}

impl MemberReport {
    /// The problems that the member has detected itself, each as one line with its remedy.
    pub fn problem_texts(&self) -> Vec<String> {
        let text = |problem: &Reported<Problem>| match problem {
            Reported::Known(problem) => problem.text(self.name.as_str()),
            Reported::Text(text) => text.clone(),
        };
        self.problems.iter().map(text).collect()
    }
}

impl ClusterReport {
    /// The problems that follow from the other fields, errors first.
    pub fn diagnose(&self) -> Vec<ProblemReport> {
        let of_cluster = |problem: &Problem| ProblemReport::new(problem, None);
        let mut found: Vec<_> = self.cluster_problems().iter().map(of_cluster).collect();
        for member in self.all_members() {
            let problems = self.member_problems(member);
            found.extend(problems.iter().map(|problem| ProblemReport::new(problem, Some(member))));
        }
        found.extend(self.different_versions().as_ref().map(of_cluster));
        found.extend(self.proxy_problems().iter().map(of_cluster));
        found.iter_mut().for_each(|problem| self.fit_remedy(problem));
        found.sort_by_key(|problem| problem.severity);
        found
    }

    /// Replaces a remedy that would not work in the present state.
    fn fit_remedy(&self, problem: &mut ProblemReport) {
        let has_no_majority = !self.voters.has_quorum && !self.voters.lacks_only_a_raft_leader();
        let at_active_site = self.all_members().filter(|member| self.is_at_leaders_site(member));
        let remedy = match problem.code {
            ProblemCode::Unreachable if has_no_majority => UNREACHABLE_WITHOUT_MAJORITY,
            ProblemCode::OneVoter if at_active_site.count() > 2 => VOTERS_WILL_RETURN,
            _ => return,
        };
        remedy.clone_into(&mut problem.remedy);
    }

    /// The problems that keep the cluster from being healthy, errors first.
    pub fn problems_without_advice(&self) -> impl Iterator<Item = &ProblemReport> {
        self.problems.iter().filter(|problem| !problem.code.is_advice())
    }

    /// The problem that separates the answering member from a majority, although the other members are running.
    pub fn why_apart(&self) -> Option<&Problem> {
        let own = self.any_member(self.answered_by.as_str()).filter(|_| !self.voters.has_quorum)?;
        own.problems.iter().filter_map(Reported::known).find(|problem| {
            matches!(problem, Problem::TwoSides { .. } | Problem::OtherCertificate { .. })
        })
    }

    fn cluster_problems(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        let voters = self.voters;
        let reachable = voters.reachable;
        let total = voters.total;
        if self.why_apart().is_some() {
            // The other members are running, so the advice to start them, or to recover without them, would be wrong.
            return found;
        } else if voters.lacks_only_a_raft_leader() {
            found.push(Problem::NoRaftLeader(self.answered_by.clone()));
        } else if !voters.has_quorum {
            found.push(Problem::NoMajority {
                seen_from: self.answered_by.clone(),
                reachable,
                total,
            });
        } else if reachable < total {
            found.push(Problem::VotersMissing { reachable, total });
        }
        found.extend(self.not_writable.as_ref().filter(|_| !self.is_standby_cluster()).map(
            |why| match self.system_identifier {
                None if self.leader.is_none() && !self.members.is_empty() => {
                    Problem::NotCreated(self.reason.to_string())
                }
                _ => Problem::NotWritable(why.to_string()),
            },
        ));
        if self.paused {
            found.push(Problem::Paused);
        } else if self.pause_wanted {
            found.push(Problem::PauseRequested);
        }
        if self.members.len() > 1 && self.not_serving().is_none() && !self.has_candidate() {
            found.push(Problem::NoCandidate);
        }
        if total == 2 {
            found.push(Problem::TwoVoters);
        } else if total == 1 && self.members.len() > 1 {
            let voter = self.members.iter().find(|member| member.raft_role == RaftRole::Voter);
            let site = self.prospect(None, &[]).sites.map(|sites| sites.active);
            found.extend(voter.map(|voter| Problem::OneVoter { voter: voter.name.clone(), site }));
        }
        found.extend([NODE, ZONE].into_iter().find_map(|tag| self.shared_place(tag)));
        found
    }

    /// A node or a zone without which no majority or no server remains. Fewer than three voters are a problem of their own.
    fn shared_place(&self, tag: &str) -> Option<Problem> {
        let votes = |member: &&MemberReport| member.raft_role == RaftRole::Voter;
        let voters = Some(self.all_members().filter(votes).count()).filter(|count| *count > 2)?;
        let mut places = self.all_members().filter_map(|member| member.tags.get(tag));
        places.find_map(|place| {
            let is_there = |member: &&MemberReport| member.tags.get(tag) == Some(place);
            let there = self.all_members().filter(is_there);
            let has_all_servers =
                self.members.len() > 1 && self.members.iter().all(|member| is_there(&member));
            let is_vital = has_all_servers || there.clone().filter(votes).count() * 2 >= voters;
            (is_vital && !place.is_empty()).then(|| Problem::SharedPlace {
                kind: tag.to_owned(),
                place: place.clone(),
                members: there.map(|member| member.name.clone()).collect(),
            })
        })
    }

    /// With fewer than three voters, the loss of the majority is a problem of its own, with a better remedy. Only the
    /// standbys themselves count then.
    fn has_candidate(&self) -> bool {
        match self.candidates.as_ref().filter(|_| self.voters.total > 2) {
            Some(candidates) => !candidates.is_empty(),
            None => self.members.iter().any(|member| {
                !member.leads()
                    && member.state == MemberState::Streaming
                    && member.restrictions().permit_leading()
                    && self.is_at_leaders_site(member)
            }),
        }
    }

    fn member_problems(&self, member: &MemberReport) -> Vec<Problem> {
        if member.state == MemberState::Unreachable {
            let problem = Problem::Unreachable(member.reason.to_string());
            return Vec::from_iter(self.why_apart().is_none().then_some(problem));
        }
        let typed = |problem: &Reported<Problem>| match problem.clone() {
            Reported::Known(problem) => problem,
            Reported::Text(text) => Problem::Unknown(text),
        };
        let mut found: Vec<_> = member.problems.iter().map(typed).collect();
        if member.is_witness() {
            return found;
        }
        if member.fenced {
            found.push(Problem::Fenced);
        } else if self.is_standby_without_room(member) {
            // Their remedies do not help here.
            found.retain(|other| {
                !matches!(
                    other,
                    Problem::JobFails { .. }
                        | Problem::NotStreaming(_)
                        | Problem::NoRoomForCopy
                        | Problem::SuperuserLoginFails(_)
                )
            });
            found.push(Problem::StandbyWithoutRoom);
        } else if let Some(problem) = self.delay_problem(member) {
            found.push(problem);
        } else if !member.leads()
            && !member.gets_wal()
            && (self.not_serving().is_none() || self.is_standby_cluster())
        {
            // While no primary serves clients, the standbys cannot stream, and the cluster has a problem that says why.
            found.push(match (&member.state, &member.reason) {
                (MemberState::Copying, _) => {
                    Problem::Copying { percent: member.progress.map_or(0, |copy| copy.percent) }
                }
                (_, Reported::Known(Reason::Stopped)) => Problem::Stopped,
                (state, reason) => {
                    Problem::NotReplicating { state: state.to_string(), reason: reason.to_string() }
                }
            });
        }
        if !member.pending_restart.is_empty() {
            let changes =
                member.pending_restart.iter().map(|(name, change)| format!("{name} {change}"));
            found.push(Problem::PendingRestart(changes.collect()));
        }
        let lag = member.lag.filter(|_| self.delay_problem(member).is_none());
        if let Some(lag) = lag.filter(|lag| lag.replay_bytes > MAX_REPLAY_LAG_BYTES) {
            found.push(Problem::ReplayBehind { bytes: lag.replay_bytes });
        }
        if member.facts.has_checksums == Some(false) {
            let other = self.members.iter().find(|other| other.facts.has_checksums == Some(true));
            found.extend(other.map(|other| Problem::NoChecksums(other.name.clone())));
        }
        found
    }

    /// The problem of a standby that is behind, unless that is intended, or another problem gives the reason.
    fn delay_problem(&self, member: &MemberReport) -> Option<Problem> {
        let leader = self
            .members
            .iter()
            .find(|member| member.leads() && member.state != MemberState::Unreachable)?;
        let delay = *leader.facts.delays.as_ref()?.get(&member.name)?;
        let is_explained = member.problems.iter().any(|problem| {
            matches!(
                problem.known(),
                Some(Problem::ReplayPaused | Problem::ReplayBlocked(_) | Problem::NotStreaming(_))
            )
        });
        if member.has_stalled_stream {
            let upstream = member.upstream.clone().unwrap_or_else(|| leader.name.clone());
            let is_dropped = member.upstream.is_none() && !delay.is_connected;
            Some(Problem::NoWalArrives { seconds: delay.stalled_s, upstream, is_dropped })
        } else if member.state != MemberState::Streaming || is_explained {
            None
        } else if delay.receive_s >= LATE_S {
            Some(Problem::WalArrivesLate { seconds: delay.receive_s })
        } else {
            // A standby that never leads may be meant for long queries, or have `recovery_min_apply_delay`.
            let is_late = delay.replay_s >= LATE_S && !member.has_tag("nofailover");
            is_late.then_some(Problem::ReplayDelayed { seconds: delay.replay_s })
        }
    }

    fn different_versions(&self) -> Option<Problem> {
        let versions = self
            .members
            .iter()
            .filter_map(|member| Some((member.server_version?, member.name.clone())));
        let oldest = versions.clone().min()?;
        let newest = versions.max()?;
        (oldest.0 != newest.0).then_some(Problem::DifferentVersions([oldest, newest]))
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
pub fn different_states(logs: &[AppliedLog]) -> Vec<Problem> {
    let mut found = Vec::new();
    for (nth, one) in logs.iter().enumerate() {
        let differs =
            |other: &&AppliedLog| other.index == one.index && other.checksum != one.checksum;
        found.extend(logs[nth + 1..].iter().filter(differs).map(|other| {
            let members = [one.member.clone(), other.member.clone()];
            Problem::DifferentStates { members, index: one.index }
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{MemberRole, PendingChange, Voters};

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
    fn healthy_cluster_has_no_problems() {
        assert_eq!(healthy().diagnose(), []);
    }

    #[test]
    fn a_node_or_a_zone_with_the_majority_is_reported_as_advice() {
        for (nodes, zones, expected) in [
            (["a", "b", "c"], ["x", "y", "z"], ""),
            (["a", "b", "c"], ["", "", ""], ""),
            (["a", "b", "a"], ["x", "y", "x"], "if the node a failed, because n1, n3 run there"),
            (["a", "b", "c"], ["x", "y", "y"], "if the zone y failed, because n2, n3 run there"),
        ] {
            let mut report = healthy();
            for (nth, member) in report.members.iter_mut().enumerate() {
                member.raft_role = RaftRole::Voter;
                member.tags.insert(NODE.to_owned(), nodes[nth].to_owned());
                member.tags.insert(ZONE.to_owned(), zones[nth].to_owned());
            }
            let found: String = report.diagnose().into_iter().map(|finding| finding.what).collect();
            assert_eq!(found.trim_start_matches("the cluster would stop "), expected);
            report.problems = report.diagnose();
            assert_eq!(report.problems_without_advice().count(), 0);
        }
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
            let found = ClusterReport { voters, ..healthy() }.diagnose();
            assert!(found[0].what.contains(expected), "{found:?}");
        }
    }

    #[test]
    fn remedies_work_in_the_state_in_which_they_are_shown() {
        let remedies = |voters| {
            let mut report = ClusterReport { voters, ..healthy() };
            report.members[0].raft_role = RaftRole::Voter;
            report.members[1..]
                .iter_mut()
                .for_each(|member| member.state = MemberState::Unreachable);
            report.diagnose().into_iter().map(|problem| problem.remedy).collect::<String>()
        };
        let without_majority = remedies(Voters { reachable: 1, total: 3, has_quorum: false });
        assert!(
            without_majority.contains("journalctl") && !without_majority.contains("howdah member")
        );
        let after_recovery = remedies(Voters { reachable: 1, total: 1, has_quorum: true });
        assert!(
            after_recovery.contains("member replace n2") && !after_recovery.contains("witness")
        );
    }

    #[test]
    fn different_states_are_reported_only_for_the_same_index() {
        let log =
            |member: &str, index, checksum| AppliedLog { member: member.into(), index, checksum };
        assert_eq!(different_states(&[log("n1", 7, 1), log("n2", 7, 1), log("n3", 8, 2)]), []);
        assert_eq!(
            different_states(&[log("n1", 7, 1), log("n2", 8, 3), log("n3", 7, 2)]),
            [Problem::DifferentStates { members: ["n1".into(), "n3".into()], index: 7 }]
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
        let found = report.diagnose();
        for expected in [
            "volume",
            "unreachable",
            "fenced",
            "max_connections 40->50",
            "2 of 3",
            "maintenance",
            "15.17 on n3, 15.18 on n2",
        ] {
            assert!(
                found.iter().any(|problem| problem.what.contains(expected)),
                "{expected}: {found:#?}"
            );
        }
        assert!(found.iter().all(|problem| !problem.remedy.is_empty()));
        assert_eq!((found[0].severity, &*found[0].remedy), (Severity::Error, "free some space"));
    }

    #[test]
    fn the_table_gives_code_severity_and_remedy() {
        let report = healthy();
        let (leader, standby) = (report.member("n1"), report.member("n2"));
        let missing = Problem::MissingTablespace("/disk".into());
        for (problem, member, code, severity, remedy) in [
            (&missing, leader, "tablespace_missing", Severity::Error, "`howdah reinit n1`"),
            (&missing, standby, "tablespace_missing", Severity::Warning, "`howdah reinit n2`"),
            (
                &Problem::NewHowdah,
                leader,
                "new_howdah",
                Severity::Warning,
                "`howdah restart --agents`",
            ),
        ] {
            let found = ProblemReport::new(problem, member);
            assert_eq!((found.code.name(), found.severity), (code, severity));
            assert!(found.remedy.ends_with(remedy), "{found:?}");
        }
    }
}
