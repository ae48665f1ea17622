//! The rows of the section "Howdah". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Howdah", member {
        UnguardedServer = "unguarded_server", ErrorOnLeader, [PerMember], Problem::UnguardedServer => {
            "PostgreSQL was started outside Howdah, and can become a second primary",
            "stop it with `pg_ctl stop`, and disable what has started it"
        }
        /// An action, such as a start, a copy or a rewind, fails repeatedly.
        ActionFails = "action_fails", ErrorOnLeader, [PerMember], Problem::JobFails { job: action, count, cause } => {
            "{action} failed {count} times ({cause})",
            "read the errors of PostgreSQL and its tools with `howdah logs {member}`, and repair what they name; Howdah \
             tries again"
        }
        /// Repeating the command cannot help.
        CommandRefused = "command_refused", ErrorOnLeader, [PerMember], Problem::CommandRefused(cause) => {
            "the replicated log refuses a command of this member ({cause})",
            "if members have different versions, finish the upgrade; if the command is too large, shorten this member's \
             tags and settings; otherwise run `howdah report`, and report a bug"
        }
        /// The problem disappears when the task has run for a while.
        TaskEnded = "task_ended", ErrorOnLeader, [PerMember], Problem::TaskEnded { task: name, count, cause } => {
            "the background task `{name}` has ended unexpectedly (failure {count}, {cause})",
            "Howdah has started it again; save its log with `howdah report`, and report a bug"
        }
        /// See [Upgrades](upgrade.md#howdah).
        NewHowdah = "new_howdah", Warning, [PerMember, LaterInPlannedWork], Problem::NewHowdah => {
            "another version of Howdah is installed, but not running",
            "run `howdah restart --agents`"
        }
        /// See [From an earlier version](upgrade.md#from-an-earlier-version).
        ClusterTooOld = "cluster_too_old", Error, [PerMember], Problem::ClusterTooOld(members) => {
            let names = list(members);
            "this member leaves PostgreSQL alone, because Howdah on {names} is older than 0.6.0",
            "install 0.6.0 on this member and then on the others, or stop all members and start them with this version"
        }
        /// `howdah restart --agents` has kept the guard since that version.
        GuardTooOld = "guard_too_old", Error, [PerMember], Problem::GuardTooOld => {
            "this member leaves PostgreSQL alone, because its guard is of version 0.1.0",
            "on one member at a time, run `systemctl restart howdah && howdah ready --wait 120`"
        }
        NewPostgres = "new_postgres", Warning, [PerMember, LaterInPlannedWork],
        Problem::NewPostgres { installed, running } => {
            let new = postgres_version(*installed);
            let old = postgres_version(*running);
            "PostgreSQL {new} is installed, but {old} is running",
            "run `howdah restart --rolling`"
        }
        /// The API of Kubernetes has not answered the leader for 30 s, or has refused it. See
        /// [Services](kubernetes.md#services).
        PodsNotLabeled = "pods_not_labeled", Error, [PerCluster], Problem::PodsNotLabeled(cause) => {
            "the pods cannot be labeled, so a Service may route clients to one that has failed ({cause})",
            "check that the API server of Kubernetes is reachable, and that the chart's Role permits patching the pods"
        }
        /// The chart's PgBouncer has ended, or runs with earlier parameters.
        PoolerFails = "pooler_fails", Warning, [PerMember], Problem::PoolerFails(cause) => {
            "{cause}",
            "see the log of its container, and correct `pooler.parameters` or `pooler.resources`"
        }
        /// It can admit a role whose password is missing or has expired (CVE-2026-145678, CVE-2026-145680). A distribution may have
        /// repaired its package without changing the version. A separate proxy only logs this.
        OldPgBouncer = "old_pgbouncer", Advice, [PerMember], Problem::OldPgBouncer { version } => {
            "PgBouncer {version} has published faults in its login",
            "install version 1.26.2 or later; for the chart, build the image again"
        }
        /// It has rejected a [notification](alerts.md#notifications), or three attempts have failed.
        NotificationsFail = "notifications_fail", Warning, [Never], Problem::NotificationsFail(cause) => {
            "the webhook does not accept notifications ({cause})",
            "check the receiver, and the URL and the authorization in the section `notifications`; the next delivery \
             removes this message"
        }
        /// During an upgrade, a member of another version can report a problem that this version has no code for.
        Unknown = "unknown", ErrorOnLeader, [PerMember], Problem::Unknown(text) => {
            let parts = text.split_once(": ").unwrap_or((text.as_str(), "read its log with `howdah logs`"));
            let message = parts.0;
            let remedy = parts.1;
            "{message}",
            "{remedy}"
        }
    }
}}}

pub(super) use rows;
