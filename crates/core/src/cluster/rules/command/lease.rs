//! The lease: renewals, its release, and the timeline that its holder started.

use serde::{Deserialize, Serialize};

use super::{Apply, ProposalKind, Rejection};
use crate::cluster::earlier::Earlier;
use crate::cluster::grace::GraceGuards;
use crate::cluster::history::event::{EventDetail, ReleaseReason};
use crate::cluster::record::is_zero;
use crate::cluster::rules::apply::{Entry, held_record};
use crate::cluster::support::{Support, Terms};
use crate::cluster::{ClusterState, LeaseState, LogPosition};
use crate::ids::{Epoch, HistoryEntry, Incarnation, Lsn, MemberName, Nonce, Timeline, WallTime};
use crate::safety_rules::safety_rules;

/// The holder renews its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    /// Identifies this attempt.
    pub nonce: Nonce,
    pub ttl_ms: u64,
    pub wal_lsn: Lsn,
    /// Maintenance mode: the guard has no deadline, and no election is opened unless an operator requests it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Number of renewals that the proposer saw. `paused` and `ttl_ms` can change only if this number is still
    /// correct, because a delayed copy would otherwise contradict the guard's deadline.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub seen: u64,
    /// The end of a WAL record that the commit quorum has flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Lsn>,
    /// The guard enforces these terms already. New ones require the right `seen`, too (rule F5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub support: Option<Terms>,
    /// The leader's guard requires the answers of these already. A change requires the right `seen`, too (rule G3).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<GraceGuards>,
    /// No lease depends on this time; see `ClusterState::last_renewal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<WallTime>,
}

impl Apply for Renew {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self {
            epoch,
            incarnation,
            nonce,
            ttl_ms,
            wal_lsn,
            paused,
            seen,
            acknowledged,
            support,
            grace,
            at,
        } = self;
        let names_supporters = support.is_some()
            && support.as_ref() != state.support_terms()
            && safety_rules().supporters_seen;
        let guards_ttl = !state.replays(Earlier::LateRenewalSetsTtl);
        // Only the present epoch can be renewed, and only until an election revokes it (rule S4).
        let record = held_record(state, epoch)?;
        if record.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation(record.incarnation));
        }
        if record.evicted {
            return Err(Rejection::Evicted(epoch));
        }

        // A renewal can be applied late, after a newer one. It must then not replace the terms on which the holder's guard relies
        // (rules S2, F5 and G3).
        let changes_terms = record.paused != paused || (guards_ttl && record.ttl_ms != ttl_ms);
        let changes_grace = record.grace != grace && safety_rules().grace_seen;
        if (changes_terms || names_supporters || changes_grace) && record.renewals != seen {
            return Err(Rejection::Stale { epoch, renewals: record.renewals });
        }
        record.renewals += 1;
        record.nonce = nonce;
        record.ttl_ms = ttl_ms;
        record.wal_lsn = record.wal_lsn.max(wal_lsn);
        record.paused = paused;
        record.grace = grace;
        record.support = match support {
            Some(terms) if !paused => Some(Support { terms, ..Support::default() }),
            _ => None,
        };
        // The target of a switchover leads now: the source can no longer reclaim the lease.
        state.transfer = None;
        state.last_renewal = at.or(state.last_renewal);
        // No later election may end before this position (rule S7).
        if state.sync.record().is_some_and(|sync| sync.epoch == epoch) {
            let reported = acknowledged.map(|lsn| LogPosition { epoch, lsn });
            state.acknowledged = state.acknowledged.max(reported);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = Some(now);
    }

    fn brief(&self) -> String {
        format!("renew epoch={}", self.epoch)
    }
}

/// The holder gives its lease back. Its PostgreSQL is proven to be stopped or in recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub epoch: Epoch,
    pub renewals: u64,
    pub holder: MemberName,
    pub wal_lsn: Option<Lsn>,
    pub reason: ReleaseReason,
    pub at: WallTime,
}

impl Apply for Release {
    const KIND: ProposalKind = ProposalKind::Release;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, renewals, holder, wal_lsn, reason, at } = self;
        // If PostgreSQL ended with the leader's guard, no operator stopped it for maintenance. Maintenance mode is
        // then suspended until a leader accepts clients again.
        let suspends = reason == ReleaseReason::GuardEnded;
        let paused = state.pause_wanted && !suspends;
        let record = held_record(state, epoch)?;
        // The holder has renewed the lease since it proposed this release, so its PostgreSQL may accept writes again
        // (rule S5).
        if record.renewals != renewals {
            return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
        }
        if record.holder != holder {
            return Err(Rejection::OtherHolder(record.holder.clone()));
        }
        record.state = LeaseState::Released;
        record.paused = paused;
        if let Some(lsn) = wal_lsn {
            record.wal_lsn = record.wal_lsn.max(lsn);
        }
        state.switchover = None;
        if let ReleaseReason::CannotServe { in_vain } = reason {
            state.could_not_serve = Some((epoch, in_vain));
        }
        entry.record(state, at, &holder, EventDetail::LeaseReleased { reason });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("release epoch={} renewals={}", self.epoch, self.renewals)
    }
}

/// Records the timeline that the holder's promotion started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTimeline {
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    pub timeline: Timeline,
    /// The part of PostgreSQL's history file that the log does not contain yet.
    pub history: Vec<HistoryEntry>,
    pub at: WallTime,
}

impl Apply for RecordTimeline {
    const KIND: ProposalKind = ProposalKind::Timeline;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, incarnation, timeline, history, at } = self;
        let record = held_record(state, epoch)?;
        if record.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation(record.incarnation));
        }
        if record.reserved != timeline {
            return Err(Rejection::OtherTimeline { given: timeline, reserved: record.reserved });
        }
        let holder = record.holder.clone();
        // This epoch has recorded the timeline already, so a repeated command changes nothing.
        if state.timelines.recorded.get(&timeline).is_some_and(|known| known.epoch == epoch) {
            return Ok(());
        }
        state.timelines.record(epoch, timeline, &history).map_err(Rejection::History)?;
        let fork = history.last().map_or(Lsn(0), |parent| parent.end);
        // WAL that the former leader wrote after the fork is lost. Compared with it, the standbys of the new
        // leader would seem to lag, and none would be eligible in the next election.
        if let Some(record) = state.leader.as_mut() {
            record.wal_lsn = fork;
        }
        if let Some(change) = state.changes.iter_mut().find(|change| change.epoch == epoch) {
            change.timeline = Some((timeline, fork));
        }
        entry.record(state, at, &holder, EventDetail::TimelineStarted { timeline, fork });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("record-timeline epoch={} timeline={}", self.epoch, self.timeline)
    }
}
