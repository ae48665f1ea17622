//! The clients of the primary, and the sessions that block them.

use std::fmt::{Display, Formatter, Result};

use super::seconds;
use crate::status::{Blocker, BlockerState, ClientSession};

impl Display for ClientSession {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match (self.pid, self.user.as_str()) {
            (0, _) => f.write_str("a prepared transaction")?,
            (pid, "") => write!(f, "process {pid}")?,
            (pid, user) => write!(f, "process {pid} of user {user}")?,
        }
        if !self.database.is_empty() {
            write!(f, " in database {}", self.database)?;
        }
        if self.application.is_empty() { Ok(()) } else { write!(f, " ({})", self.application) }
    }
}

impl Display for Blocker {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}, which {}", self.session, self.state_text())
    }
}

impl Blocker {
    /// What follows "it".
    pub(crate) fn state_text(&self) -> String {
        let age = seconds(self.age_s);
        match self.state {
            BlockerState::Active => {
                format!("runs a statement in a transaction that began {age} ago")
            }
            BlockerState::IdleInTransaction => {
                format!("is idle in a transaction that began {age} ago")
            }
            BlockerState::Committing => "waits until a standby confirms its commit".to_owned(),
            BlockerState::Prepared => "is neither committed nor rolled back".to_owned(),
            BlockerState::Background => format!("has been running for {age}"),
        }
    }

    /// `3 sessions have been waiting 41 s`
    pub(crate) fn waiters_text(&self) -> String {
        let subject = match self.waiters {
            1 => "1 session has".to_owned(),
            count => format!("{count} sessions have"),
        };
        format!("{subject} been waiting {}", seconds(self.waited_s))
    }

    pub(crate) fn remedy(&self) -> String {
        match self.state {
            BlockerState::Active | BlockerState::IdleInTransaction => format!(
                "wait, or end that session in `howdah ui`, in `howdah top`, or with `SELECT pg_terminate_backend({})`",
                self.session.pid
            ),
            BlockerState::Committing => {
                "repair the synchronous standbys; do not end that session".to_owned()
            }
            BlockerState::Prepared => {
                "find it in pg_prepared_xacts, and run COMMIT PREPARED or ROLLBACK PREPARED"
                    .to_owned()
            }
            BlockerState::Background => {
                "wait, or cancel the statements that are waiting".to_owned()
            }
        }
    }
}
