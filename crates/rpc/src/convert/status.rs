//! The status that members exchange.

use std::time::Duration;

use howdah_core::cluster::rules::peer::PeerData;
use howdah_core::status::{CopyProgress, MemberStatus, ProxyReport, ReplicationState, WalSender};
use howdah_core::{
    DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Position, Timeline, WallTime,
};

use super::{decode_pending, encode_pending, facts, present, text_or_empty};
use crate::peer::{Ancestor, Standby, Status};

/// What one receiver gets of the fields that grow with the number of members.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Part<'a> {
    /// It needs only its own entry of `receives`.
    pub receiver: Option<&'a MemberName>,
    pub lacks_lists: bool,
}

pub(crate) fn encode_status(status: &MemberStatus, part: Part<'_>) -> Status {
    let senders = if part.lacks_lists { &[] } else { status.wal_senders.as_slice() };
    let waiting_commits = status.waiting_commits.as_ref();
    let waited_ms = waiting_commits.map_or(0, |(_, waited)| waited.as_millis());

    Status {
        member: status.member.0.clone(),
        node_id: status.node_id.0,
        incarnation: status.incarnation.0,
        state: status.state.to_string(),
        in_recovery: status.in_recovery,
        running: status.running,
        streaming_epoch: status.streaming_epoch.unwrap_or_default().0,
        timeline: status.position.timeline.0,
        receive_lsn: status.position.lsn.0,
        replay_lsn: status.replay_lsn.unwrap_or_default().0,
        promise: status.promise.0,
        data_dir: encode_data(status.data).to_owned(),
        system_identifier: status.system_identifier().unwrap_or(0),
        eligible: status.eligible,
        open_for_clients: status.admits_clients,
        progress_percent: status.progress.map_or(0, |copy| copy.percent),
        progress_bytes: status.progress.map_or(0, |copy| copy.bytes),
        in_progress: status.progress.is_some(),
        server_version: status.server_version.unwrap_or(0),
        postmaster_start_ms: status.started_at.unwrap_or_default().0,
        quorum: status.has_quorum,
        data_id: status.data_id.0,
        stopping: status.stopping,
        checkpointed_since_promotion: status.checkpointed,
        pending_restart: encode_pending(&status.pending_restart),
        replication_state: text_or_empty(status.replication_state.as_ref()),
        oldest_wal_lsn: status.oldest_wal.unwrap_or_default().0,
        is_unchanged: false,
        sent_at_ms: 0,
        lacks_lists: part.lacks_lists,
        replication: senders.iter().cloned().map(Standby::from).collect(),
        replay_lag_ms: status.replay_lag_ms,
        writes_wait_ms: u64::try_from(waited_ms).unwrap_or(u64::MAX),
        open_epoch: status.open_epoch.unwrap_or_default().0,
        closing: status.proxy.handing_over,
        doors_epoch: status.proxy.epoch.unwrap_or_default().0,
        doors_hold_epoch: status.proxy.hold_epoch.unwrap_or_default().0,
        awaits_logins: status.proxy.awaits_logins,
        secrets_version: status.secrets_version,
        ancestors: status.history.iter().map(encode_ancestor).collect(),
        was_writable: status.was_writable,
        facts: facts::encode(status, part),
    }
}

