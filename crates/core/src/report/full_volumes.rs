//! What full volumes mean for the cluster.

use super::ClusterReport;
use crate::cluster::activity::job::Job;
use crate::status::problem::{Volume, VolumeState};
use crate::status::{MemberReport, MemberState, Problem, Reported, Voters};

/// With less than a WAL segment, a standby cannot continue.
const SEGMENT_MB: u64 = 16;

fn problems(member: &MemberReport) -> impl Iterator<Item = &Problem> {
    member.problems.iter().filter_map(Reported::known)
}

/// `None` unless the volume of its data or of its WAL is nearly full.
fn free_mb(member: &MemberReport) -> Option<u64> {
    let free_mb = |problem: &Problem| match problem {
        Problem::Volume {
            volume: Volume::Data | Volume::Wal,
            state: VolumeState::NearlyFull { free_mb, .. },
            ..
        } => Some(*free_mb),
        _ => None,
    };
    problems(member).filter_map(free_mb).min()
}

/// On a full volume, PostgreSQL may be unable to log why it does not stream.
fn is_stuck(standby: &MemberReport) -> bool {
    let is_failure = |problem: &Problem| {
        matches!(
            problem,
            Problem::JobFails { job: Job::Start | Job::Follow, .. } | Problem::NotStreaming(_)
        )
    };
    standby.state == MemberState::Running && !standby.gets_wal()
        || problems(standby).any(is_failure)
}

impl ClusterReport {
    /// The remedy stops the standby and deletes its data, so the leader must accept writes, have room, and keep its majority.
    pub(super) fn is_standby_without_room(&self, member: &MemberReport) -> bool {
        let has_room = |leader: &MemberReport| leader.leads() && free_mb(leader).is_none();
        let Voters { reachable, total, .. } = self.voters;
        let must_wait_for_voter = reachable < total && reachable <= total / 2 + 1;
        self.not_writable.is_none()
            && !must_wait_for_voter
            && self.members.iter().any(has_room)
            && free_mb(member).is_some_and(|free_mb| free_mb < SEGMENT_MB)
            && is_stuck(member)
    }

    /// No failover and no standby can then end an outage.
    pub(super) fn are_all_servers_full(&self) -> bool {
        !self.members.is_empty() && self.members.iter().all(|member| free_mb(member).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::MemberRole;
    use crate::text::Diagnostic;

    fn full(free_mb: u64) -> Problem {
        let state = VolumeState::NearlyFull { free_mb, total_mb: 1000, largest: None };
        Problem::Volume { volume: Volume::Data, path: "/data".into(), state }
    }

    fn fails(job: Job) -> Problem {
        Problem::JobFails { job, count: 5, cause: Diagnostic("it has ended".into()) }
    }

    fn cluster(of_leader: Vec<Problem>, of_standby: Vec<Problem>) -> ClusterReport {
        let member = |role, problems: Vec<Problem>| MemberReport {
            role,
            state: MemberState::Streaming,
            problems: problems.into_iter().map(Reported::Known).collect(),
            ..MemberReport::default()
        };
        let members =
            vec![member(MemberRole::Leader, of_leader), member(MemberRole::Replica, of_standby)];
        ClusterReport { members, ..ClusterReport::default() }
    }

    #[test]
    fn a_full_standby_that_does_not_stream_is_named_unless_the_majority_needs_it() {
        let mut report = cluster(vec![], vec![full(0)]);
        report.members[1].state = MemberState::Running;
        for (reachable, total, expected) in
            [(3, 3, true), (2, 3, false), (4, 5, true), (3, 5, false)]
        {
            report.voters = Voters { reachable, total, has_quorum: true };
            let is_named = report.is_standby_without_room(&report.members[1]);
            assert_eq!(is_named, expected, "{reachable} of {total} voters");
        }
    }

    #[test]
    fn only_a_stuck_standby_of_a_leader_with_room_is_to_give_up_its_data() {
        for (of_leader, of_standby, expected) in [
            (vec![], vec![full(0), fails(Job::Start)], (true, false)),
            (vec![full(40)], vec![full(0), fails(Job::Start)], (false, true)),
            (vec![], vec![full(40), fails(Job::Start)], (false, false)),
            (vec![], vec![full(0), fails(Job::Rewind)], (false, false)),
            (vec![], vec![full(0)], (false, false)),
            (vec![], vec![full(0), fails(Job::Follow)], (true, false)),
            (
                vec![],
                vec![full(9), Problem::NotStreaming(Diagnostic("no space".into()))],
                (true, false),
            ),
        ] {
            let report = cluster(of_leader, of_standby);
            let is_stuck = report.is_standby_without_room(&report.members[1]);
            assert_eq!((is_stuck, report.are_all_servers_full()), expected, "{:?}", report.members);
        }
    }
}
