use std::fmt::{Display, Formatter, Result};

use super::list;
use crate::problem::{
    Problem, Refusals, SyncCommitOverride, VacuumObstacle, Validity, Volume, VolumeState,
    WaitingCommits,
};

/// The problem, then a hint after `: `, which `howdah doctor` shows separately.
impl Display for Problem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Volume { .. }
            | Self::MissingTablespace(_)
            | Self::WrongOwner { .. }
            | Self::WrongMode { .. }
            | Self::LeftOut(_)
            | Self::FileErrors(_)
            | Self::SettingsOverridden(_)
            | Self::ParametersOverridden(_)
            | Self::OldDataKept(_) => files(self, f),
            Self::FewConnectionsLeft { .. }
            | Self::NoConnectionLeft(_)
            | Self::LoginFails(_)
            | Self::SuperuserLoginFails(_)
            | Self::SessionsBlocked { .. } => connections(self, f),
            Self::Slot { slot, what } => super::slots::problem(slot, what, f),
            Self::Backup(problem) => problem.fmt(f),
            Self::OtherCollation { .. } | Self::NewHowdah | Self::NewPostgres { .. } => installed(self, f),
            Self::TwoSides { .. } | Self::DismissedMachine(_) | Self::AwaitsRemembered { .. }
            | Self::ArchiveNotReplayed(_) | Self::OtherCertificate { .. } => super::membership::problem(self, f),
            Self::RecordRejected(why) => write!(f, "the cluster does not accept this member: {why}"),
            Self::UnguardedServer => f.write_str(
                "PostgreSQL was started outside Howdah, and can become a second primary: stop it with `pg_ctl stop`",
            ),
            Self::CommandRefused(_) | Self::TaskEnded { .. } | Self::WeakPassword | Self::NotificationsFail(_)
            | Self::PodsNotLabeled(_) | Self::ScriptFailed { .. } | Self::ScheduleFailed { .. } => agent(self, f),
            Self::Wraparound { .. } | Self::ReadOnlyDefault(_) => writes(self, f),
            Self::CertificatesNotLoaded(_)
            | Self::CertificateEnds(_)
            | Self::CertificateNotRenewed { .. }
            | Self::CaExpires { .. } => certificates(self, f),
            Self::ArchiveFails { count, last_at, segment } => write!(
                f,
                "archive_command has failed {count} times, last at {last_at} for {segment}: check \
                 PostgreSQL's log; until the command succeeds, WAL accumulates in pg_wal"
            ),
            Self::PromotionStuck { replayed, limit_s } => write!(
                f,
                "the promotion is waiting for the replay, which is stuck at {replayed}: check \
                 this member's disk and log; after {limit_s} s without progress, the lease is released"
            ),
            Self::JobFails { job, count, cause } => write!(f, "{job} failed {count} times: correct the cause ({cause}); Howdah tries again"),
            Self::CommitsWait(waiting) => write!(
                f,
                "{waiting}: start a synchronous standby, or repair its connection to the leader"
            ),
            Self::NoSynchronousStandby => f.write_str(
                "commits do not wait for a standby, because none can be synchronous: start the standbys, or check \
                 their tags and lag; until then, only this member has the new writes, and no other can replace it \
                 without their loss (with synchronous_mode_strict, writes would wait instead)",
            ),
            Self::BeatsUnanswered(_) | Self::NoBeats(_) => super::support::problem(self, f),
            Self::VirtualAddress(cause) => write!(f, "the virtual address has a problem: correct the cause ({cause})"),
            Self::SyncCommitBypassed { first, others } => sync_commit_bypassed(first, *others, f),
            Self::UnknownUpstream(_) | Self::ReplicationLoop(_) | Self::NoRestoreCommand => tags(self, f),
            Self::NotStreaming(_)
            | Self::ReplayPaused
            | Self::NotArchived { .. }
            | Self::SlotsMissing(_)
            | Self::SlotRetainsWal { .. }
            | Self::SlotLost(_)
            | Self::PermanentSlotMissing { .. }
            | Self::LogicalSlotUnusable { .. } => replication(self, f),
            Self::MonitoringRole { role, cause } => write!(
                f,
                "cannot create the role `{role}` for monitoring: correct the cause ({cause}), then run \
                 `howdah reload`"
            ),
        }
    }
}

