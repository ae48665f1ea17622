//! Sessions of clients, and the meaning of their errors.
//!
//! An operation is `NotExecuted` only if it can never take effect. That is certain if COMMIT was
//! not sent, or if the server responded to it with an error that means a rollback.
//!
//! A client cancels a commit that takes long, as drivers do at their time limits. If the server reports success nevertheless,
//! the commit is acknowledged.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, NoTls};

pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const CANCEL_AFTER: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// Why an operation did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationError {
    /// The operation was not executed, and never will be.
    NotExecuted(String),
    /// The operation may have been executed, or may still take effect.
    Unknown(String),
}

/// An error before COMMIT: the server rolls the transaction back.
impl From<tokio_postgres::Error> for OperationError {
    fn from(why: tokio_postgres::Error) -> Self {
        Self::NotExecuted(message(&why))
    }
}

pub struct Session {
    pub client: Client,
    /// The task that reads the server's messages.
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Opens a session.
///
/// # Errors
/// If the session cannot be opened; nothing was sent that could take effect.
pub async fn connect(config: &Config) -> Result<Session, String> {
    let opened = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(config.connect(NoTls))).await;
    let (client, connection) =
        opened.map_err(|_| "timeout while connecting".to_owned())?.map_err(|why| message(&why))?;
    let driver = tokio::spawn(async move { drop(connection.await) });
    Ok(Session { client, driver })
}

impl Session {
    /// Runs a transaction at an isolation level.
    ///
    /// # Errors
    /// If the transaction was not committed, or its outcome is unknown. In the first case, call
    /// [`Self::roll_back`] before the next transaction. In the second case, the session must not be
    /// used again.
    pub async fn transaction<T>(
        &self,
        level: &str,
        work: impl AsyncFnOnce(&Client) -> Result<T, OperationError>,
    ) -> Result<T, OperationError> {
        let begin = format!("BEGIN ISOLATION LEVEL {level}");
        with_statement_timeout(self.client.batch_execute(&begin))
            .await
            .map_err(OperationError::NotExecuted)??;
        let done = with_statement_timeout(work(&self.client))
            .await
            .map_err(OperationError::NotExecuted)??;
        match with_statement_timeout(self.commit()).await {
            Ok(Ok(())) => Ok(done),
            Ok(Err(why)) => Err(commit_error(&why)),
            Err(why) => Err(OperationError::Unknown(why)),
        }
    }

    async fn commit(&self) -> Result<(), tokio_postgres::Error> {
        let mut commit = std::pin::pin!(self.client.batch_execute("COMMIT"));
        if let Ok(result) = tokio::time::timeout(CANCEL_AFTER, &mut commit).await {
            return result;
        }
        let cancel = self.client.cancel_token();
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(cancel.cancel_query(NoTls))).await;
        commit.await
    }

    /// Ends the transaction of an operation that was not executed. Returns whether the session can
    /// be used again.
    pub async fn roll_back(&self) -> bool {
        let rolled_back =
            tokio::time::timeout(CONNECT_TIMEOUT, self.client.batch_execute("ROLLBACK")).await;
        matches!(rolled_back, Ok(Ok(())))
    }
}

/// The meaning of an error of COMMIT. The transaction was rolled back if the SQLSTATE has class 40,
/// except 40003 (statement completion unknown), or class 23 (constraint violation). After any other
/// error, the outcome is unknown.
fn commit_error(why: &tokio_postgres::Error) -> OperationError {
    let code = why.code().map(|code| code.code().to_owned()).unwrap_or_default();
    let aborted = code.starts_with("40") && code != "40003";
    if aborted || code.starts_with("23") {
        OperationError::NotExecuted(message(why))
    } else {
        OperationError::Unknown(message(why))
    }
}

async fn with_statement_timeout<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let done = tokio::time::timeout(STATEMENT_TIMEOUT, Box::pin(work)).await;
    done.map_err(|_| format!("no response within {} s", STATEMENT_TIMEOUT.as_secs()))
}

/// The message, with the SQLSTATE if the error comes from the server.
fn message(why: &tokio_postgres::Error) -> String {
    match why.as_db_error() {
        Some(db) => format!("{} ({})", db.message(), db.code().code()),
        None => why.to_string(),
    }
}
