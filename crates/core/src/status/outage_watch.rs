//! Measures outages (docs/monitoring.md).
//!
//! A failure is noticed up to `ttl` after it has stopped the writes. Each member therefore keeps the time of the last
//! evidence that a write could succeed. The member that ends an outage knows both of its ends, and records it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterView, MemberState, NotWritable, Reported};
use crate::cluster::command::RecordOutage;
use crate::cluster::history::journal::{OutageCause, Term};
use crate::ids::{BootInstant, Epoch, WallTime, millis};

/// Commits can wait for a shorter time while one synchronous standby replaces another.
const MIN_COMMIT_WAIT: Duration = Duration::from_millis(250);

/// An outage that has not ended, as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOutage {
    pub began: WallTime,
    /// The time from the beginning until the member noticed it. Others can use this without comparing clocks.
    pub noticed_after_ms: u64,
    pub is_estimate: bool,
    pub cause: OutageCause,
    pub from: Option<Term>,
}

/// What a member knows from its own PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct LocalEvidence {
    /// On a standby: when it last received WAL.
    pub wal_received: Option<BootInstant>,
    /// On a primary: since when its commits have been waiting, or it has been shutting down.
    pub stopped: Option<(BootInstant, OutageCause)>,
    /// Since when its checks have been failing without a commit, once this is reported.
    pub failing_since: Option<BootInstant>,
    /// On the leader: the end of its lease.
    pub deadline: Option<BootInstant>,
}

#[derive(Clone, Debug)]
struct Writable {
    at: BootInstant,
    term: Term,
    /// The start of the leader's agent.
    agent: Option<WallTime>,
}

#[derive(Clone, Debug, Default)]
pub struct OutageWatch {
    last: Option<Writable>,
    /// With the beginning on this member's clock, if it has seen it.
    open: Option<(OpenOutage, Option<BootInstant>)>,
    has_been_standby: bool,
    /// The epoch and the number of renewals that this agent knew when it woke up after its deadline.
    overslept: Option<(Epoch, u64)>,
}

impl OutageWatch {
    /// `wal_written` is the time of the last change of the local WAL before this agent started. An outage that is in
    /// progress has begun no earlier.
    pub fn new(wal_written: Option<WallTime>) -> Self {
        let open = wal_written.map(|began| {
            let cause = OutageCause::AllStopped;
            (OpenOutage { began, noticed_after_ms: 0, is_estimate: true, cause, from: None }, None)
        });
        Self { open, ..Self::default() }
    }

    pub fn open(&self) -> Option<&OpenOutage> {
        self.open.as_ref().map(|(open, _)| open)
    }

    /// Called after each change, and at least every second. Returns an outage that has just ended.
    pub fn observe(
        &mut self,
        view: &ClusterView<'_>,
        local: &LocalEvidence,
        wall: WallTime,
    ) -> Option<RecordOutage> {
        self.has_been_standby |= view.own.is_standby();
        // The time before a promotion is no outage.
        self.open.take_if(|_| view.state.is_standby_cluster());
        if self.has_overslept(view) {
            let own = self.last.as_ref().map(|last| last.term.epoch);
            self.overslept = own.zip(view.state.held().map(|record| record.renewals));
        }
        let is_outdated = self.has_overslept(view) || self.shows_overslept_lease(view);
        let writable = writable(view, local).filter(|_| !is_outdated);
        let Some(writable) = writable else {
            if let Some(last) = self.last.take() {
                let (began, cause, is_estimate) = beginning(view, local, &last);
                let late = view.now.since(began);
                let noticed_after_ms = millis(late);
                let from = Some(last.term);
                let open =
                    OpenOutage { began: wall - late, noticed_after_ms, is_estimate, cause, from };
                self.open = Some((open, Some(began)));
            }
            self.continue_outage_of_previous_agent(view, local);
            if let Some((open, _)) = self.open.as_mut().filter(|(open, _)| open.from.is_some())
                && matches!(view.why_not_serving(), Some(NotWritable::NoMajority(_)))
            {
                open.cause = OutageCause::NoMajority;
            }
            return None;
        };
        let to = writable.term.clone();
        self.last = Some(writable);
        let open = self.open.take()?;
        self.ended(view, open, to, wall)
    }

