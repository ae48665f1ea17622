//! Remembers which regular checks have no result. What such a check looks for is unknown, which the operator must learn.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::text::{Diagnostic, clip};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A check can fail for a moment, for example because of a lock or a change of the role.
const REPORTED_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Failing {
    first_at: Instant,
    last_at: Instant,
    cause: String,
}

/// The checks that have failed since their last result, by what they check.
#[derive(Debug, Default)]
pub struct Outcomes(Mutex<BTreeMap<&'static str, Failing>>);

impl Outcomes {
    /// Records whether the check of `subject` had a result, and returns this result.
    pub(crate) fn note<T>(
        &self,
        subject: &'static str,
        result: Result<T, impl Display>,
    ) -> Option<T> {
        let mut all = self.0.lock();
        let earlier = all.remove(subject);
        let failed = |why: &dyn Display| {
            tracing::debug!(%why, "cannot check {subject}");
            let last_at = Instant::now();
            let mut cause = why.to_string();
            clip(&mut cause);
            Failing {
                first_at: earlier.map_or(last_at, |failing| failing.first_at),
                last_at,
                cause,
            }
        };
        result.map_err(|why| all.insert(subject, failed(&why))).ok()
    }

    /// The check that has been failing for the longest time. Failures count only while the server `is_running`.
    pub fn problem(&self, is_running: bool) -> Option<Problem> {
        let mut all = self.0.lock();
        if !is_running {
            all.clear();
        }
        let lasting =
            all.iter().filter(|(_, failing)| failing.last_at - failing.first_at >= REPORTED_AFTER);
        let (subject, failing) = lasting.min_by_key(|(_, failing)| failing.first_at)?;
        Some(Problem::CheckFails {
            subject: (*subject).to_owned(),
            cause: Diagnostic(failing.cause.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_check_that_keeps_failing_on_a_running_server_is_reported() {
        let outcomes = Outcomes::default();
        let fail = || outcomes.note("the slots", Err::<(), _>("timeout"));
        for (has_result, is_running) in [(true, true), (false, false)] {
            fail();
            tokio::time::advance(REPORTED_AFTER).await;
            assert_eq!(outcomes.problem(true), None, "a single failure");
            fail();
            assert!(outcomes.problem(true).unwrap().to_string().contains("the slots (timeout)"));
            if has_result {
                assert_eq!(outcomes.note("the slots", Ok::<_, &str>(7)), Some(7));
            }
            assert_eq!([outcomes.problem(is_running), outcomes.problem(true)], [None, None]);
        }
    }
}
