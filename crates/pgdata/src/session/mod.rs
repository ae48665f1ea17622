//! Sessions with PostgreSQL, usually with the local server over its Unix socket as the superuser.
//!
//! Every session sets its own search path and time limits and does not wait for synchronous
//! standbys, so that no setting of a role, no lock and no disconnected standby can block the agent.
//! Each call ends within its time limit, and its error shows whether the server is alive.

mod backends;
mod clients;
mod copy;
mod prepared;
mod probe;
mod text_row;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use howdah_core::Lsn;
use howdah_os::time_limit::while_running;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, Connection, NoTls, Row, SimpleQueryMessage, Socket};

use crate::tool::stall;
use crate::versions;

pub use backends::client_session;
pub use clients::ClientProgress;
pub use probe::{Probe, Replication, Slot, WalReceiver};
pub use text_row::TextRow;

/// Settings of every session; times are in ms. `statement_timeout` is added for each session.
const PINNED: &str = "-c search_path=pg_catalog -c synchronous_commit=local -c jit=off \
    -c default_transaction_read_only=off -c client_min_messages=warning -c lock_timeout=2000 \
    -c idle_in_transaction_session_timeout=30000 -c idle_session_timeout=0 \
    -c role=none -c default_transaction_isolation=read\\ committed -c DateStyle=ISO \
    -c standard_conforming_strings=on -c max_parallel_workers_per_gather=0 -c exit_on_error=off \
    -c local_preload_libraries= -c post_auth_delay=0";
/// Further settings that only a superuser may change. Ordinary event triggers do not fire for a replica.
const PINNED_BY_SUPERUSER: &str = "-c session_replication_role=replica";
/// A missing library must not lock out the agent.
const NO_PRELOAD: &str = "-c session_preload_libraries=";

/// Keeps the agent's statements out of PostgreSQL's log and statistics. The probes alone would write thousands of lines an hour.
const QUIET: &str = "-c log_statement=none -c log_min_duration_statement=-1 -c log_min_duration_sample=-1 \
    -c log_transaction_sample_rate=0 -c log_duration=off -c log_disconnections=off -c pgaudit.log=none \
    -c auto_explain.log_min_duration=-1 -c pg_stat_statements.track=none";

/// The databases to which Howdah connects, in this order. Users may drop or close any one of them.
pub const DATABASES: [&str; 2] = ["postgres", "template1"];

/// The role and the database of a local session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account<'a> {
    pub user: &'a str,
    pub database: &'static str,
    pub is_superuser: bool,
    /// Major version of the server.
    pub major: u32,
}

impl Account<'_> {
    fn settings(&self) -> String {
        format!(
            "{}{} ",
            self.settings_with_preload(),
            if self.is_superuser { NO_PRELOAD } else { "" }
        )
    }

    fn settings_with_preload(&self) -> String {
        let is_new = versions::has_login_triggers(self.major);
        let settings = [
            (self.is_superuser, PINNED_BY_SUPERUSER),
            (is_new, "-c transaction_timeout=0"),
            (is_new && self.is_superuser, "-c event_triggers=off"),
        ];
        settings
            .into_iter()
            .filter(|(applies, _)| *applies)
            .flat_map(|(_, text)| [text, " "])
            .collect()
    }
}

/// `PGOPTIONS` for a program that connects as the superuser. Its statements may take any time.
pub fn options_for_program(major: u32) -> String {
    let own = Account { user: "", database: DATABASES[0], is_superuser: true, major }.settings();
    format!(
        "{PINNED} {own} -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0"
    )
}

/// The message `SSLRequest`, which a server answers with one byte.
pub const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// How long a closed session may take to disconnect from the server.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

static TRANSACTIONS: AtomicU64 = AtomicU64::new(0);

/// The number of transactions of this process: one for each login and for each call.
pub fn transactions() -> u64 {
    TRANSACTIONS.load(Ordering::Relaxed)
}