impl From<Status> for MemberStatus {
    fn from(status: Status) -> Self {
        let proxy = decode_proxy(&status);
        let facts = facts::Received::parse(&status.facts).unwrap_or_default();
        let reason = facts::decode(&facts.get("reason")).unwrap_or_default();
        let problems = facts.get::<Vec<_>>("problems").iter().filter_map(facts::decode).collect();
        let waiting_commits = facts::decode(&facts.get("waiting_commits"));
        let waited = Duration::from_millis(status.writes_wait_ms);
        let progress =
            CopyProgress { percent: status.progress_percent, bytes: status.progress_bytes };
        Self {
            member: MemberName(status.member),
            node_id: NodeId(status.node_id),
            incarnation: Incarnation(status.incarnation),
            state: status.state.as_str().into(),
            reason,
            problems,
            has_quorum: status.quorum,
            stopping: status.stopping,
            eligible: status.eligible,
            promise: Epoch(status.promise),
            data: decode_data(&status.data_dir, status.system_identifier),
            data_id: DataId(status.data_id),
            position: Position {
                timeline: Timeline(status.timeline),
                lsn: Lsn(status.receive_lsn),
            },
            history: status.ancestors.iter().map(decode_ancestor).collect(),
            was_writable: status.was_writable,
            facts: facts.fields(),
            peer_facts: facts.fields(),
            outage: facts.get("outage"),
            authorities: facts.get("authorities"),
            progress: status.in_progress.then_some(progress),
            running: status.running,
            in_recovery: status.in_recovery,
            admits_clients: status.open_for_clients,
            server_version: present(status.server_version),
            started_at: present(WallTime(status.postmaster_start_ms)),
            pending_restart: decode_pending(status.pending_restart),
            wal_senders: status.replication.into_iter().map(WalSender::from).collect(),
            streaming_epoch: present(Epoch(status.streaming_epoch)),
            replication_state: present(&*status.replication_state).map(ReplicationState::from),
            replay_lsn: present(Lsn(status.replay_lsn)),
            replay_lag_ms: status.replay_lag_ms,
            open_epoch: present(Epoch(status.open_epoch)),
            checkpointed: status.checkpointed_since_promotion,
            oldest_wal: present(Lsn(status.oldest_wal_lsn)),
            waiting_commits: waiting_commits.map(|why| (why, waited)),
            slot_positions: facts.get("slot_positions"),
            secrets_version: status.secrets_version,
            proxy,
            backups: facts.get("backups"),
            receives: facts.get("receives"),
            readiness: facts.get("readiness"),
        }
    }
}

fn decode_proxy(status: &Status) -> ProxyReport {
    ProxyReport {
        epoch: present(Epoch(status.doors_epoch)),
        hold_epoch: present(Epoch(status.doors_hold_epoch)),
        awaits_logins: status.awaits_logins,
        handing_over: status.closing,
    }
}

fn encode_data(data: Option<PeerData>) -> &'static str {
    match data {
        None => "unknown",
        Some(PeerData::Empty) => "empty",
        Some(PeerData::Unusable) => "unusable",
        Some(PeerData::Cluster(_)) => "cluster",
    }
}

fn decode_data(name: &str, system_identifier: u64) -> Option<PeerData> {
    [PeerData::Empty, PeerData::Unusable, PeerData::Cluster(system_identifier)]
        .into_iter()
        .find(|data| encode_data(Some(*data)) == name)
}

fn encode_ancestor(entry: &HistoryEntry) -> Ancestor {
    Ancestor { timeline: entry.timeline.0, end_lsn: entry.end.0 }
}

fn decode_ancestor(ancestor: &Ancestor) -> HistoryEntry {
    HistoryEntry { timeline: Timeline(ancestor.timeline), end: Lsn(ancestor.end_lsn) }
}

impl From<WalSender> for Standby {
    fn from(sender: WalSender) -> Self {
        let WalSender { user, application_name, client_addr, state, sync_state, flushed } = sender;
        let flush_lsn = flushed.unwrap_or_default().0;
        Self { user, application_name, client_addr, state, sync_state, flush_lsn }
    }
}

