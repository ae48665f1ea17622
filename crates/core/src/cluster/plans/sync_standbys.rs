//! The choice of the synchronous standbys.
//!
//! As in Patroni, `synchronous_mode: on` selects `synchronous_node_count` standbys and waits for all of
//! them; `quorum` waits for this number of all eligible standbys. A change takes several steps (see
//! [`super::quorum_change`]), so a standby stays selected until another one has a higher priority, or the slots that it lacks.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::cluster::sync::{CommitQuorum, Mode, Standby, SyncPolicy};
use crate::ids::Lsn;

/// A standby from the primary's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub standby: Standby,
    /// It streams the recorded timeline.
    pub streaming: bool,
    /// It may become the leader. Waiting for a standby that can never win would only delay commits.
    pub may_lead: bool,
    /// The tag `nosync`.
    pub nosync: bool,
    /// The tag `sync_priority`: higher values are preferred, and 0 is the same as `nosync`.
    pub priority: u32,
    /// It could not continue a logical slot, or is not fit to lead. In mode `on`, only the selected standbys can take over.
    pub is_incomplete: bool,
    /// A rolling restart or a failback waits to make it the leader again.
    pub is_next_leader: bool,
    /// A failure of the zone would take both copies of a commit, so it is used only if the others are too few.
    pub is_in_leaders_zone: bool,
    pub flushed: Lsn,
}

impl Candidate {
    /// Whether the operator lets commits wait for it.
    pub fn is_permitted(&self) -> bool {
        self.may_lead && !self.nosync && self.priority > 0
    }
}

/// The order in which standbys become synchronous. The first field that differs decides, and the higher value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Preference<'a> {
    /// Its copy of a commit survives the loss of the leader's zone.
    is_in_other_zone: bool,
    /// A switchover needs a synchronous standby.
    is_next_leader: bool,
    priority: u32,
    is_complete: bool,
    /// Each change of the quorum takes several steps, so a standby keeps its place.
    is_synchronous: bool,
    flushed: Lsn,
    first_name: Reverse<&'a Standby>,
}

impl<'a> Preference<'a> {
    fn of(candidate: &'a Candidate, present: &CommitQuorum) -> Self {
        Self {
            is_in_other_zone: !candidate.is_in_leaders_zone,
            is_next_leader: candidate.is_next_leader,
            priority: candidate.priority,
            is_complete: !candidate.is_incomplete,
            is_synchronous: present.standbys.contains(&candidate.standby),
            flushed: candidate.flushed,
            first_name: Reverse(&candidate.standby),
        }
    }
}

