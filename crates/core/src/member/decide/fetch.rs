//! Which member fetches WAL before an election closes, and for how long the others wait for this.
//!
//! All members make the same choice if they have the same statuses. If they differ, WAL is only fetched twice.

use std::cmp::Reverse;
use std::time::Duration;

use super::{closing, pause_after};
use crate::cluster::activity::job::Job;
use crate::cluster::plans::fetch::{Donor, Fetch, candidates, may_help};
use crate::cluster::rules::election::Count;
use crate::cluster::rules::peer::PeerData;
use crate::cluster::{Election, Ineligible, Verdict};
use crate::ids::{DataId, Lsn, MemberName, Position};
use crate::member::action::{Action, Decision};
use crate::member::fetch::Need;
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, View};
use crate::safety_rules::safety_rules;

/// After this number of failures, a candidate continues only if no member can win otherwise.
const ATTEMPTS: u32 = 3;

/// The WAL that a member can provide.
struct Offer<'a> {
    donor: &'a MemberName,
    data_id: DataId,
    end: Position,
    /// Only the ballot will show the end of the WAL. A running server reports a position that can be within a record.
    is_provisional: bool,
}

/// `None` if the election need not wait for WAL, or not any longer.
pub(super) fn decide(view: &View<'_>, open: &Election, count: &Count) -> Option<Decision> {
    if !safety_rules().fetches_wal || !may_help(count) {
        return None;
    }
    let need = need(view, open, count);
    let since = view.local.fetch.awaited_since.get(&need).copied().unwrap_or(view.now);
    if limit(view, need).is_some_and(|limit| view.now.since(since) >= limit) {
        return None;
    }
    let (provisional, exact): (Vec<_>, Vec<_>) =
        offers(view, open, count).into_iter().partition(|offer| offer.is_provisional);
    let awaits_ballots = view.now < view.lease.election_seen + view.timings.long_window;
    let decision = match choose(view, open, count, &exact) {
        Some(fetch) if fetch.candidate == view.me => carry_out(view, open, fetch, need),
        // The candidate keeps failing, and is still chosen only because no member can win. The other members then report why
        // the election is blocked.
        Some(fetch) if failures(view, &fetch.candidate) >= ATTEMPTS => return None,
        Some(fetch) => Decision::wait(Reason::AwaitsWal { fetch: Box::new(fetch), need }),
        // No exact offer helps, but a member that has not voted may have more WAL than the winner. Its ballot will show
        // this.
        None if awaits_ballots && count.winner.is_ok() => {
            let donor = choose(view, open, count, &provisional)?.donor?;
            Decision::wait(Reason::ElectionAwaits(donor.name))
        }
        None => return None,
    };
    // The status of another member can become outdated without an event, so decide again soon.
    Some(decision.until(view.now + view.timings.probe_every))
}

/// Why the election would wait for a fetch, which determines the time limit.
fn need(view: &View<'_>, open: &Election, count: &Count) -> Need {
    let Ok(winner) = &count.winner else { return Need::NoWinner };
    if open.allow_data_loss {
        Need::SmallerLoss
    } else if open.ballots[winner].non_electable
        && closing::without_promotion(view).next().is_some()
    {
        Need::FailedWinner
    } else {
        Need::BetterResult
    }
}

/// `None` if the election waits as long as the fetch makes progress.
fn limit(view: &View<'_>, need: Need) -> Option<Duration> {
    let start_limit = Duration::from_millis(view.state.settings.primary_start_timeout_ms);
    match need {
        Need::NoWinner | Need::FailedWinner => None,
        Need::SmallerLoss => Some(view.timings.optional_fetch.max(start_limit)),
        Need::BetterResult => Some(view.timings.optional_fetch),
    }
}

/// The offers of the reachable members, the longest first. A member need not have voted: the recovery of a crashed primary can
/// take long, but its WAL is complete.
fn offers<'a>(view: &View<'a>, open: &Election, count: &Count) -> Vec<Offer<'a>> {
    let timelines = &view.state.timelines;
    let offer = |donor: &'a MemberName| {
        let Some(ballot) = open.ballots.get(donor) else {
            let peer = view.recent_peer(donor).filter(|peer| peer.facts.offers_wal)?;
            // While the former leader reads its data, it may have any amount of WAL.
            if peer.data.is_none() && open.former.as_ref() == Some(donor) {
                let end = Position { timeline: timelines.newest()?, lsn: Lsn(u64::MAX) };
                return Some(Offer { donor, data_id: peer.data_id, end, is_provisional: true });
            }
            let end = timelines.last_on_chain(peer.position, &[])?;
            return Some(Offer { donor, data_id: peer.data_id, end, is_provisional: peer.running });
        };
        let end = timelines.last_on_chain(ballot.position, &ballot.history)?;
        let offer = Offer { donor, data_id: ballot.data_id, end, is_provisional: false };
        // After a promotion by hand, the operator may want to continue with what was written there.
        let needs_operator = count.winner.is_err()
            && matches!(ballot.ineligible, Some(Ineligible::UnknownTimeline(_)));
        (!ballot.unknown_origin && !needs_operator).then_some(offer)
    };
    let mut offers: Vec<_> = view.state.members.keys().filter_map(offer).collect();
    offers.retain(|offer| is_available(view, offer.donor, offer.data_id));
    offers.sort_by_key(|offer| (Reverse(offer.end), !view.state.site_may_lead(offer.donor)));
    offers
}

