//! The rows of the section "Configuration". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Configuration", member {
        /// Only `howdah doctor` reports this, for the role admin. It leaves out members that never lead, and compares no secrets.
        ConfigurationDiffers = "configuration_differs", Advice, [PerMember],
        Problem::ConfigurationDiffers { member: name, leader, keys } => {
            let keys = keys.join(", ");
            "after a failover to {name}, the cluster would behave differently, because its configuration differs from that of \
             {leader} in: {keys}",
            "unless this is intended, give both files the same values, and run `howdah reload`"
        }
        /// Only `howdah doctor` reports this, for the role admin.
        ReloadNeeded = "reload_needed", Advice, [PerMember], Problem::NotLoaded { member: name, keys, needs_restart: false } => {
            let keys = keys.join(", ");
            "the configuration of {name} was changed, but not reloaded: {keys}",
            "run `howdah reload {name}`, or take the change back"
        }
        /// The same, for [keys that require a restart](configuration.md#keys). The hint names the smallest restart that is enough.
        HowdahRestartNeeded = "howdah_restart_needed", Advice, [PerMember],
        Problem::NotLoaded { member: name, keys, needs_restart: true } => {
            let advice = crate::message::restart_advice(keys, false).unwrap_or_default();
            let keys = keys.join(", ");
            "the configuration of {name} was changed, and needs a restart of Howdah: {keys}",
            "{advice}, or take the change back"
        }
        /// The same, for files with an error. The member keeps running with the configuration that it has loaded.
        ConfigurationNotLoadable = "configuration_not_loadable", Advice, [PerMember],
        Problem::NotLoadable { member: name, cause } => {
            "{name} cannot load its configuration again: {cause}",
            "correct this before you restart the member; `howdah config check` on {name} lists all errors"
        }
        /// The servers have [other values in force](fitness.md#settings-that-differ).
        SettingsDiffer = "settings_differ", Advice, [PerMember],
        Problem::SettingsDiffer(differences @ SettingDifferences { is_harmful: false, .. }) => {
            let remedy = differences.remedy();
            "after a failover to {member}, settings would change: {differences}",
            "unless this is intended, {remedy}"
        }
        /// The same, if the archiving would end, or if statements would have other results.
        FailoverChangesSettings = "failover_changes_settings", Warning, [PerMember],
        Problem::SettingsDiffer(differences @ SettingDifferences { is_harmful: true, .. }) => {
            let remedy = differences.remedy();
            "after a failover to {member}, important settings would change: {differences}",
            "{remedy}"
        }
        /// Only `howdah doctor` reports this, for the file on its own machine.
        DoubtfulValue = "doubtful_value", Advice, [PerMember], Problem::DoubtfulValue { what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// Only `howdah doctor` reports this. These [variables](postgresql.md#environment) would keep standbys from streaming. A
        /// PostgreSQL that version 0.4.0 has started has them until the service is restarted.
        VariablesWithheld = "variables_withheld", Advice, [PerMember],
        Problem::VariablesWithheld { member: name, names } => {
            let names = names.join(", ");
            "Howdah on {name} has {names} in its environment, which PostgreSQL does not inherit",
            "if a subscription, a foreign server or a command in a parameter relies on that, write the value there; then \
             remove the variable, and restart the service"
        }
        /// Only `howdah doctor` reports this, if each server has 3.5 GB or more, or its container has such a limit. Any value of
        /// `shared_buffers` in Howdah's configuration ends the advice. With the chart or `apply`, set the values there.
        DefaultMemory = "default_memory", Advice, [PerMember], Problem::DefaultMemory { memory_mb: size } => {
            let values = memory_options(*size);
            "PostgreSQL has its default of 128 MB for shared_buffers, although each server has {size} MB of memory",
            "if that memory is meant for one server alone, run `howdah edit-config {values}`; in Kubernetes, \
             set these in the chart's `settings.postgresql.parameters`"
        }
        /// Only `howdah doctor` reports this, unless the leader has a loopback address. See [Change `pg_hba`](cluster-settings.md#change-pg_hba).
        ClientsRejected = "clients_rejected", Advice, [PerCluster], Problem::ClientsRejected => {
            "no line of pg_hba admits applications on other machines",
            "if this is not intended, add a line to `postgresql.pg_hba` with `howdah edit-config`, or find the change with \
             `howdah config history`, and undo it with `howdah config rollback`"
        }
        /// Only `howdah doctor` reports this, when the member has been ready for an hour. See
        /// [Two data centers](two-data-centers.md#return-to-the-preferred-data-center).
        PreferredMemberWaits = "preferred_member_waits", Advice, [PerCluster], Problem::PreferredMemberWaits { member: preferred } => {
            "{preferred} has a higher failover_priority than the leader, and is ready to take over",
            "run `howdah switchover --candidate {preferred}`; to let the cluster do so, run `howdah edit-config -s failback_after=5min`"
        }
        /// `howdah doctor` checks the file on its own machine. With an error, Howdah does not start or reload.
        ConfigurationError = "configuration_error", Error, [PerMember],
        Problem::Configuration { is_error: true, what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// For example, a key of `bootstrap` has no effect, because the cluster exists and has
        /// [another value](cluster-settings.md).
        ConfigurationWarning = "configuration_warning", Warning, [PerMember],
        Problem::Configuration { is_error: false, what: message, remedy } => {
            "{message}",
            "{remedy}"
        }
        /// Howdah [omits](postgresql.md#refused-configuration) this parameter, library or line of `pg_hba`.
        ConfigurationRefused = "configuration_refused", ErrorOnLeader, [PerMember], Problem::LeftOut(places) => {
            "a part of the configuration is not in force, because PostgreSQL refuses it",
            "correct {places}, or provide the file, time zone, locale or library that it names; then run \
             `howdah reload`"
        }
        /// See [Refused configuration](postgresql.md#refused-configuration).
        EarlierParameters = "earlier_parameters", ErrorOnLeader, [PerMember],
        Problem::EarlierParameters { names, cause } => {
            let names = names.join(", ");
            "PostgreSQL does not start with the configured {names}, so it uses the last values that worked ({cause})",
            "correct the parameters; if they need only a file or a directory, provide it, and run `howdah reload`"
        }
        /// `postgresql.conf` or `postgresql.auto.conf` has a wrong line.
        PostgresFileErrors = "postgres_file_errors", ErrorOnLeader, [PerMember], Problem::FileErrors(lines) => {
            "PostgreSQL's configuration files have errors, which can prevent its next start and a failover",
            "correct {lines}"
        }
        SettingsOverridden = "settings_overridden", Warning, [PerMember], Problem::SettingsOverridden(names) => {
            let parameters = names.join(", ");
            "ALTER SYSTEM overrides the configured value of {parameters}",
            "on this member, run ALTER SYSTEM RESET for each parameter, and then `howdah reload`"
        }
        /// Another setting, such as one of `ALTER SYSTEM`, overrides a parameter that Howdah controls.
        ParametersOverridden = "parameters_overridden", ErrorOnLeader, [PerMember], Problem::ParametersOverridden(names) => {
            let parameters = names.join(", ");
            "PostgreSQL does not use Howdah's value for {parameters}",
            "Howdah restores it; if this message remains, look for errors in pg_file_settings"
        }
        /// The primary refuses writes, unless a session overrides the parameter.
        ReadOnlyDefault = "read_only_default", Error, [PerCluster], Problem::ReadOnlyDefault(place) => {
            "default_transaction_read_only is on for all clients",
            "if this is not intended, remove it ({place})"
        }
        /// See [Scripts](scripts.md).
        ScriptFailed = "script_failed", ErrorOnLeader, [PerMember], Problem::ScriptFailed { script: name, cause } => {
            "the script {name} has failed ({cause})",
            "read its output with `howdah logs {member}`, and repair the script; its next success or `howdah reload` \
             removes this message"
        }
        /// A [scheduled operation](operation.md#scheduled-switchovers-and-restarts) has failed, or was skipped.
        ScheduleFailed = "schedule_failed", Warning, [PerMember], Problem::ScheduleFailed { operation, cause } => {
            let operation = operation.request();
            "the scheduled \"{operation}\" was not carried out ({cause})",
            "run the command now, or schedule it again; `howdah reload` removes this message"
        }
        /// See [A role for exporters](metrics.md#a-role-for-exporters).
        MonitoringRole = "monitoring_role", Warning, [PerCluster], Problem::MonitoringRole { role: name, cause } => {
            "cannot create the role `{name}` for monitoring ({cause})",
            "check its name and password in postgresql.authentication.monitoring, then run `howdah reload`"
        }
        /// See [Cascading replication](slots.md#cascading-standbys).
        UnknownUpstream = "unknown_upstream", ErrorOnLeader, [PerMember], Problem::UnknownUpstream(name) => {
            "the tag replicatefrom names {name}, which is not a member",
            "correct the tag, and run `howdah reload`; until then, this member streams from the leader"
        }
        ReplicationLoop = "replication_loop", ErrorOnLeader, [PerMember], Problem::ReplicationLoop(members) => {
            let members = list(members);
            "the tag replicatefrom forms a loop through {members}",
            "remove it from one member, and run `howdah reload`; until then, they stream from the leader"
        }
        NoRestoreCommand = "no_restore_command", Warning, [PerMember], Problem::NoRestoreCommand => {
            "this member gets no WAL, because it has the tag nostream",
            "set the parameter restore_command, or remove the tag"
        }
        /// See [Virtual address](proxy.md#virtual-address).
        VirtualAddress = "virtual_address", ErrorOnLeader, [PerMember], Problem::VirtualAddress(cause) => {
            "the virtual address has a problem ({cause})",
            "check vip.interface, and that Howdah has the capabilities CAP_NET_ADMIN and CAP_NET_RAW; if the address \
             was configured by hand, remove it"
        }
        /// A database uses an extension whose files are not on this machine. See [Extensions](extensions.md).
        MissingExtensions = "missing_extensions", ErrorOnLeader, [PerMember],
        Problem::MissingExtensions { names, database: name } => {
            let names = names.join(", ");
            "extensions that are in use are not installed on this machine: {names} (the first in database {name})",
            "install the same packages or image on all members, as described in docs/extensions.md"
        }
        /// For example, this machine lacks its locale or a library. The member is [not fit to lead](fitness.md).
        DatabaseFails = "database_fails", Warning, [PerMember],
        Problem::DatabasesFail { first: name, cause, others, is_only_here: true } => {
            let _more = more_databases(*others);
            "database {name}{_more} cannot be used on this member, so the application would fail after a failover to it ({cause})",
            "install the same locales and packages as on the leader, and run `howdah restart {member}`; if files of the database \
             are damaged, run `howdah reinit {member}`"
        }
        /// The leader has this fault, so a change of leader makes nothing worse.
        DatabaseUnusable = "database_unusable", Advice, [PerMember],
        Problem::DatabasesFail { first: name, cause, others, is_only_here: false } => {
            let _more = more_databases(*others);
            "database {name}{_more} cannot be used ({cause})",
            "install what it needs, and restart PostgreSQL; if it works on a standby, run `howdah switchover`"
        }
        /// The member is [not fit to lead](fitness.md).
        PortClosed = "port_closed", Warning, [PerMember], Problem::PortClosed { address, members, cause } => {
            let members = list(members);
            "{members} cannot connect to its PostgreSQL at {address}, so it could not serve them as the leader ({cause})",
            "open this port in the firewall, and check postgresql.listen and postgresql.connect_address"
        }
        /// It has had no result for a minute, so the problems that it looks for are unknown.
        CheckFails = "check_fails", Advice, [PerMember], Problem::CheckFails { subject, cause } => {
            "Howdah cannot check {subject} ({cause})",
            "end the lock or the overload that the message names, or read `howdah logs {member}`; Howdah repeats the check"
        }
        /// See [Collations](collations.md#when-such-a-member-leads).
        RebuildsIndexes = "rebuilds_indexes", Error, [PerMember], Problem::RebuildsIndexes { database: name, cause } => {
            let _failure = cause.as_ref().map_or_else(String::new, |cause| format!("; the last attempt has failed: {cause}"));
            "clients cannot use database {name} until Howdah has rebuilt the indexes that would give wrong results{_failure}",
            "pg_stat_progress_create_index shows the progress, and pg_locks a prepared transaction that is in the way; the superuser can log in on the member's socket; \
             docs/collations.md says how to open the database earlier"
        }
        /// The machine's C library or ICU has another version. See [Collations](collations.md).
        OtherCollation = "other_collation", ErrorOnLeader, [PerMember],
        Problem::OtherCollation { database: name, collation, recorded, actual } => {
            let collation =
                collation.as_ref().map_or("the default collation".to_owned(), |name| format!("collation {name}"));
            "this machine has version {actual} of {collation} in database {name}, but the indexes were built with \
             {recorded}, so a search can miss rows",
            "install the same libraries on all members, or rebuild the indexes as described in docs/collations.md"
        }
    }
}}}

pub(super) use rows;