    /// Whether only the agent has started, and its server has been the primary all the time.
    fn has_adopted_primary(&self, view: &ClusterView<'_>) -> bool {
        !self.has_been_standby
            && view.own.started_at < view.own.facts.agent.as_ref().map(|agent| agent.started_at)
    }

    /// A new agent can find a primary that makes commits wait, or refuses them.
    fn continue_outage_of_previous_agent(&mut self, view: &ClusterView<'_>, local: &LocalEvidence) {
        let record = view.state.held().filter(|record| record.holder == *view.me);
        let record = record.filter(|_| self.has_adopted_primary(view));
        if let Some((record, (open, _))) = record.zip(self.open.as_mut())
            && open.from.is_none()
            && let (_, cause @ (OutageCause::StandbysMissing(_) | OutageCause::Refused(_))) =
                own_beginning(view, local)
        {
            open.cause = cause;
            open.from = Some(Term { leader: record.holder.clone(), epoch: record.epoch });
        }
    }

    /// Whether this agent has hung for so long that the guard has killed its primary.
    fn has_overslept(&self, view: &ClusterView<'_>) -> bool {
        let limit = view.state.settings.timings().holder;
        let is_old =
            |last: &Writable| last.term.leader == *view.me && view.now.since(last.at) > limit;
        self.last.as_ref().is_some_and(is_old) && !view.state.paused()
    }

    /// After such a hang, the view shows a working primary until the agent learns of the kill. One more renewal proves
    /// nothing, because it may have been sent before the hang.
    fn shows_overslept_lease(&self, view: &ClusterView<'_>) -> bool {
        self.overslept.zip(view.state.held()).is_some_and(|((epoch, renewals), record)| {
            record.epoch == epoch && record.renewals <= renewals.saturating_add(1)
        })
    }

    fn ended(
        &self,
        view: &ClusterView<'_>,
        (own, seen): (OpenOutage, Option<BootInstant>),
        to: Term,
        wall: WallTime,
    ) -> Option<RecordOutage> {
        // Only the agent has started, or it has joined a cluster that was working.
        if own.from.is_none() && (self.has_adopted_primary(view) || to.leader != *view.me) {
            return None;
        }
        let (open, duration) = match (better_observation(view, &own), seen) {
            (Some(other), _) => (other.clone(), wall.since(other.began)),
            (None, Some(began)) => (own, view.now.since(began)),
            (None, None) => (own.clone(), wall.since(own.began)),
        };
        let OpenOutage { began, is_estimate, cause, from, .. } = open;
        let is_routine =
            matches!(cause, OutageCause::StandbysMissing(_)) && duration < MIN_COMMIT_WAIT;
        // Only the leader's agent was late. Its guard has kept the lease, so PostgreSQL has continued.
        let had_grace = cause == OutageCause::LeaderSilent && from.as_ref() == Some(&to);
        let duration_ms = millis(duration);
        (!is_routine && !had_grace).then_some(RecordOutage {
            began,
            duration_ms,
            is_estimate,
            cause,
            from,
            to,
        })
    }
}

/// The newest evidence that a write can succeed; `None` if it cannot.
fn writable(view: &ClusterView<'_>, local: &LocalEvidence) -> Option<Writable> {
    let record = view.state.held()?;
    let (status, age) = view.status_of(&record.holder)?;
    let has_stopped = match record.holder == *view.me {
        // At the deadline, a suspension ends a moment before the agent learns that the guard has killed the server.
        true => {
            local.stopped.is_some()
                || local.failing_since.is_some()
                || local.deadline.is_some_and(|deadline| view.now >= deadline)
        }
        false => status.outage.is_some(),
    };
    let serves = view.why_not_serving().is_none() && view.write_refusal().is_none();
    let works = !has_stopped && serves
        || status.peer_facts.still_commits && age <= view.state.settings.timings().status_recent;
    works.then(|| Writable {
        at: view.now - age,
        term: Term { leader: record.holder.clone(), epoch: record.epoch },
        agent: status.facts.agent.as_ref().map(|agent| agent.started_at),
    })
}

