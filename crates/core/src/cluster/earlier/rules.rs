//! The table of the rules that earlier releases have applied to the log.
//!
//! A stored log has entries of the level at which they were written. Members replay it from different snapshots, and must all
//! get the state that its release has calculated: by today's rules, an old election could have another winner than the one
//! that has accepted writes. A row is therefore permanent. Each is used in one place, and `tests/replay.rs` pins it.

use crate::cluster::ClusterState;

const V0_1_0: u32 = 1;
const V0_2_0: u32 = 2;
pub(super) const V0_3_0: u32 = 3;
pub(super) const V0_4_0: u32 = 4;
pub(super) const V0_5_0: u32 = 5;

macro_rules! table {
    ($($(#[$meaning:meta])* $rule:ident: until $level:ident,)*) => {
        /// A behavior that a later release has replaced.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Earlier {
            $($(#[$meaning])* $rule,)*
        }

        impl Earlier {
            pub const ALL: &[Self] = &[$(Self::$rule,)*];

            /// The feature level of the last release that has behaved so.
            pub fn last_level(self) -> u32 {
                match self {
                    $(Self::$rule => $level,)*
                }
            }
        }
    };
}

table! {
    /// An event was stored as a sentence.
    EventsAreSentences: until V0_1_0,
    /// So were the reasons in a change of leader.
    ChangesAreSentences: until V0_1_0,
    /// In a new cluster, a member's own `pg_hba` was added to the cluster's lines.
    AddsOwnHba: until V0_1_0,
    /// A renewal that was applied late could replace the `ttl` of a newer one.
    LateRenewalSetsTtl: until V0_1_0,
    /// The leader record did not note that a new node had taken the holder's name.
    OverlooksReplacedLeader: until V0_1_0,
    /// A member could register with a lower level than the cluster's.
    AdmitsOlderMember: until V0_1_0,
    /// An operator who allowed data loss overruled no objection against a ballot.
    OperatorOverrulesNothing: until V0_1_0,
    /// A diverged ballot could require a position that no eligible member had.
    CountsDivergedBallots: until V0_1_0,

    /// Diverged data never won an election, even if that would have lost nothing.
    DivergedNeverWins: until V0_2_0,
    /// An operator who allowed data loss overruled only a promotion by hand.
    OverrulesOnlyPromotion: until V0_2_0,
    /// Until a quorum was recorded, an election protected no commit.
    ProtectsOnlyWithQuorum: until V0_2_0,
    /// The position of an ineligible candidate did not count, although an operator had named it.
    IgnoresNamedCandidate: until V0_2_0,
    /// A leader that had failed, or was deposed, ranked like the other members.
    FailedLeaderRanksEqually: until V0_2_0,
    /// WAL whose loss an operator had accepted counted as lag in the next election.
    CountsAcceptedLossAsLag: until V0_2_0,
    /// The log did not record that a permanent slot must be dropped.
    ForgetsRemovedSlots: until V0_2_0,

    /// Naming a candidate after a recovery accepted the loss of the survivors' data.
    RecoveryAcceptsNamedLoss: until V0_3_0,
    /// WAL after a promotion by hand did not count for the rank.
    IgnoresWalAfterPromotion: until V0_3_0,
    /// A timeline that was begun by hand was accepted only if all ballots were on one.
    NeedsCommonPromotion: until V0_3_0,
    /// A ballot with the last leader's name counted, however little WAL it had.
    TrustsNameOfLeader: until V0_3_0,
    /// After a recovery, WAL from a leader that the log did not know did not count.
    IgnoresWalBeyondLog: until V0_3_0,
    /// The tag `nofailover` applied in the first election after a recovery, too.
    TagBindsSurvivor: until V0_3_0,
    /// A failover to a member that a recovery had declared lost needed no consent to the loss.
    AcceptsLostCandidate: until V0_3_0,
    /// An open election did not note that an operator had requested a failover.
    ElectionForgetsRequest: until V0_3_0,
    /// A second request for a failover took back what the first one had accepted.
    RequestReplacesRequest: until V0_3_0,
    /// The tag `site` was one of the user's own.
    SiteTagNamesNoSite: until V0_3_0,
    /// Each value of that tag was therefore the user's own.
    AnySiteTagIsOwn: until V0_3_0,
    /// A standby in the leader's zone had to be synchronous for a switchover.
    IgnoresZones: until V0_3_0,

    /// Different values of the tag `site` were the user's own, unless they had begun the sites.
    DifferentSiteTagsAreOwn: until V0_4_0,
    /// The state did not record whether that tag was the user's own.
    ForgetsOwnSiteTag: until V0_4_0,
    /// Some requests were refused only by the member that received them, and not by the log.
    AdmitsConflicts: until V0_4_0,
    /// A restore or an undo left a sequence or a `howdah apply` running.
    CancelsNoActivity: until V0_4_0,
    /// The state did not record the last drill, and the last request of the chart.
    ForgetsRequests: until V0_4_0,
    /// Nor did it record the last attempt to upgrade.
    ForgetsUpgradeRequest: until V0_4_0,
    /// A restore did not end the wait for the survivors of a recovery.
    RecoveryOutlastsRestore: until V0_4_0,
    /// The data of a standby leader that had failed during its promotion was of unknown origin.
    DoubtsPromotedLeader: until V0_4_0,
    /// Among members that had failed, the last leader could win again at once.
    FailedMembersTakeNoTurns: until V0_4_0,
    /// A ballot of unknown origin could raise the required position.
    CountsUnknownOrigin: until V0_4_0,
    /// Only a fork in the epoch of the quorum limited the required position.
    IgnoresEarlierForks: until V0_4_0,
    /// A standby leader could change its site.
    StandbyLeaderMayMove: until V0_4_0,
    /// Its site did not become the active one.
    StandbyLeaderSetsNoSite: until V0_4_0,

    /// An incremental backup could lack pages, so the last one is repeated when the level rises.
    BackupsMayLackPages: until V0_5_0,
    /// No event reported that the archive had WAL which the cluster had given up.
    HidesWalLeftInArchive: until V0_5_0,
    /// Switching `synchronous_mode` off ended the protection of an open election.
    ModeOffEndsProtection: until V0_5_0,
    /// The undo of an upgrade forgot the highest foreign timeline in the archive.
    UndoForgetsForeignTimeline: until V0_5_0,
    /// A leader that had failed again was still preferred to an unfit member.
    RestartsFailedLeaderAgain: until V0_5_0,
}

impl ClusterState {
    /// Whether the next entry of the log was written under this earlier rule.
    pub(crate) fn replays(&self, rule: Earlier) -> bool {
        #[cfg(feature = "fault-injection")]
        if INVERTED.get() == Some(rule) {
            return self.feature_level > rule.last_level();
        }
        self.feature_level <= rule.last_level()
    }
}

#[cfg(feature = "fault-injection")]
thread_local! {
    static INVERTED: std::cell::Cell<Option<Earlier>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "fault-injection")]
impl Earlier {
    /// Runs `work` with the opposite of this condition, so that a test can show that it notices.
    pub fn inverted<T>(self, work: impl FnOnce() -> T) -> T {
        INVERTED.set(Some(self));
        let result = work();
        INVERTED.set(None);
        result
    }
}
