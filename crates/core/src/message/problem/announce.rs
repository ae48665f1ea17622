//! How notifications announce a problem.

use super::ProblemCode;

/// An entry in a row of the table of problems. Each row begins with one of the first four.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Announce {
    /// One notification for each member that has the problem.
    PerMember,
    /// The problem belongs to the cluster, although the leader reports it. A change of leader causes no new notification.
    PerCluster,
    /// Another stage of this problem. Both share one notification, and the other row says how it is announced.
    StageOf(ProblemCode),
    /// Another problem says the same more precisely, an operator has asked for the state, or the notification could not be
    /// delivered anyway.
    Never,

    /// It follows from the absence of the member that has it, so the notification of that absence covers it.
    WithOwnAbsence,
    /// It follows from the absence of any member.
    WithAnyAbsence,
    /// Planned work, such as a rolling restart, causes it for a while.
    LaterInPlannedWork,
    /// Without a leader that serves clients, it is not reported although it may exist.
    UnknownWithoutLeader,
    /// It often returns, so its end is announced later.
    EndsSlowly,
}

impl ProblemCode {
    /// The code that all stages of this problem share.
    pub fn main_code(&self) -> &Self {
        match self.announcement() {
            [Announce::StageOf(main), ..] => main,
            _ => self,
        }
    }

    pub fn is_announced(&self, how: &Announce) -> bool {
        self.main_code().announcement().contains(how)
    }
}

#[cfg(test)]
mod tests {
    use super::Announce::{Never, PerCluster, PerMember, StageOf};
    use super::*;
    use crate::message::problem::DEFINITIONS;

    #[test]
    fn each_row_says_whether_and_for_what_it_is_announced() {
        for row in DEFINITIONS {
            let is_valid = match ProblemCode::from(row.code).announcement() {
                [StageOf(main)] => main.main_code() == main,
                [PerMember | PerCluster | Never, rest @ ..] => !rest
                    .iter()
                    .any(|how| matches!(how, PerMember | PerCluster | Never | StageOf(_))),
                _ => false,
            };
            assert!(is_valid, "{}", row.code);
        }
    }
}
