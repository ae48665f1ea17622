//! Whether the local PostgreSQL serves clients, according to the host's checks (rules W1 to W5 in docs/protocol.md).

use std::time::Duration;

use super::Member;
use crate::cluster::activity::job::Job;
use crate::ids::{BootInstant, Epoch};
use crate::member::view::{PgView, Replay};
use crate::text::Diagnostic;

/// The server that the host must check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckOrder {
    pub pid: i32,
    /// Commits are checked, too.
    pub is_primary: bool,
    /// The leader's clients cannot write, so this member needs current evidence that it could take over.
    pub is_urgent: bool,
}

/// One check whether a new session opens and, on a primary, whether commits complete.
#[derive(Clone, Debug)]
pub struct ClientCheck {
    pub pid: i32,
    pub started_at: BootInstant,
    pub result: CheckResult,
    /// Open sessions have just completed a commit, whatever the result.
    pub commits_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Passed,
    /// The check has failed, and the host has found a cause for which a failover is no remedy.
    Excused(Excuse),
    Failed(Symptom, Diagnostic),
}

/// The complete list of the causes for which a leader keeps its lease although its check fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excuse {
    /// The server's processes wait for a CPU, or for a disk that completes their requests.
    Overload,
    /// A session waits for a lock on a catalog, or the table of locks is full.
    Lock,
    /// All connections are in use.
    Connections,
    /// PostgreSQL rejects the statement because of the data or its settings, as before a wraparound.
    Data,
    /// Only the agent is locked out: its accounts are refused, or its socket is missing.
    AgentAccess,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The server refuses new sessions in a way that ends with a restart, as during a shutdown.
    NeedsRestart,
    /// The postmaster cannot start a process for a new session.
    NoProcesses,
    /// New sessions fail in another way.
    NoSessions,
    /// New sessions do not open in time.
    NoAnswer,
    NoCommits,
    /// A volume is read-only or stalled. Commits that do not need it may still complete.
    VolumeFails,
    /// The same for a volume that is full.
    VolumeFull,
}

impl Symptom {
    pub fn affects_logins(self) -> bool {
        matches!(self, Self::NeedsRestart | Self::NoProcesses | Self::NoSessions | Self::NoAnswer)
    }
}

/// A series of failed checks, without one that has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failing {
    /// When the first of them began, plus the time of the excused checks since.
    pub since: BootInstant,
    /// When the last of them began.
    pub repeated_at: BootInstant,
    /// The time until the end of the last one. It does not grow without a new result.
    pub lasted: Duration,
    pub symptom: Symptom,
    pub cause: Diagnostic,
    /// See [`ClientCheck::commits_complete`].
    pub commits_complete: bool,
}

/// What the checks of one server have shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    pub failing: Option<Failing>,
    /// When the last check began that has seen a commit complete.
    committed_at: BootInstant,
    /// For how long the checks had failed before an excuse, which may be a consequence of the fault (rule W2).
    paused_after: Duration,
    /// When the last check that passed began.
    pub passed_at: Option<BootInstant>,
    /// When the first check of the server in its present role began.
    pub first_at: Option<BootInstant>,
}

impl Health {
    fn note(&mut self, check: ClientCheck, now: BootInstant) {
        self.first_at.get_or_insert(check.started_at);
        let earlier = self.failing.take();
        let paused_after = std::mem::take(&mut self.paused_after);
        let ClientCheck { started_at, commits_complete, .. } = check;
        if commits_complete {
            self.committed_at = started_at;
        }
        match check.result {
            CheckResult::Passed => self.passed_at = Some(started_at),
            CheckResult::Excused(_) if commits_complete => {}
            // The first check without an answer cannot show overload, so it does not count against a later excuse.
            CheckResult::Excused(_) => {
                let confirmed = earlier.map(|failing| failing.repeated_at.since(failing.since));
                self.paused_after = confirmed.unwrap_or(paused_after);
            }
            CheckResult::Failed(symptom, cause) => {
                let since = earlier.map_or(started_at - paused_after, |failing| failing.since);
                let (repeated_at, lasted) = (started_at, now.since(since));
                self.failing =
                    Some(Failing { since, repeated_at, lasted, symptom, cause, commits_complete });
            }
        }
    }
}

/// What a member has heard of the checks of the others.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Heard {
    /// Since when the leader has been reporting failed checks.
    leader_fails: Option<BootInstant>,
    /// Since when a standby has been reporting that it would serve.
    pub standby_is_fit: Option<BootInstant>,
}

impl Member {
    /// Called before each decision.
    pub(super) fn observe_checks_of_others(&mut self) {
        let leader = self.state.held().and_then(|record| self.peers.get(&record.holder));
        let fails = leader.is_some_and(|report| report.status.facts.cannot_serve);
        let is_fit = self.peers.values().any(|report| {
            report.status.facts.would_serve
                && self.now.since(report.received_at) <= self.config.timings.status_recent
        });
        let since =
            |holds: bool, earlier: Option<BootInstant>| holds.then(|| earlier.unwrap_or(self.now));
        self.heard = Heard {
            leader_fails: since(fails, self.heard.leader_fails),
            standby_is_fit: since(is_fit, self.heard.standby_is_fit),
        };
    }

    /// The server that the host must check; `None` while it is not expected to serve clients.
    pub fn check_order(&self) -> Option<CheckOrder> {
        let pid = self.postgres.pid()?;
        // No checks are made during a long job, except during a kill: that can take for ever if a process waits for a disk,
        // and the leader must still be able to give up its lease.
        let is_changing = self.job().is_some_and(|job| !job.is_short() && job != Job::Kill);
        let has_started = self.server().is_some() || self.postgres.admits_clients();
        (has_started && !is_changing && !self.support.is_suspended).then(|| CheckOrder {
            pid,
            is_primary: self.postgres.may_write(),
            is_urgent: self.heard.leader_fails.is_some(),
        })
    }

