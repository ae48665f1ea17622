//! The present problems of this member.
//!
//! The member's status contains them, and the log their beginning and their end. They are in memory only, and are
//! detected again after a restart.

use std::collections::BTreeMap;

use howdah_consensus::ProposeError;
use howdah_core::Problem;
use howdah_core::level::PREVIOUS_LEVEL;
use howdah_core::status::{Detector, ProblemStore};
use howdah_core::text::{Diagnostic, plain};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct Problems {
    /// No list is empty.
    known: Mutex<BTreeMap<Detector, Vec<Problem>>>,
    /// The name of the last command that the replicated log has refused.
    refused: Mutex<Option<&'static str>>,
}

impl ProblemStore for Problems {
    fn set_all(&self, detector: Detector, problems: Vec<Problem>) {
        Self::set(self, detector, problems);
    }

    fn of(&self, detector: Detector) -> Vec<Problem> {
        self.known.lock().get(&detector).cloned().unwrap_or_default()
    }
}

impl Problems {
    /// Replaces the problems that this detector reports.
    pub fn set(&self, detector: Detector, problems: impl IntoIterator<Item = Problem>) {
        let new: Vec<Problem> = problems.into_iter().collect();
        let mut known = self.known.lock();
        let old = known.remove(&detector).unwrap_or_default();
        // Logged only when their number changes, because the figures in their texts often do.
        for begun in new.iter().filter(|problem| new.len() > old.len() && !old.contains(problem)) {
            tracing::warn!("{}", plain(&begun.to_string()));
        }
        for ended in old.iter().filter(|problem| old.len() > new.len() && !new.contains(problem)) {
            tracing::info!("resolved: {}", plain(&ended.to_string()));
        }
        if !new.is_empty() {
            known.insert(detector, new);
        }
    }

    /// Like [`Self::set`], for a problem that every healthy cluster has for a while. Its beginning is not logged as a warning.
    pub fn set_expected(&self, detector: Detector, problem: Problem) {
        if self.known.lock().insert(detector, vec![problem.clone()]).is_none() {
            tracing::info!("{}", plain(&problem.to_string()));
        }
    }

    /// Removes the problems that state a past failure, whose cause an operator may have corrected.
    pub fn forget_failures(&self) {
        self.known
            .lock()
            .retain(|detector, _| !matches!(detector, Detector::Script(_) | Detector::Schedule));
    }

    pub fn all(&self) -> Vec<Problem> {
        self.known.lock().values().flatten().cloned().collect()
    }

    /// Notes the result of a proposal. A command that the log refuses for good is a problem, until the log accepts one
    /// with the same name.
    pub(crate) fn proposed(&self, name: &'static str, error: Option<&ProposeError>) {
        let mut refused = self.refused.lock();
        let cause = match error {
            Some(ProposeError::Refused(why)) => Some(why.clone()),
            // `Detector::Version` reports this.
            Some(ProposeError::MembersTooOld(why)) if why.required == PREVIOUS_LEVEL => return,
            Some(ProposeError::MembersTooOld(why)) => Some(why.to_string()),
            None if *refused == Some(name) => None,
            None | Some(ProposeError::Unknown(_) | ProposeError::NotReady(_)) => return,
        };
        *refused = cause.is_some().then_some(name);
        self.set(Detector::CommandRefused, cause.map(Diagnostic).map(Problem::CommandRefused));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detector_reports_each_of_its_problems() {
        let stopped = |database: &str| Problem::MigrationStopped {
            database: database.to_owned(),
            cause: Diagnostic::default(),
        };
        let problems = Problems::default();
        for present in [vec![stopped("a"), stopped("b")], vec![stopped("b")], Vec::new()] {
            problems.set(Detector::MigrationStopped, present.clone());
            assert_eq!(problems.all(), present);
            assert_eq!(problems.has(Detector::MigrationStopped), !present.is_empty());
        }
    }

    #[test]
    fn refused_command_is_a_problem_until_one_of_its_kind_is_accepted() {
        let problems = Problems::default();
        problems.proposed("SetPause", Some(&ProposeError::Refused("too large".into())));
        problems.proposed("SetFence", None);
        assert_eq!(problems.all(), [Problem::CommandRefused(Diagnostic("too large".into()))]);
        problems.proposed("SetPause", None);
        assert!(problems.all().is_empty());
    }

    #[test]
    fn problem_is_replaced_by_a_newer_one_and_removed() {
        let problems = Problems::default();
        let blocked = |after_ms| Some(Problem::SessionsBlocked { after_ms });
        problems.set(Detector::SessionsBlocked, blocked(1));
        problems.set(Detector::SessionsBlocked, blocked(2));
        assert_eq!(problems.all(), [Problem::SessionsBlocked { after_ms: 2 }]);
        problems.set(Detector::SessionsBlocked, None);
        assert!(problems.all().is_empty());
    }
}
