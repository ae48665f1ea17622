//! The rows of the section "The state of a member". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "The state of a member", member {
        /// See [Howdah does not start](troubleshooting.md#howdah-does-not-start) and [Ports](planning.md#ports).
        Unreachable = "unreachable", Error, [PerMember, EndsSlowly], Problem::Unreachable(reason) => {
            let reason = if reason.is_empty() { "no status was received" } else { reason.as_str() };
            "unreachable: {reason}",
            "check its machine and its gRPC port, and read `journalctl -u howdah` there; if it will not return, run \
             `howdah member replace {member}` or `howdah member remove {member}`"
        }
        /// The problem ends when the connection has been stable for some minutes.
        Flapping = "flapping", Warning, [StageOf(Unreachable)], Problem::Flapping { count, minutes } => {
            "the leader has lost contact with this member {count} times in {minutes} minutes",
            "check the network between them, and whether this member's machine stalls"
        }
        /// The difference exceeds 5 s. Failovers do not depend on the clocks, but schedules, certificates and the times of
        /// events do.
        ClockDiffers = "clock_differs", Warning, [PerMember], Problem::ClockDiffers { seconds, is_ahead, from: name } => {
            let time = time(*seconds);
            let direction = if *is_ahead { "ahead of" } else { "behind" };
            "its clock is {time} {direction} that of {name}",
            "synchronize the clocks of all members with NTP; `timedatectl` shows the state"
        }
        /// An operator has [fenced](operation.md#fencing) it.
        Fenced = "fenced", Warning, [Never], Problem::Fenced => {
            "fenced: PostgreSQL is kept stopped",
            "run `howdah unfence {member}` to start it"
        }
        /// Its service was stopped a moment ago.
        Stopped = "stopped", Warning, [StageOf(Unreachable)], Problem::Stopped => {
            "Howdah was stopped",
            "start it: systemctl start howdah"
        }
        /// It gets [new data](postgresql.md#when-data-is-replaced). `howdah events` shows the cause.
        Copying = "copying", Warning, [Never], Problem::Copying { percent } => {
            "being copied from the leader ({percent}%)",
            "wait until the copy is complete"
        }
        /// This is normal for a moment after a start or a change of leader. See
        /// [A standby does not stream](troubleshooting.md#a-standby-does-not-stream).
        NotReplicating = "not_replicating", Warning, [PerMember, WithOwnAbsence, LaterInPlannedWork, UnknownWithoutLeader],
        Problem::NotReplicating { state, reason } => {
            "not replicating ({state}): {reason}",
            "Howdah is retrying; if this takes longer than a minute, read `howdah logs {member}`"
        }
        /// The leader has room, but this standby has none for the WAL up to the statement that has freed it.
        StandbyWithoutRoom = "standby_without_room", Warning, [StageOf(NotReplicating)], Problem::StandbyWithoutRoom => {
            "PostgreSQL cannot follow the leader, because its volume is full",
            "delete other files on that volume, or enlarge it; only if you have removed a large table on the leader, a new copy \
             helps, too: stop Howdah on {member}, delete its data directory, and start Howdah, on one standby at a time"
        }
        PendingRestart = "pending_restart", Warning, [PerMember, LaterInPlannedWork], Problem::PendingRestart(changes) => {
            let changes = changes.join(", ");
            "parameters need a restart of PostgreSQL: {changes}",
            "run `howdah restart --pending --rolling`"
        }
        /// The lag exceeds 256 MB.
        ReplayBehind = "replay_behind", Warning, [PerMember, WithOwnAbsence, LaterInPlannedWork],
        Problem::ReplayBehind { bytes } => {
            let size = bytes >> 20;
            "its replay is {size} MB behind the leader",
            "check for long queries in its pg_stat_activity, and for a slow disk"
        }
        /// The cluster may still exist on the members that it remembers.
        NoLog = "no_log", Warning, [PerMember], Problem::AwaitsRemembered { members, file } => {
            let members = list(members);
            "this member has no replicated log, and gets no answer from {members}",
            "start Howdah there; if no member has a log any longer and these are lost, delete {file} on the others and \
             restart them, to found the cluster again"
        }
        /// The name belongs to a member of the other kind: a witness, or one with PostgreSQL.
        MemberRejected = "member_rejected", ErrorOnLeader, [PerMember], Problem::RecordRejected(reason) => {
            "the cluster does not accept this member ({reason})",
            "change `name` or `witness` in its configuration, or remove the old member with `howdah member remove`"
        }
    }
}}}

pub(super) use rows;
