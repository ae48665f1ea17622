//! The answer to "why does this member lead?".

use super::list;
use crate::cluster::history::incident::Incident;
use crate::cluster::rules::election::protection::Protection;
use crate::cluster::sync::{Mode, Standby};
use crate::cluster::{Change, ChangeKind, ClusterState, Event, EventDetail, EventKind, LeaseState};
use crate::ids::{Epoch, MemberName, WallTime};
use crate::status::{ClusterView, NotWritable};

/// Describes the writes that a change of leader may have lost. After a synchronous switchover, this is the text `none`.
///
/// Returns `None` if there is nothing to say: no other member has led before, the new leader was never promoted, or an
/// asynchronous switchover has lost nothing.
pub fn loss(state: &ClusterState, change: &Change) -> Option<String> {
    if change.kind == ChangeKind::Restore {
        return Some("everything that was written after the target of the restore".to_owned());
    }
    if change.kind == ChangeKind::UpgradeUndo {
        return Some("everything that was written after the upgrade".to_owned());
    }
    // If a leader reclaims its lease, no other member has written in between.
    let planned = matches!(change.kind, ChangeKind::Switchover | ChangeKind::Reclaim);
    let (_, fork) = change.timeline?;
    let bytes = change.former_wal_lsn.bytes_since(fork);
    let from = last_writer(state, change).filter(|from| **from != change.to || bytes > 0)?;
    if change.synchronous {
        let text = if planned {
            "none"
        } else {
            "unacknowledged commits, and commits that did not wait for a standby (after a cancel request, or a \
             change of synchronous_commit or synchronous_standby_names)"
        };
        return Some(text.to_owned());
    }
    if bytes > 0 {
        return Some(format!(
            "at least {bytes} bytes of WAL from {from}, and everything that it wrote after its last \
             lease renewal"
        ));
    }
    (!planned).then(|| format!("WAL that {from} wrote after its last lease renewal"))
}

/// The last member that has accepted writes before this change. That is not always the previous leader, which may have
/// failed before its promotion.
fn last_writer<'a>(state: &'a ClusterState, change: &'a Change) -> Option<&'a MemberName> {
    let earlier = state.changes.iter().filter(|one| one.epoch < change.epoch);
    let writers = earlier.filter(|one| one.timeline.is_some());
    writers.max_by_key(|one| one.epoch).map(|one| &one.to).or(change.from.as_ref())
}

/// Explains why the leader of `epoch` leads; for epoch 0, the current state. Returns the change that began the
/// epoch, and the lines of text; `None` if the epoch is not in the history. `time` formats a time.
pub fn explain(
    state: &ClusterState,
    epoch: Epoch,
    time: fn(WallTime) -> String,
) -> Option<(Option<&Change>, Vec<String>)> {
    let wanted = if epoch == Epoch(0) { state.epoch() } else { epoch };
    let mut lines = Vec::new();
    let found = state.changes.iter().find(|change| change.epoch == wanted);
    if found.is_none() && epoch != Epoch(0) {
        return None;
    }
    if let Some(found) = found {
        lines.extend(describe_change(state, found, time));
    }
    if epoch == Epoch(0) {
        lines.extend(describe_present(state));
    }
    Some((found, lines))
}

/// Like [`explain`], but also considers what this member can reach. Without a majority, its log may be out of date and no
/// lease can be renewed, so the text must not claim that the last known leader still holds its lease.
pub fn explain_view<'a>(
    view: &ClusterView<'a>,
    epoch: Epoch,
    time: fn(WallTime) -> String,
) -> Option<(Option<&'a Change>, Vec<String>)> {
    let has_no_majority = matches!(view.why_not_serving(), Some(NotWritable::NoMajority(_)));
    let Some(record) = view.state.held().filter(|_| has_no_majority && epoch == Epoch(0)) else {
        let (change, mut lines) = explain(view.state, epoch, time)?;
        if view.state.leader.is_none() {
            lines.push(format!("  {}: {}.", view.me, view.own.reason));
        }
        return Some((change, lines));
    };
    let (change, mut lines) = explain(view.state, record.epoch, time).unwrap_or_default();
    lines.push(format!("{} was the last leader that {} knows of.", record.holder, view.me));
    Some((change, lines))
}

/// The release of the lease that led to this election.
fn release_before(state: &ClusterState, change: &Change) -> Option<String> {
    let released = state.events.iter().rev().find(|event| {
        event.detail.kind() == EventKind::Released && event.epoch.next() == change.epoch
    });
    released.filter(|_| change.kind == ChangeKind::Election).map(Event::text)
}

