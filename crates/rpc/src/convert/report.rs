//! The report that `Status` of the control API returns. Its facts arrive as texts.

use std::time::Duration;

use howdah_core::cluster::history::journal::Severity;
use howdah_core::ids::millis;
use howdah_core::report::{
    AppliedLog, ClusterReport, Level, ProblemReport, ScheduledOperation, Summary,
};
use howdah_core::status::{CopyProgress, Lag, MemberReport, ReplicationState, Reported, Voters};
use howdah_core::{Epoch, Lsn, MemberName, Timeline, WallTime};

use super::facts::Received;
use super::{decode_pending, encode_pending, named, present, text_or_empty};
use crate::control::{self, ClusterStatus, LogResponse, Member, PendingSwitchover};

/// The value of `synchronous_mode` if commits wait for no standby, and are not meant to.
const ASYNCHRONOUS: &str = "off";

impl From<ClusterReport> for ClusterStatus {
    fn from(report: ClusterReport) -> Self {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let candidates = report.candidates.into_iter().flatten().map(|name| name.0).collect();
        Self {
            summary: report.summary.map(|summary| {
                let Summary { state, level, headline, details, outlook, command } = summary;
                let level = level.name().to_owned();
                control::Summary { state, level, headline, details, outlook, command, candidates }
            }),
            left_behind: report.left_behind.iter().map(ToString::to_string).collect(),
            problems: report.problems.into_iter().map(Into::into).collect(),
            scope: report.scope,
            system_identifier: report.system_identifier.unwrap_or(0),
            epoch: report.epoch.0,
            timeline: report.timeline.unwrap_or_default().0,
            raft_leader: report.raft_leader.unwrap_or_default().0,
            quorum_reached: count(report.voters.reachable),
            quorum_size: count(report.voters.total),
            quorum: report.voters.has_quorum,
            leader: report.leader.unwrap_or_default().0,
            lease: report.lease.to_string(),
            ttl_ms: report.ttl_ms,
            answered_by: report.answered_by.0,
            members: report.members.into_iter().map(Member::from).collect(),
            witnesses: report.witnesses.into_iter().map(Member::from).collect(),
            open_election: report.open_election.unwrap_or_default().0,
            switchover: report
                .switchover
                .map(|(from, to)| PendingSwitchover { from: from.0, to: to.0 }),
            reason: report.reason.to_string(),
            synchronous_mode: report
                .synchrony
                .map_or(ASYNCHRONOUS.to_owned(), |synchrony| synchrony.to_string()),
            paused: report.paused,
            refuses_writes: report.refuses_writes,
            not_writable_because: text_or_empty(report.not_writable),
            pause_wanted: report.pause_wanted,
            scheduled: report.scheduled.into_iter().map(Into::into).collect(),
            feature_level: report.feature_level,
            ignores_site_tag: report.ignores_site_tag,
            is_applying: report.is_applying,
            steps_in_progress: report.steps_in_progress,
            procedure_json: report
                .sequence
                .and_then(|sequence| serde_json::to_string(&sequence).ok())
                .unwrap_or_default(),
        }
    }
}

impl From<ClusterStatus> for ClusterReport {
    fn from(status: ClusterStatus) -> Self {
        let synchrony = present(status.synchronous_mode).filter(|mode| mode != ASYNCHRONOUS);
        let names = |summary: &control::Summary| {
            summary.candidates.iter().cloned().map(MemberName).collect()
        };
        Self {
            problems: status.problems.into_iter().map(Into::into).collect(),
            candidates: status.summary.as_ref().map(names),
            left_behind: status.left_behind.into_iter().map(Reported::Text).collect(),
            summary: status.summary.map(|summary| {
                let control::Summary { state, level, headline, details, outlook, command, .. } =
                    summary;
                let level = Level::ALL
                    .into_iter()
                    .find(|known| known.name() == level)
                    .unwrap_or(Level::Warning);
                Summary { state, level, headline, details, outlook, command }
            }),
            scope: status.scope,
            system_identifier: present(status.system_identifier),
            epoch: Epoch(status.epoch),
            timeline: present(Timeline(status.timeline)),
            leader: named(&status.leader),
            lease: status.lease.as_str().into(),
            ttl_ms: status.ttl_ms,
            refuses_writes: status.refuses_writes,
            not_writable: present(status.not_writable_because).map(Reported::Text),
            raft_leader: named(&status.raft_leader),
            voters: Voters {
                reachable: status.quorum_reached as usize,
                total: status.quorum_size as usize,
                has_quorum: status.quorum,
            },
            answered_by: MemberName(status.answered_by),
            reason: Reported::Text(status.reason),
            open_election: present(Epoch(status.open_election)),
            switchover: status
                .switchover
                .map(|pending| (MemberName(pending.from), MemberName(pending.to))),
            scheduled: status.scheduled.into_iter().map(Into::into).collect(),
            feature_level: status.feature_level,
            ignores_site_tag: status.ignores_site_tag,
            is_applying: status.is_applying,
            steps_in_progress: status.steps_in_progress,
            sequence: serde_json::from_slice(status.procedure_json.as_bytes()).ok(),
            synchrony: synchrony.map(Reported::Text),
            paused: status.paused,
            pause_wanted: status.pause_wanted,
            members: status.members.into_iter().map(MemberReport::from).collect(),
            witnesses: status.witnesses.into_iter().map(MemberReport::from).collect(),
        }
    }
}

