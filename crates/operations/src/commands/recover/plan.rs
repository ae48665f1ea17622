//! The plan of a recovery, and its description for the operator.

use std::time::Duration;

use howdah_consensus::Survey;
use howdah_core::cluster::operation::OperationError;
use howdah_core::cluster::plans::recovery::{Loss, RecoveryPlan};
use howdah_core::text::{list, shell_option};
use howdah_core::{ClusterState, MemberName, Position, WallTime, level};
use howdah_node::clock;
use howdah_rpc::control::{self, RecoverRequest, RecoverResponse};

use super::evidence::{Answering, FromArchive};

/// The clocks of two machines, and the time of the last contact, are less exact than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3);

pub(super) fn checked(
    survey: &Survey,
    members: &[Answering],
    request: &RecoverRequest,
) -> Result<RecoveryPlan, OperationError> {
    let state = &survey.newest.state;
    if let Some(name) =
        request.lost.iter().find(|name| state.any_member(&name.as_str().into()).is_none())
    {
        return Err(OperationError::NoSuchMember { member: name.clone() });
    }
    let mut plan = RecoveryPlan {
        survivors: members.iter().map(|answering| answering.survivor.clone()).collect(),
        lost: request.lost.iter().map(|name| name.as_str().into()).collect(),
        holder_is_stopped: request.holder_is_stopped,
        ..RecoveryPlan::default()
    };
    if request.dry_run && plan.lost.is_empty() {
        plan.lost = plan.silent(state);
        // The leader of the side that is kept has all of its commits, so only the operator can give it up.
        let holder =
            state.leader.as_ref().filter(|_| !request.keep.is_empty()).map(|record| &record.holder);
        plan.lost.retain(|name| Some(name) != holder);
    }
    plan.check(state).map_err(OperationError::Membership)?;
    Ok(plan)
}

pub(super) fn describe(
    (survey, surveyed_at): (&Survey, WallTime),
    members: &[Answering],
    (plan, archive): (&RecoveryPlan, &FromArchive),
    request: &RecoverRequest,
) -> RecoverResponse {
    let state = &survey.newest.state;
    let of_member = |answering: &Answering| {
        answering.with_data().map(|status| (status.position, status.facts.last_commit))
    };
    let best = members.iter().filter_map(of_member).chain(archive.replayed).max();
    let contact_age = survey.copies.values().filter_map(|copy| copy.contact_age).min();
    let last_contact = contact_age.map(|age| surveyed_at - age).or(state.last_renewal);
    // Without a time, the promise would say nothing.
    let loss = match last_contact {
        Some(_) => plan.loss(state),
        None => Loss::NotReceivedBy(
            plan.candidates(state).into_iter().map(|standby| standby.member).collect(),
        ),
    };
    let end_of = |answering: &Answering| {
        Some((answering.survivor.name.clone(), answering.with_data()?.position))
    };
    let (after, leader) =
        state.after_recovery(plan, &members.iter().filter_map(end_of).collect::<Vec<_>>());
    // The election ends the recorded quorum, so the default lets commits continue.
    let stays_strict = !request.allow_async && after.settings.is_always_strict();
    let of_strict_mode = match leader {
        Some(name) if stays_strict => of_strict_mode(&after, plan, &name),
        _ => None,
    };
    let commits_wait = of_strict_mode.is_some();
    let mut warnings =
        if plan.overrules.is_none() { of_lost_members(state, plan) } else { Vec::new() };
    warnings.extend(
        members
            .iter()
            .filter_map(|answering| of_survivor(&after, answering))
            .chain(archive.warnings.clone()),
    );
    warnings.extend(
        archive
            .last_commit
            .zip(last_contact)
            .filter(|_| plan.overrules.is_none())
            .and_then(of_later_commit),
    );
    let ended = state.activities().filter(|activity| activity.ends_without(&plan.lost));
    warnings.extend(ended.map(|activity| format!("{activity} is cancelled")).chain(of_strict_mode));
    if let Some(run) = after.backups.restore() {
        warnings.push(format!(
            "the restore on {} continues, and replaces the data; `howdah restore --cancel` ends it after the recovery",
            run.runner
        ));
    }
    warnings.extend(best.and_then(|(end, _)| of_slots(state, members, end)));
    let uses_archive = archive.replayed.is_some() && loss != Loss::Nothing;
    RecoverResponse {
        survivors: members
            .iter()
            .map(|answering| {
                shown(answering.survivor.name.0.clone(), of_member(answering).unwrap_or_default())
            })
            .collect(),
        archive: archive.replayed.map(|end| shown(String::new(), end)),
        lost: plan.lost.iter().map(ToString::to_string).collect(),
        last_contact_ms: last_contact.unwrap_or_default().0,
        last_commit_ms: best.and_then(|(_, at)| at).unwrap_or_default().0,
        loses_nothing: loss == Loss::Nothing,
        possible_loss: format!("{loss}{}", if uses_archive { " or the archive" } else { "" }),
        warnings,
        commits_wait,
        epoch: state.epoch().0,
        ..RecoverResponse::default()
    }
}

