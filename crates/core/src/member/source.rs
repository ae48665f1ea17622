//! What the standby leader knows of the source of a standby cluster, and what follows from it.

use crate::ids::{BootInstant, HistoryEntry, Lsn, Position, WallTime};
use crate::reason::Diagnostic;
use crate::safety_rules::safety_rules;
use crate::standby_cluster::{Risk, SourceHost, StandbyRefusal};

/// The end of a server's WAL, and the timelines before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalLine {
    pub end: Position,
    pub history: Vec<HistoryEntry>,
}

impl WalLine {
    /// Whether `upstream` has continued without a part of this WAL. A server on an older timeline proves nothing, because it
    /// may only be behind.
    pub fn is_abandoned_by(&self, upstream: &Self) -> bool {
        let Some(its_fork) = upstream.history.last() else { return false };
        if upstream.end.timeline < self.end.timeline {
            return false;
        }
        let same_timeline = |own: &HistoryEntry| upstream.history.contains(own);
        let left_at = upstream.history.iter().find(|it| it.timeline == self.end.timeline);
        match self.history.last() {
            Some(own_fork) if upstream.end.timeline == self.end.timeline => own_fork != its_fork,
            None if upstream.end.timeline == self.end.timeline => false,
            own_fork => {
                left_at.is_none_or(|it| it.end < self.end.lsn)
                    || !own_fork.is_none_or(same_timeline)
            }
        }
    }
}

/// A server of the source that accepts a replication connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceServer {
    pub is_primary: bool,
    pub major: u32,
    pub system_identifier: u64,
    pub wal: WalLine,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostState {
    /// The machine answers, and nothing listens on the port.
    Stopped,
    Silent,
    StartsOrStops,
    /// A server is running, but does not tell more.
    Refuses(Diagnostic),
    Serves(SourceServer),
}

/// The result of an examination. The member's own WAL is read first, and the hosts are asked afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceReport {
    pub system_identifier: u64,
    pub own: WalLine,
    /// The start of the last record, if that is a shutdown checkpoint.
    pub shutdown: Option<Lsn>,
    pub last_commit: Option<WallTime>,
    pub hosts: Vec<(SourceHost, HostState)>,
    /// `restore_command` finds the next segment. This is tried only for a promotion.
    pub archive_has_more: bool,
}

/// The server to stream from: a primary, or the only host.
pub fn upstream_among(hosts: &[(SourceHost, HostState)]) -> Option<(&SourceHost, &SourceServer)> {
    hosts.iter().find_map(|(host, state)| match state {
        HostState::Serves(server) if server.is_primary || hosts.len() == 1 => Some((host, server)),
        _ => None,
    })
}

impl SourceReport {
    fn host_that(&self, is_meant: impl Fn(&HostState) -> bool) -> Option<SourceHost> {
        self.hosts.iter().find(|(_, state)| is_meant(state)).map(|(host, _)| host.clone())
    }
}

/// What was true when an examination began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Circumstances {
    /// The attempt whose promotion was pending.
    pub promotion: Option<u64>,
    /// No WAL could arrive.
    pub was_detached: bool,
}

#[derive(Clone, Debug, Default)]
pub struct SourceView {
    /// Those of the examination that is in progress.
    pub examining: Option<Circumstances>,
    pub last: Option<(Circumstances, Result<SourceReport, Diagnostic>)>,
    pub examined_at: BootInstant,
    /// This host was running after the member's WAL had reached this end, and may have had more.
    continued: Option<(Position, SourceHost)>,
}

impl SourceView {
    pub(super) fn examined(&mut self, result: Result<SourceReport, Diagnostic>, now: BootInstant) {
        if let Ok(report) = &result {
            let end = report.own.end;
            let may_have_more = report.host_that(|state| match state {
                HostState::Serves(SourceServer { wal, system_identifier, .. }) => {
                    wal.end.lsn > end.lsn
                        || wal.end.timeline > end.timeline
                        || *system_identifier != report.system_identifier
                }
                other => matches!(other, HostState::Refuses(_)),
            });
            let known = self.continued.take().filter(|(at, _)| *at == end);
            self.continued = known.or(may_have_more.map(|host| (end, host)));
        }
        self.last = self.examining.take().map(|circumstances| (circumstances, result));
        self.examined_at = now;
    }

    pub fn report(&self) -> Option<&SourceReport> {
        self.last.as_ref()?.1.as_ref().ok()
    }

    /// Whether the last examination permits a promotion (rules P1 and P2); `None` if there was none.
    pub fn verdict(&self, accepts: Risk) -> Option<Result<(), StandbyRefusal>> {
        let refusal = match &self.last.as_ref()?.1 {
            Err(why) => Some(StandbyRefusal::CannotExamine(why.clone())),
            Ok(report) => match accepts {
                Risk::Nothing => self.possible_loss(report),
                Risk::LostCommits => report.host_that(may_write).map(StandbyRefusal::SourceRuns),
                Risk::Anything => None,
            }
            .or(report.archive_has_more.then_some(StandbyRefusal::ArchiveHasMore)),
        };
        Some(refusal.map_or(Ok(()), Err))
    }