/// When and why the writes have stopped, and whether this is an estimate.
fn beginning(
    view: &ClusterView<'_>,
    local: &LocalEvidence,
    last: &Writable,
) -> (BootInstant, OutageCause, bool) {
    let timings = view.state.settings.timings();
    if last.term.leader == *view.me {
        if view.now.since(last.at) > timings.holder {
            return (last.at, OutageCause::LeaderSilent, true);
        }
        let (began, cause) = own_beginning(view, local);
        return (began, cause, false);
    }
    let reported = view.status_of(&last.term.leader).and_then(|(status, age)| {
        let received = view.now - age;
        let open = status.outage.as_ref()?;
        let is_timely = status.facts.agent.as_ref().map(|agent| agent.started_at) == last.agent
            && received.since(last.at) <= timings.status_recent;
        let began = received - Duration::from_millis(open.noticed_after_ms);
        is_timely.then(|| (began, open.cause.clone(), open.is_estimate))
    });
    // PostgreSQL continues to commit until the guard's deadline if only the leader's agent hangs.
    let last_sign = local.wal_received.unwrap_or_default().max(last.at);
    reported.unwrap_or((last_sign, OutageCause::LeaderSilent, false))
}

fn own_beginning(view: &ClusterView<'_>, local: &LocalEvidence) -> (BootInstant, OutageCause) {
    let own = view.own;
    let now = view.now;
    let timings = view.state.settings.timings();
    let missing =
        own.waiting_commits.as_ref().filter(|_| own.is_primary()).map(|(why, _)| match why {
            Reported::Known(why) => (now, OutageCause::StandbysMissing(why.missing.clone())),
            Reported::Text(_) => (now, OutageCause::StandbysMissing(Vec::new())),
        });
    if own.facts.is_suspended {
        return (local.stopped.as_ref().map_or(now, |(since, _)| *since), OutageCause::Suspended);
    }
    match local.stopped.clone().or(missing) {
        // If no client has written, the last status of a standby is the last evidence.
        Some((since, OutageCause::StandbysMissing(standbys))) => {
            let ages = standbys.iter().filter_map(|name| Some(view.status_of(name)?.1));
            let silent = ages.min().filter(|age| *age > timings.status_recent);
            let began = silent.map_or(since, |age| since.min(now - age.min(timings.new_agent)));
            (began, OutageCause::StandbysMissing(standbys))
        }
        Some(stopped) => stopped,
        None => match (&own.state, view.write_refusal().filter(|_| own.is_primary())) {
            (MemberState::Hung, _) => (now - timings.probe_timeout, OutageCause::ServerHung),
            (MemberState::Stalled, _) => (now - timings.probe_timeout, OutageCause::VolumeStalled),
            (_, Some(why)) => (now, OutageCause::Refused(why)),
            (_, None) if let Some(since) = local.failing_since => {
                (since, OutageCause::ChecksFailed)
            }
            // The agent can learn late that the guard has got grace.
            (_, None)
                if let Some(deadline) = local.deadline
                    && now >= deadline =>
            {
                (now, OutageCause::LeaderSilent)
            }
            (_, None) if own.running => (now, OutageCause::ServerStopped),
            (_, None) => (now, OutageCause::ServerEnded),
        },
    }
}

/// Another member's observation, if this member has not seen the beginning, or was cut off from a working leader.
fn better_observation<'a>(view: &ClusterView<'a>, own: &OpenOutage) -> Option<&'a OpenOutage> {
    let others = view.peers.keys().filter_map(|name| view.recent_status(name)?.outage.as_ref());
    let latest = others.filter(|outage| !outage.is_estimate).max_by_key(|outage| outage.began)?;
    let was_cut_off = matches!(own.cause, OutageCause::LeaderSilent | OutageCause::NoMajority)
        && latest.began.since(own.began) > view.state.settings.timings().status_valid;
    (own.is_estimate || was_cut_off).then_some(latest)
}
