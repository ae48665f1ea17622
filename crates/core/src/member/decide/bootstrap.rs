//! The cluster's first data: created by initdb, or contributed by a member.
//!
//! initdb runs only after every expected member has reported that its data directory is empty. The result
//! becomes the cluster's data only by a committed command, so a cluster cannot be bootstrapped twice.
//!
//! Until then, other programs can start and stop servers with the members' data. A choice therefore counts only if
//! inspections that began after its grant confirm it.

use std::cmp::Reverse;

use crate::cluster::Bootstrap;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Command, FinishBootstrap, GrantBootstrap};
use crate::cluster::rules::peer::{PeerData, PeerView};
use crate::ids::{Epoch, HistoryEntry, MemberName, Position, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, View};
use crate::safety_rules::safety_rules;

pub(super) fn decide(view: &View<'_>) -> Decision {
    match &view.state.bootstrap {
        Bootstrap::Granted { attempt, member, incarnation } => {
            if *member == view.me && *incarnation == view.agent.incarnation {
                return granted_to_me(view, *attempt);
            }
            // Another agent has the attempt. Wait while it runs, unless this member's data has turned out to be the best.
            let alive = view.peers.get(member).is_some_and(|peer| {
                peer.age < view.timings.status_valid && peer.incarnation == *incarnation
            });
            let wait_until = view.lease.record_seen + view.timings.bootstrap_grant;
            let has_become_best = matches!(view.local.data, DataView::Cluster(_))
                && confirmed_choice(view).is_ok_and(|name| name == view.me);
            if *member != view.me && (alive || view.now < wait_until) && !has_become_best {
                return Decision::wait(Reason::BootstrapByOther(member.clone()))
                    .until(wait_until.max(view.now + view.timings.window));
            }
            request(view, *attempt)
        }
        Bootstrap::Pending => request(view, 0),
        Bootstrap::Done { .. } => Decision::wait(Reason::Probing),
    }
}

/// The first leader does not start PostgreSQL while another member reports that its data cannot be used: a server that
/// is not Howdah's may run there.
pub(super) fn await_other_servers(view: &View<'_>) -> Option<Decision> {
    let is_first_start = view.state.epoch() == Epoch(1) && !view.local.has_known_origin;
    if !is_first_start {
        return None;
    }
    let is_unusable = |peer: &PeerView| peer.data == Some(PeerData::Unusable);
    let mut members = view.state.members.keys();
    let name = members.find(|name| view.recent_peer(name).is_some_and(is_unusable))?;
    Some(wait(view, Reason::BootstrapAwaitsReport(name.clone())))
}

fn wait(view: &View<'_>, reason: Reason) -> Decision {
    Decision::wait(reason).until(view.now + view.timings.window)
}

/// Requests the attempt after `last`, if this member is chosen.
fn request(view: &View<'_>, last: u64) -> Decision {
    match choice(view) {
        Ok(member) if member == view.me => {
            let command = Command::from(GrantBootstrap {
                attempt: last + 1,
                member,
                incarnation: view.agent.incarnation,
                at: WallTime::default(),
            });
            Decision::act(Action::Propose(Box::new(command)), Reason::BootstrapRequested)
        }
        Ok(member) => Decision::wait(Reason::BootstrapByOther(member)),
        Err(reason) => wait(view, reason),
    }
}

/// Like `choice`, but only from inspections that began after the present attempt was granted.
fn confirmed_choice(view: &View<'_>) -> Result<MemberName, Reason> {
    let inspected_in = |name: &MemberName| match view.peers.get(name) {
        _ if *name == view.me => view.local.inspected_in,
        peer => peer?.facts.inspected_in,
    };
    let attempt = view.state.bootstrap.attempt();
    match view.state.members.keys().find(|name| inspected_in(name) != attempt) {
        Some(name) => Err(Reason::BootstrapAwaitsReport(name.clone())),
        None => choice(view),
    }
}

