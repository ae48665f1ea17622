//! The rows of the section "Replication slots". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Replication slots", member {
        /// While this member leads, a standby without a slot streams, but can need a copy after an interruption.
        /// [Replication slots](slots.md) describes which slots exist.
        SlotsMissing = "slots_missing", ErrorOnLeader, [PerMember], Problem::SlotsMissing(cause) => {
            "cannot create the replication slots that retain WAL for other members ({cause})",
            "raise max_replication_slots, or drop unused slots"
        }
        SlotRetainsWal = "slot_retains_wal", ErrorOnLeader, [PerMember, EndsSlowly],
        Problem::SlotRetainsWal { slot: name, retained_mb: size } => {
            "the inactive replication slot {name} retains {size} MB of WAL, and will soon be lost or fill the volume",
            "start the member or program that uses it; a member that copies its data needs only time; if nothing needs it, run \
             `howdah psql -m {member} -- -c \"SELECT pg_drop_replication_slot('{name}')\"`"
        }
        /// It retains more than half of `max_slot_wal_keep_size`, or more than the free space, although its consumer is
        /// connected.
        SlotBehind = "slot_behind", ErrorOnLeader, [StageOf(SlotRetainsWal)],
        Problem::SlotBehind { slot: name, retained_mb: size, seconds, cause, is_near_limit: true } => {
            let time = time(*seconds);
            let remedy = cause.remedy();
            "the replication slot {name} is {time} and {size} MB behind, because {cause}; it will soon be lost or fill the \
             volume",
            "{remedy}"
        }
        /// It is at least 10 minutes and 64 MB behind, although its consumer is connected.
        SlotDelayed = "slot_delayed", Warning, [StageOf(SlotRetainsWal)],
        Problem::SlotBehind { slot: name, retained_mb: size, seconds, cause, is_near_limit: false } => {
            let time = time(*seconds);
            let remedy = cause.remedy();
            "the replication slot {name} is {time} and {size} MB behind, because {cause}",
            "{remedy}"
        }
        /// PostgreSQL has invalidated it. A member copies the data if necessary.
        SlotLost = "slot_lost", Error, [PerMember], Problem::SlotLost(name) => {
            "the replication slot {name} retained too much WAL and was given up, so its consumer may need a full copy",
            "start the member or program that uses it"
        }
        /// See [Subscriptions and jobs](restore.md#subscriptions-and-jobs).
        SubscriptionDisabled = "subscription_disabled", Warning, [PerCluster],
        Problem::SubscriptionDisabled { subscription, database } => {
            let name = sql_name(subscription);
            "a restore has disabled the subscription {subscription} in the database {database}",
            "its publisher does not send the rows again that it has sent since the target, and another cluster may still use its \
             slot; create it again with a new slot and a new copy of its tables, or run `ALTER SUBSCRIPTION {name} ENABLE` there \
             if neither applies"
        }
        SlotNotCreated = "slot_not_created", Error, [PerCluster],
        Problem::PermanentSlotMissing { slot: name, cause: Some(cause) } => {
            "cannot create the permanent slot {name} ({cause})",
            "make sure that its database and its plugin exist and that a slot is free, or change its definition with \
             `howdah edit-config`"
        }
        /// A logical slot begins only when the running transactions have ended.
        SlotAwaitsTransaction = "slot_awaits_transaction", Warning, [PerMember],
        Problem::Slot { slot: name, what: SlotProblem::AwaitsTransaction(transaction) } => {
            "the creation of the slot {name} waits for {transaction}",
            "wait, end that transaction, or remove the slot from the settings"
        }
        /// An existing slot has the name of a permanent one, but another type, database or plugin.
        SlotDiffers = "slot_differs", ErrorOnLeader, [PerMember],
        Problem::Slot { slot: name, what: SlotProblem::Differs(kind) } => {
            "the slot {name} differs from its definition, because it is {kind}",
            "correct the definition with `howdah edit-config`, or drop the slot"
        }
        /// PostgreSQL copies only slots with this option.
        SlotWithoutFailover = "slot_without_failover", ErrorOnLeader, [PerMember],
        Problem::Slot { slot: name, what: SlotProblem::NoFailover(cause) } => {
            "cannot set the option failover of the slot {name}, so a change of leader loses it ({cause})",
            "stop the slot's consumer until this message has disappeared"
        }
        SlotCopyLate = "slot_copy_late", Warning, [PerMember],
        Problem::Slot { slot: name, what: SlotProblem::CopyBeginsLate } => {
            "this standby has no copy of the slot {name} that begins early enough, so its consumer can miss WAL if this \
             member takes over",
            "let the consumer catch up, or remove the slot if nothing uses it"
        }
        /// See [Logical slots](slots.md#logical-slots).
        SlotNotCopied = "slot_not_copied", Warning, [PerMember, LaterInPlannedWork],
        Problem::Slot { slot: name, what: SlotProblem::NoCopy } => {
            "this standby has no copy of the slot {name}, which is lost if this member takes over",
            "wait a minute while the slot's consumer runs; docs/slots.md lists what else a copy needs"
        }
        SlotNotDropped = "slot_not_dropped", ErrorOnLeader, [PerMember],
        Problem::Slot { slot: name, what: SlotProblem::NotDropped } => {
            "the slot {name} was removed from the settings, but is still in use",
            "stop its consumer, or define the slot again; Howdah drops it as soon as no consumer is connected"
        }
        /// It was lost in a change of leader.
        LogicalSlotMissing = "logical_slot_missing", Error, [PerCluster],
        Problem::PermanentSlotMissing { slot: name, cause: None } => {
            "the logical slot {name} does not exist on this leader, so its consumer misses changes",
            "create it with pg_create_logical_replication_slot(), and synchronize the consumer again"
        }
        /// It has stayed on a former leader.
        LogicalSlotOnStandby = "logical_slot_on_standby", Warning, [PerMember],
        Problem::LogicalSlotUnusable { slot: name, on_standby: true } => {
            "the logical slot {name} is on this standby, where it retains WAL and prevents vacuum, and its consumer can \
             miss changes",
            "drop it here, and synchronize the consumer again"
        }
        LogicalSlotLost = "logical_slot_lost", Error, [PerMember],
        Problem::LogicalSlotUnusable { slot: name, on_standby: false } => {
            "the logical slot {name} has lost its WAL, so its consumer misses changes",
            "drop it, and synchronize the consumer again"
        }
    }
}}}

pub(super) use rows;
