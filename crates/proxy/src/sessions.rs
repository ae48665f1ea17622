//! The sessions of one port, and which server they suggest for a further connection. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::MemberName;
use tokio::task::AbortHandle;

use crate::activity::SessionActivity;

/// A program opens its further connections within this time, unless it is slow.
const FURTHER_CONNECTIONS: Duration = Duration::from_secs(30);
/// A client may want to cancel a statement that has been running for this time.
const LONG_STATEMENT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct Sessions {
    last_number: u64,
    /// Boxed, because increasing keys leave the nodes of the tree half empty.
    open: BTreeMap<u64, Box<Session>>,
    /// Number of sessions by server.
    by_server: BTreeMap<MemberName, usize>,
    /// The numbers of the sessions whose client stays with their server.
    by_client: BTreeSet<(IpAddr, u64)>,
}

#[derive(Debug)]
pub struct Session {
    pub server: MemberName,
    pub client: SocketAddr,
    /// The proxy's end of the connection to the server, which PostgreSQL takes for the client.
    pub source: SocketAddr,
    pub handle: AbortHandle,
    pub activity: Arc<SessionActivity>,
    /// Its server was the best choice when it began.
    pub was_preferred: bool,
    /// How many checks in a row have found no data.
    pub idle_rounds: u32,
}

/// How well a server suits a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fitness {
    Preferred,
    /// It lags, or is in another zone. Only a connection that belongs to a session there may use it.
    Tolerated,
    Unusable,
}

impl Sessions {
    /// Returns the number of the session.
    pub fn add(&mut self, session: Session, has_affinity: bool) -> u64 {
        self.last_number += 1;
        *self.by_server.entry(session.server.clone()).or_default() += 1;
        if has_affinity {
            self.by_client.insert((session.client.ip(), self.last_number));
        }
        self.open.insert(self.last_number, Box::new(session));
        self.last_number
    }

    pub fn remove(&mut self, number: u64) {
        let Some(session) = self.open.remove(&number) else { return };
        self.by_client.remove(&(session.client.ip(), number));
        if let Some(count) = self.by_server.get_mut(&session.server) {
            *count -= 1;
        }
    }

    pub fn all(&self) -> impl ExactSizeIterator<Item = &Session> {
        self.open.values().map(Box::as_ref)
    }

    pub fn count_on(&self, server: &MemberName) -> usize {
        self.by_server.get(server).copied().unwrap_or(0)
    }

    /// The server of the session to which a new connection of this client may belong, as a worker of `pg_dump` does, or an
    /// encrypted cancel request. The proxy cannot tell these from other connections. A tolerated server is used only
    /// while they are likely, so that a client with overlapping sessions does not stay on a lagging standby.
    pub fn server_of(
        &self,
        client: IpAddr,
        fitness: impl Fn(&MemberName) -> Fitness,
    ) -> Option<&MemberName> {
        let numbers = self.by_client.range((client, 0)..=(client, u64::MAX));
        let mut newest_first =
            numbers.rev().filter_map(|(_, id)| self.open.get(id).map(Box::as_ref));
        let may_be_canceled = |session: &&Session| {
            session.activity.unanswered_for() >= LONG_STATEMENT
                && fitness(&session.server) != Fitness::Unusable
        };
        let may_be_joined = |session: &&Session| match fitness(&session.server) {
            Fitness::Preferred => true,
            Fitness::Tolerated => {
                session.was_preferred && session.activity.age() < FURTHER_CONNECTIONS
            }
            Fitness::Unusable => false,
        };
        let session = newest_first.clone().find(may_be_canceled);
        Some(&session.or_else(|| newest_first.find(may_be_joined))?.server)
    }

    /// Ends sessions without any data for `idle_timeout`. Must be called `rounds` times during each `idle_timeout`.
    pub fn end_idle(&mut self, rounds: u32) {
        for session in self.open.values_mut() {
            let transferred = session.activity.transferred.swap(false, Ordering::Relaxed);
            session.idle_rounds = if transferred { 0 } else { session.idle_rounds + 1 };
            if session.idle_rounds >= rounds {
                session.handle.abort();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::Login;

    const CLIENT: [u8; 4] = [10, 0, 0, 7];

    fn add(sessions: &mut Sessions, server: &str, was_preferred: bool) -> Arc<SessionActivity> {
        let address = (CLIENT, 1).into();
        let activity = Arc::new(SessionActivity::new(Login::new(false, Duration::ZERO), true));
        let session = Session {
            server: server.into(),
            client: address,
            source: address,
            handle: tokio::spawn(async {}).abort_handle(),
            activity: activity.clone(),
            was_preferred,
            idle_rounds: 0,
        };
        sessions.add(session, true);
        activity
    }

    /// n2 has this fitness, and other servers are preferred.
    fn server(sessions: &Sessions, of_n2: Fitness) -> Option<&str> {
        let fitness = |name: &MemberName| if name.0 == "n2" { of_n2 } else { Fitness::Preferred };
        sessions.server_of(CLIENT.into(), fitness).map(MemberName::as_str)
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_sessions_do_not_keep_a_client_on_a_lagging_standby() {
        let sessions = &mut Sessions::default();
        add(sessions, "n2", true);
        assert_eq!(server(sessions, Fitness::Tolerated), Some("n2"));
        assert_eq!(server(sessions, Fitness::Unusable), None);
        tokio::time::advance(FURTHER_CONNECTIONS).await;
        add(sessions, "n2", false);
        assert_eq!(server(sessions, Fitness::Tolerated), None);
        assert_eq!(server(sessions, Fitness::Preferred), Some("n2"));
        (1..=2).for_each(|number| sessions.remove(number));
        assert_eq!(server(sessions, Fitness::Preferred), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_statement_can_be_canceled_on_a_lagging_standby() {
        let sessions = &mut Sessions::default();
        let report = add(sessions, "n2", true);
        report.client_has_sent(b"Q");
        tokio::time::advance(FURTHER_CONNECTIONS).await;
        add(sessions, "n3", true);
        assert_eq!(server(sessions, Fitness::Tolerated), Some("n2"));
        report.server_has_sent(b"");
        assert_eq!(server(sessions, Fitness::Tolerated), Some("n3"));
    }
}