impl From<ProblemReport> for control::Problem {
    fn from(
        ProblemReport { code, severity, member, subject, what, remedy }: ProblemReport,
    ) -> Self {
        let severity = Level::from(severity).name().to_owned();
        let member = member.unwrap_or_default().0;
        Self { code: code.to_string(), severity, member, subject, what, remedy }
    }
}

impl From<control::Problem> for ProblemReport {
    fn from(problem: control::Problem) -> Self {
        let control::Problem { code, severity, member, subject, what, remedy } = problem;
        let severity =
            if severity == Level::Error.name() { Severity::Error } else { Severity::Warning };
        Self { code: code.as_str().into(), severity, member: named(&member), subject, what, remedy }
    }
}

impl From<MemberReport> for Member {
    fn from(member: MemberReport) -> Self {
        Self {
            troubles: member.problem_texts(),
            howdah_version: text_or_empty(member.howdah_version()),
            name: member.name.0,
            host: member.host,
            control_address: member.control_address,
            api_url: member.api_url,
            role: member.role.to_string(),
            state: member.state.to_string(),
            timeline: member.timeline.unwrap_or_default().0,
            receive_lsn: member.receive_lsn.unwrap_or_default().0,
            replay_lsn: member.replay_lsn.unwrap_or_default().0,
            receive_lag_bytes: member.lag.unwrap_or_default().receive_bytes,
            replay_lag_bytes: member.lag.unwrap_or_default().replay_bytes,
            lag_known: member.lag.is_some(),
            age_ms: millis(member.age),
            reason: member.reason.to_string(),
            tags: member.tags.into_iter().collect(),
            node_id: member.node_id.to_string(),
            raft_role: member.raft_role.to_string(),
            progress_percent: member.progress.map_or(0, |copy| copy.percent),
            progress_bytes: member.progress.map_or(0, |copy| copy.bytes),
            in_progress: member.progress.is_some(),
            open_for_clients: member.admits_clients,
            ready: member.is_ready,
            not_ready_because: text_or_empty(member.not_ready.as_ref()),
            uses_member_certificate: member.facts.uses_member_certificate,
            facts: serde_json::to_vec(&member.facts).unwrap_or_default(),
            server_version: member.server_version.unwrap_or(0),
            postmaster_start_ms: member.started_at.unwrap_or_default().0,
            promise: member.promise.0,
            pending_restart: encode_pending(&member.pending_restart),
            fenced: member.fenced,
            replication_state: text_or_empty(member.replication_state),
            upstream: member.upstream.unwrap_or_default().0,
        }
    }
}

impl From<Member> for MemberReport {
    fn from(member: Member) -> Self {
        let lag =
            Lag { receive_bytes: member.receive_lag_bytes, replay_bytes: member.replay_lag_bytes };
        let progress =
            CopyProgress { percent: member.progress_percent, bytes: member.progress_bytes };
        Self {
            facts: Received::parse(&member.facts).unwrap_or_default().fields(),
            name: MemberName(member.name),
            host: member.host,
            control_address: member.control_address,
            api_url: member.api_url,
            node_id: member.node_id.parse().unwrap_or_default(),
            role: member.role.as_str().into(),
            raft_role: member.raft_role.as_str().into(),
            state: member.state.as_str().into(),
            age: Duration::from_millis(member.age_ms),
            reason: Reported::Text(member.reason),
            problems: member.troubles.into_iter().map(Reported::Text).collect(),
            tags: member.tags.into_iter().collect(),
            fenced: member.fenced,
            admits_clients: member.open_for_clients,
            timeline: present(Timeline(member.timeline)),
            receive_lsn: present(Lsn(member.receive_lsn)),
            replay_lsn: present(Lsn(member.replay_lsn)),
            lag: member.lag_known.then_some(lag),
            replication_state: present(&*member.replication_state).map(ReplicationState::from),
            has_stalled_stream: false,
            upstream: named(&member.upstream),
            progress: member.in_progress.then_some(progress),
            is_ready: member.ready,
            not_ready: present(member.not_ready_because).map(Reported::Text),
            server_version: present(member.server_version),
            started_at: present(WallTime(member.postmaster_start_ms)),
            promise: Epoch(member.promise),
            pending_restart: decode_pending(member.pending_restart),
        }
    }
}

