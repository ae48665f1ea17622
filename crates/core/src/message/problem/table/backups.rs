//! The rows of the section "Backups and archives". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Backups and archives", member {
        /// This concerns your own `archive_command`. Repair it before a switchover.
        ArchiveCommandFails = "archive_command_fails", ErrorOnLeader, [PerCluster],
        Problem::ArchiveFails { count, last_at: time, segment } => {
            "archive_command has failed {count} times, last at {time} for {segment}",
            "check PostgreSQL's log; until the command succeeds, WAL accumulates in pg_wal"
        }
        /// Your own `archive_command` makes progress, but the oldest file has been waiting for 10 minutes.
        ArchiveDelayed = "archive_delayed", Warning, [StageOf(ArchiveCommandFails)],
        Problem::ArchiveWaits { files: count, seconds, cause: ArchiveObstacle::TooSlow } => {
            let time = time(*seconds);
            "archive_command is {time} behind, and {count} files are waiting",
            "check the speed of the command and of its destination; until it catches up, WAL accumulates in pg_wal"
        }
        /// Your own `archive_command` has completed no file for 40 s. PostgreSQL counts no failure in these cases.
        ArchiveStalled = "archive_stalled", ErrorOnLeader, [StageOf(ArchiveCommandFails)],
        Problem::ArchiveWaits { files: count, seconds, cause } => {
            let time = time(*seconds);
            "no WAL is being archived, because {cause}; {count} files are waiting, the oldest for {time}",
            "read `howdah logs {member}`, and repair the command; until then, WAL accumulates in pg_wal"
        }
        /// A former leader cannot archive its last segments with your own `archive_command`.
        OldWalNotArchived = "old_wal_not_archived", Warning, [PerMember], Problem::NotArchived { file, cause } => {
            "archive_command fails for {file}, which this member wrote as the primary ({cause})",
            "repair the command or its destination; the archive has a gap if PostgreSQL removes the file first"
        }
        /// Nothing is lost meanwhile. If the store is lost, or another server writes to it, see
        /// [Backup stores](backup-stores.md#when-the-store-moves-or-fails).
        NotArchiving = "not_archiving", Error, [PerCluster],
        Problem::Backup(Backup::NotArchiving { waiting: count, cause }) => {
            let _first = store_remedy(&cause.0);
            "WAL cannot be archived, and {count} segments are waiting ({cause})",
            "{_first}check that the store is reachable, accepts this member's credentials and has free space; until then, WAL \
             accumulates in pg_wal on all members"
        }
        /// One of [two stores](backup-stores.md#a-second-store) fails or is slow. The other one has the WAL, so `pg_wal` does not grow.
        StoreBehind = "store_behind", Warning, [PerMember],
        Problem::Backup(Backup::StoreBehind { waiting: count, seconds, cause }) => {
            let time = time(*seconds);
            "it lacks {count} segments, and received its last one {time} ago ({cause})",
            "check that this store is reachable, accepts the members' credentials and has free space; it then catches up \
             from the other store, which has the only copy of this WAL"
        }
        /// `howdah recover` was run on a member that was only cut off, for example as a test. The cluster's own restores ignore
        /// that timeline. A single server begins a new timeline after `howdah fence` and `howdah unfence`.
        ForeignTimelineArchived = "foreign_timeline_archived", Error, [PerMember],
        Problem::Backup(Backup::ForeignTimeline(timeline)) => {
            "a copy of this cluster has written timeline {timeline} to the archive, so `howdah init --from-backup` would \
             restore the data of that copy",
            "stop the copy, and then run `howdah switchover`, which begins a higher timeline"
        }
        StoreUnusable = "store_unusable", ErrorOnLeader, [PerMember], Problem::Backup(Backup::StoreUnusable(cause)) => {
            let _first = store_remedy(&cause.0);
            "this member cannot read the backups, and could not archive WAL as the leader ({cause})",
            "{_first}check its credentials for the store, or its mount; a directory must be shared by all members, unless \
             backup.host is set"
        }
        OtherDestination = "other_destination", ErrorOnLeader, [PerMember],
        Problem::Backup(Backup::OtherDestination(name)) => {
            "{name} has another destination for backups, or none",
            "write the same section `backup` on all members, and restart Howdah"
        }
        ArchiveGap = "archive_gap", Error, [PerCluster], Problem::Backup(Backup::Gap(lsn)) => {
            "the archive lacks WAL from {lsn} on, which no member had",
            "wait for the full backup that Howdah takes now; times between the gap and this backup cannot be restored"
        }
        /// A lifecycle rule of the bucket can cause this. The present state may not be
        /// [recoverable](backups.md#what-recoverable-means).
        BackupMissing = "backup_missing", Error, [PerCluster], Problem::Backup(Backup::BackupMissing(label)) => {
            "the files of the backup {label} are not in the store",
            "find out what has removed them, and run `howdah backup run --full`"
        }
        SegmentMissing = "segment_missing", Error, [PerCluster], Problem::Backup(Backup::SegmentMissing(name)) => {
            "the store has lost the segment {name}, or it is damaged, so later commits cannot be restored",
            "find out what has removed it, and run `howdah backup run --full`"
        }
        /// The leader stores the file again as soon as the store accepts it.
        HistoryMissing = "history_missing", Error, [PerCluster], Problem::Backup(Backup::HistoryMissing(timeline)) => {
            "the store has lost the history file of timeline {timeline}, so later commits cannot be restored",
            "find out what has removed it, and check that the store accepts writes"
        }
        /// The machines were reset to a snapshot, and have used the number again.
        HistoryDiffers = "history_differs", Error, [PerCluster], Problem::Backup(Backup::HistoryDiffers(timeline)) => {
            "timeline {timeline} in the store is not that of this cluster, so a restore would return other data",
            "begin a new timeline with `howdah switchover` or, on a single server, with `howdah fence` and `howdah unfence`; \
             then run `howdah backup run --full`"
        }
        NoGoodBackup = "no_good_backup", Error, [PerCluster], Problem::Backup(Backup::NoGoodBackup) => {
            "the store has no good backup of this cluster",
            "see `howdah backup list`, and run `howdah backup run --full`"
        }
        /// If this member leads, switch over first.
        DamagedPages = "damaged_pages", ErrorOnLeader, [PerMember],
        Problem::Backup(Backup::DamagedPages { member: name, label }) => {
            "the backup {label} has found pages with an invalid checksum on {name}",
            "check its disk, replace its data with `howdah reinit {name}`, and run \
             `howdah backup run --full --member {name}`"
        }
        /// See [Missing pages](backups.md#missing-pages).
        MissingPages = "missing_pages", Error, [PerMember], Problem::Backup(Backup::MissingPages { file, other: name }) => {
            "its data lacks rows: a page of {file} is empty, but has contents on {name}",
            "if it leads, run `howdah switchover --candidate {name}` at once; then run `howdah backup run --full --member {name}`, and \
             `howdah reinit {member}`"
        }
        /// With `backup.host`, archiving stops, too, while the leader's version is not that of the host.
        OtherPgBackRest = "other_pgbackrest", Warning, [PerMember],
        Problem::Backup(Backup::OtherVersion { own: version, of_leader: other }) => {
            "it has pgBackRest {version}, but the leader has {other}, so it cannot take backups",
            "install the same version on all members; meanwhile, another standby or the leader takes the backups"
        }
        VerificationFailed = "verification_failed", Error, [PerCluster],
        Problem::Backup(Backup::Failed { task: StoreTask::Verify, cause }) => {
            "the last verification of the backups failed ({cause})",
            "check the store; if files are damaged, run `howdah backup run --full`; then run `howdah backup verify`"
        }
        RestoreDrillFailed = "restore_drill_failed", Error, [PerCluster],
        Problem::Backup(Backup::Failed { task: StoreTask::Drill, cause }) => {
            "the last restore drill failed ({cause})",
            "check the store, and that a member has space for a second copy of the data; if files are damaged, run \
             `howdah backup run --full`; then run `howdah backup drill`"
        }
        ExpiryFailed = "expiry_failed", Warning, [PerCluster],
        Problem::Backup(Backup::Failed { task: StoreTask::Expire, cause }) => {
            "cannot remove expired backups, so the store keeps growing ({cause})",
            "check that the members may delete files in the store, and then run `howdah backup expire`"
        }
        BackupFailed = "backup_failed", Error, [PerCluster], Problem::Backup(Backup::Failed { task: backup, cause }) => {
            let _first = store_remedy(&cause.0);
            "the last {backup} failed ({cause})",
            "{_first}check that the store is reachable, accepts the members' credentials and has free space, then run \
             `howdah backup run`"
        }
        /// A backup is more than an hour overdue, for example because of maintenance mode.
        BackupOverdue = "backup_overdue", Error, [PerCluster], Problem::Backup(Backup::Overdue { hours: count }) => {
            "no scheduled backup has succeeded for {count} hours",
            "see `howdah backup list`, and run `howdah backup run`"
        }
        /// It took more than twice as long as in the drill before.
        RestoreDrillSlow = "restore_drill_slow", Warning, [PerCluster],
        Problem::Backup(Backup::SlowDrill { seconds: new, before: old }) => {
            "the recovery in the last restore drill took {new} s, after {old} s before",
            "check the store and the size of the data, or take backups more often"
        }
        /// A survivor of `howdah recover` cannot read the store.
        ArchiveNotReplayed = "archive_not_replayed", Warning, [PerMember], Problem::ArchiveNotReplayed(cause) => {
            "the recovery waits for WAL that only the archive has ({cause})",
            "make the store readable for this member, or give up these commits with `howdah failover --allow-data-loss`"
        }
        /// Only `howdah doctor` reports this, if the leader has neither the section `backup` nor an `archive_command`.
        NoBackups = "no_backups", Advice, [PerMember], Problem::NoBackups => {
            "the cluster archives no WAL, so a mistaken statement or the loss of all members cannot be undone",
            "unless another program takes backups, switch them on with `howdah backup enable`; see docs/backups.md"
        }
        KeyNotExported = "key_not_exported", Warning, [PerCluster], Problem::Backup(Backup::KeyNotExported) => {
            "the key of the backups exists only on the members",
            "run `howdah backup key`, and store its output elsewhere; without it, the backups are unreadable if all \
             members are lost"
        }
        /// See [Subscriptions and jobs](restore.md#subscriptions-and-jobs).
        JobsDisabled = "jobs_disabled", Warning, [PerCluster], Problem::JobsDisabled { ids, database } => {
            let ids = ids.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
            "a restore has disabled jobs of pg_cron, which the original cluster may still run",
            "if this cluster replaces it, run `UPDATE cron.job SET active = true WHERE jobid IN ({ids})` in the database \
             {database}; otherwise, delete these rows"
        }
        /// See [Restore the cluster](restore.md#restore-the-cluster).
        ClosedAfterRestore = "closed_after_restore", Warning, [PerCluster], Problem::ClosedAfterRestore => {
            "the cluster admits no clients after `howdah restore --keep-closed`",
            "check the data with `howdah psql` on {member}, and then run `howdah resume`"
        }
        /// See [Restore the cluster](restore.md#restore-the-cluster).
        Restoring = "restoring", Warning, [Never], Problem::Backup(Backup::Restoring(name)) => {
            "{name} is restoring the cluster, so PostgreSQL is stopped",
            "wait, or end this with `howdah restore --cancel`"
        }
    }
}}}

pub(super) use rows;
