//! What the standby leader knows of the source of a standby cluster, and what follows from it.

use std::time::Duration;

use crate::cluster::standby_cluster::{Risk, SourceHost, StandbyRefusal};
use crate::ids::{BootInstant, HistoryEntry, Lsn, Position, WallTime};
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// If no host has answered for this time, the source may have been started and stopped again.
const LONGEST_GAP: Duration = Duration::from_secs(10);

/// The end of a server's WAL, and the timelines before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalLine {
    pub end: Position,
    pub history: Vec<HistoryEntry>,
}

impl WalLine {
    /// Whether `upstream` has continued without a part of this WAL. An upstream server that is merely behind has not.
    pub fn is_abandoned_by(&self, upstream: &Self) -> bool {
        let differs = self.history.iter().zip(&upstream.history).any(|(own, its)| own != its);
        // Where their common history ends, each one has left the timeline, or is still on it.
        let depth = self.history.len().min(upstream.history.len());
        let on_last = |wal: &Self| match wal.history.get(depth) {
            Some(left) => (Position { timeline: left.timeline, lsn: left.end }, true),
            None => (wal.end, false),
        };
        let (own, has_left) = on_last(self);
        let (its, it_has_left) = on_last(upstream);
        differs
            || own.timeline != its.timeline
            || it_has_left && its.lsn < own.lsn
            || has_left && own.lsn < its.lsn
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
    /// The member has streamed from the source, and has examined it without a gap until this time.
    watched_until: Option<BootInstant>,
}

impl SourceView {
    /// Called whenever the member is seen to stream from the source.
    pub(super) fn streamed(&mut self, now: BootInstant) {
        self.watched_until = Some(now);
    }

    pub(super) fn examined(&mut self, result: Result<SourceReport, Diagnostic>, now: BootInstant) {
        self.watched_until.take_if(|until| now.since(*until) > LONGEST_GAP);
        if let Ok(report) = &result {
            // An answer from any host continues the watch, but only a stream can begin it again after a gap (rule P2).
            if report.host_that(|state| *state != HostState::Silent).is_some() {
                self.watched_until = self.watched_until.and(Some(now));
            }
            let end = report.own.end;
            let may_have_more = report.host_that(|state| match state {
                HostState::Serves(SourceServer { wal, system_identifier, .. }) => {
                    wal.end.lsn > end.lsn
                        || wal.end.timeline > end.timeline
                        || *system_identifier != report.system_identifier
                }
                other => matches!(other, HostState::Refuses(_)),
            });
            // A host that may have had more WAL is remembered until the end of this member's WAL changes, even if the host
            // stops.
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
        let (_, examination) = self.last.as_ref()?;
        let report = match examination {
            Ok(report) => report,
            Err(why) => return Some(Err(StandbyRefusal::CannotExamine(why.clone()))),
        };
        let refusal = match accepts {
            Risk::Nothing => self.possible_loss(report),
            Risk::LostCommits => report.host_that(may_write).map(StandbyRefusal::SourceRuns),
            Risk::Anything => None,
        };
        Some(match refusal {
            Some(refusal) => Err(refusal),
            None if report.archive_has_more => Err(StandbyRefusal::ArchiveHasMore),
            None => Ok(()),
        })
    }

    /// Why the source may have commits that this member lacks.
    fn possible_loss(&self, report: &SourceReport) -> Option<StandbyRefusal> {
        if report.hosts.is_empty() {
            return Some(StandbyRefusal::OnlyArchive);
        }

        // Each host must refuse the connection. One that is silent may be running (rule P1).
        if safety_rules().source_is_stopped {
            let answers =
                |state: &HostState| !matches!(state, HostState::Stopped | HostState::Silent);
            if let Some(host) = report.host_that(answers) {
                return Some(StandbyRefusal::SourceRuns(host));
            }
            if let Some(host) = report.host_that(|state| *state == HostState::Silent) {
                return Some(StandbyRefusal::SourceIsSilent(host));
            }
        }

        // The WAL must end with a shutdown checkpoint, and the source must not have run since (rule P2).
        if report.shutdown.is_none() && safety_rules().source_stopped_cleanly {
            return Some(StandbyRefusal::NotStoppedCleanly { last_commit: report.last_commit });
        }
        if report.shutdown.is_some()
            && let Some((_, host)) = &self.continued
        {
            return Some(StandbyRefusal::SourceContinued(host.clone()));
        }
        self.watched_until.is_none().then_some(StandbyRefusal::NotWatched)
    }
}

/// Whether a host in this state may accept writes. That includes one that is stopping: during a smart shutdown, the existing
/// sessions continue.
fn may_write(state: &HostState) -> bool {
    matches!(
        state,
        HostState::Refuses(_)
            | HostState::StartsOrStops
            | HostState::Serves(SourceServer { is_primary: true, .. })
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
            (wal(4, 99, &[(1, 20)]), true),
            (wal(4, 99, &[(1, 20), (2, 50), (3, 90)]), false),
            (wal(4, 99, &[(1, 20), (2, 50), (3, 80)]), true),
        ] {
            assert_eq!(own.is_abandoned_by(&upstream), is_abandoned, "{own:?}");
        }
        assert!(wal(2, 30, &[(1, 20)]).is_abandoned_by(&wal(3, 90, &[(1, 20)])));
    }

    fn host() -> SourceHost {
        SourceHost { host: "a".into(), port: 1 }
    }

    /// The verdict after these examinations, each with the end of the own WAL and the state of the only host. They are 4 s apart.
    fn continuing(
        mut view: SourceView,
        examinations: &[(u64, HostState)],
        accepts: Risk,
    ) -> Result<(), StandbyRefusal> {
        for (end, state) in examinations.iter().cloned() {
            let (own, shutdown, hosts) =
                (wal(1, end, &[]), Some(Lsn(end - 8)), vec![(host(), state)]);
            view.examining = Some(Circumstances::default());
            let now = view.examined_at + Duration::from_secs(4);
            view.examined(Ok(SourceReport { own, shutdown, hosts, ..Default::default() }), now);
        }
        view.verdict(accepts).unwrap()
    }

    fn after(examinations: &[(u64, HostState)], accepts: Risk) -> Result<(), StandbyRefusal> {
        let mut view = SourceView::default();
        view.streamed(BootInstant(0));
        continuing(view, examinations, accepts)
    }

    #[test]
    fn only_a_member_that_has_watched_the_source_since_its_stream_is_promoted() {
        let (stopped, silent) = ((50, HostState::Stopped), (50, HostState::Silent));
        let long = vec![stopped.clone(); 9];
        assert_eq!(after(&long, Risk::Nothing), Ok(()));
        assert_eq!(
            continuing(SourceView::default(), &long, Risk::Nothing),
            Err(StandbyRefusal::NotWatched)
        );
        assert_eq!(after(&[silent.clone(), stopped.clone()], Risk::Nothing), Ok(()));
        assert_eq!(
            after(&[silent.clone(), silent, stopped], Risk::Nothing),
            Err(StandbyRefusal::NotWatched)
        );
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
            (HostState::StartsOrStops, [false, false, true]),
            (serves(false, 50), [false, true, true]),
            (serves(true, 50), [false, false, true]),
            (HostState::Refuses(Diagnostic::default()), [false, false, true]),
        ] {
            let risks = [Risk::Nothing, Risk::LostCommits, Risk::Anything];
            assert_eq!(
                risks.map(|risk| after(&[(50, state.clone())], risk).is_ok()),
                permitted,
                "{state:?}"
            );
        }
    }
}