fn writes(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::Wraparound { database, is_multixact, ids_left, held_by } => {
            let ids = if *is_multixact { "multixact IDs" } else { "transaction IDs" };
            match ids_left {
                0 => write!(f, "PostgreSQL assigns no more {ids}, to avoid wraparound: ")?,
                _ => write!(
                    f,
                    "PostgreSQL stops writes after about {ids_left} more {ids}, to avoid wraparound: "
                )?,
            }
            match held_by {
                Some(VacuumObstacle::Slot(slot)) => {
                    write!(f, "drop the replication slot {slot}, then ")?
                }
                Some(VacuumObstacle::PreparedTransaction(gid)) => {
                    write!(f, "commit or roll back the prepared transaction {gid}, then ")?;
                }
                Some(VacuumObstacle::Session { pid }) => {
                    write!(f, "end the session with process ID {pid}, then ")?
                }
                None => {}
            }
            write!(f, "run VACUUM in all databases, first in {database}")
        }
        Problem::ReadOnlyDefault(place) => write!(
            f,
            "default_transaction_read_only is on for all clients: if this is not intended, remove it ({place})"
        ),
        _ => Ok(()),
    }
}

fn installed(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::OtherCollation { database, collation, recorded, actual } => write!(
            f,
            "this machine has version {actual} of {} in database {database}, but the indexes were built with \
             {recorded}, so a search can miss rows: install the same libraries on all members, or rebuild the \
             indexes as described in docs/collations.md",
            collation.as_ref().map_or("the default collation".to_owned(), |name| format!("collation {name}"))
        ),
        Problem::NewHowdah => f.write_str(
            "another version of Howdah is installed, but not running: run `howdah restart --agents`",
        ),
        Problem::NewPostgres { installed, running } => write!(
            f,
            "PostgreSQL {} is installed, but {} is running: run `howdah restart --rolling`",
            super::postgres_version(*installed),
            super::postgres_version(*running)
        ),
        _ => Ok(()),
    }
}

fn sync_commit_bypassed(
    first: &[SyncCommitOverride],
    others: usize,
    f: &mut Formatter<'_>,
) -> Result {
    let mut shown: Vec<String> = first.iter().map(ToString::to_string).collect();
    if others > 0 {
        shown.push(format!("{others} others"));
    }
    write!(
        f,
        "commits of {} do not wait until a standby has flushed them, so a failover can lose \
         them: use ALTER ROLE or ALTER DATABASE ... RESET synchronous_commit, or ALTER SUBSCRIPTION \
         ... SET (synchronous_commit = on)",
        shown.join(", ")
    )
}

/// Writes only the problems that `Problem::fmt` passes to it.
fn agent(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::CommandRefused(cause) => write!(
            f,
            "the replicated log refuses a command of this member: correct the cause ({cause})"
        ),
        Problem::ScriptFailed { script, cause } => write!(
            f,
            "the script {script} has failed: correct the cause ({cause}); its next success or `howdah reload` removes \
             this message"
        ),
        Problem::ScheduleFailed { operation, cause } => write!(
            f,
            "the scheduled \"{}\" was not carried out: correct the cause ({cause}), and repeat it; `howdah reload` \
             removes this message",
            operation.request()
        ),
        Problem::PodsNotLabeled(cause) => write!(
            f,
            "the pods cannot be labeled, so a Service may lead to one that has failed: correct the cause ({cause})"
        ),
        Problem::NotificationsFail(cause) => write!(
            f,
            "the webhook does not accept notifications: correct the cause ({cause})"
        ),
        Problem::WeakPassword => f.write_str(
            "raft.password is so weak that anyone who can connect may guess it and control the cluster: give all \
             members the same output of `head -c 32 /dev/urandom | base64`, and restart them together",
        ),
        Problem::TaskEnded { task, count, cause } => write!(
            f,
            "the background task `{task}` has ended unexpectedly: Howdah has started it again; save its log, \
             and report a bug (failure {count}, {cause})"
        ),
        _ => Ok(()),
    }
}

