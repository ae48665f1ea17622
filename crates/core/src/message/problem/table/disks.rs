//! The rows of the section "Disks and files". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Disks and files", member {
        /// Less than 5 % is free. The threshold is at most 1 GB, and at least 64 MB or a fifth of the volume. For the
        /// volume of the data, the message also names what is largest on it. See [A disk is full](troubleshooting.md#a-disk-is-full).
        VolumeFull = "volume_full", ErrorOnLeader, [PerMember],
        Problem::Volume { volume: files, path, state: VolumeState::NearlyFull { free_mb: free, total_mb: total, largest } } => {
            let _largest = largest.as_ref().map(|(what, mb)| format!("; {what} takes {mb} MB")).unwrap_or_default();
            "the volume of {files} ({path}) has only {free} MB of {total} MB free{_largest}",
            "free some space outside pg_wal, or enlarge the volume; PostgreSQL stops when it is full"
        }
        /// The kernel has usually remounted it after an I/O error.
        VolumeReadOnly = "volume_read_only", ErrorOnLeader, [PerMember],
        Problem::Volume { volume: files, path, state: VolumeState::ReadOnly } => {
            "the volume of {files} ({path}) is read-only",
            "check the kernel log for errors, then remount the volume read-write"
        }
        /// The path does not exist, or its file system fails.
        VolumeInaccessible = "volume_inaccessible", ErrorOnLeader, [PerMember],
        Problem::Volume { volume: files, path, state: VolumeState::Inaccessible(cause) } => {
            "the volume of {files} ({path}) is not accessible ({cause})",
            "check its mount"
        }
        /// A write has taken more than 3 s. On the leader, a [failover follows](postgresql.md#storage).
        VolumeStalled = "volume_stalled", ErrorOnLeader, [PerMember],
        Problem::Volume { volume: files, path, state: VolumeState::Stalled } => {
            "the volume of {files} ({path}) does not complete writes",
            "check its storage, and whether it is frozen (`fsfreeze -u` ends this)"
        }
        /// The files are in the container's own file system.
        VolumeNotPersistent = "volume_not_persistent", ErrorOnLeader, [PerMember],
        Problem::Volume { volume: files, path, state: VolumeState::NotPersistent } => {
            "the volume of {files} ({path}) ends with the container",
            "move its files to a volume, and mount that there"
        }
        /// See [Storage](postgresql.md#storage).
        TablespaceMissing = "tablespace_missing", ErrorOnLeader, [PerMember], Problem::MissingTablespace(path) => {
            "the files of the tablespace in {path} are missing, so PostgreSQL is kept stopped",
            "mount its volume; if that was replaced by an empty one, make PostgreSQL's user the owner of {path}, and run \
             `howdah reinit {member}`"
        }
        /// PostgreSQL does not start with this data directory.
        WrongOwner = "wrong_owner", ErrorOnLeader, [PerMember], Problem::WrongOwner { path, owner, required: uid } => {
            let path = shell_word(path);
            "{path} belongs to user {owner}, but PostgreSQL runs as user {uid}",
            "run `chown -R {uid} {path}`"
        }
        WrongMode = "wrong_mode", ErrorOnLeader, [PerMember], Problem::WrongMode { path, mode } => {
            let path = shell_word(path);
            "{path} has mode {mode:04o}, but PostgreSQL requires 0700 or 0750",
            "run `chmod 700 {path}`"
        }
        /// A member records its [promise](protocol.md#promise-and-ballot) in a file beside the data directory.
        CannotVote = "cannot_vote", Error, [PerMember], Problem::CannotVote(cause) => {
            "it cannot record a promise, so it could not vote in an election: {cause}",
            "let PostgreSQL's user create files in the directory that contains the data directory"
        }
        /// A [copy](postgresql.md#when-data-is-replaced) or a restore is written beside the present data.
        NoRoomForCopy = "no_room_for_copy", Advice, [PerMember], Problem::NoRoomForCopy => {
            "the databases are larger than the free space, so this member could not be rebuilt or restored",
            "enlarge the volume to twice the size of the data"
        }
        /// Rewinds and copies [save the WAL](protocol.md#rejoining) that they remove. Howdah deletes it only if it has no transactions.
        LostWalKept = "lost_wal_kept", Advice, [PerMember], Problem::LostWalKept(path) => {
            "WAL that is not part of the cluster's history takes more than 256 MB",
            "check its transactions with `howdah history --lost`, then delete {path}"
        }
        /// A copy or a restore has [kept the old data](protocol.md#rejoining).
        OldDataKept = "old_data_kept", Warning, [PerMember], Problem::OldDataKept(path) => {
            "the previous data directory may contain transactions that the cluster does not have",
            "save what you need from {path}, then delete it; after a restore, `howdah restore --discard` does this"
        }
        /// A week has passed since a [major upgrade](major-upgrade.md#the-way-back).
        OldVersionKept = "old_version_kept", Warning, [PerMember], Problem::OldVersionKept { major, days } => {
            "it has kept the data of PostgreSQL {major} for {days} days since the upgrade",
            "if you do not want to return to it, run `howdah upgrade --finish`, which deletes it"
        }
        /// Howdah has taken over one of Debian's clusters, and has upgraded it. `pg_lsclusters` shows that cluster as down.
        DebianCluster = "debian_cluster", Warning, [PerMember],
        Problem::DebianCluster { major, file, is_upgraded: true } => {
            let file = shell_word(file);
            "Debian lists its data as a cluster of PostgreSQL {major}, so `pg_dropcluster` or the purge of that version would \
             delete the data",
            "run `mv {file} {file}.unused` there; Howdah does not use that file"
        }
        /// Howdah has taken over one of Debian's clusters. Keep the file as long as you may [return to Patroni](coming-from-patroni.md).
        ListedByDebian = "listed_by_debian", Advice, [PerMember],
        Problem::DebianCluster { major, file, is_upgraded: false } => {
            let file = shell_word(file);
            "Debian lists its data as a cluster of PostgreSQL {major}, so `pg_dropcluster` would delete the data",
            "run `mv {file} {file}.unused` there; Howdah does not use that file"
        }
        /// PostgreSQL's log names the file. Each member writes its own pages, so the others usually have this one intact.
        ChecksumFailures = "checksum_failures", Error, [PerMember], Problem::ChecksumFailures { marker: file } => {
            "its PostgreSQL has read a damaged page, so queries and copies can fail",
            "check its disk; if it leads, run `howdah switchover`; then replace its data with `howdah reinit {member}`; if you \
             have repaired the page in another way, delete {file} there"
        }
        /// A [major upgrade](major-upgrade.md) needs the same setting on all members.
        NoChecksums = "no_checksums", Advice, [PerMember], Problem::NoChecksums(other) => {
            "its data checksums are off, unlike those of {other}",
            "while it is a standby, run `howdah fence {member}`, `pg_checksums --enable` on its data directory, and \
             `howdah unfence {member}`"
        }
        /// After a major upgrade, `ANALYZE` has failed for some tables, so queries on them can be slow. The log names each one.
        NotAnalyzed = "not_analyzed", Warning, [PerMember], Problem::NotAnalyzed { count, first: table } => {
            "since the upgrade, it cannot collect the statistics of {table}; tables without statistics: {count}",
            "correct that error, for example with ALTER FUNCTION ... SET search_path; Howdah tries again every ten minutes"
        }
        /// Vacuum has not frozen the rows of a database for a billion transactions, or for 100 million more than
        /// `autovacuum_freeze_max_age` if that is higher. This concerns transaction IDs and multixact IDs. If a slot, a
        /// prepared transaction or a session prevents vacuum, the remedy names it.
        WraparoundNear = "wraparound_near", Error, [StageOf(Wraparound)],
        Problem::Wraparound { database, is_multixact, ids_left: count @ 1.., held_by } => {
            let ids = kind_of_ids(*is_multixact);
            let _first = step_before_vacuum(held_by.as_ref());
            "PostgreSQL stops writes after about {count} more {ids}, to avoid wraparound",
            "{_first}run VACUUM in all databases, first in {database}"
        }
        Wraparound = "wraparound", Error, [PerCluster],
        Problem::Wraparound { database, is_multixact, ids_left: 0, held_by } => {
            let ids = kind_of_ids(*is_multixact);
            let _first = step_before_vacuum(held_by.as_ref());
            "PostgreSQL assigns no more {ids}, to avoid wraparound",
            "{_first}run VACUUM in all databases, first in {database}"
        }
    }
}}}

pub(super) use rows;
