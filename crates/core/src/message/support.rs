use std::fmt::{Formatter, Result};

use super::list;
use crate::Problem;

pub(super) fn problem(problem: &Problem, f: &mut Formatter<'_>) -> Result {
    match problem {
        Problem::BeatsUnanswered(members) => write!(
            f,
            "the leader's beats get no answer from {}, so a failover can take as long as ttl: permit UDP between the \
             members on the port of raft.self_addr, or run `howdah edit-config -s failover_after=off`",
            list(members)
        ),
        Problem::NoBeats(cause) => write!(
            f,
            "this member cannot send or answer beats, so a failover can take as long as ttl: correct the cause ({cause})"
        ),
        _ => Ok(()),
    }
}
