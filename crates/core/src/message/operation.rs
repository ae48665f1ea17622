use std::fmt::{Display, Formatter, Result};

use super::{postgres_version, precise_duration};
use crate::cluster::operation::{
    AuditResult, LocalRefusal, Operation, OperationError, Reloaded, RestartCondition, Success,
    Unchanged, WaitingFor,
};
use crate::cluster::standby_cluster::Risk;
use crate::progress::ProgressStep;

/// Programs compare these texts: the field `what` of `howdah audit -o json`.
impl Display for Operation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let best = |candidate: &Option<String>| candidate.clone().unwrap_or("the best".to_owned());
        match self {
            Self::Switchover { candidate } => write!(f, "switch over to {}", best(candidate)),
            Self::Failover { candidate, allow_data_loss, holder_is_stopped } => {
                write!(f, "fail over to {}", best(candidate))?;
                f.write_str(if *allow_data_loss { ", allowing data loss" } else { "" })?;
                f.write_str(if *holder_is_stopped { ", the leader being stopped" } else { "" })
            }
            Self::Restart { member } => write!(f, "restart PostgreSQL of {member}"),
            Self::Reload { member } => write!(f, "reload {member}"),
            Self::Reinit { member } => write!(f, "reinit {member}"),
            Self::Pause => f.write_str("pause"),
            Self::Resume => f.write_str("resume"),
            Self::Fence { member } => write!(f, "fence {member}"),
            Self::Unfence { member } => write!(f, "unfence {member}"),
            Self::CreateToken { name, role } => write!(f, "make token {name} for {role}"),
            Self::RevokeViewer { name } => write!(f, "revoke the certificates of viewer {name}"),
            Self::RevokeToken { name } => write!(f, "revoke token {name}"),
            Self::BackupTask(task) => write!(f, "begin the {task}"),
            Self::AddMember { member } => write!(f, "add member {member}"),
            Self::RemoveMember { member } => write!(f, "remove member {member}"),
            Self::Recover => f.write_str("recover from the loss of the majority"),
            Self::RestartAgent { member } => write!(f, "restart the agent of {member}"),
            Self::Provision => f.write_str("change roles and databases"),
            Self::Apply => f.write_str("apply a file"),
            Self::Migrate { database } => write!(f, "move database {database} into the cluster"),
            Self::FinishMigration { database } => write!(f, "finish the migration of {database}"),
            Self::CancelMigration { database } => write!(f, "cancel the migration of {database}"),
            Self::Upgrade { to } => write!(f, "upgrade to PostgreSQL {to}"),
            Self::UndoUpgrade => f.write_str("undo the upgrade of PostgreSQL"),
            Self::Promote(Risk::Nothing) => f.write_str("promote"),
            Self::Promote(_) => f.write_str("promote, with a possible loss of data"),
            Self::FinishUpgrade => f.write_str("delete the data from before the upgrade"),
            Self::Drill(kind) => write!(f, "run a {} drill", kind.name()),
            Self::BeginProcedure(kind) => write!(f, "begin a {kind}"),
            Self::CancelProcedure => f.write_str("cancel the procedure in progress"),
            Self::EndSession { session, only_statement: true } => {
                write!(f, "cancel the statement of {session}")
            }
            Self::EndSession { session, only_statement: false } => write!(f, "end {session}"),
            Self::CancelRestore => f.write_str("cancel the restore"),
            Self::ExportBackupKey => f.write_str("export the key of the backups"),
            Self::EnableBackups => f.write_str("set the store of the backups"),
            Self::RestoreObjects { names } => write!(f, "restore {names}"),
            Self::EditConfig => f.write_str("edit the cluster-wide settings"),
            Self::Schedule { operation, at } => write!(f, "{operation} at {at}"),
            Self::CancelScheduled(operation) => write!(f, "cancel: {operation}"),
            Self::ReplacePasswords => {
                f.write_str("replace the passwords of replication and rewinding")
            }
            Self::Format1(text) => text.fmt(f),
        }
    }
}

