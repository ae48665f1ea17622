//! Opens the agent's sessions. Users can drop the database `postgres` or lock the superuser out, so the agent has a second
//! database, and the replication role as a second role.

pub mod spare_database;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, Problem};
use howdah_os::clock::boot_now;
use howdah_pgdata::session::{self, Account, DATABASES, Session, SessionError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::context::Context;

/// A kept session that does not answer within this time is not lent.
const LENDING_LIMIT: Duration = Duration::from_millis(200);

/// This is asked first, because reading `pg_locks` delays all sessions that take locks. Without `track_activities`, the
/// statement of a session is unknown.
const CONCERNS_A_DATABASE: &str = "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL)
WHERE pid <> pg_backend_pid()
  AND (state = 'disabled' OR state = 'active' AND query ~* '(drop|alter|create)[[:space:]]+database'))";
const DATABASE_IS_LOCKED: &str =
    "SELECT EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON l.objid = d.oid
WHERE d.datname = current_database() AND l.classid = 'pg_database'::regclass
  AND l.mode IN ('ShareLock', 'AccessExclusiveLock'))";

/// Ends the idle sessions of this agent in a database that such a statement has locked.
const END_AWAITED_SESSIONS: &str =
    "SELECT left(query, 60), pg_terminate_backend(pid) FROM pg_stat_activity a
WHERE application_name = 'howdah' AND usename = session_user AND client_port = -1 AND state = 'idle'
  AND datname <> current_database()
  AND EXISTS (SELECT FROM pg_locks l WHERE l.classid = 'pg_database'::regclass AND l.objid = a.datid
              AND l.mode IN ('ShareLock', 'AccessExclusiveLock'))";
/// Most sessions end within this time.
const CLOSING_TIME: Duration = Duration::from_millis(500);
const CLOSING_LIMIT: Duration = Duration::from_secs(2);

pub struct Sessions {
    pub(super) context: Arc<Context>,
    /// The index of the account that has worked last.
    account: AtomicUsize,
    /// No account could log in; see `spare_database`.
    pub(super) needs_spare: AtomicBool,
    /// The session that the probes keep open.
    kept_session: Mutex<Option<Session>>,
    /// See [`Self::for_checks`].
    check_session: Mutex<Option<Session>>,
    /// See [`Self::make_way`].
    left_first_database: Notify,
    /// When the last login began, and whether it succeeded.
    last_login: Mutex<Option<(BootInstant, bool)>>,
}