/// Why a session failed, which also shows whether the server is alive.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// PostgreSQL is not running. From `accepts_connections` also: the queue for new connections is
    /// full.
    #[error("PostgreSQL refuses connections: {0}")]
    Refused(std::io::Error),
    /// PostgreSQL hangs, or its machine is overloaded.
    #[error("PostgreSQL did not answer within {0:?}")]
    TimedOut(Duration),
    /// All connections are in use.
    #[error("PostgreSQL has no free connection: {0}")]
    TooManyClients(String),
    /// PostgreSQL is starting, recovering to consistency, or shutting down.
    #[error("PostgreSQL does not accept sessions while it starts or stops: {0}")]
    StartingUp(String),
    #[error("PostgreSQL rejected the login: {0}; check its HBA file and the role's password")]
    AuthFailed(String),
    #[error("lost the connection to PostgreSQL: {0}")]
    Lost(String),
    #[error("a PostgreSQL statement failed: {message} (SQLSTATE {code})")]
    Statement {
        code: String,
        message: String,
        /// The file of PostgreSQL's source code that has raised the error. Unlike the message, it is never translated.
        origin: String,
    },
    /// This member's certificates cannot be used.
    #[error("{0}")]
    Certificates(String),
    /// A result has an unexpected form.
    #[error("unexpected answer from PostgreSQL ({what}): {detail}")]
    Answer {
        /// The query or column.
        what: &'static str,
        detail: String,
    },
}

impl SessionError {
    /// Whether this error proves that the server is alive, because it answered.
    pub fn proves_server_alive(&self) -> bool {
        matches!(
            self,
            Self::TooManyClients(_)
                | Self::StartingUp(_)
                | Self::AuthFailed(_)
                | Self::Statement { .. }
                | Self::Answer { .. }
        )
    }

    /// Whether another role or database may work, if this error has prevented a session.
    pub fn depends_on_account(&self) -> bool {
        matches!(self, Self::AuthFailed(_) | Self::Statement { .. })
    }

    /// Classifies an error of the driver.
    pub(crate) fn of(error: tokio_postgres::Error) -> Self {
        if let Some(db) = error.as_db_error() {
            let message = db.message().to_owned();
            let code = db.code();
            return match code.code() {
                c if c == SqlState::TOO_MANY_CONNECTIONS.code() => Self::TooManyClients(message),
                c if c == SqlState::CANNOT_CONNECT_NOW.code() => Self::StartingUp(message),
                c if c.starts_with("28") => Self::AuthFailed(message),
                c if c.starts_with("57P") => Self::Lost(message),
                c => Self::Statement {
                    code: c.to_owned(),
                    message,
                    origin: db.file().unwrap_or_default().to_owned(),
                },
            };
        }
        let text = error.to_string();
        match error.into_source().map(|s| s.downcast::<std::io::Error>()) {
            Some(Ok(io)) => match io.kind() {
                std::io::ErrorKind::ConnectionRefused | std::io::ErrorKind::NotFound => {
                    Self::Refused(*io)
                }
                // The queue for new connections is full, because the server has stopped accepting them.
                std::io::ErrorKind::WouldBlock => Self::TimedOut(Duration::ZERO),
                _ => Self::Lost(format!("{text}: {io}")),
            },
            Some(Err(other)) => Self::Lost(format!("{text}: {other}")),
            None => Self::Lost(text),
        }
    }
}

/// Clones share one connection, which is closed when the last of them is dropped.
#[derive(Clone)]
pub struct Session {
    client: Arc<Client>,
    timeout: Duration,
    /// If set, `timeout` applies only to the time in which this backend does nothing.
    watched_pid: Option<u32>,
    pub database: &'static str,
    pub is_superuser: bool,
    statements: Arc<prepared::Statements>,
    /// Dropped with the session. [`drive`] then has `CLOSE_LIMIT` to close the connection.
    _open: Arc<oneshot::Sender<()>>,
}

