//! Before an election accepts a loss, the best candidate fetches what the archive has (docs/protocol.md, "Fetching WAL").
//!
//! The candidate's host ends an attempt that makes no progress, so the others wait until the candidate reports a result.

use super::closing;
use super::fetch::{carry_out, is_available};
use crate::cluster::Election;
use crate::cluster::plans::fetch::{Fetch, candidates, may_help};
use crate::cluster::rules::election::Count;
use crate::cluster::rules::election::protection::Protection;
use crate::cluster::rules::peer::ArchiveAnswer;
use crate::ids::{Lsn, MemberName, Position};
use crate::member::action::Decision;
use crate::member::fetch::Need;
use crate::member::reason::Reason;
use crate::member::view::View;
use crate::safety_rules::safety_rules;

/// `None` if the election need not wait for the archive, or not any longer.
pub(super) fn decide(view: &View<'_>, open: &Election, count: &Count) -> Option<Decision> {
    let state = view.state;
    // After a recovery, the log may lack timelines that the archive has. The survivors have replayed it before they voted.
    let applies = state.backups.archive.is_some()
        && !state.awaits_first_election()
        && safety_rules().asks_archive;
    if !applies || !may_help(count) {
        return None;
    }
    let need = need(view, open, count)?;
    let since = view.local.fetch.awaited_since.get(&need).copied().unwrap_or(view.now);
    // An election that could close without the archive waits only for a limited time.
    if need == Need::BetterResult && view.now.since(since) >= view.timings.optional_fetch {
        return None;
    }
    let fetch = choose(view, open, count, need)?;
    let decision = match (answer_of(view, &fetch.candidate), need) {
        // The attempt has failed, and a member can win without the archive, so the election continues without it.
        (Some(ArchiveAnswer::Failed), Need::BetterResult | Need::SmallerLoss) => return None,
        _ if fetch.candidate == view.me => carry_out(view, open, fetch, need),
        // The candidate has asked in vain. The other members then report why the election is blocked.
        (Some(_), Need::NoWinner) => return None,
        _ => Decision::wait(Reason::AwaitsWal { fetch: Box::new(fetch), need }),
    };
    // The candidate's status can become outdated without an event, so decide again soon.
    Some(decision.until(view.now + view.timings.probe_every))
}

/// `None` if the archive cannot have an acknowledged commit that the winner lacks.
fn need(view: &View<'_>, open: &Election, count: &Count) -> Option<Need> {
    let Ok(winner) = &count.winner else { return Some(Need::NoWinner) };
    if closing::is_conclusive(view, open) {
        return None;
    }
    let state = view.state;
    let end = open.ballots[winner].position;
    let is_known_to_have_more = state.archived_anywhere().is_some_and(|next| next.lsn > end.lsn);
    // The archive can also have WAL that the log does not show: a leader records a segment only after it has stored it, and
    // cannot do so if it is cut off. This matters if the former leader has not voted, and the election may lose commits.
    let lacks_leader = open.former.as_ref().is_some_and(|name| !open.ballots.contains_key(name));
    let accepts_loss = open.allow_data_loss || matches!(state.protection(), Protection::None);
    let may_have_more = is_known_to_have_more || accepts_loss && lacks_leader;
    if !may_have_more {
        return None;
    }
    Some(if open.allow_data_loss { Need::SmallerLoss } else { Need::BetterResult })
}

fn answer_of(view: &View<'_>, name: &MemberName) -> Option<ArchiveAnswer> {
    if *name == view.me {
        return view.local.fetch.archive_answer;
    }
    view.peers.get(name)?.facts.archive_answer
}

/// Whether the member can restart its server and vote again.
fn can_fetch(view: &View<'_>, name: &MemberName) -> bool {
    let peer = view.recent_peer(name);
    *name == view.me
        || peer.is_some_and(|peer| peer.data.is_none() || peer.facts.candidacy.is_some())
}

/// The fetch of the best candidate. If no member can win yet, another candidate tries after that one has failed.
fn choose(view: &View<'_>, open: &Election, count: &Count, need: Need) -> Option<Fetch> {
    let to = Position { timeline: view.state.timelines.newest()?, lsn: Lsn(u64::MAX) };
    let fetches = candidates(view.state, open, count).into_iter().map(|verdict| Fetch {
        candidate: verdict.member.clone(),
        from: verdict.position,
        donor: None,
        to,
        is_optional: need == Need::BetterResult,
    });
    let useful: Vec<Fetch> = fetches
        .filter(|fetch| {
            is_available(view, &fetch.candidate, open.ballots[&fetch.candidate].data_id)
        })
        .filter(|fetch| can_fetch(view, &fetch.candidate))
        .filter(|fetch| fetch.improves(view.state, open, count, false))
        .collect();
    let answer = |fetch: &Fetch| answer_of(view, &fetch.candidate);
    // One of the candidates already has all WAL of the archive, so the archive has nothing to add to this election.
    if useful.iter().any(|fetch| answer(fetch) == Some(ArchiveAnswer::Exhausted)) {
        return None;
    }
    useful.into_iter().min_by_key(|fetch| need == Need::NoWinner && answer(fetch).is_some())
}