impl From<ScheduledOperation> for control::ScheduledOperation {
    fn from(entry: ScheduledOperation) -> Self {
        Self {
            operation: entry.kind.to_string(),
            at_ms: entry.at.0,
            member: entry.member.0,
            candidate: entry.candidate.unwrap_or_default().0,
        }
    }
}

impl From<control::ScheduledOperation> for ScheduledOperation {
    fn from(entry: control::ScheduledOperation) -> Self {
        Self {
            kind: entry.operation.as_str().into(),
            at: WallTime(entry.at_ms),
            member: MemberName(entry.member),
            candidate: named(&entry.candidate),
        }
    }
}

impl From<LogResponse> for AppliedLog {
    fn from(log: LogResponse) -> Self {
        Self {
            member: MemberName(log.member),
            index: log.applied_index,
            checksum: log.state_checksum,
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::status::{AgentFacts, MemberFacts};

    use super::*;

    fn full_member() -> Member {
        let agent = Some(AgentFacts { version: "0.3.0".into(), started_at: WallTime(12) });
        let facts = MemberFacts {
            agent,
            uses_member_certificate: true,
            settings_version: 13,
            ..MemberFacts::default()
        };
        Member {
            facts: serde_json::to_vec(&facts).unwrap(),
            name: "n1".into(),
            host: "a:1".into(),
            control_address: "a:2".into(),
            howdah_version: "0.3.0".into(),
            api_url: "http://a:3/patroni".into(),
            role: "Sync Standby".into(),
            state: "a state of a newer version".into(),
            timeline: 1,
            receive_lsn: 2,
            replay_lsn: 3,
            receive_lag_bytes: 4,
            replay_lag_bytes: 5,
            lag_known: true,
            age_ms: 6,
            reason: "follows".into(),
            tags: [("zone".into(), "a".into())].into(),
            node_id: "00000000000000ff".into(),
            raft_role: "learner".into(),
            progress_percent: 7,
            in_progress: true,
            open_for_clients: true,
            ready: true,
            not_ready_because: "it is stopping".into(),
            uses_member_certificate: true,
            server_version: 8,
            postmaster_start_ms: 9,
            promise: 10,
            progress_bytes: 11,
            pending_restart: [("port".into(), "1->2".into())].into(),
            fenced: true,
            troubles: vec!["full".into()],
            replication_state: "streaming".into(),
            upstream: "n2".into(),
        }
    }

    /// No field has its default value, so that a field that a conversion forgets is noticed.
    #[test]
    fn report_is_sent_as_it_was_received() {
        let (operation, candidate) = ("restart".into(), "n3".into());
        let scheduled =
            control::ScheduledOperation { operation, at_ms: 1, member: "n1".into(), candidate };
        let status = ClusterStatus {
            witnesses: Vec::new(),
            summary: Some(control::Summary {
                state: "election".into(),
                level: "error".into(),
                headline: "a".into(),
                details: vec!["b".into()],
                outlook: "c".into(),
                command: "d".into(),
                candidates: vec!["n2".into()],
            }),
            left_behind: vec!["e".into()],
            feature_level: 4,
            ignores_site_tag: true,
            is_applying: true,
steps_in_progress: vec!["restore, step 1 of 3".into()],
            procedure_json: r#"{"id":1,"kind":"Restart","steps":[{"member":"n1","task":"CatchUp","result":{"Ok":null}}],"progressed_at":7}"#.into(),
            problems: vec![control::Problem {
                code: "a code of a newer version".into(),
                severity: "error".into(),
                member: "n1".into(),
                subject: "f".into(),
                what: "g".into(),
                remedy: "h".into(),
            }],
            scope: "demo".into(),
            system_identifier: 1,
            epoch: 2,
            timeline: 3,
            raft_leader: "n2".into(),
            quorum_reached: 4,
            quorum_size: 5,
            quorum: true,
            leader: "n3".into(),
            lease: "held".into(),
            ttl_ms: 6,
            answered_by: "n4".into(),
            members: vec![full_member()],
            open_election: 7,
            switchover: Some(PendingSwitchover { from: "n1".into(), to: "n2".into() }),
            reason: "leads".into(),
            synchronous_mode: "on: n2".into(),
            paused: true,
            refuses_writes: true,
            not_writable_because: "no leader".into(),
            pause_wanted: true,
            scheduled: vec![scheduled],
        };
        assert_eq!(ClusterStatus::from(ClusterReport::from(status.clone())), status);
    }
}