impl Sessions {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let (account, needs_spare, kept_session, check_session) = Default::default();
        Self {
            context,
            account,
            needs_spare,
            kept_session,
            check_session,
            left_first_database: Notify::new(),
            last_login: Mutex::default(),
        }
    }

    /// Offers the session of the probes to other tasks, or withdraws it.
    pub(super) fn lend(&self, session: Option<Session>) {
        *self.kept_session.lock() = session;
    }

    /// Lets the next session try the first account.
    pub(super) fn forget_account(&self) {
        self.account.store(0, Ordering::Relaxed);
    }

    /// In the order of preference.
    fn accounts(&self) -> Vec<Account<'_>> {
        let config = &self.context.config;
        let major = self.context.install().major;
        let roles = [
            (&config.postgresql.authentication.superuser.username, true),
            (&config.postgresql.authentication.replication.username, false),
        ];
        let accounts = roles.into_iter().flat_map(|(user, is_superuser)| {
            DATABASES.map(|database| Account { user, database, is_superuser, major })
        });
        accounts.collect()
    }

    /// Opens a session with the account that has worked last, or else with the first one that works. If none does, the
    /// error is that of the first account.
    pub async fn session(&self, limit: Duration) -> Result<Session, SessionError> {
        // A login waits for a statement that has locked its database. That statement may in turn wait for another session
        // of the caller, so the login begins again in the second database.
        let began = boot_now();
        let result = loop {
            tokio::select! {
                () = self.left_first_database.notified() => {}
                result = self.log_in(limit) => break result,
            }
        };
        *self.last_login.lock() = Some((began, result.is_ok()));
        result
    }

    /// When the last login of any task began, and whether it succeeded.
    pub(super) fn last_login(&self) -> Option<(BootInstant, bool)> {
        *self.last_login.lock()
    }

    /// The session of the probes, if it is open.
    pub(super) fn lent_session(&self) -> Option<Session> {
        self.kept_session.lock().clone().filter(|session| !session.is_closed())
    }

    async fn log_in(&self, limit: Duration) -> Result<Session, SessionError> {
        let accounts = self.accounts();
        let config = &self.context.config;
        let last = self.account.load(Ordering::Relaxed);
        let mut refusal = None;
        for nth in (last > 0).then_some(last).into_iter().chain(0..accounts.len()) {
            let Some(account) = accounts.get(nth) else { continue };
            match session::connect(&config.socket_dir(), config.postgresql.port, *account, limit)
                .await
            {
                Ok(session) => {
                    // This must not undo `make_way`, if that was called during the login.
                    let _ = self.account.compare_exchange(
                        last,
                        nth,
                        Ordering::Relaxed,
                        Ordering::Relaxed,
                    );
                    self.needs_spare.store(false, Ordering::Relaxed);
                    if session.is_superuser || refusal.is_some() {
                        let cause = refusal.filter(|_| !session.is_superuser);
                        let problem = cause.map(|why: SessionError| {
                            Problem::SuperuserLoginFails(Diagnostic(why.to_string()))
                        });
                        self.context.problems.set(Detector::Superuser, problem);
                    }
                    return Ok(session);
                }
                Err(why) if !why.depends_on_account() => return Err(why),
                Err(why) if nth == 0 => refusal = Some(why),
                Err(_) => {}
            }
        }
        // Like a session in the second database, it must be short: it prevents DROP DATABASE.
        if let Some(session) = self.session_in_spare(accounts[1], limit).await {
            return Ok(session);
        }
        Err(refusal.unwrap_or(SessionError::Lost("no account can log in".to_owned())))
    }

    /// The session of the regular checks, which stays open, because a new one would have to load the catalogs again. The probes
    /// have their own: a check can wait for a lock or a disk.
    pub(crate) async fn for_checks(&self, limit: Duration) -> Result<Session, SessionError> {
        if let Some(session) =
            self.check_session.lock().clone().filter(|session| !session.is_closed())
        {
            return Ok(session);
        }
        let session = self.session(limit).await?;
        // A session in another database would prevent CREATE DATABASE or DROP DATABASE.
        let may_stay =
            session.is_superuser && session.database == DATABASES[0] && self.uses_first_database();
        *self.check_session.lock() = may_stay.then(|| session.clone());
        Ok(session)
    }

    /// Called when a check has failed, because its session may hang.
    pub(crate) fn close_check_session(&self) {
        *self.check_session.lock() = None;
    }

    /// Leaves the first database if a statement is waiting to drop, rename or copy it, as the output of `pg_dumpall --clean`
    /// does. PostgreSQL waits 5 s for the other sessions.
    pub(crate) async fn make_way(&self) -> Result<(), SessionError> {
        self.close_kept_sessions_if_awaited().await?;
        if self.uses_first_database() {
            return Ok(());
        }
        // Any task can hold a session while it waits for something that the statement delays.
        tokio::time::sleep(CLOSING_TIME).await;
        let session = self.session(CLOSING_LIMIT).await?;
        for row in session.rows(END_AWAITED_SESSIONS).await?.concat() {
            let last_statement = row.text(0, "a statement")?;
            tracing::debug!(
                last_statement,
                "ended a session of the agent, because a statement needs its database"
            );
        }
        Ok(())
    }

    async fn close_kept_sessions_if_awaited(&self) -> Result<(), SessionError> {
        let mut open = [&self.kept_session, &self.check_session].into_iter();
        let session =
            open.find_map(|kept| kept.lock().clone().filter(|session| !session.is_closed()));
        let Some(session) = session else { return Ok(()) };
        for query in [CONCERNS_A_DATABASE, DATABASE_IS_LOCKED] {
            if !session.row(&session.repeated(&[query]).await?).await?.flag(0, "a database")? {
                return Ok(());
            }
        }
        let index = self.account.load(Ordering::Relaxed);
        self.account.store(index - index % DATABASES.len() + 1, Ordering::Relaxed);
        self.close_check_session();
        self.lend(None);
        self.left_first_database.notify_waiters();
        self.context.probe_soon();
        Ok(())
    }

    /// Whether sessions may stay open. One in the second database would prevent `CREATE DATABASE`.
    pub(super) fn uses_first_database(&self) -> bool {
        self.account.load(Ordering::Relaxed).is_multiple_of(DATABASES.len())
    }

    /// Uses the first database again, if it exists and no statement has locked it. `session` is in another one.
    pub(super) async fn return_to_first_database(
        &self,
        session: &Session,
    ) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_database d WHERE datname = {} AND datallowconn AND datconnlimit <> -2
                            AND NOT EXISTS (SELECT FROM pg_locks WHERE classid = 'pg_database'::regclass AND objid = d.oid))",
            session::literal(DATABASES[0])
        );
        if session.row(&sql).await?.flag(0, "a database")? {
            self.forget_account();
        }
        Ok(())
    }

    /// Lets the next session try the superuser again, if the last one could not use it.
    pub(crate) fn retry_superuser(&self) {
        if self.account.load(Ordering::Relaxed) >= DATABASES.len() {
            self.account.store(0, Ordering::Relaxed);
        }
    }

    fn superuser(&self) -> Account<'_> {
        let user = &self.context.config.postgresql.authentication.superuser.username;
        let major = self.context.install().major;
        Account { user, database: DATABASES[0], is_superuser: true, major }
    }

    pub async fn session_in(
        &self,
        database: &str,
        limit: Duration,
    ) -> Result<Session, SessionError> {
        let config = &self.context.config;
        let account = self.superuser();
        session::connect_to_database(
            &config.socket_dir(),
            config.postgresql.port,
            (account, database),
            limit,
        )
        .await
    }

    /// See [`session::connect_like_client`].
    pub(crate) async fn session_like_client(
        &self,
        database: &str,
        limit: Duration,
    ) -> Result<Session, SessionError> {
        let config = &self.context.config;
        let account = self.superuser();
        session::connect_like_client(
            &config.socket_dir(),
            config.postgresql.port,
            (account, database),
            limit,
        )
        .await
    }

    /// The session of the probes and the id of its process, if it works.
    pub(crate) async fn kept_session(&self) -> Option<(Session, i32)> {
        let session = self.kept_session.lock().clone()?.with_timeout(LENDING_LIMIT);
        let pid = session.row("SELECT pg_backend_pid()").await.ok()?.value(0, "the process id");
        Some((session, pid.ok()?))
    }

    /// A session for short statements that change no setting. It can be older than the last reload.
    pub async fn any_session(&self, limit: Duration) -> Result<Session, SessionError> {
        match self.kept_session().await {
            Some((session, _)) => Ok(session.with_timeout(limit)),
            None => self.session(limit).await,
        }
    }

    /// See [`session::refusal_of_postmaster`].
    pub(crate) async fn refusal_of_postmaster(&self) -> Option<String> {
        let config = &self.context.config;
        session::refusal_of_postmaster(&config.socket_dir(), config.postgresql.port).await
    }

    /// Checks that the postmaster accepts a connection and starts a process for it.
    pub(crate) async fn accepts(&self, limit: Duration) -> Result<(), SessionError> {
        let port = self.context.config.postgresql.port;
        session::accepts_connections(&self.context.config.socket_dir(), port, limit).await
    }
}