/// Writes only the problems that `Problem::fmt` passes to it.
fn files(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::Volume { volume, path, state } => {
            write!(f, "the volume of {volume} ({path}) {state}")
        }
        Problem::MissingTablespace(location) => write!(
            f,
            "the files of the tablespace in {location} are missing, so PostgreSQL is kept stopped: mount its volume; \
             if that was replaced by an empty one, run `howdah reinit` with this member's name"
        ),
        Problem::WrongOwner { path, owner, required } => write!(
            f,
            "{path} belongs to user {owner}, but PostgreSQL runs as user {required}: run `chown -R \
             {required} {path}`"
        ),
        Problem::WrongMode { path, mode } => write!(
            f,
            "{path} has mode {mode:04o}, but PostgreSQL requires 0700 or 0750: run `chmod 700 {path}`"
        ),
        Problem::LeftOut(refusals) => write!(
            f,
            "a part of the configuration is not in force, because PostgreSQL refuses it: correct {refusals}, then \
             run `howdah reload`"
        ),
        Problem::FileErrors(refusals) => write!(
            f,
            "PostgreSQL's configuration files have errors, which can prevent its next start and a failover: \
             correct {refusals}"
        ),
        Problem::ParametersOverridden(names) => write!(
            f,
            "PostgreSQL does not use Howdah's value for {}: Howdah restores it; if this message remains, look \
             for errors in pg_file_settings",
            names.join(", ")
        ),
        Problem::SettingsOverridden(names) => write!(
            f,
            "ALTER SYSTEM overrides the configured value of {}: on this member, run ALTER SYSTEM RESET for each \
             parameter, and then `howdah reload`",
            names.join(", ")
        ),
        Problem::OldDataKept(path) => write!(
            f,
            "the previous data directory may contain transactions that the cluster does not have: save \
             what you need from {path}, then delete it; after a restore, `howdah restore --discard` does this"
        ),
        _ => Ok(()),
    }
}

/// Writes only the problems that `Problem::fmt` passes to it.
fn connections(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::FewConnectionsLeft { clients, howdah, allowed } => write!(
            f,
            "clients use {clients} of {allowed} connections, and howdah uses {howdah}: close idle sessions, \
             use a connection pool, or raise max_connections and restart PostgreSQL"
        ),
        Problem::NoConnectionLeft(cause) => write!(
            f,
            "PostgreSQL has no free connection, not even for howdah ({cause}): end sessions of superusers, or \
             raise superuser_reserved_connections"
        ),
        Problem::LoginFails(cause) => write!(
            f,
            "howdah cannot open a session: correct the cause ({cause}); until then, this member cannot take over, \
             and its status can be outdated"
        ),
        Problem::SuperuserLoginFails(cause) => write!(
            f,
            "howdah cannot log in as the superuser: correct the cause ({cause}); until then, it uses the \
             replication role, and cannot set passwords"
        ),
        Problem::SessionsBlocked { after_ms } => write!(
            f,
            "PostgreSQL accepts connections, but no session could be opened within {after_ms} ms: a session \
             may hold a lock on a catalog (pg_authid, pg_class, pg_database; see pg_locks in a session that \
             still works), or the disk hangs; howdah does not restart PostgreSQL for this reason"
        ),
        _ => Ok(()),
    }
}

/// Writes only the problems that `Problem::fmt` passes to it.
fn certificates(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::CertificatesNotLoaded(cause) => {
            write!(
                f,
                "cannot load the certificates: correct the files in `tls` before Howdah is restarted ({cause})"
            )
        }
        Problem::CertificateEnds(validity) => write!(
            f,
            "this member's certificate {validity}: renew it with `howdah pki renew`, and copy it to this \
             member; Howdah loads it automatically"
        ),
        Problem::CertificateNotRenewed { validity, cause, retry_min } => write!(
            f,
            "this member's certificate {validity}, and its renewal failed: correct the cause ({cause}); \
             Howdah tries again when a file changes, and every {retry_min} min"
        ),
        Problem::CaExpires { subject, on } => write!(
            f,
            "the CA {subject} expires on {on}: add its successor to tls.ca on every member, then issue new \
             certificates"
        ),
        _ => Ok(()),
    }
}

/// Writes only the problems that `Problem::fmt` passes to it.
fn tags(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::UnknownUpstream(name) => write!(
            f,
            "the tag replicatefrom names {name}, which is not a member: correct the tag; until then, this member \
             streams from the leader"
        ),
        Problem::ReplicationLoop(members) => write!(
            f,
            "the tag replicatefrom forms a loop through {}: remove it from one member; until then, they stream \
             from the leader",
            list(members)
        ),
        Problem::NoRestoreCommand => f.write_str(
            "this member gets no WAL, because it has the tag nostream: set the parameter restore_command, or remove \
             the tag",
        ),
        _ => Ok(()),
    }
}