/// The commit quorum to use; `None` if `synchronous_mode` is off or no standby is eligible. `written` is the
/// primary's own position.
pub fn choose(
    policy: &SyncPolicy,
    candidates: &[Candidate],
    written: Lsn,
    present: &CommitQuorum,
) -> Option<CommitQuorum> {
    let near = |candidate: &Candidate| {
        policy.max_lag.is_none_or(|max| written.0.saturating_sub(candidate.flushed.0) <= max)
    };
    let mut eligible: Vec<&Candidate> = candidates
        .iter()
        .filter(|candidate| candidate.streaming && candidate.is_permitted() && near(candidate))
        .collect();
    // If the other zones have enough standbys, a commit must reach one of them.
    if eligible.iter().filter(|candidate| !candidate.is_in_leaders_zone).count()
        >= policy.count.max(1)
    {
        eligible.retain(|candidate| !candidate.is_in_leaders_zone);
    }
    eligible.sort_by_key(|candidate| Reverse(Preference::of(candidate, present)));
    match policy.mode {
        Mode::Off => return None,
        Mode::On => eligible.truncate(policy.count.max(1)),
        Mode::Quorum => {}
    }
    let standbys: BTreeSet<Standby> =
        eligible.iter().map(|candidate| candidate.standby.clone()).collect();
    let acks = match policy.mode {
        Mode::Quorum => policy.count.clamp(1, standbys.len().max(1)),
        _ => standbys.len(),
    };
    (!standbys.is_empty()).then_some(CommitQuorum { acks, standbys })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::DataId;

    fn candidate(name: &str, flushed: u64) -> Candidate {
        Candidate {
            standby: Standby { member: name.into(), data_id: DataId(1) },
            streaming: true,
            may_lead: true,
            nosync: false,
            priority: 1,
            is_incomplete: false,
            is_next_leader: false,
            is_in_leaders_zone: false,
            flushed: Lsn(flushed),
        }
    }

    fn named(
        policy: &SyncPolicy,
        candidates: &[Candidate],
        present: &CommitQuorum,
    ) -> Option<(usize, String)> {
        let chosen = choose(policy, candidates, Lsn(1000), present)?;
        let names: Vec<&str> =
            chosen.standbys.iter().map(|standby| standby.member.as_str()).collect();
        Some((chosen.acks, names.join(" ")))
    }

    const ON: SyncPolicy = SyncPolicy { mode: Mode::On, count: 1, max_lag: None };
    const QUORUM: SyncPolicy = SyncPolicy { mode: Mode::Quorum, count: 1, max_lag: None };

    #[test]
    fn mode_on_requires_all_selected_standbys_and_mode_quorum_some_of_all() {
        let all = [candidate("n2", 900), candidate("n3", 1000), candidate("n4", 1000)];
        let none = CommitQuorum::default();
        assert_eq!(named(&ON, &all, &none), Some((1, "n3".into())));
        assert_eq!(named(&SyncPolicy { count: 2, ..ON }, &all, &none), Some((2, "n3 n4".into())));
        assert_eq!(
            named(&SyncPolicy { count: 9, ..ON }, &all, &none),
            Some((3, "n2 n3 n4".into()))
        );
        assert_eq!(named(&QUORUM, &all, &none), Some((1, "n2 n3 n4".into())));
        assert_eq!(
            named(&SyncPolicy { count: 9, ..QUORUM }, &all, &none),
            Some((3, "n2 n3 n4".into()))
        );
        assert_eq!(named(&SyncPolicy { mode: Mode::Off, ..ON }, &all, &none), None);
        assert_eq!(named(&QUORUM, &[], &none), None);
    }

    #[test]
    fn a_selected_standby_stays_until_another_has_a_higher_priority() {
        let mut all = [candidate("n2", 900), candidate("n3", 1000)];
        let present = CommitQuorum { acks: 1, standbys: [all[0].standby.clone()].into() };
        assert_eq!(named(&ON, &all, &present), Some((1, "n2".into())));
        all[1].priority = 2;
        assert_eq!(named(&ON, &all, &present), Some((1, "n3".into())));
        let switches_back = [Candidate { is_next_leader: true, ..all[0].clone() }, all[1].clone()];
        assert_eq!(named(&ON, &switches_back, &CommitQuorum::none()), Some((1, "n2".into())));
        (all[1].priority, all[0].is_incomplete) = (1, true);
        assert_eq!(named(&ON, &all, &present), Some((1, "n3".into())));
        // A member whose data was replaced is a different standby.
        all[0].is_incomplete = false;
        all[0].standby.data_id = DataId(2);
        assert_eq!(named(&ON, &all, &present), Some((1, "n3".into())));
    }

    #[test]
    fn standbys_that_may_not_be_synchronous_are_not_selected() {
        type Change = fn(&mut Candidate);
        let changes: [(&str, Change); 5] = [
            ("not streaming", |candidate| candidate.streaming = false),
            ("nofailover", |candidate| candidate.may_lead = false),
            ("nosync", |candidate| candidate.nosync = true),
            ("sync_priority: 0", |candidate| candidate.priority = 0),
            ("far behind", |candidate| candidate.flushed = Lsn(0)),
        ];
        let policy = SyncPolicy { max_lag: Some(500), ..QUORUM };
        for (what, change) in changes {
            let mut all = [candidate("n2", 1000), candidate("n3", 600)];
            change(&mut all[0]);
            assert_eq!(
                named(&policy, &all, &CommitQuorum::default()),
                Some((1, "n3".into())),
                "{what}"
            );
        }
    }

    #[test]
    fn the_leaders_zone_is_used_only_if_the_other_standbys_are_too_few() {
        let near = Candidate { is_in_leaders_zone: true, ..candidate("b", 100) };
        let chosen = |mode, count, candidates: &[Candidate]| {
            let policy = SyncPolicy { mode, count, max_lag: None };
            choose(&policy, candidates, Lsn(100), &CommitQuorum::none()).unwrap().to_string()
        };
        let both = [near.clone(), candidate("c", 50)];
        for mode in [Mode::On, Mode::Quorum] {
            assert_eq!([chosen(mode, 1, &both), chosen(mode, 2, &both)], ["c", "b, c"]);
            assert_eq!(chosen(mode, 1, std::slice::from_ref(&near)), "b");
        }
    }
}