/// The member with the most WAL. Among equals, the former primary is chosen, then a member that may lead, then the first
/// name. The error says why none can be chosen now.
fn choice(view: &View<'_>) -> Result<MemberName, Reason> {
    let members = &view.state.members;
    let known = view.state.all_members().count();
    let expected = view.agent.members_expected;
    let too_few = Reason::BootstrapAwaitsMembers { known, expected };
    // After `howdah adopt`, the state names all members.
    if known < expected && view.state.recovery.is_none() {
        return Err(too_few);
    }
    let mut clusters: Vec<(&MemberName, Existing<'_>)> = Vec::new();
    for name in members.keys() {
        match report(view, name) {
            Some(Report::Empty) => {}
            Some(Report::Cluster(data)) => clusters.push((name, data)),
            Some(Report::Unusable) | None => {
                return Err(Reason::BootstrapAwaitsReport(name.clone()));
            }
        }
    }
    let may_lead = |name: &MemberName| !view.state.restrictions(name).has_nofailover;
    let best = clusters
        .iter()
        .max_by_key(|(name, data)| (data.end, data.was_writable, may_lead(name), Reverse(*name)));
    let Some((name, best)) = best else {
        // No member has data, so one that may lead creates it.
        let is_elsewhere = |name| {
            view.state.site_of(name).is_some_and(|site| site != crate::cluster::sites::DEFAULT_SITE)
        };
        return members
            .keys()
            .min_by_key(|name| (!may_lead(name), is_elsewhere(name)))
            .cloned()
            .ok_or(too_few);
    };
    // The data must be of one cluster. Only the chosen member knows its whole history, so only it checks that it lacks nothing.
    let is_lacking = |other| **name == view.me && !contains(&view.local.data, other);
    if clusters.iter().any(|(_, existing)| {
        existing.system_identifier != best.system_identifier || is_lacking(existing)
    }) {
        return Err(Reason::BootstrapConflict);
    }
    // The best data is that of a standby that must not lead. Choosing a member that may lead could lose WAL, so an operator
    // must decide.
    if !best.was_writable && !may_lead(name) && members.keys().any(may_lead) {
        return Err(Reason::BootstrapNoFailover((*name).clone()));
    }
    Ok((*name).clone())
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
    // The other member's timeline must have the same ancestors here, and this data must reach the end of its WAL on it.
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

/// What a member's data directory contains; `None` if that is not known yet, or if the member's status is outdated.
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

/// The next step of the agent that has the grant: it creates data if it has none, and then proposes its data as the
/// cluster's first.
fn granted_to_me(view: &View<'_>, attempt: u64) -> Decision {
    let incarnation = view.agent.incarnation;
    match &view.local.data {
        DataView::Empty | DataView::Incomplete => view.unless_failed(
            Job::Initdb,
            Decision::act(Action::Initdb { attempt, incarnation }, Reason::BootstrapRunsInitdb),
        ),
        // The proposal states where the WAL ends, so the server must be stopped first.
        DataView::Cluster(_) if view.local.pg != PgView::Stopped => {
            Decision::act(Action::Stop, Reason::BootstrapFinishes)
        }
        DataView::Cluster(data) => match (data.disk_end, objection(view)) {
            (_, Some(reason)) => wait(view, reason),
            (Some(position), None) => {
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
            (None, None) => Decision::wait(Reason::Probing),
        },
        DataView::Unusable(_) | DataView::InUse | DataView::Unknown => {
            Decision::wait(Reason::Probing)
        }
    }
}

/// Why this member's data may not become the first data now, although the attempt is its own.
fn objection(view: &View<'_>) -> Option<Reason> {
    if !safety_rules().inspected_after_grant {
        return None;
    }
    match confirmed_choice(view) {
        Ok(member) if member == view.me => None,
        Ok(member) => Some(Reason::BootstrapByOther(member)),
        Err(reason) => Some(reason),
    }
}