/// The failure of `pre_promote` that has ended this epoch.
fn failed_script(state: &ClusterState, epoch: Epoch) -> Option<String> {
    let is_failure = |event: &&Event| match &event.detail {
        EventDetail::Incident(Incident::ScriptFailed { script, .. }) => script == "pre_promote",
        _ => false,
    };
    let failure = state.events.iter().filter(|event| event.epoch == epoch).find(is_failure)?;
    Some(format!("  In epoch {epoch}, {}.", failure.text()))
}

fn describe_change(
    state: &ClusterState,
    change: &Change,
    time: fn(WallTime) -> String,
) -> Vec<String> {
    let from = change.from.as_ref().map(|name| format!(" (previous leader: {name})"));
    let mut lines = vec![format!(
        "{} became the leader of epoch {} at {}{}, by {}: {}.",
        change.to,
        change.epoch,
        time(change.at),
        from.unwrap_or_default(),
        change.kind,
        change.reason_text()
    )];
    lines.extend(release_before(state, change).map(|text| format!("  Before that, {text}.")));
    if !change.withdrawn.is_empty() {
        let names = super::units::joined(&change.withdrawn, "and");
        lines.push(format!("  {names} withdrew their support before the lease had expired."));
    }
    lines.extend(failed_script(state, Epoch(change.epoch.0.saturating_sub(1))));
    for verdict in &change.verdicts {
        let result = match (&verdict.ineligible, verdict.chosen) {
            (Some(why), _) => format!("could not lead: {why}"),
            (None, true) => "chosen".to_owned(),
            (None, false) => "eligible".to_owned(),
        };
        lines.push(format!("  {} had WAL up to {}: {result}.", verdict.member, verdict.position));
    }
    if let Some(target) = change.verdicts.first().filter(|_| change.kind == ChangeKind::Switchover)
    {
        lines.push(format!(
            "  It had failover_priority {}. Unless an operator names the target, it is the first by priority and name \
             among the standbys that are ready.",
            target.priority
        ));
    }
    if let Some(position) = change.required_position {
        lines.push(format!("  The winner had to have all WAL up to {position}."));
    }
    if !change.verdicts.is_empty() && change.kind == ChangeKind::Election {
        let ballots = if change.missing.is_empty() {
            "all members had voted".to_owned()
        } else {
            format!("no ballot from {}", list(&change.missing))
        };
        lines.push(format!("  Closed after {} ms; {ballots}.", change.waited_ms));
    }
    if let Some((timeline, fork)) = change.timeline {
        lines.push(format!("  PostgreSQL started timeline {timeline} at {fork}."));
    }
    let is_protected = change.synchronous && change.kind == ChangeKind::Election;
    let protected =
        if is_protected { "No commit that waited for a standby was lost. " } else { "" };
    lines.extend(loss(state, change).map(|loss| format!("  {protected}Possible loss: {loss}.")));
    let outage =
        state.journal.outages.iter().rfind(|outage| outage.includes_start_of(change.epoch));
    lines.extend(outage.map(|outage| {
        format!("  Writes stopped for {}: {}.", outage.duration_text(), outage.cause_text())
    }));
    lines
}

fn names<'a>(standbys: impl IntoIterator<Item = &'a Standby>) -> String {
    let names: Vec<MemberName> = standbys.into_iter().map(|each| each.member.clone()).collect();
    list(&names)
}

/// The synchronous standbys, and what the next election requires.
fn synchronous(state: &ClusterState) -> Option<String> {
    let mode = state.settings.synchronous_mode;
    let Some(sync) = state.sync.record() else {
        return (mode != Mode::Off).then(|| without_standbys(state));
    };
    let quorum = &sync.elections;
    let complete = names(&sync.complete);
    let one_of = if sync.complete.len() > 1 { "one of " } else { "" };
    let standbys: Vec<_> = quorum.voters.iter().map(|standby| standby.member.clone()).collect();
    let voters = match quorum.votes == standbys.len() {
        true => super::units::joined(&standbys, "and"),
        false => quorum.to_string(),
    };
    let failover =
        format!("the next election needs a vote from {voters}, or from {one_of}{complete} alone");
    Some(if state.barrier_pending() {
        let epoch = state.epoch();
        format!(
            "Clients wait until the standbys have all WAL from before epoch {epoch}; {failover}."
        )
    } else {
        format!("Commits wait for {}; {failover}.", quorum.commit_quorum())
    })
}

