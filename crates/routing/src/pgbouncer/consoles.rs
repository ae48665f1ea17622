//! The admin consoles at one address.
//!
//! With `so_reuseport`, several processes of PgBouncer share a TCP port, and the kernel chooses one for each connection. A command
//! affects only the process of its session, so reaching all processes takes many sessions.

use std::time::Duration;

use futures::future::join_all;
use howdah_config::{PgbouncerConfig, parse_pgbouncer_address};
use howdah_pgdata::pgbouncer::Console;
use howdah_pgdata::session::SessionError;
use tokio::time::{Instant, sleep};

/// Time limit for a response of the admin console, except to `PAUSE`.
pub(super) const RESPONSE_LIMIT: Duration = Duration::from_secs(1);
/// This many sessions miss one of four processes once in 25,000 times. Its clients then get an error instead of a delay.
const SESSIONS_FOR_SHARED_PORT: usize = 40;
/// A process that stays paused is an outage, so the search for one is repeated this often.
const SEARCH_ROUNDS: usize = 10;
/// How long a pause waits for PgBouncer's own logins.
const LOGIN_LIMIT: Duration = Duration::from_millis(500);
const LOGIN_INTERVAL: Duration = Duration::from_millis(5);
/// How long the session that watches a TCP port lasts. After SIGTERM, PgBouncer waits for it as for any client.
const WATCH_TIME: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Consoles {
    /// A name, an address, or the directory of a Unix socket.
    host: String,
    port: u16,
    config: PgbouncerConfig,
}

/// What a `PAUSE` has done in the process of one session.
pub(super) struct Paused {
    /// `None` if the command has not returned. The process is paused nevertheless.
    session: Option<Console>,
    /// No other session had paused the process before.
    is_first: bool,
    pub failure: Option<SessionError>,
}

impl Consoles {
    pub fn at(address: &str, config: &PgbouncerConfig) -> Self {
        // The address was checked when the configuration was read.
        let (host, port) = parse_pgbouncer_address(address).unwrap_or_default();
        Self { host, port, config: config.clone() }
    }

    fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    pub async fn open(&self) -> Result<Console, SessionError> {
        let role = &self.config.role;
        let password = role.password.as_ref().map(|password| password.reveal());
        Console::open(&self.host, self.port, &role.username, password, RESPONSE_LIMIT).await
    }

    /// At least one session with each process.
    pub async fn open_all(&self) -> Result<Vec<Console>, SessionError> {
        let mut sessions = vec![self.open().await?];
        if !self.is_socket() && sessions[0].shares_its_port(RESPONSE_LIMIT).await? {
            let others = join_all((1..SESSIONS_FOR_SHARED_PORT).map(|_| self.open())).await;
            sessions.extend(others.into_iter().flatten());
        }
        Ok(sessions)
    }

    pub async fn send_to_all(&self, command: &str) -> Result<(), SessionError> {
        let sessions = self.open_all().await?;
        let results = sessions.iter().map(|session| session.command(command, RESPONSE_LIMIT));
        join_all(results).await.into_iter().collect()
    }

    /// Resumes the processes that are paused, although it is not known which ones these are. `is_expected` says that there is
    /// one, so that the search is also repeated for an address that hides several processes, such as that of a load balancer.
    pub async fn resume_all(&self, is_expected: bool) -> Result<(), SessionError> {
        let mut has_found = false;
        for _ in 0..SEARCH_ROUNDS {
            let sessions = self.open_all().await?;
            for result in join_all(sessions.iter().map(resume)).await {
                has_found |= result?;
            }
            if sessions.len() == 1 && (has_found || !is_expected || self.is_socket()) {
                break;
            }
        }
        Ok(())
    }

    /// Returns when PgBouncer does not answer, or has closed its port.
    pub async fn until_failure(&self) -> Result<(), SessionError> {
        let socket = format!("{}/.s.PGSQL.{}", self.host, self.port);
        let (mut session, mut opened_at) = (self.open().await?, Instant::now());
        loop {
            sleep(RESPONSE_LIMIT).await;
            // PgBouncer logs each login, so a socket is watched without new ones.
            let may_be_closed = match self.is_socket() {
                true => !std::path::Path::new(&socket).exists(),
                false => opened_at.elapsed() >= WATCH_TIME,
            };
            if may_be_closed {
                (session, opened_at) = (self.open().await?, Instant::now());
            }
            session.command("SHOW VERSION", RESPONSE_LIMIT).await?;
        }
    }
}

/// `PAUSE` aborts the logins to the server, and PgBouncer takes that for their failure. After `RESUME`, it would then disconnect
/// clients until a login has succeeded.
pub(super) async fn await_logins(session: &Console) {
    let deadline = Instant::now() + LOGIN_LIMIT;
    while Instant::now() < deadline && session.has_logins(RESPONSE_LIMIT).await.unwrap_or(false) {
        sleep(LOGIN_INTERVAL).await;
    }
}

impl Paused {
    pub async fn send(session: Console, limit: Duration) -> Self {
        match session.command("PAUSE", limit).await {
            Ok(()) => Self { session: Some(session), is_first: true, failure: None },
            // Another session has reached the same process, or another member controls it, too.
            Err(why @ SessionError::Statement { .. }) if why.to_string().contains("already") => {
                Self { session: Some(session), is_first: false, failure: None }
            }
            Err(why) => Self { session: None, is_first: true, failure: Some(why) },
        }
    }

    /// PgBouncer tells its clients the version of the first server until `RECONNECT`, and the pause may have been for an upgrade.
    /// After `RESUME`, the command would abort the new logins. Returns false if it could not be sent.
    pub async fn forget_server(&self) -> bool {
        match &self.session {
            _ if !self.is_first => true,
            Some(session) => session.command("RECONNECT", RESPONSE_LIMIT).await.is_ok(),
            None => false,
        }
    }

    /// Resumes the process through the session that has paused it. Returns false if that is not possible.
    pub async fn end(&self) -> bool {
        let Some(session) = &self.session else { return false };
        resume(session).await.is_ok()
    }
}

/// Returns whether the process was paused.
async fn resume(session: &Console) -> Result<bool, SessionError> {
    match session.command("RESUME", RESPONSE_LIMIT).await {
        Ok(()) => Ok(true),
        Err(why) if why.to_string().contains("not paused") => Ok(false),
        Err(why) => Err(why),
    }
}