    fn possible_loss(&self, report: &SourceReport) -> Option<StandbyRefusal> {
        if report.hosts.is_empty() {
            return Some(StandbyRefusal::OnlyArchive);
        }
        let runs = report.host_that(|it| !matches!(it, HostState::Stopped | HostState::Silent));
        let silent = report.host_that(|it| *it == HostState::Silent);
        let may_run =
            runs.map(StandbyRefusal::SourceRuns).or(silent.map(StandbyRefusal::SourceIsSilent));
        let is_unclean = report.shutdown.is_none() && safety_rules().source_stopped_cleanly;
        let last_commit = report.last_commit;
        let continued = self.continued.clone().filter(|_| report.shutdown.is_some());
        may_run
            .filter(|_| safety_rules().source_is_stopped)
            .or(is_unclean.then_some(StandbyRefusal::NotStoppedCleanly { last_commit }))
            .or(continued.map(|(_, host)| StandbyRefusal::SourceContinued(host)))
    }
}

fn may_write(state: &HostState) -> bool {
    matches!(
        state,
        HostState::Refuses(_) | HostState::Serves(SourceServer { is_primary: true, .. })
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Timeline;

    fn wal(timeline: u32, lsn: u64, history: &[(u32, u64)]) -> WalLine {
        let entry = |&(timeline, end): &(u32, u64)| HistoryEntry {
            timeline: Timeline(timeline),
            end: Lsn(end),
        };
        let end = Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
        WalLine { end, history: history.iter().map(entry).collect() }
    }

    #[test]
    fn only_a_history_without_the_own_wal_shows_a_loss() {
        let upstream = wal(3, 90, &[(1, 20), (2, 50)]);
        for (own, is_abandoned) in [
            (wal(1, 20, &[]), false),
            (wal(1, 21, &[]), true),
            (wal(2, 50, &[(1, 20)]), false),
            (wal(2, 40, &[(1, 25)]), true),
            (wal(3, 99, &[(1, 20), (2, 50)]), false),
            (wal(3, 60, &[(1, 20), (2, 55)]), true),
            (wal(4, 99, &[(1, 20)]), false),
        ] {
            assert_eq!(own.is_abandoned_by(&upstream), is_abandoned, "{own:?}");
        }
        assert!(wal(2, 30, &[(1, 20)]).is_abandoned_by(&wal(3, 90, &[(1, 20)])));
    }

    fn host() -> SourceHost {
        SourceHost { host: "a".into(), port: 1 }
    }

    /// The verdict after these examinations, each with the end of the own WAL and the state of the only host.
    fn after(examinations: &[(u64, HostState)], accepts: Risk) -> Result<(), StandbyRefusal> {
        let mut view = SourceView::default();
        for (end, state) in examinations.iter().cloned() {
            let (own, shutdown, hosts) =
                (wal(1, end, &[]), Some(Lsn(end - 8)), vec![(host(), state)]);
            view.examining = Some(Circumstances::default());
            view.examined(
                Ok(SourceReport { own, shutdown, hosts, ..Default::default() }),
                BootInstant(0),
            );
        }
        view.verdict(accepts).unwrap()
    }

    fn serves(is_primary: bool, end: u64) -> HostState {
        HostState::Serves(SourceServer { is_primary, wal: wal(1, end, &[]), ..Default::default() })
    }

    #[test]
    fn a_source_that_continued_unseen_needs_an_operator_even_after_its_stop() {
        let forked = SourceServer { wal: wal(2, 45, &[(1, 40)]), ..Default::default() };
        let other = SourceServer { system_identifier: 9, ..Default::default() };
        for state in [
            serves(true, 99),
            HostState::Serves(forked),
            HostState::Serves(other),
            HostState::Refuses(Diagnostic::default()),
        ] {
            let stopped_at =
                |end| after(&[(50, state.clone()), (end, HostState::Stopped)], Risk::Nothing);
            assert_eq!(stopped_at(50), Err(StandbyRefusal::SourceContinued(host())));
            assert_eq!(stopped_at(120), Ok(()));
        }
        assert_eq!(
            after(&[(50, serves(false, 50)), (50, HostState::Stopped)], Risk::Nothing),
            Ok(())
        );
    }

    #[test]
    fn each_risk_permits_more_states_of_the_source() {
        for (state, permitted) in [
            (HostState::Stopped, [true, true, true]),
            (HostState::Silent, [false, true, true]),
            (HostState::StartsOrStops, [false, true, true]),
            (serves(false, 50), [false, true, true]),
            (serves(true, 50), [false, false, true]),
            (HostState::Refuses(Diagnostic::default()), [false, false, true]),
        ] {
            let risks = [Risk::Nothing, Risk::LostCommits, Risk::Anything];
            assert_eq!(
                risks.map(|it| after(&[(50, state.clone())], it).is_ok()),
                permitted,
                "{state:?}"
            );
        }
    }
}