impl Operation {
    /// The text for people.
    pub fn request(&self) -> String {
        match self {
            Self::Switchover { candidate: None } | Self::Failover { candidate: None, .. } => {
                self.to_string().replacen("the best", "the best candidate", 1)
            }
            _ => self.to_string(),
        }
    }
}

impl Display for ProgressStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::HandoverRequested { from, to } => {
                write!(f, "asked {from} to switch over to {to}")
            }
            Self::Warming { member, read_bytes, total_bytes } => write!(
                f,
                "{member} reads the leader's pages into its cache: {} of {}",
                super::size(*read_bytes),
                super::size(*total_bytes)
            ),
            Self::EpochEndRequested { .. } => f.write_str("asked the leader to step down"),
            Self::ArchiveLeftBehind { bytes } => write!(
                f,
                "the archive has {} of WAL that the new leader could not fetch; to read these commits, run \
                 `howdah restore --to-dir DIR --at TIME` with a time just before this failover",
                super::size(*bytes)
            ),
            Self::RebuildStarted { member } => {
                write!(f, "{member} replaces its data with a new copy")
            }
            Self::MemberProgress { member, state, progress: Some(progress), remaining_s } => {
                write!(f, "{member} {state}: {} % ({} bytes)", progress.percent, progress.bytes)?;
                super::backup::write_remaining(f, remaining_s.unwrap_or(0))
            }
            Self::MemberProgress { member, state, progress: None, .. } => {
                write!(f, "{member} {state}")
            }
            Self::RestartStarted { member } => write!(f, "{member} restarts its PostgreSQL"),
            Self::PauseRequested => f.write_str("waiting for the leader's next lease renewal"),
            Self::FenceRequested { member, fenced: true } => {
                write!(f, "{member} stops its PostgreSQL")
            }
            Self::FenceRequested { member, fenced: false } => {
                write!(f, "{member} starts its PostgreSQL")
            }
            Self::AwaitsSource(why) => write!(f, "waiting: {why}"),
            Self::Applying(text) | Self::Upgrading(text) => f.write_str(text),
            Self::DrillWrites(leader) => write!(f, "a client commits on {leader}"),
            Self::DrillFails(leader) => {
                write!(f, "{leader} has killed its PostgreSQL, and is silent")
            }
            Self::DrillAwaitsReturn(member) => write!(f, "waiting until {member} streams again"),
            Self::PasswordsRecorded => {
                f.write_str("recorded the new passwords; waiting for the leader to set them")
            }
        }
    }
}

