//! The texts about standby clusters.

use std::fmt::{Display, Formatter, Result};
use std::time::Duration;

use super::duration;
use crate::cluster::standby_cluster::{SourceHost, StandbyRefusal};
use crate::ids::MemberName;
use crate::member::reason::Reason;
use crate::message::ProblemCode;
use crate::status::ClusterView;

const ACCEPT: &str = "--allow-data-loss accepts this";

impl Display for SourceHost {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl Display for StandbyRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NeedsPrimary => f.write_str(
                "a standby cluster has no primary; do this at its source, or run `howdah promote` first",
            ),
            Self::NeedsAdoption => f.write_str(
                "a standby cluster has no leader to replace; stop the remaining members, and run `howdah adopt` on one of them",
            ),
            Self::NoStandbyLeader => f.write_str("no standby leader can be reached; see `howdah list`"),
            Self::NotRunning(member) => write!(f, "PostgreSQL is not running on {member}; see `howdah list`"),
            Self::Interrupted => f.write_str("the standby leader has changed, or was too slow; run the command again"),
            Self::CannotExamine(why) => write!(f, "the standby leader cannot find the end of its WAL: {why}"),
            Self::SourceRuns(host) => write!(f, "{host} is running; stop all servers of the source, the primary last"),
            Self::SourceIsSilent(host) => write!(
                f,
                "{host} does not answer, so it may be running; if it is switched off, remove it from standby_cluster.host"
            ),
            Self::SourceContinued(host) => write!(
                f,
                "{host} ran after the last WAL had arrived, and may have more commits; start the source until the cluster streams again, or {ACCEPT}"
            ),
            Self::NotWatched => write!(
                f,
                "the standby leader has not watched the source ever since it streamed from there, so the source may have more commits; start it until the cluster streams again, or {ACCEPT}"
            ),
            Self::NotStoppedCleanly { last_commit } => {
                f.write_str("the source did not stop cleanly, or its last WAL has not arrived; ")?;
                if let Some(at) = last_commit {
                    write!(f, "the last commit is from {}; ", utc_time(at.0))?;
                }
                f.write_str(ACCEPT)
            }
            Self::OnlyArchive => write!(f, "an archive can lack the source's last commits; stop the source, and then {ACCEPT}"),
            Self::ArchiveHasMore => f.write_str("the archive has WAL that is not replayed yet; --wait waits for this"),
            Self::MemberIsAhead(member) => write!(
                f,
                "{member} has more WAL than the standby leader; run `howdah switchover --candidate {member}` or `howdah fence {member}` first"
            ),
        }
    }
}

/// `11:55:19 UTC`
fn utc_time(ms: u64) -> String {
    let seconds = ms / 1000;
    format!("{:02}:{:02}:{:02} UTC", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}

pub(crate) fn reason(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::CopiesSource(None) => f.write_str("copying the source's data"),
        Reason::CopiesSource(Some(crate::cluster::history::incident::CloneCause::WalRemoved {
            from,
        })) => {
            write!(f, "copying the source's data: it no longer has the WAL from {from}")
        }
        Reason::CopiesSource(Some(cause)) => write!(f, "copying the source's data: {cause}"),
        Reason::StreamsFromSource => f.write_str("streaming from the source"),
        Reason::AwaitsSource => f.write_str("waiting for WAL from the source"),
        Reason::SourceIsOtherSystem { found, own } => write!(
            f,
            "the source has the system identifier {found}, but the data has {own}; correct standby_cluster.host, or run `howdah reinit`"
        ),
        Reason::PreparesPromotion => f.write_str("checking the source before the promotion"),
        Reason::RefusesPromotion(why) => write!(f, "refusing the promotion: {why}"),
        _ => f.write_str("waiting for a standby leader with data"),
    }
}

/// The headline of the summary, and a detail if the standby leader does not stream, or delays its replay.
pub(crate) fn headline(view: &ClusterView<'_>) -> (String, Option<String>) {
    let with_status = |name: &'_ MemberName| view.recent_status(name);
    let leader = view.state.standby_leader();
    let Some((leader, status)) = leader.zip(leader.and_then(with_status)) else {
        return ("Read-only: no member follows the source".to_owned(), None);
    };
    let source = match &status.facts.source_host {
        _ if view.state.follows_archive() && status.running => {
            return (format!("Read-only: {leader} follows an archive"), None);
        }
        Some(host) if status.peer_facts.gets_wal_of_source => host,
        _ => {
            let headline = format!("Read-only: {leader} gets no WAL from the source");
            return (headline, Some(format!("{leader}: {}.", status.reason)));
        }
    };
    let lag = match status.replay_lag_ms {
        0 => "less than 1 s".to_owned(),
        ms => duration(Duration::from_millis(ms)),
    };
    let is_delayed = view.state.members.get(leader).is_some_and(|member| member.tags.is_delayed());
    let delay = is_delayed
        .then(|| "Its replay is delayed on purpose, by recovery_min_apply_delay.".to_owned());
    (format!("Read-only: {leader} follows {source}, {lag} behind"), delay)
}

/// Adapts the texts of a standby's problem, because the standby leader has the source in the place of a leader.
pub(crate) fn for_standby_leader(code: &ProblemCode, what: &mut String, remedy: &mut String) {
    if matches!(code, ProblemCode::Copying | ProblemCode::NotStreaming) {
        *what = what.replacen("the leader", "the source", 1);
    }
    if *code == ProblemCode::NotStreaming {
        "check that the source is running, that standby_cluster.host names its primary, and that its pg_hba.conf admits this member"
            .clone_into(remedy);
    }
}
