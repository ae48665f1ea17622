//! The decisions about the file, as functions of what the member knows.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_config::desired::Desired;
use howdah_core::cluster::activity::applying::{Changes, Stage};
use howdah_core::cluster::activity::sequence::SequenceKind;
use howdah_core::cluster::rules::activity::{ActivityRequest, Ruling};
use howdah_core::cluster::upgrade::WayBack;
use howdah_core::forecast::first_unmet;
use howdah_core::message::ProblemCode;
use howdah_core::procedure::Work;
use howdah_core::status::ClusterView;
use howdah_core::{MemberName, OperationError, Settings, WallTime};

use crate::kubernetes::is_of_own_release;

/// A failure is reported when a repetition has failed, too.
const FAILURE_PATIENCE: Duration = Duration::from_secs(5);
/// Kubernetes needs up to 90 s to update a mounted file, and longer to provide a node.
const PATIENCE: Duration = Duration::from_secs(180);
/// A rolling restart that has failed, or an upgrade that was refused, is repeated after this time.
pub(super) const RESTART_PAUSE: Duration = Duration::from_secs(300);
/// For how long the changes of the chart's Job stay if the file does not follow.
const JOB_PATIENCE: Duration = Duration::from_secs(120);

/// Why the cluster still differs from the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It will pass, or it is a problem of its own.
    Passing,
    /// It is a problem if it lasts.
    Waiting(String),
    Failed(String),
}

impl Obstacle {
    /// The text of the problem, and how long the obstacle must have lasted.
    pub fn problem(&self) -> Option<(&str, Duration)> {
        match self {
            Self::Passing => None,
            Self::Waiting(text) => Some((text, PATIENCE)),
            Self::Failed(text) => Some((text, FAILURE_PATIENCE)),
        }
    }
}

impl From<OperationError> for Obstacle {
    fn from(why: OperationError) -> Self {
        Self::Failed(why.to_string())
    }
}

/// Whether this member applies the file. Without a leader, the first reachable server does, because the file may be the repair.
pub(super) fn is_in_charge(view: &ClusterView<'_>) -> bool {
    let first = || view.state.members.keys().find(|name| view.recent_status(name).is_some());
    view.voters().has_quorum && view.state.first_upstream().or_else(first) == Some(view.me)
}

/// Whether the file may be applied now. Unlike the command, it does not replace a `howdah apply` that is in progress.
pub(super) fn accepts_changes(view: &ClusterView<'_>) -> bool {
    view.state.activities().all(|activity| activity.answer(ActivityRequest::Apply) == Ruling::Allow)
}

/// Whether the cluster differs from the file on purpose: in maintenance mode, or because the chart's Job removes members before
/// the file changes, and can need new settings for that. `changed_at` is when this member saw the file change.
pub(super) fn may_differ(view: &ClusterView<'_>, changed_at: WallTime, now: WallTime) -> bool {
    let of_job = view.state.last_change_by_chart();
    let is_ahead_of_file = |at| at > changed_at && now.since(at) < JOB_PATIENCE;
    !view.state.permits(ActivityRequest::Unattended) || of_job.is_some_and(is_ahead_of_file)
}

/// A file counts when a majority of the members has it. A new leader with an outdated copy would otherwise undo the last change.
pub(super) fn check_agreement(
    view: &ClusterView<'_>,
    checksum: u16,
    is_of_chart: bool,
) -> Result<(), Obstacle> {
    let members = view.state.all_members().map(|(name, _)| name);
    let members = members.filter(|name| !is_of_chart || is_of_own_release(view, name));
    let agrees = |name: &&MemberName| {
        let file = view.recent_status(name).and_then(|status| status.facts.file);
        *name == view.me || file.is_some_and(|file| file.checksum == checksum)
    };
    if members.clone().filter(agrees).count() * 2 > members.count() {
        return Ok(());
    }
    Err(Obstacle::Waiting(format!("most members do not have the same file as {}", view.me)))
}

/// Whether the change would make all commits wait, for example after `howdah recover --allow-async`.
pub(super) fn would_block_commits(view: &ClusterView<'_>, new: &Settings) -> bool {
    let members = view.state.members.keys().filter(|name| view.may_acknowledge(name));
    let standbys = members.count().saturating_sub(1);
    let has_spare = view.leader().is_some_and(|leader| view.state.has_spare_standby(leader));
    let blocks = |settings: &Settings| {
        let by_default = settings.is_strict_unset() && has_spare && standbys == 0;
        by_default || settings.is_always_strict() && standbys < settings.sync_policy().count
    };
    blocks(new) && !blocks(&view.state.settings)
}