impl Display for Success {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::LeaderChanged { leader, .. } => write!(f, "{leader} leads, and accepts writes"),
            Self::LeaderRefusesWrites { leader, why } => {
                write!(f, "{leader} leads, but refuses writes: {why}")
            }
            Self::Rebuilt { member } => write!(f, "{member} streams with a new copy of the data"),
            Self::RebuildStarted { member } => write!(f, "{member} has started to copy the data"),
            Self::Restarted { member } => write!(f, "{member} was restarted"),
            Self::Reloaded(reloaded) => reloaded.fmt(f),
            Self::Paused => f.write_str("maintenance mode is on: automatic actions are off"),
            Self::Resumed => f.write_str("maintenance mode is off"),
            Self::ClientsAdmitted => f.write_str("the restored cluster admits clients"),
            Self::Fenced { member } => write!(f, "{member} is fenced: its PostgreSQL is stopped"),
            Self::Unfenced { member } => {
                write!(f, "{member} is unfenced: its PostgreSQL is running")
            }
            Self::TokenCreated => f.write_str("the token was created and shown once"),
            Self::ViewerRevoked => f.write_str("the certificates are no longer valid"),
            Self::TokenRevoked => f.write_str("the token is no longer valid"),
            Self::SettingsInForce { version } => write!(f, "the settings have version {version}"),
            Self::Scheduled { at } => write!(f, "scheduled for {at}"),
            Self::TaskBegun { .. } => f.write_str("it has begun; `howdah events` shows its result"),
            Self::RestoreCancelled => f.write_str("the restore was cancelled"),
            Self::MemberAdmitted { member } => write!(f, "{member} may join the cluster"),
            Self::MemberRemoved { member } => write!(f, "{member} is no longer a member"),
            Self::Recovered => f.write_str("a new Raft group continues the cluster"),
            Self::AgentRestarted { member, version } => {
                write!(f, "{member} runs Howdah {version}")
            }
            Self::Provisioned { changes } => write!(f, "changes made: {changes}"),
            Self::Applied => f.write_str("all changes were made"),
            Self::RunsVersion { leader, major } => {
                write!(f, "{leader} accepts writes with PostgreSQL {major}")
            }
            Self::AlreadyRuns { major } => write!(f, "the cluster already runs PostgreSQL {major}"),
            Self::HandedToLeader => f.write_str("the leader has begun the work"),
            Self::UpgradeFinished => f.write_str("the upgrade is final"),
            Self::StandbyLeaderChanged(member) => write!(f, "{member} is the standby leader"),
            Self::Promoted { leader, timeline } => write!(
                f,
                "{leader} accepts writes on timeline {timeline}; keep the source stopped, or start it only as a \
                 standby, and drop this cluster's slot there, if it has one"
            ),
            Self::AlreadyPromoted => f.write_str("the cluster already accepts writes"),
            Self::SiteLeadsAlready(site) => write!(f, "site {site} already leads"),
            Self::DrillPassed { outage_ms } => {
                write!(
                    f,
                    "the drill has passed; writes stopped for {}",
                    precise_duration(*outage_ms)
                )
            }
            Self::ProcedureCancelled(kind) => {
                write!(f, "the {kind} was cancelled; a step that has already begun is not undone")
            }
            Self::SessionEnded => {
                f.write_str("the session has ended, and its transaction was rolled back")
            }
            Self::StatementCanceled => f.write_str("the statement was canceled"),
            Self::KeyExported => f.write_str("the key was shown"),
            Self::StoreConfigured => f.write_str("each member can use the store"),
            Self::ObjectsRestored => f.write_str("the rows are restored and compared"),
            Self::Cancelled => f.write_str("the scheduled operation was cancelled"),
            Self::PasswordsReplaced => {
                f.write_str("the passwords for replication and pg_rewind were replaced")
            }
        }
    }
}

impl Reloaded {
    /// The changed settings, grouped by when they take effect. Empty groups are omitted.
    pub fn lists(&self) -> Vec<(&'static str, Vec<String>)> {
        let needs_restart = |key: &&String| {
            let parameter = key.strip_prefix("postgresql.parameters.").unwrap_or(key);
            self.needs_restart.iter().any(|name| name == parameter)
        };
        let applied = self.applied.iter().filter(|key| !needs_restart(key)).cloned().collect();
        // Some entries have a remedy of their own, in parentheses.
        let (with_remedy, of_cluster) =
            self.ignored.iter().cloned().partition(|key| key.ends_with(')'));
        let mut lists = vec![
            ("applied", applied),
            ("needs a restart of PostgreSQL", self.needs_restart.clone()),
            ("needs a restart of howdah", self.needs_howdah_restart.clone()),
            ("ignored, because only a new cluster uses it (see `howdah edit-config`)", of_cluster),
            ("ignored", with_remedy),
        ];
        lists.retain(|(_, names)| !names.is_empty());
        lists
    }
}

impl Display for Reloaded {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let lists = self.lists();
        if lists.is_empty() {
            return f.write_str("no setting has changed");
        }
        let shown = lists.iter().map(|(what, names)| format!("{what}: {}", names.join(", ")));
        f.write_str(&shown.collect::<Vec<_>>().join("; "))
    }
}

impl Display for AuditResult {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Done(success) => success.fmt(f),
            Self::Failed(error) => error.fmt(f),
            Self::Format1(text) => text.fmt(f),
        }
    }
}

const MEMBERS_TOO_OLD: &str = "a member runs an older version; upgrade all members first, and those before 0.6.0 either through \
    that version, or while all members are stopped";