/// The text for a cluster in which `synchronous_mode` is on, but no standby is synchronous.
fn without_standbys(state: &ClusterState) -> String {
    let commits = if state.is_strict() {
        "Commits wait until a standby is synchronous".to_owned()
    } else if state.leader.as_ref().is_some_and(|record| state.is_only_server(&record.holder)) {
        return "There is no standby for which commits could wait.".to_owned();
    } else {
        let mode = state.settings.synchronous_mode;
        format!("Replication is asynchronous, although synchronous_mode is {mode}")
    };
    let leaders = state.last_leaders();
    if state.protection() != Protection::LeaderOnly || leaders.is_empty() {
        return format!("{commits}.");
    }
    let one_of = if leaders.len() > 1 { "one of " } else { "" };
    format!("{commits}; the next election needs a vote from {one_of}{}.", list(&leaders))
}

fn describe_present(state: &ClusterState) -> Vec<String> {
    let Some(open) = &state.election else {
        let mut lines = vec![match &state.leader {
            Some(record) => match record.state {
                LeaseState::Held => format!("{} holds the lease.", record.holder),
                LeaseState::Released => format!("{} has released the lease.", record.holder),
                LeaseState::Revoked => format!("The lease of {} has expired.", record.holder),
            },
            None => "The cluster has had no leader yet.".into(),
        }];
        lines.extend(synchronous(state));
        return lines;
    };
    let mut lines = vec![format!("An election is open for epoch {}: {}.", open.epoch, open.reason)];
    let count = crate::cluster::rules::election::count(state, open);
    lines.extend(failed_script(state, state.epoch()));
    for verdict in count.verdicts {
        let result = verdict
            .ineligible
            .as_ref()
            .map_or("eligible".to_owned(), super::rejection::in_election);
        lines.push(format!("  {} has WAL up to {}: {result}.", verdict.member, verdict.position));
    }
    for name in state.members.keys().filter(|name| !open.ballots.contains_key(name)) {
        lines.push(format!("  {name} has not voted."));
    }
    lines.push(match count.winner {
        Ok(winner) => format!("  If the election closed now, {winner} would win."),
        Err(why) => format!("  The election cannot be closed: {why}."),
    });
    lines
}

#[cfg(test)]
mod tests {
    use crate::cluster::history::event::{ChangeReason, EventDetail, ReleaseReason};
    use crate::ids::{Lsn, Timeline};

    use super::*;

    fn change(epoch: u64, kind: ChangeKind) -> Change {
        Change {
            epoch: Epoch(epoch),
            kind,
            from: Some(MemberName::from("n1")),
            to: MemberName::from("n2"),
            at: WallTime(0),
            reason: ChangeReason::Reclaimed,
            verdicts: Vec::new(),
            required_position: None,
            waited_ms: 0,
            missing: Vec::new(),
            timeline: None,
            former_wal_lsn: Lsn(0),
            withdrawn: Vec::new(),
            allow_data_loss: false,
            synchronous: true,
        }
    }

    #[test]
    fn an_election_is_explained_with_the_release_of_the_lease_before_it() {
        let mut state = ClusterState::default();
        let released = Event {
            index: 1,
            at: WallTime(0),
            epoch: Epoch(3),
            member: MemberName::from("n1"),
            detail: EventDetail::LeaseReleased { reason: ReleaseReason::Crashed },
        };
        let line = format!("  Before that, {}.", released.text());
        state.events.push_back(released);
        for (epoch, kind, shown) in [
            (4, ChangeKind::Election, true),
            (5, ChangeKind::Election, false),
            (4, ChangeKind::Switchover, false),
        ] {
            state.changes = [change(epoch, kind)].into();
            let lines = explain(&state, Epoch(epoch), |at| at.0.to_string()).unwrap().1;
            assert_eq!(lines.contains(&line), shown, "{epoch} {kind}: {lines:?}");
        }
    }

    #[test]
    fn loss_is_reported_if_the_first_winner_was_never_promoted() {
        let mut state = ClusterState::default();
        let asynchronous = |epoch, timeline| Change {
            timeline: Some((Timeline(timeline), Lsn(50))),
            former_wal_lsn: Lsn(80),
            synchronous: false,
            ..change(epoch, ChangeKind::Election)
        };
        let first = Change { to: MemberName::from("n1"), ..asynchronous(1, 1) };
        let failed = Change { timeline: None, ..asynchronous(2, 0) };
        let second = Change { from: Some(MemberName::from("n2")), ..asynchronous(3, 3) };
        state.changes = [first, failed, second.clone()].into();
        let loss = loss(&state, &second).unwrap();
        assert!(loss.starts_with("at least 30 bytes of WAL from n1"), "{loss}");
    }
}
