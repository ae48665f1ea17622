//! Compares the wall clocks of the members. No lease depends on them, but times, schedules and certificates do.

use super::Problem;
use crate::ids::MemberName;

const TOLERANCE_MS: u64 = 5000;

/// `others` says how far the clock of each other member is ahead of this one's, in milliseconds. The clock that most members
/// agree with counts as correct, and among equals that of the leader.
pub fn clock_problem(others: &[(MemberName, i64)], leader: Option<&MemberName>) -> Option<Problem> {
    let agree = |one: i64, other: i64| one.abs_diff(other) <= TOLERANCE_MS;
    let weight = |offset: i64| {
        let agreeing = others.iter().filter(|(_, other)| agree(offset, *other));
        let count = agreeing.clone().count();
        let has_leader = agreeing.into_iter().any(|(name, _)| Some(name) == leader);
        (count + usize::from(agree(offset, 0)), has_leader)
    };
    let differing = others.iter().filter(|(_, offset)| !agree(*offset, 0));
    let (name, offset) = differing.max_by_key(|(_, offset)| weight(*offset))?;
    (weight(*offset) > weight(0)).then(|| Problem::ClockDiffers {
        seconds: offset.unsigned_abs().saturating_add(500) / 1000,
        is_ahead: *offset < 0,
        from: name.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_member_whose_clock_is_the_exception_reports_it() {
        let found = |offsets: &[i64], leader: &str| {
            let others: Vec<_> =
                ["a", "b"].map(MemberName::from).into_iter().zip(offsets.iter().copied()).collect();
            clock_problem(&others, Some(&leader.into())).map(|problem| problem.texts().0)
        };
        assert_eq!(
            found(&[-1_200_000, -1_200_100], "me").unwrap(),
            "its clock is 20 min ahead of that of b"
        );
        assert_eq!(found(&[1_200_000, 40], "a"), None);
        assert_eq!(found(&[4000, 4000], "a"), None);
        assert_eq!(found(&[9000], "a").unwrap(), "its clock is 9 s behind that of a");
        assert_eq!(found(&[9000], "me"), None);
    }
}