/// What `howdah apply` would do in this stage, with the precautions for a cluster that no operator watches.
pub(super) fn work(
    view: &ClusterView<'_>,
    stage: &Stage,
    (desired, is_of_chart): (&Desired, bool),
    backup_host: Option<&MemberName>,
    now: WallTime,
) -> Result<Work, Obstacle> {
    let mut changes = Changes::default();
    match (stage, &desired.members) {
        (Stage::Objects | Stage::Extensions, _) => changes.objects = desired.objects.clone(),
        (Stage::Restart, _) => {
            changes.restart = desired.settings.is_some() && must_restart(view, now)?
        }
        (Stage::Removal, Some(wanted)) => {
            changes.removed = surplus(view, wanted, is_of_chart);
            let missing = wanted
                .iter()
                .cloned()
                .map(MemberName)
                .find(|name| view.state.any_member(name).is_none());
            let blocked =
                first_unmet(&view.checks_without(&changes, backup_host)).map(Work::Blocked);
            // A surplus leader hands over first, because Kubernetes may have deleted its address already.
            let leader = view.leader().filter(|leader| changes.removed.contains(*leader)).cloned();
            if let Some(first) =
                missing.map(Work::AwaitJoin).or(blocked).or(leader.map(Work::Remove))
            {
                return Ok(first);
            }
        }
        _ => {}
    }
    Ok(changes.work(stage, view, backup_host))
}

/// The members that the file does not name. That of the chart describes only one site.
fn surplus(
    view: &ClusterView<'_>,
    wanted: &BTreeSet<String>,
    is_of_chart: bool,
) -> BTreeSet<MemberName> {
    let nodes = view.raft.voters.iter().chain(&view.raft.learners);
    let removed = nodes.map(|node| MemberName(node.member.clone()));
    let removed = removed.filter(|name| view.state.membership.removed.contains(name));
    let members = view.state.all_members().map(|(name, _)| name.clone());
    let all = members.filter(|name| !is_of_chart || is_of_own_release(view, name)).chain(removed);
    all.filter(|name| !wanted.contains(&name.0)).collect()
}

/// The major version to which the cluster must be upgraded now. An attempt that was cancelled has stopped the writes, so it is
/// not repeated before the file changes, and neither is one that an operator has undone.
pub(super) fn upgrade(
    view: &ClusterView<'_>,
    wanted: Option<u32>,
    changed_at: WallTime,
) -> Result<Option<u32>, Obstacle> {
    let state = view.state;
    let Some(to) = wanted.filter(|to| state.postgres_major().is_some_and(|major| major < *to))
    else {
        return Ok(None);
    };
    let failed = |why: &dyn std::fmt::Display| {
        Err(Obstacle::Failed(format!("the upgrade to PostgreSQL {to} {why}")))
    };
    if state
        .upgrades
        .last
        .as_ref()
        .is_some_and(|last| last.way_back == WayBack::Taken && last.plan.to == to)
    {
        return failed(&"was undone; remove postgres.major, or run `howdah upgrade`");
    }
    if state.requested.upgrade.is_some_and(|(tried, at)| tried == to && at >= changed_at) {
        return failed(&"was cancelled; see `howdah events`, and run `howdah upgrade`");
    }
    first_unmet(&view.health_checks(ActivityRequest::Upgrade))
        .map_or(Ok(Some(to)), |why| Err(Obstacle::Waiting(format!("the upgrade waits: {why}"))))
}

