//! What happens if the leader fails now.

use std::time::Duration;

use super::Writer;
use crate::cluster::Ineligible;
use crate::cluster::rules::election::protection::Protection;
use crate::forecast::Obstacle;
use crate::message::{duration, joined, size};
use crate::status::{MemberReport, MemberState};

/// The usual time from the opening of an election until the winner accepts writes.
const EARLY_ELECTION: Duration = Duration::from_millis(300);

/// A cautious estimate of the speed of the replay.
const REPLAY_BYTES_PER_SECOND: u64 = 50 << 20;

impl Writer<'_> {
    /// The time from a failure of the leader until another member accepts writes. `failover_delay` runs at the same time as
    /// the lease, so only its part beyond `ttl` adds to this time.
    pub(super) fn takeover_time(&self) -> Duration {
        let settings = &self.view.state.settings;
        if let Some(silence) = self.view.failover_after() {
            return silence + EARLY_ELECTION;
        }
        settings.timings().takeover
            + settings.failover_delay.duration().saturating_sub(settings.ttl())
    }

    /// Who takes over if the leader fails now, how fast, and what is lost.
    pub(super) fn takeover(&self) -> String {
        let leader = self.leader();
        let candidates = self.report.candidates.as_deref().unwrap_or_default();
        if candidates.is_empty() {
            return format!("If {leader} fails now, no member can take over.");
        }
        let lags = candidates.iter().filter_map(|name| self.report.member(name.as_str())?.lag);
        let loss = match (self.view.state.protection(), lags.map(|lag| lag.receive_bytes).min()) {
            (Protection::Quorum(_), _) if self.view.has_bypassing_commits() => {
                "commits that wait for no standby may be lost".to_owned()
            }
            (Protection::Quorum(_), _) => "no acknowledged write is lost".to_owned(),
            (_, Some(bytes)) if bytes >= 1 << 16 => format!("{} of WAL may be lost", size(bytes)),
            _ => "the most recent writes may be lost".to_owned(),
        };
        // Each candidate can win, or be needed for the commits of the winner.
        let backlog = |name| {
            Some((self.view.recent_status(name)?.peer_view(Duration::ZERO).backlog_bytes(), name))
        };
        let (bytes, slowest) = candidates.iter().filter_map(backlog).max().unzip();
        let bytes = bytes.unwrap_or_default();
        let replay = Duration::from_secs(
            bytes.saturating_add(REPLAY_BYTES_PER_SECOND / 2) / REPLAY_BYTES_PER_SECOND,
        );
        let state = self.view.state;
        let is_last_resort = !candidates.iter().any(|name| state.is_fit(name));
        let wait = if is_last_resort {
            state.settings.timings().non_electable_delay
        } else {
            Duration::ZERO
        };
        let time = duration(self.takeover_time() + wait + replay + Duration::from_millis(499));
        let cause = slowest.filter(|_| !replay.is_zero());
        let is_cautious = self.view.failover_after() > self.view.state.settings.failover_after();
        let cause = match cause {
            Some(name) => format!(", because {name} has {} of WAL to replay", size(bytes)),
            None if is_last_resort => ", although it is not fit to lead".to_owned(),
            None if is_cautious => {
                ", because the members wait longer after a machine has stalled recently".to_owned()
            }
            None => String::new(),
        };
        let would_wait = candidates.iter().all(|name| self.view.lacks_standby_for(name));
        let then =
            if would_wait { " In strict mode, commits then wait for a standby." } else { "" };
        let stranded = self.report.proxy_that_cannot_follow();
        let stranded =
            stranded.map(|(proxy, name)| format!(" The proxy {proxy} could not follow to {name}."));
        let stranded = stranded.unwrap_or_default();
        format!(
            "If {leader} fails now, {} takes over within about {time}{cause}; {loss}.{then}{stranded}",
            joined(candidates, "or")
        )
    }

    /// Why this member is down, or could not take over.
    pub(super) fn obstacle(&self, member: &MemberReport) -> String {
        let name = &member.name;
        match self.view.obstacle(name) {
            _ if member.fenced => format!("{name} is fenced."),
            _ if member.state == MemberState::Unreachable && member.age.is_zero() => {
                format!("{name} is unreachable.")
            }
            _ if member.state == MemberState::Unreachable => {
                format!("{name} has not responded for {}.", duration(member.age))
            }
            _ if member.has_stalled_stream => format!("{name} gets no WAL."),
            _ if member.state != MemberState::Streaming => {
                format!("{name} is not streaming ({}).", member.state)
            }
            Some(Obstacle::Ineligible(Ineligible::NoFailoverTag)) => {
                format!("{name} has the tag nofailover.")
            }
            Some(Obstacle::Ineligible(Ineligible::Behind { bytes, .. })) => {
                format!("{name} is {} behind.", size(bytes))
            }
            Some(Obstacle::Ineligible(why)) => format!("{name} cannot lead: {why}."),
            Some(Obstacle::NoMajority) => {
                format!("{name} would have no majority without the leader.")
            }
            Some(Obstacle::MayLackCommits) => format!("{name} may lack acknowledged commits."),
            None => format!("{name} is not ready to lead."),
        }
    }
}