/// Whether the member is reachable, and still has this data.
pub(super) fn is_available(view: &View<'_>, name: &MemberName, data_id: DataId) -> bool {
    if *name == view.me {
        return view.local.data_id == data_id && matches!(view.local.data, DataView::Cluster(_));
    }
    view.recent_peer(name).is_some_and(|peer| {
        peer.data_id == data_id
            && !peer.stopping
            && matches!(peer.data, Some(PeerData::Cluster(_)) | None)
    })
}

fn failures(view: &View<'_>, name: &MemberName) -> u32 {
    if *name == view.me {
        return view.local.fetch.failures();
    }
    view.peers.get(name).and_then(|peer| peer.facts.failed_fetches).unwrap_or(0)
}

/// The fetch to try next; `None` if no offer improves the result. Either the candidate or the donor can be the cause of a
/// failure, so the candidates take turns, and each of them tries the donors in turn.
fn choose(view: &View<'_>, open: &Election, count: &Count, offers: &[Offer<'_>]) -> Option<Fetch> {
    let are_conclusive = closing::is_conclusive(view, open);
    let mut candidates = candidates(view.state, open, count);
    candidates.retain(|Verdict { member, .. }| {
        is_available(view, member, open.ballots[member].data_id)
            && (count.winner.is_err() || failures(view, member) < ATTEMPTS)
    });
    candidates.sort_by_key(|candidate| failures(view, &candidate.member));
    candidates.into_iter().find_map(|candidate| {
        let fetches = offers.iter().map(|offer| Fetch {
            candidate: candidate.member.clone(),
            from: candidate.position,
            donor: Some(Donor { name: offer.donor.clone(), data_id: offer.data_id }),
            to: offer.end,
            is_optional: need(view, open, count) == Need::BetterResult,
        });
        let useful: Vec<Fetch> = fetches
            .filter(|fetch| fetch.improves(view.state, open, count, are_conclusive))
            .collect();
        let turn = (failures(view, &candidate.member) as usize).checked_rem(useful.len())?;
        useful.into_iter().nth(turn)
    })
}

/// The candidate's next step: it fetches the WAL, adds it to its own, and votes again. PostgreSQL continues to run while the
/// WAL arrives, so a fetch that is given up does not delay its promotion.
pub(super) fn carry_out(view: &View<'_>, open: &Election, fetch: Fetch, need: Need) -> Decision {
    let local = &view.local;
    let reason = Reason::AwaitsWal { fetch: Box::new(fetch.clone()), need };
    if !matches!(local.pg, PgView::Running(_)) {
        return Decision::wait(reason);
    }
    let received = local.fetch.received.as_ref().filter(|received| received.from == fetch.from);
    let end = received.unwrap_or(&fetch).to;
    // The WAL is on disk, so only the new ballot is missing.
    if matches!(&local.data, DataView::Cluster(data) if data.disk_end >= Some(end)) {
        let non_electable = open.ballots[&view.me].non_electable;
        return Decision::act(
            Action::Vote { epoch: open.epoch, ineligible: None, non_electable },
            reason,
        );
    }
    if let Some(received) = received {
        return Decision::act(Action::AddWal(received.clone()), reason);
    }
    let is_from_archive = fetch.donor.is_none();
    let failed = if is_from_archive { &local.fetch.archive_failed } else { &local.fetch.failed };
    let Some(failed) = failed else { return Decision::act(Action::FetchWal(fetch), reason) };
    let again = failed.at + pause_after(failed.count);
    let retrying = Reason::Retrying { job: Job::AddWal, cause: failed.why.clone() };
    if view.now < again {
        return Decision::wait(retrying).until(again);
    }
    // A store that hangs fails slowly, and the operator must see the cause meanwhile.
    Decision::act(Action::FetchWal(fetch), if is_from_archive { retrying } else { reason })
}