/// Whether the settings need a rolling restart now. A restart that is pending for another reason, such as `ALTER SYSTEM`, is left
/// to the operator.
fn must_restart(view: &ClusterView<'_>, now: WallTime) -> Result<bool, Obstacle> {
    let report = view.report();
    let versions = view.state.settings_history.all(&view.state.settings);
    let is_of_settings = |name: &String| {
        name == "synchronous_commit"
            || versions.iter().any(|version| version.settings.parameters.contains_key(name))
    };
    if view.awaits_settings() || !view.state.permits(ActivityRequest::Restart) {
        return Err(Obstacle::Passing);
    }
    let mut pending = report.members.iter().flat_map(|member| member.pending_restart.keys());
    let Some(name) = pending.find(|name| is_of_settings(name)) else { return Ok(false) };
    // Each further server would fail its start, too.
    if let Some(problem) =
        report.problems.iter().find(|problem| problem.code == ProblemCode::EarlierParameters)
    {
        return Err(Obstacle::Failed(problem.what.clone()));
    }
    let changed_at = versions.last().map(|version| version.at).unwrap_or_default();
    // A rolling restart of the same members may have been tried since the last change.
    let tried = report.sequence.as_ref().filter(|sequence| {
        let mut pending = report.members.iter().filter(|member| !member.pending_restart.is_empty());
        sequence.kind == SequenceKind::RollingRestart
            && sequence.audit.as_ref().is_some_and(|began| began.at >= changed_at)
            && pending.all(|member| sequence.steps.iter().any(|step| step.member == member.name))
    });
    match tried.map(|sequence| (sequence.failure(), now.since(sequence.progressed_at))) {
        Some((None | Some(OperationError::Cancelled), _)) => Err(Obstacle::Waiting(format!(
            "{name} still needs a restart; run `howdah restart --pending --rolling`"
        ))),
        Some((Some(why), age)) if age < RESTART_PAUSE => {
            Err(Obstacle::Failed(format!("the restart for {name} has failed: {why}")))
        }
        _ if report.all_members().any(|member| !member.is_ready) => Err(Obstacle::Passing),
        _ => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::cluster::sync::Mode;
    use howdah_core::status::{FileFacts, PendingChange, Readiness};
    use howdah_testkit::situations::Situation;

    use super::*;

    #[test]
    fn a_file_that_only_this_member_has_does_not_count() {
        let mut it = Situation::healthy();
        let set = |situation: &mut Situation, name, checksum| {
            situation.status(name, |status| {
                status.facts.file = Some(FileFacts { checksum, is_applied: false })
            });
        };
        set(&mut it, "n1", 2);
        assert!(check_agreement(&it.view(), 1, false).is_err());
        set(&mut it, "n3", 1);
        assert_eq!(check_agreement(&it.view(), 1, false), Ok(()));
    }

    #[test]
    fn an_upgrade_that_has_stopped_the_writes_waits_for_a_new_file() {
        use howdah_core::cluster::command::{AdvanceUpgrade, UpgradeChange};
        use howdah_core::cluster::upgrade::{UpgradeFailure, UpgradePlan};

        let mut it = Situation::healthy();
        let (from, at) = (it.state.postgres_major().unwrap(), it.ago(5000));
        let due = |situation: &Situation, wanted, changed_at| {
            upgrade(&situation.view(), Some(wanted), changed_at)
        };
        assert_eq!((due(&it, from, at), due(&it, from + 1, at)), (Ok(None), Ok(Some(from + 1))));
        let (epoch, plan) =
            (it.state.epoch(), UpgradePlan { from, to: from + 1, ..Default::default() });
        for change in [
            UpgradeChange::Request { epoch, plan },
            UpgradeChange::Cancel(UpgradeFailure::Interrupted),
        ] {
            it.apply(AdvanceUpgrade { id: 1, change, at });
        }
        assert!(matches!(due(&it, from + 1, at), Err(Obstacle::Failed(_))));
        assert_eq!(due(&it, from + 1, it.ago(1000)), Ok(Some(from + 1)));
        assert_eq!(due(&it, from + 2, at), Ok(Some(from + 2)));
        it.silence("n3", 60_000);
        assert!(matches!(due(&it, from + 1, it.ago(1000)), Err(Obstacle::Waiting(_))));
    }

    #[test]
    fn strict_mode_waits_for_its_standbys() {
        let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
        let strict = Settings {
            synchronous_mode: Mode::Quorum,
            synchronous_mode_strict: true,
            ..Settings::default()
        };
        assert!(!would_block_commits(&it.view(), &strict));
        ["n2", "n3"].into_iter().for_each(|name| it.silence(name, 60_000));
        assert!(would_block_commits(&it.view(), &strict));
        it.state.settings = strict.clone();
        assert!(!would_block_commits(&it.view(), &strict));
    }

    #[test]
    fn only_parameters_of_the_settings_restart_and_only_while_all_members_are_ready() {
        let mut it = Situation::healthy();
        let planned = |situation: &Situation| must_restart(&situation.view(), situation.wall);
        for name in ["n1", "n2", "n3"] {
            it.status(name, |status| {
                (status.facts.settings_version, status.readiness) = (1, Some(Readiness::Ready));
                status
                    .pending_restart
                    .insert("shared_buffers".into(), PendingChange::parse("1->2"));
            });
        }
        assert_eq!(planned(&it), Ok(false));
        it.state.settings.parameters.insert("shared_buffers".into(), "2".into());
        assert_eq!(planned(&it), Ok(true));
        it.silence("n3", 60_000);
        assert_eq!(planned(&it), Err(Obstacle::Passing));
    }
}