impl From<Standby> for WalSender {
    fn from(standby: Standby) -> Self {
        let Standby { user, application_name, client_addr, state, sync_state, flush_lsn } = standby;
        let flushed = present(Lsn(flush_lsn));
        Self { user, application_name, client_addr, state, sync_state, flushed }
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::cluster::rules::peer::{PeerFacts, Restart};
    use howdah_core::member::view::WaitingCommits;
    use howdah_core::status::{
        BackupFacts, MemberFacts, MemberState, OpenOutage, PendingChange, Readiness, Reported,
    };
    use howdah_core::{Problem, Reason};

    use super::*;

    /// No field has its default value, so that a field that the conversion forgets is noticed.
    fn full_status() -> MemberStatus {
        let waiting = Reported::Known(WaitingCommits { missing: vec!["n2".into()] });
        let (began, cause) =
            (WallTime(32), howdah_core::cluster::history::journal::OutageCause::ServerHung);
        MemberStatus {
            outage: Some(OpenOutage {
                began,
                noticed_after_ms: 33,
                is_estimate: true,
                cause,
                from: None,
            }),
            facts: MemberFacts {
                settings_version: 14,
                copied_slots: Some(["copy".into()].into()),
                ..MemberFacts::default()
            },
            peer_facts: PeerFacts {
                restart: Some(Restart::Due),
                lacks_slot: true,
                ..PeerFacts::default()
            },
            authorities: Some(Default::default()),
            member: "n1".into(),
            node_id: NodeId(1),
            incarnation: Incarnation(2),
            state: MemberState::Copying,
            reason: Reported::Known(Reason::Leads(Epoch(7))),
            problems: vec![Reported::Known(Problem::NoSynchronousStandby)],
            has_quorum: true,
            stopping: true,
            eligible: true,
            promise: Epoch(3),
            data: Some(PeerData::Cluster(4)),
            data_id: DataId(5),
            position: Position { timeline: Timeline(6), lsn: Lsn(7) },
            history: vec![HistoryEntry { timeline: Timeline(8), end: Lsn(9) }],
            was_writable: true,
            progress: Some(CopyProgress { percent: 10, bytes: 11 }),
            running: true,
            in_recovery: true,
            admits_clients: true,
            server_version: Some(12),
            started_at: Some(WallTime(13)),
            pending_restart: [("port".to_owned(), PendingChange::parse("1->2"))].into(),
            wal_senders: vec![WalSender { flushed: Some(Lsn(15)), ..WalSender::default() }],
            streaming_epoch: Some(Epoch(16)),
            replication_state: Some(ReplicationState::ArchiveRecovery),
            replay_lsn: Some(Lsn(17)),
            replay_lag_ms: 18,
            open_epoch: Some(Epoch(19)),
            checkpointed: true,
            oldest_wal: Some(Lsn(20)),
            waiting_commits: Some((waiting, Duration::from_secs(21))),
            slot_positions: [("n2".to_owned(), Lsn(22))].into(),
            secrets_version: 23,
            proxy: ProxyReport {
                epoch: Some(Epoch(24)),
                hold_epoch: Some(Epoch(25)),
                awaits_logins: true,
                handing_over: true,
            },
            backups: Some(BackupFacts { port: 26, ..BackupFacts::default() }),
            receives: Some([("n2".into(), Incarnation(27))].into()),
            readiness: Some(Readiness::Joining),
        }
    }

    #[test]
    fn status_arrives_unchanged() {
        for status in [full_status(), MemberStatus::default()] {
            assert_eq!(MemberStatus::from(encode_status(&status, Part::default())), status);
        }
    }

    #[test]
    fn unknown_fact_of_a_newer_version_hides_no_other_fact() {
        let facts =
            br#"{"reason": "Leads2", "problems": [{"New": 1}, "NoSynchronousStandby"], "x": 1,
                 "restart": "Soon", "lacks_slot": true, "load": 1, "settings_version": 2}"#;
        let status = MemberStatus::from(Status { facts: facts.to_vec(), ..Status::default() });
        assert!(status.reason.to_string().contains("Leads2"), "{status:?}");
        assert!(status.problems[0].to_string().contains("New"), "{status:?}");
        assert_eq!(status.problems[1], Reported::Known(Problem::NoSynchronousStandby));
        assert_eq!(status.peer_facts, PeerFacts { lacks_slot: true, ..PeerFacts::default() });
        assert_eq!(status.facts, MemberFacts { settings_version: 2, ..MemberFacts::default() });
    }
}
