//! A session with the source or with this member, whose errors say which one it is.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use howdah_pgdata::session::{Session, SessionError, TextRow};
use howdah_pgdata::tool::ToolError;

const LOCK_NOT_AVAILABLE: &str = "55P03";
/// A table, a function, a schema, a column or another object does not exist.
pub(crate) const UNDEFINED: [&str; 5] = ["42P01", "42883", "3F000", "42703", "42704"];
const LOCK_ATTEMPTS: u32 = 10;
/// A text names this many objects.
const NAMED: usize = 8;

/// Both servers must print each value in the same way. A parameter that the server does not know is skipped.
pub const SETTINGS: &str = "SET search_path = pg_catalog; SELECT set_config(name, value, false) FROM (VALUES \
    ('default_transaction_read_only', 'off'), ('default_transaction_isolation', 'read committed'), ('row_security', 'off'), \
    ('statement_timeout', '0'), ('transaction_timeout', '0'), ('idle_session_timeout', '0'), ('lock_timeout', '3s'), \
    ('idle_in_transaction_session_timeout', '0'), ('synchronous_commit', 'local'), ('standard_conforming_strings', 'on'), \
    ('client_min_messages', 'error'), ('jit', 'off'), ('TimeZone', 'UTC'), ('DateStyle', 'ISO'), ('IntervalStyle', 'postgres'), \
    ('extra_float_digits', '3'), ('bytea_output', 'hex'), ('lc_monetary', 'C'), ('quote_all_identifiers', 'off'), \
    ('tcp_keepalives_idle', '30'), ('tcp_keepalives_interval', '5'), ('tcp_keepalives_count', '6') \
    ) wanted(name, value) JOIN pg_settings USING (name)";

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct MigrationError {
    text: String,
    /// The SQLSTATE, if a server has refused a statement.
    code: Option<String>,
    /// It has occurred several times already.
    pub(crate) is_lasting: bool,
}

pub type Result<T> = std::result::Result<T, MigrationError>;

pub fn error(text: impl Display) -> MigrationError {
    MigrationError { text: text.to_string(), code: None, is_lasting: false }
}

impl MigrationError {
    pub(crate) fn lasting(self) -> Self {
        Self { is_lasting: true, ..self }
    }

    pub fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }

    pub fn has_code_in(&self, codes: &[&str]) -> bool {
        codes.iter().any(|code| self.has_code(code))
    }

    pub fn is_refusal(&self) -> bool {
        self.code.is_some()
    }

    pub fn is_lock_timeout(&self) -> bool {
        self.has_code(LOCK_NOT_AVAILABLE)
    }
}

impl From<SessionError> for MigrationError {
    fn from(why: SessionError) -> Self {
        error(why)
    }
}

impl From<std::io::Error> for MigrationError {
    fn from(why: std::io::Error) -> Self {
        error(format!("cannot use a temporary file or a pipe: {why}"))
    }
}

impl From<ToolError> for MigrationError {
    fn from(why: ToolError) -> Self {
        match why {
            ToolError::Failed { message, .. } if !message.is_empty() => error(message),
            other => error(other),
        }
    }
}

/// `a, b, and 3 more`
pub fn some_of(names: impl IntoIterator<Item: Display>) -> String {
    let mut names = names.into_iter();
    let mut shown: Vec<String> = names.by_ref().take(NAMED).map(|name| name.to_string()).collect();
    let others = names.count();
    shown.extend((others > 0).then(|| format!("and {others} more")));
    shown.join(", ")
}

pub struct Side {
    pub session: Session,
    /// `the source`, or the name of this member.
    pub name: String,
}

impl Side {
    /// The rows of each statement.
    pub async fn results(&self, sql: &str) -> Result<Vec<Vec<TextRow>>> {
        self.session.rows(sql).await.map_err(|why| self.failure(why))
    }

    pub fn failure(&self, why: SessionError) -> MigrationError {
        match why {
            SessionError::Statement { code, message, .. } => {
                MigrationError { code: Some(code), ..error(format!("{}: {message}", self.name)) }
            }
            other => error(format!("{}: {other}", self.name)),
        }
    }

    /// The rows of the last statement.
    pub async fn rows(&self, sql: &str) -> Result<Vec<TextRow>> {
        Ok(self.results(sql).await?.pop().unwrap_or_default())
    }

    pub async fn run(&self, sql: &str) -> Result<()> {
        self.rows(sql).await.map(drop)
    }

    /// For a transaction that needs locks. Between the attempts, the sessions that have queued behind it continue.
    pub async fn run_when_unlocked(&self, sql: &str) -> Result<()> {
        for _ in 1..LOCK_ATTEMPTS {
            match self.run(sql).await {
                Err(why) if why.is_lock_timeout() => {
                    tokio::time::sleep(Duration::from_millis(500)).await
                }
                result => return result,
            }
        }
        self.run(sql).await
    }

    /// The first column, without its nulls.
    pub async fn texts(&self, sql: &str) -> Result<Vec<String>> {
        let rows = self.rows(sql).await?;
        Ok(rows.iter().filter_map(|row| row.maybe(0, "a name").ok()?).collect())
    }

    /// The second column, by the first.
    pub async fn pairs(&self, sql: &str) -> Result<BTreeMap<String, String>> {
        let rows = self.rows(sql).await?;
        rows.iter().map(|row| Ok((row.value(0, "a name")?, row.value(1, "its value")?))).collect()
    }

    pub async fn value<T: FromStr>(&self, sql: &str) -> Result<T> {
        Ok(self.rows(sql).await?.pop().unwrap_or_default().value(0, "a query")?)
    }

    pub async fn holds(&self, condition: &str) -> Result<bool> {
        Ok(self.value::<String>(&format!("SELECT coalesce(({condition}), false)")).await? == "t")
    }

    /// Whether the server accepts the statements.
    pub async fn accepts(&self, sql: &str) -> Result<bool> {
        match self.run(sql).await {
            Err(why) if why.is_refusal() => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Runs the statements that a query returns.
    pub async fn run_each(&self, query: &str) -> Result<()> {
        for sql in self.texts(query).await? {
            self.run_when_unlocked(&sql).await?;
        }
        Ok(())
    }
}