fn shown(name: String, (end, last_commit): (Position, Option<WallTime>)) -> control::Survivor {
    let last_commit_ms = last_commit.unwrap_or_default().0;
    control::Survivor { name, timeline: end.timeline.0, lsn: end.lsn.0, last_commit_ms }
}

/// A commit after the last contact shows that the other members were at first only cut off.
fn of_later_commit((commit, contact): (WallTime, WallTime)) -> Option<String> {
    (commit.since(contact) > CLOCK_TOLERANCE).then(|| {
        format!(
            "the lost members may still be running: the archive has a commit that they made {} s after the last contact, {} s \
             ago; switch them off first, or two primaries will accept writes",
            commit.since(contact).as_secs(), clock::wall().since(commit).as_secs()
        )
    })
}

/// The warning if commits will wait after the recovery. `state` is the state after it.
fn of_strict_mode(
    state: &ClusterState,
    plan: &RecoveryPlan,
    leader: &MemberName,
) -> Option<String> {
    let survivors = plan
        .survivors
        .iter()
        .map(|survivor| &survivor.name)
        .filter(|name| state.members.contains_key(name));
    let blocks = |leader: &MemberName| state.would_block_commits(leader, survivors.clone());
    let other_site = survivors
        .clone()
        .filter(|name| !state.are_at_same_site(name, leader) && !blocks(name))
        .find_map(|name| state.site_of(name));
    let or_move = other_site
        .map(|site| {
            format!(
                " at the site of {leader}, or until `howdah switchover {}`",
                shell_option("--site", site)
            )
        })
        .unwrap_or_default();
    blocks(leader).then(|| {
        format!(
            "with synchronous_mode_strict, commits wait until a standby has joined{or_move}; \
             --allow-async turns that setting off"
        )
    })
}

/// A consumer asks its slot for the position that it has reached. If that is in lost WAL, it skips the new commits before it.
fn of_slots(state: &ClusterState, members: &[Answering], end: Position) -> Option<String> {
    let facts = members.iter().filter_map(|member| member.with_data()).map(|status| &status.facts);
    let on_survivors =
        facts.flat_map(|facts| facts.copied_slots.iter().flatten().chain(&facts.logical_slots));
    let is_logical =
        |name: &&String| state.settings.slots.get(*name).is_none_or(|slot| slot.is_logical());
    let names: std::collections::BTreeSet<&str> = on_survivors
        .chain(state.settings.slots.keys())
        .filter(is_logical)
        .map(String::as_str)
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "a consumer that has read beyond {} keeps lost commits, and would skip new ones; first stop the consumers of these \
             logical slots, and give each one that is ahead a new copy of the data: {}",
            end.lsn,
            Vec::from_iter(names).join(", ")
        )
    })
}

fn of_lost_members(state: &ClusterState, plan: &RecoveryPlan) -> Vec<String> {
    let second_primary = format!(
        "if {} can run without contact to a survivor, the old cluster can still accept writes; it then stops at \
         the first contact, and you must choose one side",
        list(&plan.lost)
    );
    let is_old = |name: &&MemberName| {
        state.any_member(name).is_some_and(|member| member.feature_level < level::PREVIOUS_LEVEL)
    };
    let old = plan.lost.iter().filter(is_old).map(|name| {
        format!("{name} runs an older version, which may not notice a recovery; upgrade it before it starts again")
    });
    (!plan.lost.is_empty()).then_some(second_primary).into_iter().chain(old).collect()
}

fn of_survivor(state: &ClusterState, member: &Answering) -> Option<String> {
    let name = &member.survivor.name;
    let is_candidate = member.with_data().is_some();
    if member.has_unusable_data() {
        Some(format!(
            "{name} cannot use its data now, so commits that only it has are lost; see `howdah doctor`"
        ))
    } else if is_candidate && state.fenced.contains(name) && !state.awaits_other_data() {
        Some(format!(
            "{name} is fenced; if it has the most WAL, the election waits for `howdah unfence {name}`"
        ))
    } else if is_candidate && state.members.get(name)?.tags.nofailover {
        Some(format!(
            "{name} has the tag nofailover, but leads if no other survivor has as much WAL"
        ))
    } else {
        None
    }
}