/// Runs the connection until the session is dropped, and then closes it properly. If a client
/// disconnects without a message, its backend logs errors. If that backend is terminated at the
/// same moment, it can deadlock in its own exit (this was observed), and a fast shutdown waits for
/// it. A server that hangs gets only `CLOSE_LIMIT`.
async fn drive<S, T>(mut connection: Connection<S, T>, open: oneshot::Receiver<()>)
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    let ended = async {
        let _ = open.await;
        tokio::time::sleep(CLOSE_LIMIT).await;
    };
    tokio::select! {
        done = &mut connection => if let Err(error) = done {
            tracing::debug!(%error, "a PostgreSQL session ended with an error");
        },
        () = ended => {}
    }
}

/// Opens a session with the local server. `timeout` limits the connection attempt and each later
/// call.
pub async fn connect(
    socket_dir: &Path,
    port: u16,
    account: Account<'_>,
    timeout: Duration,
) -> Result<Session, SessionError> {
    connect_to_database(socket_dir, port, (account, account.database), timeout).await
}

/// Like [`connect`], but to a database of the user.
pub async fn connect_to_database(
    socket_dir: &Path,
    port: u16,
    (account, database): (Account<'_>, &str),
    timeout: Duration,
) -> Result<Session, SessionError> {
    let mut config = Config::new();
    config
        .host_path(socket_dir)
        .port(port)
        .user(account.user)
        .options(account.settings() + if account.is_superuser { QUIET } else { "" })
        .dbname(database);
    let session = connect_with(config, account.database, NoTls, timeout).await?;
    Ok(Session { is_superuser: account.is_superuser, ..session })
}

/// Like [`connect_to_database`] as the superuser, but the session loads the libraries that those of clients load. If it is
/// dropped during a statement, the server ends this statement.
pub async fn connect_like_client(
    socket_dir: &Path,
    port: u16,
    (account, database): (Account<'_>, &str),
    timeout: Duration,
) -> Result<Session, SessionError> {
    let options = format!(
        "{}{QUIET} -c client_connection_check_interval=200",
        account.settings_with_preload()
    );
    let mut config = Config::new();
    config.host_path(socket_dir).port(port).user(account.user).options(options).dbname(database);
    connect_with(config, account.database, NoTls, timeout).await
}

/// Opens a session with this configuration and the settings of every session.
pub(crate) async fn connect_with<T>(
    mut config: Config,
    database: &'static str,
    tls: T,
    timeout: Duration,
) -> Result<Session, SessionError>
where
    T: MakeTlsConnect<Socket>,
    T::Stream: Send + 'static,
{
    let limit = timeout.as_millis().max(1);
    let more = config.get_options().unwrap_or_default().to_owned();
    config.application_name("howdah");
    if config.get_dbname().is_none() {
        config.dbname(database);
    }
    config.options(format!("{PINNED} {more} -c statement_timeout={limit}"));
    // Boxed, because the driver's future is large and would be part of every future that connects.
    let connecting = Box::pin(config.connect(tls));
    let connected = while_running(timeout, connecting).await;
    let (client, connection) =
        connected.map_err(|_| SessionError::TimedOut(timeout))?.map_err(SessionError::of)?;
    TRANSACTIONS.fetch_add(1, Ordering::Relaxed);
    Ok(Session { database, ..Session::over(client, connection, timeout) })
}

/// Checks whether the postmaster accepts a connection and starts a backend that answers. If so, the
/// server is alive, even if it accepts no sessions. This function sends only an `SSLRequest`: the
/// backend answers it before it reads a catalog, and logs nothing if the client then disconnects.
///
/// Fails with `TimedOut` if the server hangs, with `Refused` if no server is listening or the queue
/// for new connections is full, and with `Lost` if the backend ended without an answer.
pub async fn accepts_connections(
    socket_dir: &Path,
    port: u16,
    limit: Duration,
) -> Result<(), SessionError> {
    let asked = async {
        let path = crate::sockets::file(socket_dir, port);
        let mut stream =
            tokio::net::UnixStream::connect(path).await.map_err(SessionError::Refused)?;
        let answered = async {
            stream.write_all(&TLS_REQUEST).await?;
            stream.read_exact(&mut [0]).await
        };
        let answered: std::io::Result<_> = answered.await;
        answered.map_err(|why| SessionError::Lost(why.to_string()))?;
        Ok(())
    };
    let asked = while_running(limit, std::pin::pin!(asked)).await;
    asked.unwrap_or(Err(SessionError::TimedOut(limit)))
}

/// What the postmaster says if it cannot start a process for a new connection. It sends this at once, as a message of the
/// previous protocol, which the driver takes for a lost connection.
pub async fn refusal_of_postmaster(socket_dir: &Path, port: u16) -> Option<String> {
    let path = crate::sockets::file(socket_dir, port);
    let mut stream = tokio::net::UnixStream::connect(path).await.ok()?;
    let mut message = [0; 256];
    let length = tokio::time::timeout(CLOSE_LIMIT, stream.read(&mut message)).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(message[..length].strip_prefix(b"E")?);
    Some(text.trim_end_matches(['\0', '\n']).to_owned())
}

impl Session {
    /// A session on an existing connection, which a separate task runs from now on.
    pub(crate) fn over<S, T>(
        client: Client,
        connection: Connection<S, T>,
        timeout: Duration,
    ) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (open, ended) = oneshot::channel();
        tokio::spawn(drive(connection, ended));
        let client = Arc::new(client);
        let _open = Arc::new(open);
        Self {
            client,
            timeout,
            watched_pid: None,
            database: DATABASES[0],
            is_superuser: false,
            statements: Arc::default(),
            _open,
        }
    }

    /// The same connection, with another time limit for the answers. The server keeps its `statement_timeout`.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// For a local session whose statements grow with the data: they may take any time while the backend works.
    pub async fn for_long_work(self) -> Result<Self, SessionError> {
        let row = self
            .row("SELECT pg_backend_pid(), set_config('statement_timeout', '0', false)")
            .await?;
        Ok(Self { watched_pid: Some(row.value(0, "a process id")?), ..self })
    }

    async fn until_timed_out(&self) {
        if self.watched_pid.is_none() {
            let _ = while_running(self.timeout, std::future::pending::<()>()).await;
            return;
        }
        let (_, limit) = tokio::sync::watch::channel(self.timeout);
        Box::pin(stall::until_stalled(self.watched_pid, Some(stall::Limit::Asleep(limit)))).await;
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    async fn limited<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, SessionError> {
        let done = tokio::select! {
            biased;
            done = Box::pin(work) => done.map_err(SessionError::of),
            () = self.until_timed_out() => Err(SessionError::TimedOut(self.timeout)),
        };
        TRANSACTIONS.fetch_add(1, Ordering::Relaxed);
        done
    }

    /// Runs a query. The server binds the parameters.
    pub async fn query(
        &self,
        sql: &str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, SessionError> {
        // This needs one round trip instead of three.
        if params.is_empty() {
            return self.limited(self.client.query_typed(sql, &[])).await;
        }
        self.limited(self.client.query(sql, params)).await
    }

    /// Runs statements separated by semicolons in one round trip, and returns the rows of each. If
    /// a statement fails, those after it are not run.
    pub async fn rows(&self, sql: &str) -> Result<Vec<Vec<TextRow>>, SessionError> {
        let mut answers = Vec::new();
        let mut rows = Vec::new();
        for message in self.limited(self.client.simple_query(sql)).await? {
            match message {
                SimpleQueryMessage::Row(row) => rows.push(TextRow::of(&row)),
                SimpleQueryMessage::CommandComplete(_) => answers.push(std::mem::take(&mut rows)),
                _ => {}
            }
        }
        Ok(answers)
    }

    /// The first row of a query's result, in one round trip. Fails with `Answer` if there is none.
    pub async fn row(&self, sql: &str) -> Result<TextRow, SessionError> {
        let row = self.rows(sql).await?.into_iter().flatten().next();
        row.ok_or_else(|| SessionError::Answer { what: "a query", detail: "no row".to_owned() })
    }

    /// Runs statements separated by semicolons.
    pub async fn execute(&self, sql: &str) -> Result<(), SessionError> {
        self.limited(self.client.batch_execute(sql)).await
    }

    /// Parameters whose new value requires a restart, with the current and the new value as
    /// `old->new`.
    pub async fn pending_restart(&self) -> Result<BTreeMap<String, String>, SessionError> {
        // In pg_file_settings, a new value that requires a restart has an error. The target timeline is left out,
        // because Howdah chooses it for each start.
        let sql = "SELECT s.name, s.setting, coalesce((SELECT f.setting FROM pg_file_settings f \
                   WHERE f.name = s.name AND f.error IS NOT NULL ORDER BY f.seqno DESC LIMIT 1), \
                   (SELECT f.setting FROM pg_file_settings f WHERE f.name = s.name \
                   ORDER BY f.seqno DESC LIMIT 1), s.boot_val, '') \
                   FROM pg_settings s WHERE s.pending_restart AND s.name <> 'recovery_target_timeline'";
        let rows = self.query(sql, &[]).await?;
        let text = |row: &Row, index: usize| {
            row.try_get::<_, String>(index).map_err(|error| SessionError::Answer {
                what: "pg_settings",
                detail: error.to_string(),
            })
        };
        // PostgreSQL also marks a parameter that has left its files, but keeps its value.
        rows.iter()
            .filter(|row| text(row, 1).ok() != text(row, 2).ok())
            .map(|row| Ok((text(row, 0)?, format!("{}->{}", text(row, 1)?, text(row, 2)?))))
            .collect()
    }

    /// Whether neither an upstream server nor an archive is configured as a source of WAL. Call
    /// this on a new session, because its settings are those that the postmaster has read.
    pub async fn has_no_wal_source(&self) -> Result<bool, SessionError> {
        let sql = "SELECT current_setting('primary_conninfo'), current_setting('restore_command')";
        let row = self.row(sql).await?;
        Ok(row.text(0, "a query")?.trim().is_empty() && row.text(1, "a query")?.trim().is_empty())
    }

    /// End of the replayed WAL. `None` if the server started without recovery.
    pub async fn replayed(&self) -> Result<Option<Lsn>, SessionError> {
        let row = self.row("SELECT pg_last_wal_replay_lsn()::text").await?;
        row.maybe(0, "pg_last_wal_replay_lsn")
    }

    /// Runs a checkpoint, which may take up to `limit` instead of the session's timeout.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), SessionError> {
        let millis = limit.as_millis().max(1);
        let sql = format!("SET statement_timeout = {millis}");
        self.execute(&sql).await?;
        let work = Box::pin(self.client.batch_execute("CHECKPOINT"));
        let done = tokio::time::timeout(limit, work).await;
        done.map_err(|_| SessionError::TimedOut(limit))?.map_err(SessionError::of)?;
        self.execute(&format!("SET statement_timeout = {}", self.timeout.as_millis().max(1))).await
    }

    /// Like [`Self::checkpoint`], for a checkpoint that only makes later steps faster. Before version 15, only a
    /// superuser may request one.
    pub async fn checkpoint_if_allowed(&self, limit: Duration) -> Result<(), SessionError> {
        match self.checkpoint(limit).await {
            Err(SessionError::Statement { code, .. })
                if code == SqlState::INSUFFICIENT_PRIVILEGE.code() =>
            {
                Ok(())
            }
            other => other,
        }
    }

    /// Queries the current state of the server.
    pub async fn probe(&self) -> Result<Probe, SessionError> {
        probe::probe(self).await
    }
}

/// A column of a row. An unexpected type or NULL is an error, not a panic.
pub fn get<'a, T: tokio_postgres::types::FromSql<'a>>(
    row: &'a Row,
    column: usize,
    what: &'static str,
) -> Result<T, SessionError> {
    row.try_get(column).map_err(|e| SessionError::Answer { what, detail: e.to_string() })
}

/// Quotes an identifier.
pub use howdah_core::text::sql_name as identifier;

/// Quotes a string, independently of `standard_conforming_strings`.
pub fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