fn replication(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::NotStreaming(cause) => write!(
            f,
            "PostgreSQL cannot stream from the leader: correct the cause ({cause}); if it is in this member's data, run `howdah reinit`"
        ),
        Problem::ReplayPaused => f.write_str(
            "the replay of WAL is paused, so a failover to this member takes longer: run \
             `SELECT pg_wal_replay_resume()` on it",
        ),
        Problem::NotArchived { file, cause } => write!(
            f,
            "archive_command fails for {file}, which this member wrote as the primary: correct the cause ({cause}); \
             the archive has a gap if PostgreSQL removes the file first"
        ),
        Problem::SlotsMissing(cause) => write!(
            f,
            "cannot create the replication slots that other members need to stream: raise max_replication_slots, \
             or drop unused slots ({cause})"
        ),
        Problem::SlotRetainsWal { slot, retained_mb } => write!(
            f,
            "the inactive replication slot {slot} retains {retained_mb} MB of WAL, and will soon be lost or fill \
             the volume: start the member or program that uses it, or drop it"
        ),
        Problem::PermanentSlotMissing { slot, cause: Some(cause) } => {
            write!(f, "cannot create the permanent slot {slot}: correct the cause ({cause})")
        }
        Problem::PermanentSlotMissing { slot, cause: None } => write!(
            f,
            "the logical slot {slot} does not exist on this leader, so its consumer misses changes: create it \
             with pg_create_logical_replication_slot(), and synchronize the consumer again"
        ),
        Problem::SlotLost(slot) => write!(
            f,
            "the replication slot {slot} retained too much WAL and was given up, so its consumer may need a full \
             copy: start the member or program that uses it"
        ),
        Problem::LogicalSlotUnusable { slot, on_standby: true } => write!(
            f,
            "the logical slot {slot} is on this standby, where it retains WAL and prevents vacuum, and its consumer \
             can miss changes: drop it here, and synchronize the consumer again"
        ),
        Problem::LogicalSlotUnusable { slot, on_standby: false } => write!(
            f,
            "the logical slot {slot} has lost its WAL, so its consumer misses changes: drop it, and synchronize \
             the consumer again"
        ),
        _ => Ok(()),
    }
}

impl Display for Refusals {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let mut shown: Vec<String> =
            self.first.iter().map(|one| format!("{} ({})", one.place, one.cause)).collect();
        if self.others > 0 {
            shown.push(format!("{} others", self.others));
        }
        f.write_str(&shown.join(" and "))
    }
}

impl Display for Volume {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Data => "the data",
            Self::Wal => "the WAL",
            Self::RaftLog => "the replicated log",
            Self::Tablespace => "a tablespace",
        })
    }
}

impl Display for VolumeState {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Inaccessible(cause) => {
                write!(f, "is not accessible ({cause}): check its mount")
            }
            Self::ReadOnly => f.write_str(
                "is read-only: check the kernel log for errors, then remount the volume read-write",
            ),
            Self::NotPersistent => f.write_str("ends with the container: move its files to a volume, and mount that there"),
            Self::Stalled => f.write_str(
                "does not complete writes: check its storage, and whether it is frozen (`fsfreeze -u` ends this)",
            ),
            Self::NearlyFull { free_mb, total_mb } => write!(
                f,
                "has only {free_mb} MB of {total_mb} MB free: free some space, or enlarge the volume; \
                 PostgreSQL stops when it is full"
            ),
        }
    }
}

impl Display for WaitingCommits {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if self.missing.is_empty() {
            return f.write_str("commits are waiting, because no synchronous standby is available");
        }
        write!(
            f,
            "commits are waiting for standbys that are not streaming ({})",
            list(&self.missing)
        )
    }
}

impl Display for Validity {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Begins(day) => write!(f, "is not valid before {day}"),
            Self::Ends(day) => write!(f, "expires on {day}"),
        }
    }
}

impl Display for SyncCommitOverride {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match (&self.subscription, &self.role) {
            (Some(subscription), _) => write!(f, "subscription {subscription}")?,
            (None, Some(role)) => write!(f, "role {role}")?,
            (None, None) => f.write_str("all roles")?,
        }
        if let Some(database) = &self.database {
            write!(f, " in database {database}")?;
        }
        write!(f, " ({})", self.value)
    }
}