impl Display for OperationError {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NoMajority => f.write_str(
                "refused: no majority of members is reachable; start the missing members, or run `howdah recover` if they will not return",
            ),
            Self::NotRecorded => f.write_str(
                "refused: no majority of members is reachable; nothing was changed; see `howdah list`",
            ),
            Self::NoLeader => f.write_str("refused: the cluster has no leader"),
            Self::OtherLeader { leader } => write!(f, "refused: the leader is {leader}"),
            Self::SwitchoverPending { from, to } => write!(f, "refused: a switchover from {from} to {to} is pending"),
            Self::IsLeader { member } => write!(f, "refused: {member} is the leader"),
            Self::NoSuchMember { member } => write!(f, "refused: member {member} does not exist, or has no PostgreSQL"),
            Self::NoCandidate => f.write_str("refused: no member can take over; `howdah switchover --dry-run --candidate MEMBER` shows why"),
            Self::CandidateNotReady { member, reason } => write!(f, "refused: {member} cannot lead: {reason}"),
            Self::Rejected(rejection) => write!(f, "refused: {rejection}"),
            Self::OutcomeUnknown => f.write_str(
                "not known whether the command was accepted: no majority of members has confirmed it; see `howdah list`",
            ),
            Self::MemberBehindLog => f.write_str(
                "accepted, but this member has not applied the command yet; see `howdah list`",
            ),
            Self::RestartCondition(condition) => write!(f, "refused: {condition}"),
            Self::MemberUnreachable { member } => write!(f, "refused: {member} is unreachable"),
            Self::RefusedByMember(reason) => write!(f, "refused: {reason}"),
            Self::MembersTooOld => f.write_str(MEMBERS_TOO_OLD),
            Self::InvalidConfiguration => {
                f.write_str("refused: the configuration has errors; nothing was changed")
            }
            Self::PartlyReloaded => {
                f.write_str("PostgreSQL refuses a part of the configuration; the rest is in force")
            }
            Self::InvalidRequest => f.write_str("refused: invalid name or role"),
            Self::TimeHasPassed => f.write_str("refused: the scheduled time has passed"),
            Self::InMaintenanceMode => f.write_str(
                "refused: maintenance mode does not permit scheduled operations; see `howdah resume`",
            ),
            Self::PasswordsInConfiguration => f.write_str(
                "refused: the configuration sets the passwords; change them there on every member, then run `howdah reload`",
            ),
            Self::NoPasswords => f.write_str("refused: the cluster has no passwords yet"),
            Self::NoChange(unchanged) => unchanged.fmt(f),
            Self::OtherWinner { leader, candidate } => write!(f, "{leader} leads instead of {candidate}"),
            Self::JobFailed { member, job, cause } => write!(f, "{member}: {job} failed: {cause}"),
            Self::LeaderUnchanged => {
                f.write_str("cancelled: the leader has not changed; see `howdah events`")
            }
            Self::TimedOut { waiting_for, seconds } => {
                write!(f, "{waiting_for} (waited {seconds} s); see `howdah list`")
            }
            Self::Membership(refusal) => write!(f, "refused: {refusal}"),
            Self::FailedOn { member, cause } => write!(f, "{member}: {cause}"),
            Self::NotHealthy(why) => write!(f, "refused: a drill needs a healthy cluster, but {why}; --dry-run lists the conditions"),
            Self::MayLoseSlots(slots) => write!(f, "refused: a change of leader would lose the logical slots {}; `howdah doctor` shows why", slots.join(", ")),
            Self::MayLoseCommits => f.write_str(
                "refused: not all commits wait for a standby, so a failover can lose some; turn on synchronous_mode and synchronous_commit, or use --allow-data-loss",
            ),
            Self::AwaitedRestart(member) => write!(f, "skipped, because the restart of {member} is not complete"),
            Self::CommitsLost(count) => write!(f, "the new leader lacks acknowledged commits: {count}"),
            Self::Cancelled => f.write_str("cancelled by an operator; this step may still take effect"),
            Self::Superseded => f.write_str("ended by another `howdah apply`, a restore, an undo or a recovery; see `howdah audit`"),
            Self::CannotUpgrade(why) => write!(f, "refused: {why}"),
            Self::StandbyCluster(why) => write!(f, "refused: {why}"),
Self::Site(why) => write!(f, "refused: {why}"),
            Self::UpgradeCancelled(cause) => write!(f, "cancelled, and the version is unchanged: {cause}"),
            Self::TooLarge => f.write_str("the changes do not fit into one entry of the replicated log"),
            Self::Expired => f.write_str("skipped, because the previous step was more than an hour ago; run the command again"),
            Self::ClientDisconnected => f.write_str("the client disconnected before the end"),
            Self::Interrupted => f.write_str("ended without a result; see the member's log"),
        }
    }
}