    /// Records the result of a check, unless it concerns another server, or began before the server was last expected to
    /// serve clients (rule W1).
    pub(super) fn checked(&mut self, check: ClientCheck) {
        let is_ordered = self.check_order().is_some_and(|order| order.pid == check.pid);
        if is_ordered && check.started_at >= self.unchecked_until {
            if let Some(epoch) = self.postgres.primary_epoch() {
                let first = &mut self.postgres.first_check_as_primary;
                first.take_if(|(earlier, _)| *earlier != epoch);
                first.get_or_insert((epoch, check.started_at));
            }
            if check.result == CheckResult::Passed {
                self.faults.unproven_restart = None;
            }
            self.postgres.health().note(check, self.now);
        }
    }

    /// Called in each step. A failure during a start, a shutdown, a promotion or a suspension proves nothing.
    pub(super) fn forget_outdated_checks(&mut self) {
        if self.check_order().is_some() {
            return;
        }
        self.unchecked_until = self.now;
        // An outage that has been reported continues until the server has ended.
        let is_stopping = matches!(self.job(), Some(Job::Stop | Job::Restart));
        if !is_stopping || self.cannot_serve().is_none() {
            *self.postgres.health() = Health::default();
        }
    }

    /// The failed checks, once they have lasted long enough to be reported.
    pub(super) fn cannot_serve(&self) -> Option<&Failing> {
        let failing = self.postgres.checks().failing.as_ref();
        failing.filter(|failing| failing.lasted >= self.config.timings.checks_reported)
    }

    /// The failed checks that are reported as stopping clients. A failing volume is omitted: it is reported as a problem of
    /// its own, and need not stop all writes.
    pub fn stops_clients(&self) -> Option<&Failing> {
        self.cannot_serve().filter(|failing| {
            !matches!(failing.symptom, Symptom::VolumeFails | Symptom::VolumeFull)
        })
    }

    /// When those checks began to fail, or when they last saw a commit of an open session, if that is later.
    pub fn stops_writes_since(&self) -> Option<BootInstant> {
        // A commit counts for this long.
        let committed = self.postgres.checks().committed_at - self.config.timings.check_valid;
        self.stops_clients().map(|failing| failing.since.max(committed))
    }

    /// Whether clients should no longer be sent to this server. A slow leader is better than none, so it keeps its clients
    /// unless a standby is about to take over.
    pub(super) fn refuses_sessions(&self) -> bool {
        let is_needed = self.postgres.may_write() && self.heard.standby_is_fit.is_none();
        self.cannot_serve().is_some_and(|failing| match failing.symptom {
            Symptom::NoAnswer => !is_needed,
            // A new session gets the process of each one that ends.
            Symptom::NoProcesses => !failing.commits_complete,
            other => other.affects_logins(),
        })
    }

    /// The epoch in which the proxies may send writers to this server. A new agent does not need a session for that.
    pub fn open_epoch(&self) -> Option<Epoch> {
        let is_primary = self.server().is_none_or(|status| !status.in_recovery);
        let is_open = is_primary
            && self.postgres.admits_clients()
            && !self.postgres.hangs(self.now, self.config.timings.probe_timeout)
            && !self.support.is_suspended
            && !self.refuses_sessions();
        if is_open { self.postgres.primary_epoch() } else { None }
    }

    /// See `PeerFacts::would_serve`.
    pub(super) fn would_serve(&self) -> bool {
        let health = self.postgres.checks();
        let Some((passed_at, asked_at)) = health.passed_at.zip(self.heard.leader_fails) else {
            return false;
        };
        health.failing.is_none()
            && passed_at >= asked_at
            && self.now.since(passed_at) <= self.config.timings.check_valid
    }

    /// See `PeerFacts::cannot_connect`. `since` is the time at which the server last received or replayed WAL.
    pub(super) fn cannot_connect(&self, pg: &PgView, since: BootInstant) -> Option<Epoch> {
        let PgView::Running(pg) = pg else { return None };
        let (_, epoch) = pg.following.as_ref()?;
        // PostgreSQL connects only when it has replayed all its WAL.
        let tries = matches!(pg.replay, Replay::Continues | Replay::FromArchive)
            && self.server().is_some_and(|status| !status.is_busy_replaying);
        let has_tried = self.now.since(since) >= self.config.timings.connection_attempts;
        (!pg.streaming && tries && has_tried).then_some(*epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excuse_pauses_a_series_of_failures() {
        let failed = || CheckResult::Failed(Symptom::NoCommits, Diagnostic("no answer".into()));
        let at = |second| BootInstant(0) + Duration::from_secs(second);
        let mut health = Health::default();
        for (began, ended, result, lasted) in [
            (0, 2, failed(), Some(2)),
            (3, 5, failed(), Some(5)),
            (6, 8, CheckResult::Excused(Excuse::Overload), None),
            (9, 11, failed(), Some(5)),
            (12, 12, CheckResult::Passed, None),
            (13, 15, failed(), Some(2)),
            (16, 18, CheckResult::Excused(Excuse::Overload), None),
            (19, 21, failed(), Some(2)),
        ] {
            health.note(
                ClientCheck { pid: 1, started_at: at(began), result, commits_complete: false },
                at(ended),
            );
            let found = health.failing.as_ref().map(|failing| failing.lasted.as_secs());
            assert_eq!(found, lasted, "after {ended} s");
        }
        assert_eq!(health.passed_at, Some(at(12)));
    }
}
