//! The part about the clients of the primary.

use super::{BlockerRow, ClientFigure, ClientsPart};
use crate::report::Level;
use crate::status::{Blocker, Clients};
use crate::text::plain;

impl Blocker {
    fn row(&self) -> BlockerRow {
        let mut waiters: Vec<_> =
            self.first_waiters.iter().map(|session| plain(&session.to_string())).collect();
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
pub(super) fn part(clients: Option<&Clients>, lag_bytes: Option<u64>) -> ClientsPart {
    let figure = |name: &str, value: fn(&Clients) -> u64| ClientFigure {
        name: name.to_owned(),
        value: clients.map(value),
        ..ClientFigure::default()
    };
    let states = |clients: &Clients| {
        format!("{} active, {} idle in a transaction", clients.active, clients.idle_in_transaction)
    };
    let level = match clients.and_then(Clients::problem) {
        Some(crate::status::Problem::LockWaits { stops_most: true, .. }) => Level::Error,
        Some(_) => Level::Warning,
        None => Level::Ok,
    };
    ClientsPart {
        figures: vec![
            figure("Commits per second", |clients| clients.commits_per_s),
            ClientFigure {
                detail: clients.map(states).unwrap_or_default(),
                ..figure("Sessions", |clients| clients.sessions)
            },
            ClientFigure { level, ..figure("Waiting for a lock", |clients| clients.waiting) },
            ClientFigure {
                name: "Replay lag".to_owned(),
                value: lag_bytes.map(|bytes| bytes / 1024),
                detail: "kB, on the slowest standby".to_owned(),
                ..ClientFigure::default()
            },
        ],
        blockers: clients.iter().flat_map(|clients| &clients.blockers).map(Blocker::row).collect(),
    }
}
