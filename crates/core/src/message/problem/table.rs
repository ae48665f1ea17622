//! The table of problems. `howdah doctor`, the summary, the web page, notifications and docs/problems.md derive from it.
//!
//! A row consists of a comment for docs/problems.md, the code, the severity, the pattern that selects the row, the
//! message, and the remedy. Programs compare the codes, so a released code never changes.
//!
//! The page shows `{path}` as `PATH`, so choose names that a user understands. It omits values whose names begin with an
//! underscore. `{member}` is the name of the member that has the problem.

use super::{
    Definition, Description, SeverityRule, kind_of_ids, memory_options, more_databases, overrides,
    step_before_vacuum,
};
use crate::cluster::backup::{BackupProblem as Backup, StoreTask};
use crate::message::{postgres_version, seconds as time};
use crate::status::problem::{ArchiveObstacle, SlotProblem, VolumeState};
use crate::status::{Problem, SettingDifferences};
use crate::text::list;

problems! {
    member;

    "The cluster" {
        /// No member answers, or none accepts your credentials.
        NoAnswer = "no_answer", Error, Problem::NoAnswer(cause) => {
            "{cause}",
            "start howdah (`systemctl status howdah` shows its state), or use --endpoint to connect to another member"
        }
        /// This is normal for a moment.
        NoRaftLeader = "no_raft_leader", Error, Problem::NoRaftLeader(name) => {
            "{name} has no contact with a Raft leader: one is being elected, or voters have just been lost",
            "run `howdah doctor` again in a few seconds"
        }
        /// See [No majority](troubleshooting.md#no-majority). `0 of 0` means that a new cluster waits for its members.
        NoMajority = "no_majority", Error, Problem::NoMajority { seen_from: name, reachable, total } => {
            "{name} can reach only {reachable} of {total} voters, which is not a majority; until a majority is \
             reachable, none of these members is the primary",
            "start the missing members, or repair the network between them; if only the network has failed, the \
             missing members may still accept writes, so run `howdah recover` only if they are lost for good"
        }
        /// [Replace](members.md#replace-a-machine) or [remove](members.md#remove-a-member) those that will not return.
        VotersMissing = "voters_missing", Warning, Problem::VotersMissing { reachable, total } => {
            "only {reachable} of {total} voters can be reached",
            "start the missing members; the loss of another one can stop the cluster"
        }
        /// There is [no leader](troubleshooting.md#the-cluster-has-no-leader), it is not ready, its commits wait, or its
        /// PostgreSQL [refuses writes](monitoring.md#the-summary).
        NotWritable = "not_writable", Error, Problem::NotWritable(reason) => {
            "writes are not possible: {reason}",
            "`howdah explain` and `howdah events` show the reason"
        }
        /// A new cluster waits for all members in `raft.partner_addrs`. In a
        /// [takeover](coming-from-patroni.md#let-howdah-start-postgresql), it also waits until the old servers have stopped.
        NotCreated = "not_created", Error, Problem::NotCreated(reason) => {
            "Howdah has not started a primary yet ({reason})",
            "start all members; if they are running, run `howdah config check --running` on each"
        }
        /// See [Maintenance mode](operation.md#maintenance-mode).
        Maintenance = "maintenance", Warning, Problem::Paused => {
            "maintenance mode is on: there is no automatic failover",
            "run `howdah resume` after the maintenance"
        }
        MaintenanceRequested = "maintenance_requested", Warning, Problem::PauseRequested => {
            "maintenance mode was requested, but has not begun yet",
            "it begins when the leader accepts clients; `howdah resume` cancels it"
        }
        /// The [summary](monitoring.md#the-summary) gives the reason for each standby.
        NoCandidate = "no_candidate", Warning, Problem::NoCandidate => {
            "no standby is ready to take over",
            "a standby must be streaming and up to date, must not be fenced or have the tag nofailover, and must reach \
             a majority without the leader; with synchronous_mode, the synchronous standbys must be running"
        }
        /// A node is being replaced, or a member has a version before 0.3.0.
        TwoVoters = "two_voters", Warning, Problem::TwoVoters => {
            "the cluster has only two voters; the loss of either one stops it",
            "add a third member, which can be a witness, with `howdah member add`"
        }
        /// The cluster has two members. It survives the loss of the standby. See [Witness](members.md#witness).
        OneVoter = "one_voter", Warning, Problem::OneVoter { voter: name, site } => {
            let _site = site.as_ref().map(|site| format!(" --site {site}")).unwrap_or_default();
            "{name} is the only voter, so no other member takes over automatically if its machine fails",
            "add a witness with `howdah member add NAME=HOST --witness{_site}`; until then, a failover needs `howdah recover`"
        }
        /// The [tags](members.md#voters) `node` and `zone` say where a member runs. An empty tag says nothing.
        SharedPlace = "shared_place", Advice, Problem::SharedPlace { kind, place, members } => {
            let members = list(members);
            "the cluster would stop if the {kind} {place} failed, because {members} run there",
            "move a member to another {kind}; in Kubernetes, see the values in `spread`"
        }
        /// It is one of two [sites](sites.md).
        SmallSite = "small_site", Warning, Problem::SmallSite { site, members } => {
            "site {site} would have no automatic failover, because it has only {members} of the three members that this needs",
            "add a server or a witness there: `howdah member add NAME=HOST --site {site}`"
        }
        /// A further site changes the [voters](sites.md#layouts), so the active site can come to depend on the link.
        SimilarSites = "similar_sites", Warning, Problem::SimilarSites([one, other]) => {
            "{one} and {other} count as two sites, although their names differ only by case",
            "correct the tag `site` in the members' files, and run `howdah reload`"
        }
        /// See the [limits of the round trip](planning.md#zones). A link that is full for a long time has the same effect.
        DistantSite = "distant_site", Warning, Problem::DistantSite { site, limit } => {
            let limit = limit.as_millis();
            "its round trip to site {site} exceeds {limit} ms, so its calls can time out",
            "use a faster link, or make this site a standby cluster, which works at any distance"
        }
        /// The leader and the last server of the active [site](sites.md) keep their tag `site`.
        SiteNotChanged = "site_not_changed", Warning, Problem::SiteNotChanged(site) => {
            "it has not changed to site {site}, because the active site needs it",
            "correct its tag `site`, or change that of the other members first, or run `howdah switchover`"
        }
        /// See [A file that stays in force](apply.md#a-file-that-stays-in-force).
        FileNotApplied = "file_not_applied", Warning, Problem::FileNotApplied(cause) => {
            "the cluster differs from its file: {cause}",
            "correct the file, or in Kubernetes the values of the release; the leader tries again within two minutes"
        }
        /// A [minor upgrade](upgrade.md#postgresql-minor-version) is incomplete.
        DifferentVersions = "different_versions", Warning, Problem::DifferentVersions([(old, one), (new, other)]) => {
            let old = postgres_version(*old);
            let new = postgres_version(*new);
            "different versions of PostgreSQL: {old} on {one}, {new} on {other}",
            "install the same version on all members"
        }
        /// The cause is a bug or defective memory. Only the role admin sees this problem.
        DifferentStates = "different_states", Error, Problem::DifferentStates { members: [one, other], index } => {
            "{one} and {other} have different states after entry {index} of the replicated log",
            "run `howdah pause`, save the Raft directories of both members, and report a bug"
        }
        /// Members that a recovery has declared lost have continued. See
        /// [Choose one of two sides](recovery.md#choose-one-of-two-sides).
        TwoSides = "two_sides", Error, Problem::TwoSides { stopped: one_side, running: other_side } => {
            let one = &one_side.member;
            let other = &other_side.member;
            "the cluster has two sides, which have both accepted writes; {one_side} is stopped, and {other_side} \
             continues",
            "compare their data, then run `howdah recover --keep {one}` or `howdah recover --keep {other}`, which \
             discards what only the other side has"
        }
        /// `howdah recover` or `howdah adopt` was run there. The clients of that machine write to another database.
        DismissedMachine = "dismissed_machine", ErrorOnLeader, Problem::DismissedMachine(address) => {
            "a machine that was removed or replaced acts as this cluster at {address}, and is ignored",
            "disable Howdah there"
        }
    }

    "The state of a member" {
        /// See [Howdah does not start](troubleshooting.md#howdah-does-not-start) and [Ports](planning.md#ports).
        Unreachable = "unreachable", Error, Problem::Unreachable(reason) => {
            let reason = if reason.is_empty() { "no status was received" } else { reason.as_str() };
            "unreachable: {reason}",
            "check that its machine and howdah are running, and that its gRPC port is open; if it will not return, run \
             `howdah member replace {member}` or `howdah member remove {member}`"
        }
        /// The problem ends when the connection has been stable for some minutes.
        Flapping = "flapping", Warning, Problem::Flapping { count, minutes } => {
            "the leader has lost contact with this member {count} times in {minutes} minutes",
            "check the network between them, and whether this member's machine stalls"
        }
        /// The difference exceeds 5 s. Failovers do not depend on the clocks, but schedules, certificates and the times of
        /// events do.
        ClockDiffers = "clock_differs", Warning, Problem::ClockDiffers { seconds, is_ahead, from: name } => {
            let time = time(*seconds);
            let direction = if *is_ahead { "ahead of" } else { "behind" };
            "its clock is {time} {direction} that of {name}",
            "synchronize the clocks of all members with NTP; `timedatectl` shows the state"
        }
        /// An operator has [fenced](operation.md#fencing) it.
        Fenced = "fenced", Warning, Problem::Fenced => {
            "fenced: PostgreSQL is kept stopped",
            "run `howdah unfence {member}` to start it"
        }
        /// Its service was stopped a moment ago.
        Stopped = "stopped", Warning, Problem::Stopped => {
            "Howdah was stopped",
            "start it: systemctl start howdah"
        }
        /// It gets [new data](postgresql.md#when-data-is-replaced). `howdah events` shows the cause.
        Copying = "copying", Warning, Problem::Copying { percent } => {
            "being copied from the leader ({percent}%)",
            "wait until the copy is complete"
        }
        /// This is normal for a moment after a start or a change of leader. See
        /// [A standby does not stream](troubleshooting.md#a-standby-does-not-stream).
        NotReplicating = "not_replicating", Warning, Problem::NotReplicating { state, reason } => {
            "not replicating ({state}): {reason}",
            "Howdah is retrying; if this takes longer than a minute, read `howdah logs {member}`"
        }
        PendingRestart = "pending_restart", Warning, Problem::PendingRestart(changes) => {
            let changes = changes.join(", ");
            "parameters need a restart of PostgreSQL: {changes}",
            "run `howdah restart --pending --rolling`"
        }
        /// The lag exceeds 256 MB.
        ReplayBehind = "replay_behind", Warning, Problem::ReplayBehind { bytes } => {
            let size = bytes >> 20;
            "its replay is {size} MB behind the leader",
            "check for long queries in its pg_stat_activity, and for a slow disk"
        }
        /// The cluster may still exist on the members that it remembers.
        NoLog = "no_log", Warning, Problem::AwaitsRemembered { members, file } => {
            let members = list(members);
            "this member has no replicated log, and gets no answer from {members}",
            "start Howdah there; if no member has a log any longer and these are lost, delete {file} on the others and \
             restart them, to found the cluster again"
        }
        /// The name belongs to a member of the other kind: a witness, or one with PostgreSQL.
        MemberRejected = "member_rejected", ErrorOnLeader, Problem::RecordRejected(reason) => {
            "the cluster does not accept this member ({reason})",
            "change `name` or `witness` in its configuration, or remove the old member with `howdah member remove`"
        }
    }

    "Disks and files" {
        /// Less than 5 % is free. The threshold is at most 1 GB, and at least 64 MB or a fifth of the volume. See
        /// [A disk is full](troubleshooting.md#a-disk-is-full).
        VolumeFull = "volume_full", ErrorOnLeader,
        Problem::Volume { volume: files, path, state: VolumeState::NearlyFull { free_mb: free, total_mb: total } } => {
            "the volume of {files} ({path}) has only {free} MB of {total} MB free",
            "free some space, or enlarge the volume; PostgreSQL stops when it is full"
        }
        /// The kernel has usually remounted it after an I/O error.
        VolumeReadOnly = "volume_read_only", ErrorOnLeader,
        Problem::Volume { volume: files, path, state: VolumeState::ReadOnly } => {
            "the volume of {files} ({path}) is read-only",
            "check the kernel log for errors, then remount the volume read-write"
        }
        /// The path does not exist, or its file system fails.
        VolumeInaccessible = "volume_inaccessible", ErrorOnLeader,
        Problem::Volume { volume: files, path, state: VolumeState::Inaccessible(cause) } => {
            "the volume of {files} ({path}) is not accessible ({cause})",
            "check its mount"
        }
        /// A write has taken more than 3 s. On the leader, a [failover follows](postgresql.md#storage).
        VolumeStalled = "volume_stalled", ErrorOnLeader,
        Problem::Volume { volume: files, path, state: VolumeState::Stalled } => {
            "the volume of {files} ({path}) does not complete writes",
            "check its storage, and whether it is frozen (`fsfreeze -u` ends this)"
        }
        /// The files are in the container's own file system.
        VolumeNotPersistent = "volume_not_persistent", ErrorOnLeader,
        Problem::Volume { volume: files, path, state: VolumeState::NotPersistent } => {
            "the volume of {files} ({path}) ends with the container",
            "move its files to a volume, and mount that there"
        }
        /// See [Storage](postgresql.md#storage).
        TablespaceMissing = "tablespace_missing", ErrorOnLeader, Problem::MissingTablespace(path) => {
            "the files of the tablespace in {path} are missing, so PostgreSQL is kept stopped",
            "mount its volume; if that was replaced by an empty one, make PostgreSQL's user the owner of {path}, and run \
             `howdah reinit {member}`"
        }
        /// PostgreSQL does not start with this data directory.
        WrongOwner = "wrong_owner", ErrorOnLeader, Problem::WrongOwner { path, owner, required: uid } => {
            "{path} belongs to user {owner}, but PostgreSQL runs as user {uid}",
            "run `chown -R {uid} {path}`"
        }
        WrongMode = "wrong_mode", ErrorOnLeader, Problem::WrongMode { path, mode } => {
            "{path} has mode {mode:04o}, but PostgreSQL requires 0700 or 0750",
            "run `chmod 700 {path}`"
        }
        /// A [copy](postgresql.md#when-data-is-replaced) or a restore is written beside the present data.
        NoRoomForCopy = "no_room_for_copy", Advice, Problem::NoRoomForCopy => {
            "the databases are larger than the free space, so this member could not be rebuilt or restored",
            "enlarge the volume to twice the size of the data"
        }
        /// Rewinds and copies [save the WAL](protocol.md#rejoining) that they remove. Howdah deletes it only if it has no transactions.
        LostWalKept = "lost_wal_kept", Advice, Problem::LostWalKept(path) => {
            "WAL that is not part of the cluster's history takes more than 256 MB",
            "check its transactions with `howdah history --lost`, then delete {path}"
        }
        /// A copy or a restore has [kept the old data](protocol.md#rejoining).
        OldDataKept = "old_data_kept", Warning, Problem::OldDataKept(path) => {
            "the previous data directory may contain transactions that the cluster does not have",
            "save what you need from {path}, then delete it; after a restore, `howdah restore --discard` does this"
        }
        /// A week has passed since a [major upgrade](major-upgrade.md#the-way-back).
        OldVersionKept = "old_version_kept", Warning, Problem::OldVersionKept { major, days } => {
            "it has kept the data of PostgreSQL {major} for {days} days since the upgrade",
            "if you do not want to return to it, run `howdah upgrade --finish`, which deletes it"
        }
        /// Howdah has taken over one of Debian's clusters, and has upgraded it. `pg_lsclusters` shows that cluster as down.
        DebianCluster = "debian_cluster", Warning, Problem::DebianCluster { major, file, is_upgraded: true } => {
            "Debian lists its data as a cluster of PostgreSQL {major}, so `pg_dropcluster` or the purge of that version would \
             delete the data",
            "run `mv {file} {file}.unused` there; Howdah does not use that file"
        }
        /// Howdah has taken over one of Debian's clusters. Keep the file as long as you may [return to Patroni](coming-from-patroni.md).
        ListedByDebian = "listed_by_debian", Advice, Problem::DebianCluster { major, file, is_upgraded: false } => {
            "Debian lists its data as a cluster of PostgreSQL {major}, so `pg_dropcluster` would delete the data",
            "run `mv {file} {file}.unused` there; Howdah does not use that file"
        }
        /// PostgreSQL's log names the file. Each member writes its own pages, so the others usually have this one intact.
        ChecksumFailures = "checksum_failures", Error, Problem::ChecksumFailures { marker: file } => {
            "its PostgreSQL has read a damaged page, so queries and copies can fail",
            "check its disk; if it leads, run `howdah switchover`; then replace its data with `howdah reinit {member}`; if you \
             have repaired the page in another way, delete {file} there"
        }
        /// A [major upgrade](major-upgrade.md) needs the same setting on all members.
        NoChecksums = "no_checksums", Advice, Problem::NoChecksums(other) => {
            "its data checksums are off, unlike those of {other}",
            "while it is a standby, run `howdah fence {member}`, `pg_checksums --enable` on its data directory, and \
             `howdah unfence {member}`"
        }
        /// After a major upgrade, `ANALYZE` has failed for some tables, so queries on them can be slow. The log names each one.
        NotAnalyzed = "not_analyzed", Warning, Problem::NotAnalyzed { count, first: table } => {
            "since the upgrade, it cannot collect the statistics of {table}; tables without statistics: {count}",
            "correct that error, for example with ALTER FUNCTION ... SET search_path; Howdah tries again every ten minutes"
        }
        /// Vacuum has not frozen the rows of a database for a billion transactions, or for 100 million more than
        /// `autovacuum_freeze_max_age` if that is higher. This concerns transaction IDs and multixact IDs. If a slot, a
        /// prepared transaction or a session prevents vacuum, the remedy names it.
        WraparoundNear = "wraparound_near", Error,
        Problem::Wraparound { database, is_multixact, ids_left: count @ 1.., held_by } => {
            let ids = kind_of_ids(*is_multixact);
            let _first = step_before_vacuum(held_by.as_ref());
            "PostgreSQL stops writes after about {count} more {ids}, to avoid wraparound",
            "{_first}run VACUUM in all databases, first in {database}"
        }
        Wraparound = "wraparound", Error, Problem::Wraparound { database, is_multixact, ids_left: 0, held_by } => {
            let ids = kind_of_ids(*is_multixact);
            let _first = step_before_vacuum(held_by.as_ref());
            "PostgreSQL assigns no more {ids}, to avoid wraparound",
            "{_first}run VACUUM in all databases, first in {database}"
        }
    }

    "Configuration" {
        /// Only `howdah doctor` reports this, for the role admin. It leaves out members that never lead, and compares no secrets.
        ConfigurationDiffers = "configuration_differs", Advice, Problem::ConfigurationDiffers { member: name, leader, keys } => {
            let keys = keys.join(", ");
            "after a failover to {name}, the cluster would behave differently, because its configuration differs from that of \
             {leader} in: {keys}",
            "unless this is intended, give both files the same values, and run `howdah reload`"
        }
        /// The servers have [other values in force](fitness.md#settings-that-differ).
        SettingsDiffer = "settings_differ", Advice,
        Problem::SettingsDiffer(differences @ SettingDifferences { is_harmful: false, .. }) => {
            let remedy = differences.remedy();
            "after a failover to {member}, settings would change: {differences}",
            "unless this is intended, {remedy}"
        }
        /// The same, if the archiving would end, or if statements would have other results.
        FailoverChangesSettings = "failover_changes_settings", Warning,
        Problem::SettingsDiffer(differences @ SettingDifferences { is_harmful: true, .. }) => {
            let remedy = differences.remedy();
            "after a failover to {member}, important settings would change: {differences}",
            "{remedy}"
        }
        /// Only `howdah doctor` reports this, for the file on its own machine.
        DoubtfulValue = "doubtful_value", Advice, Problem::DoubtfulValue { what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// Only `howdah doctor` reports this. These [variables](postgresql.md#environment) would keep standbys from streaming. A
        /// PostgreSQL that version 0.4.0 has started has them until the service is restarted.
        VariablesWithheld = "variables_withheld", Advice, Problem::VariablesWithheld { member: name, names } => {
            let names = names.join(", ");
            "Howdah on {name} has {names} in its environment, which PostgreSQL does not inherit",
            "if a subscription, a foreign server or a command in a parameter relies on that, write the value there; then \
             remove the variable, and restart the service"
        }
        /// Only `howdah doctor` reports this, if each server has 3.5 GB or more, or its container has such a limit. Any value of
        /// `shared_buffers` in Howdah's configuration ends the advice. With the chart or `apply`, set the values there.
        DefaultMemory = "default_memory", Advice, Problem::DefaultMemory { memory_mb: size } => {
            let values = memory_options(*size);
            "PostgreSQL has its default of 128 MB for shared_buffers, although each server has {size} MB of memory",
            "if that memory is meant for one server alone, run `howdah edit-config {values}`"
        }
        /// `howdah doctor` checks the file on its own machine. With an error, Howdah does not start or reload.
        ConfigurationError = "configuration_error", Error,
        Problem::Configuration { is_error: true, what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// For example, a key of `bootstrap` has no effect, because the cluster exists and has
        /// [another value](cluster-settings.md).
        ConfigurationWarning = "configuration_warning", Warning,
        Problem::Configuration { is_error: false, what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// Howdah [omits](postgresql.md#refused-configuration) this parameter, library or line of `pg_hba`.
        ConfigurationRefused = "configuration_refused", ErrorOnLeader, Problem::LeftOut(places) => {
            "a part of the configuration is not in force, because PostgreSQL refuses it",
            "correct {places}, or provide the file, time zone, locale or library that it names; then run \
             `howdah reload`"
        }
        /// See [Refused configuration](postgresql.md#refused-configuration).
        EarlierParameters = "earlier_parameters", ErrorOnLeader, Problem::EarlierParameters { names, cause } => {
            let names = names.join(", ");
            "PostgreSQL does not start with the configured {names}, so it uses the last values that worked ({cause})",
            "correct the parameters; if they need only a file or a directory, provide it, and run `howdah reload`"
        }
        /// `postgresql.conf` or `postgresql.auto.conf` has a wrong line.
        PostgresFileErrors = "postgres_file_errors", ErrorOnLeader, Problem::FileErrors(lines) => {
            "PostgreSQL's configuration files have errors, which can prevent its next start and a failover",
            "correct {lines}"
        }
        SettingsOverridden = "settings_overridden", Warning, Problem::SettingsOverridden(names) => {
            let parameters = names.join(", ");
            "ALTER SYSTEM overrides the configured value of {parameters}",
            "on this member, run ALTER SYSTEM RESET for each parameter, and then `howdah reload`"
        }
        /// Another setting, such as one of `ALTER SYSTEM`, overrides a parameter that Howdah controls.
        ParametersOverridden = "parameters_overridden", ErrorOnLeader, Problem::ParametersOverridden(names) => {
            let parameters = names.join(", ");
            "PostgreSQL does not use Howdah's value for {parameters}",
            "Howdah restores it; if this message remains, look for errors in pg_file_settings"
        }
        /// The primary refuses writes, unless a session overrides the parameter.
        ReadOnlyDefault = "read_only_default", Error, Problem::ReadOnlyDefault(place) => {
            "default_transaction_read_only is on for all clients",
            "if this is not intended, remove it ({place})"
        }
        /// See [Scripts](scripts.md).
        ScriptFailed = "script_failed", ErrorOnLeader, Problem::ScriptFailed { script: name, cause } => {
            "the script {name} has failed ({cause})",
            "read its output with `howdah logs {member}`, and repair the script; its next success or `howdah reload` \
             removes this message"
        }
        /// A [scheduled operation](scheduling.md) has failed, or was skipped.
        ScheduleFailed = "schedule_failed", Warning, Problem::ScheduleFailed { operation, cause } => {
            let operation = operation.request();
            "the scheduled \"{operation}\" was not carried out ({cause})",
            "run the command now, or schedule it again; `howdah reload` removes this message"
        }
        /// See [A role for exporters](metrics.md#a-role-for-exporters).
        MonitoringRole = "monitoring_role", Warning, Problem::MonitoringRole { role: name, cause } => {
            "cannot create the role `{name}` for monitoring ({cause})",
            "check its name and password in postgresql.authentication.monitoring, then run `howdah reload`"
        }
        /// See [Cascading replication](cascading.md).
        UnknownUpstream = "unknown_upstream", ErrorOnLeader, Problem::UnknownUpstream(name) => {
            "the tag replicatefrom names {name}, which is not a member",
            "correct the tag, and run `howdah reload`; until then, this member streams from the leader"
        }
        ReplicationLoop = "replication_loop", ErrorOnLeader, Problem::ReplicationLoop(members) => {
            let members = list(members);
            "the tag replicatefrom forms a loop through {members}",
            "remove it from one member, and run `howdah reload`; until then, they stream from the leader"
        }
        NoRestoreCommand = "no_restore_command", Warning, Problem::NoRestoreCommand => {
            "this member gets no WAL, because it has the tag nostream",
            "set the parameter restore_command, or remove the tag"
        }
        /// See [Virtual address](proxy.md#virtual-address).
        VirtualAddress = "virtual_address", ErrorOnLeader, Problem::VirtualAddress(cause) => {
            "the virtual address has a problem ({cause})",
            "check vip.interface, and that Howdah has the capabilities CAP_NET_ADMIN and CAP_NET_RAW; if the address \
             was configured by hand, remove it"
        }
        /// A database uses an extension whose files are not on this machine. See [Extensions](extensions.md).
        MissingExtensions = "missing_extensions", ErrorOnLeader,
        Problem::MissingExtensions { names, database: name } => {
            let names = names.join(", ");
            "extensions that are in use are not installed on this machine: {names} (the first in database {name})",
            "install the same packages or image on all members, as described in docs/extensions.md"
        }
        /// For example, this machine lacks its locale or a library. The member is [not fit to lead](fitness.md).
        DatabaseFails = "database_fails", Warning,
        Problem::DatabasesFail { first: name, cause, others, is_only_here: true } => {
            let _more = more_databases(*others);
            "database {name}{_more} cannot be used on this member, so the application would fail after a failover to it ({cause})",
            "install the same locales and packages as on the leader, and run `howdah restart {member}`; if files of the database \
             are damaged, run `howdah reinit {member}`"
        }
        /// The leader has this fault, so a change of leader makes nothing worse.
        DatabaseUnusable = "database_unusable", Advice,
        Problem::DatabasesFail { first: name, cause, others, is_only_here: false } => {
            let _more = more_databases(*others);
            "database {name}{_more} cannot be used ({cause})",
            "install what it needs, and restart PostgreSQL; if it works on a standby, run `howdah switchover`"
        }
        /// The member is [not fit to lead](fitness.md).
        PortClosed = "port_closed", Warning, Problem::PortClosed { address, members, cause } => {
            let members = list(members);
            "{members} cannot connect to its PostgreSQL at {address}, so it could not serve them as the leader ({cause})",
            "open this port in the firewall, and check postgresql.listen and postgresql.connect_address"
        }
        /// It has had no result for a minute, so the problems that it looks for are unknown.
        CheckFails = "check_fails", Advice, Problem::CheckFails { subject, cause } => {
            "Howdah cannot check {subject} ({cause})",
            "end the lock or the overload that the message names, or read `howdah logs {member}`; Howdah repeats the check"
        }
        /// The machine's C library or ICU has another version. See [Collations](collations.md).
        OtherCollation = "other_collation", ErrorOnLeader,
        Problem::OtherCollation { database: name, collation, recorded, actual } => {
            let collation =
                collation.as_ref().map_or("the default collation".to_owned(), |name| format!("collation {name}"));
            "this machine has version {actual} of {collation} in database {name}, but the indexes were built with \
             {recorded}, so a search can miss rows",
            "install the same libraries on all members, or rebuild the indexes as described in docs/collations.md"
        }
    }

    "Connections" {
        /// At least 95 % of the connections are in use.
        FewConnectionsLeft = "few_connections_left", ErrorOnLeader,
        Problem::FewConnectionsLeft { clients: used, howdah: count, allowed } => {
            "clients use {used} of {allowed} connections, and howdah uses {count}",
            "close idle sessions, use a connection pool, or raise max_connections and restart PostgreSQL"
        }
        NoConnectionLeft = "no_connection_left", ErrorOnLeader, Problem::NoConnectionLeft(cause) => {
            "PostgreSQL has no free connection, not even for howdah ({cause})",
            "end sessions of superusers, or raise superuser_reserved_connections"
        }
        /// At least two sessions, and half of those that were active in the last 5 s, have been waiting for 15 s. See
        /// [Clients](monitoring.md#clients).
        ClientsBlocked = "clients_blocked", Error, Problem::LockWaits { blocker, stops_most: true } => {
            let sessions = blocker.waiters_text();
            let remedy = blocker.remedy();
            "most clients are blocked: {sessions} for a lock of {blocker}",
            "{remedy}"
        }
        /// The wait has lasted for 15 s or more.
        LockWaits = "lock_waits", Warning, Problem::LockWaits { blocker, stops_most: false } => {
            let sessions = blocker.waiters_text();
            let remedy = blocker.remedy();
            "{sessions} for a lock of {blocker}",
            "{remedy}"
        }
        /// Howdah does not restart PostgreSQL for this reason.
        SessionsBlocked = "sessions_blocked", ErrorOnLeader, Problem::SessionsBlocked { after_ms: time } => {
            "PostgreSQL accepts connections, but no session could be opened within {time} ms",
            "in a session that still works, look in pg_locks and pg_prepared_xacts for a lock on a catalog (pg_authid, \
             pg_class, pg_database), and end its transaction; if there is none, check the disk"
        }
        /// The member gets no new clients. A leader [hands over](protocol.md#when-clients-cannot-write) if a standby is fit.
        SessionsFail = "sessions_fail", ErrorOnLeader, Problem::SessionsFail(cause) => {
            "PostgreSQL is running, but opens no new session ({cause})",
            "check PostgreSQL's log, its volumes and the limits of its service; if the problem remains after their \
             repair, restart PostgreSQL with `howdah restart`"
        }
        /// The leader [hands over](protocol.md#when-clients-cannot-write) if a standby is fit.
        CommitsFail = "commits_fail", ErrorOnLeader, Problem::CommitsFail(cause) => {
            "PostgreSQL is running, but cannot complete commits ({cause})",
            "check its volumes, including that of its log, and look for processes of PostgreSQL that are stopped or hang"
        }
        /// The agent [uses the replication role](postgresql.md#howdahs-sessions) instead.
        SuperuserLoginFails = "superuser_login_fails", ErrorOnLeader, Problem::SuperuserLoginFails(cause) => {
            "howdah cannot log in as the superuser, so it cannot set passwords ({cause})",
            "make sure that the role in postgresql.authentication.superuser exists, and has the attributes SUPERUSER \
             and LOGIN"
        }
        /// The member's status can be out of date.
        LoginFails = "login_fails", ErrorOnLeader, Problem::LoginFails(cause) => {
            "howdah cannot open a session, so this member cannot take over ({cause})",
            "make sure that the roles in postgresql.authentication exist, may log in, and can connect to a database"
        }
        /// Only a start of PostgreSQL creates the socket. Clients that use TCP or another socket are not affected.
        SocketMissing = "socket_missing", ErrorOnLeader, Problem::SocketMissing(path) => {
            "howdah cannot open a session, because PostgreSQL's socket {path} was deleted",
            "run `howdah restart {member}`, and exclude the directory from jobs that delete old files"
        }
        /// PostgreSQL sees the member's address instead of the client's. See [Permitted networks](proxy.md#permitted-networks).
        ProxyWidensAccess = "proxy_widens_access", Warning, Problem::ProxyWidensAccess(line) => {
            "through the proxy, the pg_hba line `{line}` applies to clients that PostgreSQL would reject or authenticate \
             differently",
            "set proxy.allowlist to the networks to which this line is meant to apply, and run `howdah reload`"
        }
        /// Without enough answers, there are no [early elections](early-elections.md).
        BeatsUnanswered = "beats_unanswered", Warning, Problem::BeatsUnanswered(members) => {
            let members = list(members);
            "the leader's beats get no answer from {members}, so a failover can take as long as ttl",
            "permit UDP between the members on the port of raft.self_addr, or run \
             `howdah edit-config -s failover_after=off`"
        }
        /// Another program uses the UDP port, or the guard has an older version.
        NoBeats = "no_beats", Warning, Problem::NoBeats(cause) => {
            "this member cannot send or answer beats, so a failover can take as long as ttl ({cause})",
            "free the UDP port of raft.bind_addr; after an upgrade, restart Howdah's service on this member"
        }
    }

    "Replication" {
        /// See [Standby clusters](standby-clusters.md#when-the-source-removes-wal).
        SourceLacksWal = "source_lacks_wal", Error, Problem::SourceLacksWal => {
            "the source has removed WAL that the standby leader needs",
            "Howdah copies the source again, unless standby_cluster.restore_command is set; if that command cannot provide \
             the WAL, run `howdah reinit {member}`; standby_cluster.primary_slot_name prevents this"
        }
        /// See [A standby does not stream](troubleshooting.md#a-standby-does-not-stream).
        NotStreaming = "not_streaming", Warning, Problem::NotStreaming(cause) => {
            "PostgreSQL cannot stream from the leader ({cause})",
            "check that this member can reach the leader's postgresql.connect_address, and that their passwords and \
             certificates match; if the error concerns this member's data, run `howdah reinit {member}`"
        }
        /// PostgreSQL reports a stream, but its position has not moved for 15 s. The member serves no readers through the
        /// proxy, and does not count as ready to take over.
        NoWalArrives = "no_wal_arrives", Warning, Problem::NoWalArrives { seconds, upstream: name, is_dropped } => {
            let time = time(*seconds);
            let cause = match is_dropped {
                true => "its WAL receiver has not noticed that the connection is closed",
                false => "its WAL receiver, its disk or the connection hangs",
            };
            "no WAL has arrived from {name} for {time}, because {cause}",
            "check this member's disk and its network; `howdah restart {member}` opens a new connection"
        }
        /// The delay exceeds 45 s.
        WalArrivesLate = "wal_arrives_late", Warning, Problem::WalArrivesLate { seconds } => {
            let time = time(*seconds);
            "WAL arrives {time} after the leader has written it",
            "wait if this member is catching up; otherwise, its network or its disk is too slow for the rate of writes"
        }
        /// The delay exceeds 45 s, and the member does not have the tag `nofailover`.
        ReplayDelayed = "replay_delayed", Warning, Problem::ReplayDelayed { seconds } => {
            let time = time(*seconds);
            "WAL arrives in time, but its replay is {time} behind",
            "check for long queries in its pg_stat_activity, and for a slow disk"
        }
        ReplayPaused = "replay_paused", Warning, Problem::ReplayPaused => {
            "the replay of WAL is paused, so a failover to this member takes longer",
            "run `SELECT pg_wal_replay_resume()` on it"
        }
        /// Howdah ends the query when writes wait for this standby, but the replay of the waiting WAL then takes time.
        ReplayBlocked = "replay_blocked", Warning, Problem::ReplayBlocked(session) => {
            "a query holds back the replay of WAL, so a failover takes longer: {session}",
            "end that session with `pg_terminate_backend`, lower `max_standby_streaming_delay`, or run long queries on a \
             standby with the tag `nofailover`"
        }
        /// Too few synchronous standbys are streaming. To continue without one, set `synchronous_mode_strict` to `false`.
        CommitsWait = "commits_wait", Error, Problem::CommitsWait(waiting) => {
            let reason = waiting.reason();
            "commits are waiting, because {reason}",
            "start a synchronous standby, or repair its connection to the leader"
        }
        /// The tags `nosync`, `nofailover` and `replicatefrom` can exclude a standby. If the cluster is meant to have
        /// none, run `howdah edit-config -s synchronous_mode=off`.
        NoSynchronousStandby = "no_synchronous_standby", Error, Problem::NoSynchronousStandby => {
            "commits do not wait for a standby, because none can be synchronous",
            "start the standbys, or check their tags and lag; until then, only this member has the new writes, and no \
             other can replace it without their loss (with synchronous_mode_strict, writes would wait instead)"
        }
        /// These roles, databases or subscriptions have their own `synchronous_commit`. For a subscription, `on` makes a loss
        /// [rare, but not impossible](safety.md).
        SynchronousCommitOff = "synchronous_commit_off", Warning, Problem::SyncCommitBypassed { first, others } => {
            let roles = overrides(first, *others);
            "commits of {roles} do not wait until a standby has flushed them, so a failover can lose them",
            "use ALTER ROLE or ALTER DATABASE ... RESET synchronous_commit, or ALTER SUBSCRIPTION ... SET \
             (synchronous_commit = on)"
        }
        /// The limit is 3 × `ttl`.
        PromotionStuck = "promotion_stuck", Error, Problem::PromotionStuck { replayed: lsn, limit_s: limit } => {
            "the promotion is waiting for the replay, which is stuck at {lsn}",
            "check this member's disk and log; after {limit} s without progress, the lease is released"
        }
    }

    "Replication slots" {
        /// While this member leads, a standby without a slot streams, but can need a copy after an interruption.
        /// [Replication slots](slots.md) describes which slots exist.
        SlotsMissing = "slots_missing", ErrorOnLeader, Problem::SlotsMissing(cause) => {
            "cannot create the replication slots that retain WAL for other members ({cause})",
            "raise max_replication_slots, or drop unused slots"
        }
        SlotRetainsWal = "slot_retains_wal", ErrorOnLeader, Problem::SlotRetainsWal { slot: name, retained_mb: size } => {
            "the inactive replication slot {name} retains {size} MB of WAL, and will soon be lost or fill the volume",
            "start the member or program that uses it, or drop it"
        }
        /// It retains more than half of `max_slot_wal_keep_size`, or more than the free space, although its consumer is
        /// connected.
        SlotBehind = "slot_behind", ErrorOnLeader,
        Problem::SlotBehind { slot: name, retained_mb: size, seconds, cause, is_near_limit: true } => {
            let time = time(*seconds);
            let remedy = cause.remedy();
            "the replication slot {name} is {time} and {size} MB behind, because {cause}; it will soon be lost or fill the \
             volume",
            "{remedy}"
        }
        /// It is at least 10 minutes and 64 MB behind, although its consumer is connected.
        SlotDelayed = "slot_delayed", Warning,
        Problem::SlotBehind { slot: name, retained_mb: size, seconds, cause, is_near_limit: false } => {
            let time = time(*seconds);
            let remedy = cause.remedy();
            "the replication slot {name} is {time} and {size} MB behind, because {cause}",
            "{remedy}"
        }
        /// PostgreSQL has invalidated it. A member copies the data if necessary.
        SlotLost = "slot_lost", Error, Problem::SlotLost(name) => {
            "the replication slot {name} retained too much WAL and was given up, so its consumer may need a full copy",
            "start the member or program that uses it"
        }
        SlotNotCreated = "slot_not_created", Error, Problem::PermanentSlotMissing { slot: name, cause: Some(cause) } => {
            "cannot create the permanent slot {name} ({cause})",
            "make sure that its database and its plugin exist and that a slot is free, or change its definition with \
             `howdah edit-config`"
        }
        /// A logical slot begins only when the running transactions have ended.
        SlotAwaitsTransaction = "slot_awaits_transaction", Warning,
        Problem::Slot { slot: name, what: SlotProblem::AwaitsTransaction(transaction) } => {
            "the creation of the slot {name} waits for {transaction}",
            "wait, end that transaction, or remove the slot from the settings"
        }
        /// An existing slot has the name of a permanent one, but another type, database or plugin.
        SlotDiffers = "slot_differs", ErrorOnLeader, Problem::Slot { slot: name, what: SlotProblem::Differs(kind) } => {
            "the slot {name} differs from its definition, because it is {kind}",
            "correct the definition with `howdah edit-config`, or drop the slot"
        }
        /// PostgreSQL copies only slots with this option.
        SlotWithoutFailover = "slot_without_failover", ErrorOnLeader,
        Problem::Slot { slot: name, what: SlotProblem::NoFailover(cause) } => {
            "cannot set the option failover of the slot {name}, so a change of leader loses it ({cause})",
            "stop the slot's consumer until this message has disappeared"
        }
        SlotCopyLate = "slot_copy_late", Warning, Problem::Slot { slot: name, what: SlotProblem::CopyBeginsLate } => {
            "this standby has no copy of the slot {name} that begins early enough, so its consumer can miss WAL if this \
             member takes over",
            "let the consumer catch up, or remove the slot if nothing uses it"
        }
        /// See [Logical slots](slots.md#logical-slots).
        SlotNotCopied = "slot_not_copied", Warning, Problem::Slot { slot: name, what: SlotProblem::NoCopy } => {
            "this standby has no copy of the slot {name}, which is lost if this member takes over",
            "wait a minute while the slot's consumer runs; docs/slots.md lists what else a copy needs"
        }
        SlotNotDropped = "slot_not_dropped", ErrorOnLeader, Problem::Slot { slot: name, what: SlotProblem::NotDropped } => {
            "the slot {name} was removed from the settings, but is still in use",
            "stop its consumer, or define the slot again; Howdah drops it as soon as no consumer is connected"
        }
        /// It was lost in a change of leader.
        LogicalSlotMissing = "logical_slot_missing", Error, Problem::PermanentSlotMissing { slot: name, cause: None } => {
            "the logical slot {name} does not exist on this leader, so its consumer misses changes",
            "create it with pg_create_logical_replication_slot(), and synchronize the consumer again"
        }
        /// It has stayed on a former leader.
        LogicalSlotOnStandby = "logical_slot_on_standby", Warning,
        Problem::LogicalSlotUnusable { slot: name, on_standby: true } => {
            "the logical slot {name} is on this standby, where it retains WAL and prevents vacuum, and its consumer can \
             miss changes",
            "drop it here, and synchronize the consumer again"
        }
        LogicalSlotLost = "logical_slot_lost", Error, Problem::LogicalSlotUnusable { slot: name, on_standby: false } => {
            "the logical slot {name} has lost its WAL, so its consumer misses changes",
            "drop it, and synchronize the consumer again"
        }
    }

    "Backups and archives" {
        /// This concerns your own `archive_command`. Repair it before a switchover.
        ArchiveCommandFails = "archive_command_fails", ErrorOnLeader,
        Problem::ArchiveFails { count, last_at: time, segment } => {
            "archive_command has failed {count} times, last at {time} for {segment}",
            "check PostgreSQL's log; until the command succeeds, WAL accumulates in pg_wal"
        }
        /// Your own `archive_command` makes progress, but the oldest file has been waiting for 10 minutes.
        ArchiveDelayed = "archive_delayed", Warning,
        Problem::ArchiveWaits { files: count, seconds, cause: ArchiveObstacle::TooSlow } => {
            let time = time(*seconds);
            "archive_command is {time} behind, and {count} files are waiting",
            "check the speed of the command and of its destination; until it catches up, WAL accumulates in pg_wal"
        }
        /// Your own `archive_command` has completed no file for 40 s. PostgreSQL counts no failure in these cases.
        ArchiveStalled = "archive_stalled", ErrorOnLeader, Problem::ArchiveWaits { files: count, seconds, cause } => {
            let time = time(*seconds);
            "no WAL is being archived, because {cause}; {count} files are waiting, the oldest for {time}",
            "read `howdah logs {member}`, and repair the command; until then, WAL accumulates in pg_wal"
        }
        /// A former leader cannot archive its last segments with your own `archive_command`.
        OldWalNotArchived = "old_wal_not_archived", Warning, Problem::NotArchived { file, cause } => {
            "archive_command fails for {file}, which this member wrote as the primary ({cause})",
            "repair the command or its destination; the archive has a gap if PostgreSQL removes the file first"
        }
        /// Nothing is lost meanwhile. If the store is lost, or another server writes to it, see
        /// [Backup stores](backup-stores.md#when-the-store-moves-or-fails).
        NotArchiving = "not_archiving", Error, Problem::Backup(Backup::NotArchiving { waiting: count, cause }) => {
            "WAL cannot be archived, and {count} segments are waiting ({cause})",
            "check that the store is reachable, accepts this member's credentials and has free space; until then, WAL \
             accumulates in pg_wal on all members"
        }
        /// One of [two stores](second-store.md) fails or is slow. The other one has the WAL, so `pg_wal` does not grow.
        StoreBehind = "store_behind", Warning, Problem::Backup(Backup::StoreBehind { waiting: count, seconds, cause }) => {
            let time = time(*seconds);
            "it lacks {count} segments, and received its last one {time} ago ({cause})",
            "check that this store is reachable, accepts the members' credentials and has free space; it then catches up \
             from the other store, which has the only copy of this WAL"
        }
        /// `howdah recover` was run on a member that was only cut off, for example as a test. The cluster's own restores ignore
        /// that timeline. A single server begins a new timeline after `howdah fence` and `howdah unfence`.
        ForeignTimelineArchived = "foreign_timeline_archived", Error, Problem::Backup(Backup::ForeignTimeline(timeline)) => {
            "a copy of this cluster has written timeline {timeline} to the archive, so `howdah init --from-backup` would \
             restore the data of that copy",
            "stop the copy, and then run `howdah switchover`, which begins a higher timeline"
        }
        StoreUnusable = "store_unusable", ErrorOnLeader, Problem::Backup(Backup::StoreUnusable(cause)) => {
            "this member cannot read the backups, and could not archive WAL as the leader ({cause})",
            "check its credentials for the store, or its mount; a directory must be shared by all members, unless \
             backup.host is set"
        }
        OtherDestination = "other_destination", ErrorOnLeader, Problem::Backup(Backup::OtherDestination(name)) => {
            "{name} has another destination for backups, or none",
            "write the same section `backup` on all members, and restart Howdah"
        }
        ArchiveGap = "archive_gap", Error, Problem::Backup(Backup::Gap(lsn)) => {
            "the archive lacks WAL from {lsn} on, which no member had",
            "wait for the full backup that Howdah takes now; times between the gap and this backup cannot be restored"
        }
        /// A lifecycle rule of the bucket can cause this. The present state may not be
        /// [recoverable](backups.md#what-recoverable-means).
        BackupMissing = "backup_missing", Error, Problem::Backup(Backup::BackupMissing(label)) => {
            "the files of the backup {label} are not in the store",
            "find out what has removed them, and run `howdah backup run --full`"
        }
        SegmentMissing = "segment_missing", Error, Problem::Backup(Backup::SegmentMissing(name)) => {
            "the store has lost the segment {name}, or it is damaged, so later commits cannot be restored",
            "find out what has removed it, and run `howdah backup run --full`"
        }
        /// The leader stores the file again as soon as the store accepts it.
        HistoryMissing = "history_missing", Error, Problem::Backup(Backup::HistoryMissing(timeline)) => {
            "the store has lost the history file of timeline {timeline}, so later commits cannot be restored",
            "find out what has removed it, and check that the store accepts writes"
        }
        /// The machines were reset to a snapshot, and have used the number again.
        HistoryDiffers = "history_differs", Error, Problem::Backup(Backup::HistoryDiffers(timeline)) => {
            "timeline {timeline} in the store is not that of this cluster, so a restore would return other data",
            "begin a new timeline with `howdah switchover` or, on a single server, with `howdah fence` and `howdah unfence`; \
             then run `howdah backup run --full`"
        }
        NoGoodBackup = "no_good_backup", Error, Problem::Backup(Backup::NoGoodBackup) => {
            "the store has no good backup of this cluster",
            "see `howdah backup list`, and run `howdah backup run --full`"
        }
        /// If this member leads, switch over first.
        DamagedPages = "damaged_pages", ErrorOnLeader, Problem::Backup(Backup::DamagedPages { member: name, label }) => {
            "the backup {label} has found pages with an invalid checksum on {name}",
            "check its disk, replace its data with `howdah reinit {name}`, and run \
             `howdah backup run --full --member {name}`"
        }
        VerificationFailed = "verification_failed", Error,
        Problem::Backup(Backup::Failed { task: StoreTask::Verify, cause }) => {
            "the last verification of the backups failed ({cause})",
            "check the store; if files are damaged, run `howdah backup run --full`; then run `howdah backup verify`"
        }
        RestoreDrillFailed = "restore_drill_failed", Error, Problem::Backup(Backup::Failed { task: StoreTask::Drill, cause }) => {
            "the last restore drill failed ({cause})",
            "check the store, and that a member has space for a second copy of the data; if files are damaged, run \
             `howdah backup run --full`; then run `howdah backup drill`"
        }
        ExpiryFailed = "expiry_failed", Warning, Problem::Backup(Backup::Failed { task: StoreTask::Expire, cause }) => {
            "cannot remove expired backups, so the store keeps growing ({cause})",
            "check that the members may delete files in the store, and then run `howdah backup expire`"
        }
        BackupFailed = "backup_failed", Error, Problem::Backup(Backup::Failed { task: backup, cause }) => {
            "the last {backup} failed ({cause})",
            "check that the store is reachable, accepts the members' credentials and has free space, then run \
             `howdah backup run`"
        }
        /// A backup is more than an hour overdue, for example because of maintenance mode.
        BackupOverdue = "backup_overdue", Error, Problem::Backup(Backup::Overdue { hours: count }) => {
            "no scheduled backup has succeeded for {count} hours",
            "see `howdah backup list`, and run `howdah backup run`"
        }
        /// It took more than twice as long as in the drill before.
        RestoreDrillSlow = "restore_drill_slow", Warning, Problem::Backup(Backup::SlowDrill { seconds: new, before: old }) => {
            "the recovery in the last restore drill took {new} s, after {old} s before",
            "check the store and the size of the data, or take backups more often"
        }
        /// A survivor of `howdah recover` cannot read the store.
        ArchiveNotReplayed = "archive_not_replayed", Warning, Problem::ArchiveNotReplayed(cause) => {
            "the recovery waits for WAL that only the archive has ({cause})",
            "make the store readable for this member, or give up these commits with `howdah failover --allow-data-loss`"
        }
        /// Only `howdah doctor` reports this, if the leader has neither the section `backup` nor an `archive_command`.
        NoBackups = "no_backups", Advice, Problem::NoBackups => {
            "the cluster archives no WAL, so a mistaken statement or the loss of all members cannot be undone",
            "unless another program takes backups, set them up as described in docs/backups.md"
        }
        KeyNotExported = "key_not_exported", Warning, Problem::Backup(Backup::KeyNotExported) => {
            "the key of the backups exists only on the members",
            "run `howdah backup key`, and store its output elsewhere; without it, the backups are unreadable if all \
             members are lost"
        }
        /// See [Restore the cluster](restore.md#restore-the-cluster).
        Restoring = "restoring", Warning, Problem::Backup(Backup::Restoring(name)) => {
            "{name} is restoring the cluster, so PostgreSQL is stopped",
            "wait, or end this with `howdah restore --cancel`"
        }
    }

    "Certificates" {
        /// The files are unreadable, do not match each other, or have other CAs than those of most members. Howdah
        /// continues with the old ones.
        CertificatesNotLoaded = "certificates_not_loaded", ErrorOnLeader, Problem::CertificatesNotLoaded(cause) => {
            "cannot load the certificates ({cause})",
            "correct the files in `tls` before Howdah is restarted; `howdah config check --running` validates them"
        }
        /// The member does not have the CA's key, so it cannot [renew](security.md#renew-certificates) the certificate.
        /// If this is not valid yet, a clock is wrong, here or where it was issued.
        CertificateExpires = "certificate_expires", ErrorOnLeader, Problem::CertificateEnds(validity) => {
            "this member's certificate {validity}",
            "renew it with `howdah pki renew`, and copy it to this member; Howdah loads it automatically"
        }
        CertificateNotRenewed = "certificate_not_renewed", ErrorOnLeader,
        Problem::CertificateNotRenewed { validity, cause, retry_min: interval } => {
            "this member's certificate {validity}, and its renewal failed ({cause})",
            "make sure that Howdah can read the CA's key and write to the certificate's directory; it tries again when \
             a file changes, and every {interval} min"
        }
        /// [Your own certificate](security.md#your-own-certificates) is valid for less than 30 days, and less than a sixth of its
        /// lifetime.
        OwnCertificateExpires = "own_certificate_expires", Advice, Problem::OwnCertificateEnds { file, validity } => {
            "the certificate in {file} {validity}",
            "replace it and its key; Howdah loads them automatically"
        }
        /// The server continues with its previous certificate, but would not start with these files.
        OwnCertificateNotLoaded = "own_certificate_not_loaded", Advice, Problem::OwnCertificateNotLoaded { file, cause } => {
            "the certificate in {file} is not in use ({cause})",
            "check that the key belongs to it, and the owner and the mode of both files; Howdah loads them automatically"
        }
        /// The members have different values of `raft.password`, or different CAs.
        CertificatesDiffer = "certificates_differ", Error, Problem::OtherCertificate { members, cause, is_derived } => {
            let members = list(members);
            let secret = match is_derived {
                true => "raft.password, which is HOWDAH_RAFT_PASSWORD in a container",
                false => "tls.ca, and valid certificates of this cluster",
            };
            "Howdah is running on {members}, but the certificates do not match ({cause})",
            "give all members the same {secret}"
        }
        /// It has fewer than 20 characters, or fewer than 8 different ones. See
        /// [Certificates from a password](security.md#certificates-from-a-password).
        WeakPassword = "weak_password", ErrorOnLeader, Problem::WeakPassword => {
            "raft.password is so weak that anyone who can connect may guess it and control the cluster",
            "give all members the same output of `head -c 32 /dev/urandom | base64`, and restart them together"
        }
        /// It is valid for less than 30 days, and less than a third of its lifetime. Tokens for up to a week are not reported.
        TokenExpires = "token_expires", Advice, Problem::TokenExpires { name, on: date } => {
            "the token {name} expires on {date}",
            "give its user a new one from `howdah token create`, then run `howdah token revoke {name}`"
        }
        /// It is valid for less than 60 days. See [Replace the CA](security.md#replace-the-ca).
        CaExpires = "ca_expires", Warning, Problem::CaExpires { subject: name, on: date } => {
            "the CA {name} expires on {date}",
            "add its successor to tls.ca on every member, then issue new certificates"
        }
    }

    "Howdah" {
        UnguardedServer = "unguarded_server", ErrorOnLeader, Problem::UnguardedServer => {
            "PostgreSQL was started outside Howdah, and can become a second primary",
            "stop it with `pg_ctl stop`, and disable what has started it"
        }
        /// An action, such as a start, a copy or a rewind, fails repeatedly.
        ActionFails = "action_fails", ErrorOnLeader, Problem::JobFails { job: action, count, cause } => {
            "{action} failed {count} times ({cause})",
            "read the errors of PostgreSQL and its tools with `howdah logs {member}`, and repair what they name; Howdah \
             tries again"
        }
        /// Repeating the command cannot help.
        CommandRefused = "command_refused", ErrorOnLeader, Problem::CommandRefused(cause) => {
            "the replicated log refuses a command of this member ({cause})",
            "if members have different versions, finish the upgrade; if the command is too large, shorten this member's \
             tags and settings; otherwise run `howdah report`, and report a bug"
        }
        /// The problem disappears when the task has run for a while.
        TaskEnded = "task_ended", ErrorOnLeader, Problem::TaskEnded { task: name, count, cause } => {
            "the background task `{name}` has ended unexpectedly (failure {count}, {cause})",
            "Howdah has started it again; save its log with `howdah report`, and report a bug"
        }
        /// See [Upgrades](upgrade.md#howdah).
        NewHowdah = "new_howdah", Warning, Problem::NewHowdah => {
            "another version of Howdah is installed, but not running",
            "run `howdah restart --agents`"
        }
        /// The same for a member before version 0.3.0, on the machine where `howdah doctor` runs.
        ProgramReplaced = "program_replaced", Warning, Problem::ProgramReplaced(path) => {
            "{path} was replaced, but this member still runs the previous program",
            "on one member at a time, run `systemctl restart howdah && howdah ready --wait 120`"
        }
        NewPostgres = "new_postgres", Warning, Problem::NewPostgres { installed, running } => {
            let new = postgres_version(*installed);
            let old = postgres_version(*running);
            "PostgreSQL {new} is installed, but {old} is running",
            "run `howdah restart --rolling`"
        }
        /// The API of Kubernetes has not answered the leader for 30 s, or has refused it. See
        /// [Services](kubernetes.md#services).
        PodsNotLabeled = "pods_not_labeled", Error, Problem::PodsNotLabeled(cause) => {
            "the pods cannot be labeled, so a Service may route clients to one that has failed ({cause})",
            "check that the API server of Kubernetes is reachable, and that the chart's Role permits patching the pods"
        }
        /// The chart's PgBouncer has ended, or runs with earlier parameters.
        PoolerFails = "pooler_fails", Warning, Problem::PoolerFails(cause) => {
            "{cause}",
            "see the log of its container, and correct `pooler.parameters` or `pooler.resources`"
        }
        /// It has rejected a [notification](notifications.md), or three attempts have failed.
        NotificationsFail = "notifications_fail", Warning, Problem::NotificationsFail(cause) => {
            "the webhook does not accept notifications ({cause})",
            "check the receiver, and the URL and the authorization in the section `notifications`; the next delivery \
             removes this message"
        }
        /// During an upgrade, a member of another version can report a problem that this version has no code for.
        Unknown = "unknown", ErrorOnLeader, Problem::Unknown(text) => {
            let parts = text.split_once(": ").unwrap_or((text.as_str(), "read its log with `howdah logs`"));
            let message = parts.0;
            let remedy = parts.1;
            "{message}",
            "{remedy}"
        }
    }
}