impl Display for RestartCondition {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::OtherRole { expected } => {
                write!(f, "the member's role is not {expected}")
            }
            Self::UnknownRole { role } => {
                write!(f, "unknown role {role}; use primary or replica")
            }
            Self::NoParameterPending => {
                f.write_str("no changed parameter of the member needs a restart")
            }
            Self::Version { installed } => {
                write!(f, "the member already runs PostgreSQL {}", postgres_version(*installed))
            }
            Self::InvalidVersion { version } => {
                write!(f, "invalid PostgreSQL version {version}; an example is 15.4")
            }
        }
    }
}

impl Display for LocalRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Busy(
                job @ (crate::cluster::activity::job::Job::Rewind
                | crate::cluster::activity::job::Job::Clone),
            ) => write!(
                f,
                "{job} is in progress; try again when it has ended; if it hangs, `howdah reinit` ends it after 10 s"
            ),
            Self::Busy(job) => write!(f, "{job} is in progress; try again when it has ended"),
            Self::Fenced => {
                f.write_str("the member is fenced; `howdah unfence MEMBER` starts its PostgreSQL")
            }
            Self::NoData => f.write_str("the member has no data"),
            Self::ChangingLeader => {
                f.write_str("a change of leader is in progress; try again when it has ended")
            }
            Self::IsLeader => f.write_str("the member is the leader"),
            Self::NoLeader => f.write_str("the cluster has no leader to copy from"),
            Self::Stopping => f.write_str("the member is stopping"),
            Self::Unspecified => f.write_str("the member's log has the reason"),
        }
    }
}

impl Display for Unchanged {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::AlreadyPaused => f.write_str("maintenance mode is already on"),
            Self::NotPaused => f.write_str("maintenance mode is not on"),
            Self::AlreadyFenced { member } => write!(f, "{member} is already fenced"),
            Self::NotFenced { member } => write!(f, "{member} is not fenced"),
            Self::NoProcedure => f.write_str("no restart of several members is in progress"),
            Self::NotBlocking => f.write_str("this transaction no longer blocks other sessions"),
        }
    }
}

impl Display for WaitingFor {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Promotion => f.write_str("the standby leader has not completed the promotion; check `howdah list` before you start the source"),
Self::Voters => f.write_str("the new site leads, but still needs the votes of the old one; see `howdah member list`"),
Self::NewLeader => f.write_str("no new leader accepts writes yet"),
            Self::Status { member } => write!(f, "no status received from {member}"),
            Self::Restart { member } => write!(f, "{member} has not restarted yet"),
            Self::Join { member } => write!(
                f,
                "{member} is not ready, so nothing else was changed; see `howdah list`, and run this command again"
            ),
            Self::Step { member } => write!(f, "{member} has not completed its step"),
            Self::CatchUp { member } => write!(f, "{member} is not streaming, or lags behind"),
            Self::Pause => {
                f.write_str("recorded; maintenance mode starts when a leader is running")
            }
            Self::Resume => f.write_str(
                "recorded, but the leader is unreachable and stays in maintenance mode; if its \
                 PostgreSQL is stopped, use `howdah failover --leader-is-stopped`",
            ),
            Self::Stop { member } => write!(f, "recorded, but {member} has not stopped yet"),
            Self::Start { member } => write!(f, "recorded, but {member} has not started yet"),
            Self::Removal { member } => write!(
                f,
                "recorded, but the cluster still needs {member}; it is removed as soon as possible, unless you run \
                 `howdah member add {member}`"
            ),
            Self::Passwords => f.write_str("recorded; the next leader will set the new passwords"),
        }
    }
}
