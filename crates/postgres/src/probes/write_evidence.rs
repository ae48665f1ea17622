//! Finds out when a standby last received WAL, and since when a primary has not completed commits. These times are the
//! beginnings of outages (`howdah_core::status::OutageWatch`). No decision of the cluster uses them.

use std::time::Duration;

use howdah_core::cluster::history::journal::OutageCause;
use howdah_core::member::host::ServerStatus;
use howdah_core::status::LocalEvidence;
use howdah_core::{BootInstant, Lsn, MemberName, WallTime};
use howdah_os::clock::boot_now;
use howdah_pgdata::session::{Probe, Session};
use parking_lot::Mutex;

/// Commits that wait for a connected standby are slow rather than stopped, until they have waited for this time.
const SLOW_COMMIT: Duration = Duration::from_secs(1);
const OLDEST_WAIT: &str = "SELECT (extract(epoch FROM now() - min(query_start)) * 1000)::int8 \
                           FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

#[derive(Debug, Default)]
struct WriteEvidence {
    last: Option<Sample>,
    /// The time of the probe before the last one that has found progress. No commit has been waiting since earlier.
    progress_after: BootInstant,
    wal_received: Option<BootInstant>,
    waiting: Option<(BootInstant, OutageCause)>,
    /// When the shutdown of the server in `last` began.
    shutdown: Option<BootInstant>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: BootInstant,
    server: WallTime,
    /// The end of the flushed or received WAL.
    end: Lsn,
    confirmed: Option<Lsn>,
}

/// How far enough synchronous standbys have flushed the WAL; `None` if too few are streaming.
pub(super) fn confirmed(seen: &ServerStatus) -> Option<Lsn> {
    let Some(quorum) =
        seen.commit_quorum.as_ref().filter(|quorum| quorum.acks > 0 && !seen.in_recovery)
    else {
        return Some(seen.received);
    };
    let mut flushed: Vec<Lsn> =
        quorum.standbys.iter().filter_map(|standby| seen.standbys.get(standby)).copied().collect();
    flushed.sort_unstable();
    flushed.into_iter().rev().nth(quorum.acks - 1)
}

fn cause(seen: &ServerStatus) -> OutageCause {
    let standbys = seen.commit_quorum.iter().flat_map(|quorum| &quorum.standbys);
    let names = |is_meant: &dyn Fn(Option<&Lsn>) -> bool| -> Vec<MemberName> {
        let meant = standbys.clone().filter(|standby| is_meant(seen.standbys.get(*standby)));
        meant.map(|standby| standby.member.clone()).collect()
    };
    match confirmed(seen) {
        None => OutageCause::StandbysMissing(names(&|flushed| flushed.is_none())),
        Some(end) => {
            OutageCause::StandbysSilent(names(&|flushed| flushed.is_none_or(|lsn| *lsn <= end)))
        }
    }
}

impl WriteEvidence {
    /// Returns whether commits may have begun to wait.
    fn sample(&mut self, probe: &Probe, seen: &ServerStatus, now: BootInstant) -> bool {
        let sample = Sample {
            at: now,
            server: probe.started,
            end: seen.received,
            confirmed: confirmed(seen),
        };
        let Some(last) = self.last.replace(sample).filter(|last| last.server == sample.server)
        else {
            *self = Self { last: Some(sample), progress_after: now, ..Self::default() };
            return false;
        };
        if seen.in_recovery && last.end < sample.end {
            // The receiver is gone if the primary has closed the connection. A commit has the primary's time.
            let received = probe
                .wal_receiver
                .as_ref()
                .and_then(|receiver| receiver.last_message)
                .or(probe.last_replayed);
            let age = received.map_or(Duration::ZERO, |at| probe.now.since(at));
            self.wal_received = Some((now - age).max(last.at));
        }
        let is_stuck = sample
            .confirmed
            .is_none_or(|lsn| lsn < last.end && last.confirmed.is_some_and(|old| lsn <= old));
        if !is_stuck {
            (self.waiting, self.progress_after) = (None, last.at);
        }
        if let Some((_, known)) = &mut self.waiting {
            *known = cause(seen);
        }
        is_stuck && self.waiting.is_none()
    }
}

#[derive(Default)]
pub struct Writes(Mutex<WriteEvidence>);

impl Writes {
    /// Called for each successful probe.
    pub(super) async fn note_writes(&self, session: &Session, probe: &Probe, seen: &ServerStatus) {
        let now = boot_now();
        if !self.0.lock().sample(probe, seen, now) {
            return;
        }
        let waited = session
            .row(OLDEST_WAIT)
            .await
            .ok()
            .and_then(|row| row.maybe::<i64>(0, "a wait").ok()?);
        let waited = waited.map(|ms| Duration::from_millis(ms.try_into().unwrap_or(0)));
        let mut evidence = self.0.lock();
        // The statement can have run for long before it began to wait.
        let since = waited.map(|waited| (now - waited).max(evidence.progress_after));
        let since = since.or(confirmed(seen).is_none().then_some(now));
        evidence.waiting = since.map(|since| (since, cause(seen)));
    }

    /// Called at the request for a shutdown, which ends the sessions of its clients.
    pub(crate) fn note_shutdown(&self) {
        self.0.lock().shutdown.get_or_insert(boot_now());
    }

    pub(super) fn commits_wait(&self) -> bool {
        self.0.lock().waiting.is_some()
    }

    pub fn write_evidence(&self) -> LocalEvidence {
        let evidence = self.0.lock();
        let is_stop = |(since, cause): &(BootInstant, OutageCause)| {
            matches!(cause, OutageCause::StandbysMissing(_))
                || boot_now().since(*since) >= SLOW_COMMIT
        };
        let shutdown = evidence.shutdown.map(|since| (since, OutageCause::ServerStopped));
        LocalEvidence {
            wal_received: evidence.wal_received,
            stopped: evidence.waiting.clone().filter(is_stop).or(shutdown),
            ..LocalEvidence::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::cluster::sync::CommitQuorum;

    use super::*;

    #[test]
    fn commits_wait_only_if_they_need_a_standby() {
        for (quorum, expected) in
            [(CommitQuorum::none(), Some(Lsn(7))), (CommitQuorum::blocked(), None)]
        {
            let seen = ServerStatus {
                received: Lsn(7),
                commit_quorum: Some(quorum),
                ..Default::default()
            };
            assert_eq!(confirmed(&seen), expected);
        }
    }
}
