//! Switches for the safety rules, so that tests can show that a missing rule is detected.
//!
//! All rules are always on in a release. Only a build with the feature `fault-injection` can switch one
//! off, for the current thread. In such a build, an agent switches off the rule that `HOWDAH_TEST_RULE_OFF`
//! names, both when it decides and when it applies the log. S2 to S14, F1 to F6, G1 to G3, W1 to W5, B1 to B3, P1, P2, R1 to R3, T1 to T7 and U1 to U5 are rules in docs/protocol.md.

/// Declares each rule once.
macro_rules! rules {
    ($($(#[$meaning:meta])* $rule:ident,)*) => {
        /// One switch for each rule; `true` means that the rule is kept.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct SafetyRules {
            $($(#[$meaning])* pub $rule: bool,)*
        }

        /// All rules are on.
        pub const ALL: SafetyRules = SafetyRules { $($rule: true,)* };

        impl SafetyRules {
            /// All rules except the named one; `None` if there is no such rule.
            #[cfg(feature = "fault-injection")]
            pub fn all_but(name: &str) -> Option<SafetyRules> {
                match name {
                    $(stringify!($rule) => Some(SafetyRules { $rule: false, ..ALL }),)*
                    _ => None,
                }
            }
        }
    };
}

rules! {
    /// A renewal extends the deadline from the clock reading that belongs to its nonce (S2).
    nonce,
    /// The holder's deadline has a margin for clocks that run at different rates (S2). Only the model checker can
    /// switch this rule off.
    drift_margin,
    /// The guard shortens its deadline before a shorter ttl is proposed (S2).
    deadline_before_shorter_ttl,
    /// A member votes only after its promise is proven (S7).
    promise,
    /// An election needs enough votes that at least one voter has each acknowledged commit (S7).
    votes,
    /// The election quorum in the log is raised before the commit quorum in PostgreSQL is changed (S8).
    log_first,
    /// The election quorum is lowered only after the current commit quorum has flushed all earlier WAL (S8).
    flushed_first,
    /// The commit quorum is changed only when no earlier proposal to change the election quorum can still be
    /// applied (S8).
    no_pending_quorum_change,
    /// Clients are blocked until enough synchronous standbys have flushed all earlier WAL (S9).
    barrier,
    /// Clients are blocked until the log, too, records that the barrier was passed (S9).
    barrier_applied,
    /// A member whose data was replaced is no longer treated as the same standby (data ids).
    data_id,
    /// The required position is calculated before ineligible ballots are excluded (S7).
    required_position_first,
    /// A member follows a timeline only after it was recorded in the log.
    recorded_first,
    /// A reserved timeline number is never assigned again.
    unique_timeline_numbers,
    /// A promise or a new data id counts only when it is on disk.
    saved_first,
    /// A question to the guard that was not answered proves nothing.
    guard_answer_required,
    /// If the end of a server is reported before its start, the server is not treated as running.
    running_server,
    /// The position that the WAL has reached is recorded regularly, so that a disk that has lost WAL is noticed.
    floor,
    /// After a restart of the agent, PostgreSQL reads its configuration files again.
    adopted_reload,
    /// Stopped data is inspected again before it is used, because an operator may have replaced it.
    recent_inspection,
    /// A leader whose disk has lost WAL does not restart PostgreSQL as the primary.
    complete_wal,
    /// A member that lacks a tablespace neither starts nor votes.
    tablespaces,
    /// The data of a standby that has run read-write without Howdah is replaced.
    standby_only,
    /// Data of unknown origin is compared with the leader's WAL before it follows the leader (S10).
    origin,
    /// A new cluster does not choose between primaries that may have written different WAL on one timeline.
    one_writer,
    /// While no session is possible, the files of the server show its role and its position.
    disk_evidence,
    /// A restore is decided only after the lease was released or revoked.
    restore_after_release,
    /// A restore cannot be cancelled while its runner replaces its data.
    restore_decided,
    /// Restored data has a new id.
    restore_id,
    /// The winner of an election has the position up to which the log knows that commits were acknowledged (S7).
    acknowledged,
    /// Unless the ballots prove that nothing is lost, an election waits for a reachable candidate with more WAL.
    best_data,
    /// While `synchronous_mode` is on and no election quorum is recorded, only the leader counts as complete (S7).
    leader_only,
    /// A timeline on which no client was admitted does not keep other data from winning an election (S7).
    lost_timeline,
    /// Data of unknown origin wins an election only if an operator names it.
    known_origin,
    /// The first data is accepted only after each member has inspected its data directory again.
    inspected_after_grant,
    /// In maintenance mode, PostgreSQL is started, stopped or replaced only at an operator's request.
    maintenance,
    /// A member with a new address does nothing until the log has this address, because it may be a clone.
    known_address,
    /// A member is removed only when no election can depend on its data (S11).
    removal_waits,
    /// The voters change only if a majority of the new ones responds.
    voters_respond,
    /// After a recovery, an election waits until every lease of the old group has expired (S12).
    recovery_waits,
    /// After a recovery, the timeline numbers that the lost members may have used are skipped (S12).
    recovery_skips_timelines,
    /// After a recovery, the election needs the ballots of all surviving candidates (S12).
    recovery_ballots,
    /// A member that runs without its log is a survivor, too (S12).
    survivor_without_log,
    /// A machine without a log founds no group while a member that it remembers is silent.
    remembered_members,
    /// No group follows one that was founded on a machine which it has removed or replaced (S13).
    dismissed,
    /// A group that has renewed a lease since its successor was founded does not join it (S13).
    outlived,
    /// A single voter elects itself only while it hears from another member (S12).
    single_voter_waits,
    /// An answer supports the leader from the moment when its beat was sent (F1).
    support_from_send,
    /// Support has a margin for clocks that run at different rates (F1).
    support_drift_margin,
    /// Support ends early enough for the guard to suspend all processes (F1).
    suspend_margin,
    /// An election opens only when one of the supporters on which the leader relies has withdrawn (F4).
    supporter_overlap,
    /// A guard answers no beat of a renewal for which it has withdrawn (F3).
    final_withdrawal,
    /// A withdrawal counts only for its own renewal (F4).
    same_renewal,
    /// Answers and withdrawals count only from the guard that the leader record names (F3).
    same_guard,
    /// The guard enforces the terms of support before they are proposed (F5).
    enforce_first,
    /// The guard enforces the terms only if they are met at this moment (F5).
    enforce_while_supported,
    /// The guard enforces the terms until a later renewal without them is applied (F5).
    drop_last,
    /// A renewal names new supporters only if it has seen the previous renewal (F5).
    supporters_seen,
    /// Grace counts from the moment when its beat was sent (G1).
    grace_from_send,
    /// A member opens an election only with the consent of its guard (G2).
    grace_consent,
    /// A member whose guard is not named waits for the longest grace (G2).
    unnamed_wait,
    /// The leader's guard requires an answer before a renewal names the guard that gives it (G3).
    grace_offer_first,
    /// A renewal changes the guards only if it has seen the previous renewal (G3).
    grace_seen,
    /// After a failover that has not helped, the leader stays if it can (B1).
    failover_budget,
    /// No member gives up its data while the leader has just failed (B2).
    repair_waits,
    /// A rewind that keeps failing is followed by a copy (B3).
    repair_escalates,
    /// A member builds the data of a new major version only if it has stopped at the leader's shutdown checkpoint (U1).
    upgrade_checkpoint,
    /// The leader does not start the old version again while the upgrade can still be completed (U2).
    upgrade_stops_leader,
    /// After an upgrade, the members that have linked their files are the election quorum (U3).
    upgrade_quorum,
    /// A member does not judge its system identifier by a state that is older than its promise (U4).
    upgrade_known_state,
    /// An upgrade is undone only after the lease was released or revoked (U5).
    undo_after_release,
    /// With two sites, only the members of the active one vote (T1).
    active_site_votes,
    /// Only a member of the active site, or of one that an operator has named, wins an election (T2).
    active_site_leads,
    /// Commits wait only for standbys at the leader's site (T3).
    site_commits,
    /// A site becomes the active one only when its leader can admit clients (T4).
    site_moves_last,
    /// A site that has restarted waits for the other one (T5).
    restarted_site_waits,
    /// A recovery makes the survivors' site the active one (T6).
    recovery_moves_site,
    /// A standby cluster is not promoted while a host of its source may be running (P1).
    source_is_stopped,
    /// A standby cluster is promoted only if its WAL ends with the source's shutdown checkpoint (P2).
    source_stopped_cleanly,
    /// In an election, a candidate fetches the WAL that only a member which cannot lead has.
    fetches_wal,
    /// Commits do not continue to wait for a standby that confirms no WAL.
    silent_standbys,
    /// The time limit for PostgreSQL's work begins again whenever it makes progress.
    waits_for_progress,
    /// A leader whose clients cannot write hands over (W1).
    lease_needs_writes,
    /// A leader without standbys resigns only if they report that they cannot connect (W4).
    resigns_on_evidence,
    /// Before an election accepts a loss, the candidate fetches what the archive has.
    asks_archive,
    /// The history in a store is compared with the log, and what the store has lost is sent again (R1).
    store_matches_log,
    /// A store that cannot provide a restore may still have commits that the other one lacks (R2).
    all_stores_count,
    /// A recovery gets the position that its plan has found, and not the time (R3).
    restore_ends_at_plan,
    /// A backup keeps a file of an earlier one only if its contents are the same.
    backup_compares_contents,
}

/// The rules in force: all of them.
#[cfg(not(feature = "fault-injection"))]
#[inline]
pub const fn safety_rules() -> SafetyRules {
    ALL
}

#[cfg(feature = "fault-injection")]
pub use switched::{safety_rules, switch_to, with_rules};

#[cfg(feature = "fault-injection")]
mod switched {
    use std::cell::Cell;

    use crate::safety_rules::{ALL, SafetyRules};

    thread_local! {
        static RULES: Cell<SafetyRules> = const { Cell::new(ALL) };
    }

    /// The rules in force for this thread.
    pub fn safety_rules() -> SafetyRules {
        RULES.get()
    }

    /// Keeps only these rules, until the end of this thread.
    pub fn switch_to(rules: SafetyRules) {
        RULES.set(rules);
    }

    /// Runs `work` with only these rules.
    pub fn with_rules<T>(rules: SafetyRules, work: impl FnOnce() -> T) -> T {
        RULES.set(rules);
        let result = work();
        RULES.set(ALL);
        result
    }
}
