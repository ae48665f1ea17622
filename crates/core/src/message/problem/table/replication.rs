//! The rows of the section "Replication". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Replication", member {
        /// See [Standby clusters](standby-clusters.md#when-the-source-removes-wal).
        SourceLacksWal = "source_lacks_wal", Error, [PerMember], Problem::SourceLacksWal => {
            "the source has removed WAL that the standby leader needs",
            "Howdah copies the source again, unless standby_cluster.restore_command is set; if that command cannot provide \
             the WAL, run `howdah reinit {member}`; standby_cluster.primary_slot_name prevents this"
        }
        /// The leader keeps trying. See [Move a database in](migrate.md#if-something-fails).
        MigrationStopped = "migration_stopped", Error, [PerCluster], Problem::MigrationStopped { database, cause } => {
            let name = shell_word(database);
            "the migration of {database} has stopped: {cause}",
            "see \"If something fails\" in docs/migrate.md; the source keeps its WAL until the migration continues, or `howdah migrate --cancel={name}` ends it"
        }
        /// The slot keeps more than 1 GB, or more than half of the source's `max_slot_wal_keep_size`.
        MigrationBehind = "migration_behind", Warning, [PerCluster], Problem::MigrationBehind { database, bytes } => {
            let bytes = crate::message::size(*bytes);
            let name = shell_word(database);
            "the source of {database} keeps {bytes} of WAL for the migration",
            "watch the free space of the source; if it runs short, run `howdah migrate --cancel={name}`"
        }
        /// See [A standby does not stream](troubleshooting.md#a-standby-does-not-stream).
        NotStreaming = "not_streaming", Warning, [StageOf(NotReplicating)], Problem::NotStreaming(cause) => {
            "PostgreSQL cannot stream from the leader ({cause})",
            "unless its volume is full, check that this member can reach the leader's postgresql.connect_address, and that their \
             passwords and certificates match; if the error concerns this member's data, run `howdah reinit {member}`"
        }
        /// PostgreSQL reports a stream, but its position has not moved for 15 s. The member serves no readers through the
        /// proxy, and does not count as ready to take over.
        NoWalArrives = "no_wal_arrives", Warning, [StageOf(NotReplicating)],
        Problem::NoWalArrives { seconds, upstream: name, is_dropped } => {
            let time = time(*seconds);
            let cause = match is_dropped {
                true => "its WAL receiver has not noticed that the connection is closed",
                false => "its WAL receiver, its disk or the connection hangs",
            };
            "no WAL has arrived from {name} for {time}, because {cause}",
            "check this member's disk and its network; `howdah restart {member}` opens a new connection"
        }
        /// The delay exceeds 45 s.
        WalArrivesLate = "wal_arrives_late", Warning, [StageOf(ReplayBehind)], Problem::WalArrivesLate { seconds } => {
            let time = time(*seconds);
            "WAL arrives {time} after the leader has written it",
            "wait if this member is catching up; otherwise, its network or its disk is too slow for the rate of writes"
        }
        /// The delay exceeds 45 s, and the member does not have the tag `nofailover`.
        ReplayDelayed = "replay_delayed", Warning, [StageOf(ReplayBehind)], Problem::ReplayDelayed { seconds } => {
            let time = time(*seconds);
            "WAL arrives in time, but its replay is {time} behind",
            "check for long queries in its pg_stat_activity, and for a slow disk"
        }
        ReplayPaused = "replay_paused", Warning, [PerMember], Problem::ReplayPaused => {
            "the replay of WAL is paused, so a failover to this member takes longer",
            "run `SELECT pg_wal_replay_resume()` on it"
        }
        /// Howdah ends the query when writes wait for this standby, but the replay of the waiting WAL then takes time.
        ReplayBlocked = "replay_blocked", Warning, [PerMember], Problem::ReplayBlocked(session) => {
            "a query holds back the replay of WAL, so a failover takes longer: {session}",
            "end that session with `pg_terminate_backend`, lower `max_standby_streaming_delay`, or run long queries on a \
             standby with the tag `nofailover`"
        }
        /// Too few synchronous standbys are streaming. See [Replication mode](planning.md#replication-mode).
        CommitsWait = "commits_wait", Error, [PerCluster], Problem::CommitsWait(waiting) => {
            let reason = waiting.reason();
            let way_out = crate::message::WITHOUT_STANDBY;
            "commits are waiting, because {reason}",
            "start a synchronous standby, or repair its connection to the leader; {way_out}"
        }
        /// A release before 0.7.0 has stored its default in the same way as a written value. See the
        /// [release notes](releases.md#new-defaults-in-070).
        UnchosenMode = "unchosen_mode", Error, [PerCluster], Problem::UnchosenDefault(Unchosen::Off) => {
            "a failover can lose acknowledged commits, because synchronous_mode is off, and Howdah cannot tell whether anyone \
             has chosen that",
            "run `howdah edit-config -s synchronous_mode=quorum`, or confirm it with `howdah edit-config -s synchronous_mode=off`"
        }
        /// As for `unchosen_mode`.
        UnchosenStrictMode = "unchosen_strict_mode", Error, [PerCluster], Problem::UnchosenDefault(Unchosen::NotStrict) => {
            "commits continue without any standby, because synchronous_mode_strict is false, and Howdah cannot tell whether \
             anyone has chosen that",
            "run `howdah edit-config -s synchronous_mode_strict=null` for the default, or confirm it with \
             `howdah edit-config -s synchronous_mode_strict=false`"
        }
        /// As for `unchosen_mode`. `howdah show-config` names them.
        UnchosenSubscriptions = "unchosen_subscriptions", Error, [PerCluster], Problem::UnchosenDefault(Unchosen::Subscriptions) => {
            "a failover can lose rows of the subscriptions that existed before the upgrade, and Howdah cannot tell whether \
             anyone has chosen that",
            "run `howdah edit-config -s asynchronous_subscriptions=null` to let them wait for a standby, or confirm their \
             names with `howdah edit-config -s 'asynchronous_subscriptions=[NAME, ...]'`"
        }
        /// See [Canceled commits](applications.md#canceled-commits).
        CancelableCommits = "cancelable_commits", Warning, [PerMember], Problem::CancelableCommits(cause) => {
            "a client can cancel a commit that waits for a standby, which then reports success although a failover can lose \
             it: {cause}",
            "run `howdah restart {member} --rolling`; if the problem remains, the member's log says why PostgreSQL starts without \
             the library"
        }
        /// The tags `nosync`, `nofailover` and `replicatefrom` can exclude a standby. If the cluster is meant to have
        /// none, run `howdah edit-config -s synchronous_mode=off`.
        NoSynchronousStandby = "no_synchronous_standby", Error, [PerCluster, WithAnyAbsence, LaterInPlannedWork],
        Problem::NoSynchronousStandby => {
            "commits do not wait for a standby, because none can be synchronous",
            "start the standbys, or check their tags and lag; until then, only this member has the new writes, and no \
             other can replace it without their loss (with synchronous_mode_strict=true, writes would wait instead)"
        }
        /// These roles, databases or subscriptions have their own `synchronous_commit`. See
        /// [Subscriptions](slots.md#subscriptions).
        SynchronousCommitOff = "synchronous_commit_off", Warning, [PerCluster],
        Problem::SyncCommitBypassed { first, others } => {
            let roles = overrides(first, *others);
            "commits of {roles} do not wait until a standby has flushed them, so a failover can lose them",
            "use ALTER ROLE or ALTER DATABASE ... RESET synchronous_commit, or ALTER SUBSCRIPTION ... SET \
             (synchronous_commit = on); to accept that for a subscription, name it in asynchronous_subscriptions"
        }
        /// The limit is 3 × `ttl`.
        PromotionStuck = "promotion_stuck", Error, [PerMember],
        Problem::PromotionStuck { replayed: lsn, limit_s: limit } => {
            "the promotion is waiting for the replay, which is stuck at {lsn}",
            "check this member's disk and log; after {limit} s without progress, the lease is released"
        }
    }
}}}

pub(super) use rows;
