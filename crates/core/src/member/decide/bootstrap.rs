//! The cluster's first data: created by initdb, or contributed by a member.
//!
//! initdb runs only after every expected member has reported that its data directory is empty. The result
//! becomes the cluster's data only by a committed command, so a cluster cannot be bootstrapped twice.

use std::cmp::Reverse;

use crate::action::{Action, Decision};
use crate::command::{Command, FinishBootstrap, GrantBootstrap};
use crate::ids::{HistoryEntry, MemberName, Position, WallTime};
use crate::reason::Reason;
use crate::record::Bootstrap;
use crate::safety_rules::safety_rules;
use crate::view::{DataView, Job, PeerData, PgView, View};

pub(super) fn decide(view: &View<'_>) -> Decision {
    match &view.state.bootstrap {
        Bootstrap::Granted { attempt, member, incarnation } => {
            if *member == view.me && *incarnation == view.agent.incarnation {
                return granted_to_me(view, *attempt);
            }
            let alive = view.peers.get(member).is_some_and(|peer| {
                peer.age < view.timings.status_valid && peer.incarnation == *incarnation
            });
            let wait_until = view.lease.record_seen + view.timings.bootstrap_grant;
            if *member != view.me && (alive || view.now < wait_until) {
                return Decision::wait(Reason::BootstrapByOther(member.clone()))
                    .until(wait_until.max(view.now + view.timings.window));
            }
            choose(view, *attempt)
        }
        Bootstrap::Pending => choose(view, 0),
        Bootstrap::Done { .. } => Decision::wait(Reason::Probing),
    }
}

fn choose(view: &View<'_>, attempt: u64) -> Decision {
    let (known, expected) = (view.state.members.len(), view.agent.members_expected);
    if known < expected {
        return Decision::wait(Reason::BootstrapAwaitsMembers { known, expected });
    }
    let mut clusters: Vec<(&MemberName, Existing<'_>)> = Vec::new();
    let mut empty: Vec<MemberName> = Vec::new();
    for name in view.state.members.keys() {
        match report(view, name) {
            Some(Report::Empty) => empty.push(name.clone()),
            Some(Report::Cluster(data)) => clusters.push((name, data)),
            Some(Report::Unusable) | None => {
                return Decision::wait(Reason::BootstrapAwaitsReport(name.clone()))
                    .until(view.now + view.timings.window);
            }
        }
    }
    // The data with the highest position, and the first name among equals. Without any data, the first name, if
    // possible of a member that may lead.
    let best = clusters.iter().max_by_key(|(name, data)| (data.end, Reverse(*name)));
    let is_mine = best.is_some_and(|(name, _)| **name == view.me);
    if clusters.iter().any(|(_, data)| data.system_identifier != clusters[0].1.system_identifier)
        || is_mine && clusters.iter().any(|(_, data)| !contains(&view.local.data, data))
    {
        return Decision::wait(Reason::BootstrapConflict);
    }
    let may_not_lead = |name: &MemberName| view.state.members[name].tags.nofailover;
    let first = empty.into_iter().min_by_key(|name| (may_not_lead(name), name.clone()));
    let chosen = best.map(|(name, _)| (*name).clone()).or(first);
    match chosen {
        Some(name) if name == view.me => {
            let command = Command::from(GrantBootstrap {
                attempt: attempt + 1,
                member: name,
                incarnation: view.agent.incarnation,
                at: WallTime::default(),
            });
            Decision::act(Action::Propose(Box::new(command)), Reason::BootstrapRequested)
        }
        Some(name) => Decision::wait(Reason::BootstrapByOther(name)),
        None => Decision::wait(Reason::BootstrapAwaitsMembers { known, expected }),
    }
}

/// Whether this data contains everything that another member has. If not, a rewind would remove WAL that may have been
/// acknowledged, so an operator must decide. Two timelines with the same number can be different ones, if servers were
/// promoted independently.
fn contains(data: &DataView, other: &Existing<'_>) -> bool {
    let DataView::Cluster(data) = data else { return false };
    let own = data.disk_end.map(|end| HistoryEntry { timeline: end.timeline, end: end.lsn });
    let mut timelines = data.history.iter().copied().chain(own);
    let Position { timeline, lsn } = other.end;
    let older = data.history.iter().take_while(|entry| entry.timeline < timeline).count();
    // If a timeline continues after the end of a primary's WAL, a second primary may have written on it.
    let may_be_behind = !other.was_writable || !safety_rules().one_writer;
    let reaches = |end| lsn == end || lsn < end && may_be_behind;
    newest_ancestors(&data.history[..older]) == other.ancestors
        && timelines.any(|entry| entry.timeline == timeline && reaches(entry.end))
}

/// Maximum number of ancestor timelines that are recorded for the first data. If another member's data ends on an even
/// older timeline, it is replaced by a copy.
const ANCESTORS: usize = 64;

pub(crate) fn newest_ancestors(history: &[HistoryEntry]) -> &[HistoryEntry] {
    &history[history.len().saturating_sub(ANCESTORS)..]
}

enum Report<'a> {
    Empty,
    Cluster(Existing<'a>),
    Unusable,
}

/// Data that a member had before the cluster was created.
struct Existing<'a> {
    system_identifier: u64,
    end: Position,
    ancestors: &'a [HistoryEntry],
    was_writable: bool,
}

fn report<'a>(view: &'a View<'_>, name: &MemberName) -> Option<Report<'a>> {
    if *name == view.me {
        return match &view.local.data {
            DataView::Empty => Some(Report::Empty),
            DataView::Cluster(data) => Some(Report::Cluster(Existing {
                system_identifier: data.system_identifier,
                end: data.disk_end?,
                ancestors: newest_ancestors(&data.history),
                was_writable: data.was_writable,
            })),
            DataView::Incomplete | DataView::Unusable(_) | DataView::InUse => {
                Some(Report::Unusable)
            }
            DataView::Unknown => None,
        };
    }
    let peer = view.peers.get(name).filter(|peer| peer.is_recent(&view.timings))?;
    Some(match peer.data? {
        PeerData::Empty => Report::Empty,
        PeerData::Cluster(system_identifier) => Report::Cluster(Existing {
            system_identifier,
            end: peer.position,
            ancestors: &peer.history,
            was_writable: peer.was_writable,
        }),
        PeerData::Unusable => Report::Unusable,
    })
}

fn granted_to_me(view: &View<'_>, attempt: u64) -> Decision {
    let incarnation = view.agent.incarnation;
    match &view.local.data {
        DataView::Empty | DataView::Incomplete => view.unless_failed(
            Job::Initdb,
            Decision::act(Action::Initdb { attempt, incarnation }, Reason::BootstrapRunsInitdb),
        ),
        DataView::Cluster(_) if view.local.pg != PgView::Stopped => {
            Decision::act(Action::Stop, Reason::BootstrapFinishes)
        }
        DataView::Cluster(data) => match data.disk_end {
            Some(position) => {
                let command = Command::from(FinishBootstrap {
                    attempt,
                    member: view.me.clone(),
                    incarnation,
                    system_identifier: data.system_identifier,
                    position,
                    history: newest_ancestors(&data.history).to_vec(),
                    at: WallTime::default(),
                });
                Decision::act(Action::Propose(Box::new(command)), Reason::BootstrapFinishes)
            }
            None => Decision::wait(Reason::Probing),
        },
        DataView::Unusable(_) | DataView::InUse | DataView::Unknown => {
            Decision::wait(Reason::Probing)
        }
    }
}
