//! The clients of the primary, and the sessions that block them.

use std::fmt::{Display, Formatter, Result};

use super::seconds;
use crate::report::overview::{BlockerRow, ClientFigure, ClientsPart};
use crate::report::{Blocker, BlockerState, ClientSession, Clients, Level};
use crate::text::plain;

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
    fn state_text(&self) -> String {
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
    pub(super) fn waiters_text(&self) -> String {
        let subject = match self.waiters {
            1 => "1 session has".to_owned(),
            count => format!("{count} sessions have"),
        };
        format!("{subject} been waiting {}", seconds(self.waited_s))
    }

    pub(super) fn remedy(&self) -> String {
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

    fn row(&self) -> BlockerRow {
        let mut waiters: Vec<_> =
            self.first_waiters.iter().map(|it| plain(&it.to_string())).collect();
        let others = self.waiters.saturating_sub(waiters.len() as u64);
        waiters.extend((others > 0).then(|| format!("and {others} more")));
        BlockerRow {
            pid: self.session.pid,
            began: self.began,
            session: plain(&self.session.to_string()),
            state: self.state_text(),
            waiting: self.waiters_text(),
            waiters,
            can_be_canceled: self.can_be_canceled,
            can_be_ended: self.state.can_be_ended(),
            query: String::new(),
        }
    }
}

/// The figures are in the order of `ClientHistory::series`.
pub(super) fn part(clients: Option<&Clients>) -> ClientsPart {
    let figure = |name: &str, value: fn(&Clients) -> u64| ClientFigure {
        name: name.to_owned(),
        value: clients.map(value),
        ..ClientFigure::default()
    };
    let states = |it: &Clients| {
        format!("{} active, {} idle in a transaction", it.active, it.idle_in_transaction)
    };
    let level = match clients.and_then(Clients::problem) {
        Some(crate::Problem::LockWaits { stops_most: true, .. }) => Level::Error,
        Some(_) => Level::Warning,
        None => Level::Ok,
    };
    ClientsPart {
        figures: vec![
            figure("Commits per second", |it| it.commits_per_s),
            ClientFigure {
                detail: clients.map(states).unwrap_or_default(),
                ..figure("Sessions", |it| it.sessions)
            },
            ClientFigure { level, ..figure("Waiting for a lock", |it| it.waiting) },
        ],
        blockers: clients.iter().flat_map(|it| &it.blockers).map(Blocker::row).collect(),
    }
}
