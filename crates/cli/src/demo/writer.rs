//! The tour's client. It inserts increasing numbers on the primary and records when each was acknowledged, to measure
//! the outage and to find lost rows.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use howdah_core::Lsn;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Client, NoTls};

use super::layout::Layout;
use crate::failure::Failure;

/// After this time without an answer, the client connects again.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// Time limit for a query and its repetitions. It is long enough for another failover, which an overloaded machine can
/// cause.
const QUERY_LIMIT: Duration = Duration::from_secs(120);
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    pub(crate) id: i64,
    pub(crate) at: Instant,
    /// The WAL position of the row.
    pub(crate) lsn: Lsn,
}

/// Connects to the primary as the role `demo`.
#[derive(Clone)]
pub(crate) struct Connector {
    /// Connection parameters for each member.
    configs: Vec<tokio_postgres::Config>,
}

impl Connector {
    pub(crate) fn new(layout: &Layout) -> Connector {
        let config = |port| {
            let mut config = tokio_postgres::Config::new();
            config
                .host("127.0.0.1")
                .port(port)
                .user("demo")
                .dbname("demo")
                .password(&layout.password)
                .application_name("howdah demo")
                .connect_timeout(ANSWER_TIMEOUT)
                .target_session_attrs(TargetSessionAttrs::ReadWrite);
            config
        };
        Connector { configs: layout.members.iter().map(|m| config(m.postgres_port)).collect() }
    }

    /// Connects to the primary. Tries all members at the same time, so that one that hangs does not delay the others.
    async fn connect(&self) -> Option<Session> {
        let mut tried = JoinSet::new();
        for config in self.configs.clone() {
            tried.spawn(tokio::time::timeout(ANSWER_TIMEOUT, async move {
                config.connect(NoTls).await
            }));
        }
        while let Some(joined) = tried.join_next().await {
            if let Ok(Ok(Ok((client, connection)))) = joined {
                let driver = tokio::spawn(async move {
                    // An error appears as the failure of a query.
                    let _ = connection.await;
                });
                return Some(Session { client, driver });
            }
        }
        None
    }

    /// Repeats `work` on the primary until it succeeds.
    async fn until_done<T>(
        &self,
        what: &str,
        limit: Duration,
        work: impl AsyncFn(&Client) -> Result<T, tokio_postgres::Error>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let mut why = "no member accepts writes".to_owned();
        while began.elapsed() < limit {
            if let Some(session) = self.connect().await {
                match work(&session.client).await {
                    Ok(value) => return Ok(value),
                    Err(error) => why = error.to_string(),
                }
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
        Err(Failure::Error(format!("{what}: {why}; see the members' logs")))
    }
}

struct Session {
    client: Client,
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Writes until it is dropped.
pub(crate) struct Writer {
    connector: Connector,
    acks: Arc<Mutex<Vec<Ack>>>,
    task: JoinHandle<()>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Writer {
    /// Creates the table and starts to write.
    pub(crate) async fn start(layout: &Layout) -> Result<Writer, Failure> {
        const TABLE: &str = "CREATE TABLE IF NOT EXISTS tour (id bigint PRIMARY KEY, \
                             written timestamptz NOT NULL DEFAULT clock_timestamp())";
        let connector = Connector::new(layout);
        connector
            .until_done("cannot create the tour's table", QUERY_LIMIT, async |client| {
                client.batch_execute(TABLE).await
            })
            .await?;
        let acks = Arc::default();
        let task = tokio::spawn(write(connector.clone(), Arc::clone(&acks)));
        Ok(Writer { connector, acks, task })
    }

    /// The time of the last acknowledgement.
    pub(crate) fn last_ack(&self) -> Option<Instant> {
        self.lock().last().map(|ack| ack.at)
    }

    /// The longest time without an acknowledgement, between two moments.
    pub(crate) fn outage(&self, from: Instant, to: Instant) -> Duration {
        longest_gap(&self.lock(), from, to)
    }

    /// Returns the rows that were acknowledged before `until` and are missing on the primary. They are also removed
    /// from `acks`, so that the next step does not count them again.
    pub(crate) async fn lost(&self, until: Instant) -> Result<Vec<Ack>, Failure> {
        let rows = self
            .connector
            .until_done("cannot count the tour's rows", QUERY_LIMIT, async |client| {
                client.query("SELECT id FROM tour", &[]).await
            })
            .await?;
        let present: HashSet<i64> = rows.iter().map(|row| row.get(0)).collect();
        let mut lost = Vec::new();
        self.lock().retain(|ack| {
            let missing = ack.at < until && !present.contains(&ack.id);
            if missing {
                lost.push(*ack);
            }
            !missing
        });
        Ok(lost)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Vec<Ack>> {
        self.acks.lock()
    }
}

/// Inserts numbers until the task is aborted. An insert with an unknown result is not repeated: its number is then
/// missing, or present but not acknowledged.
async fn write(connector: Connector, acks: Arc<Mutex<Vec<Ack>>>) {
    const INSERT: &str =
        "INSERT INTO tour (id) VALUES ($1) RETURNING pg_current_wal_insert_lsn()::text";
    let mut id = 0_i64;
    loop {
        if let Some(session) = connector.connect().await
            && let Ok(Ok(insert)) =
                tokio::time::timeout(ANSWER_TIMEOUT, session.client.prepare(INSERT)).await
        {
            loop {
                id += 1;
                let answer =
                    tokio::time::timeout(ANSWER_TIMEOUT, session.client.query_one(&insert, &[&id]))
                        .await;
                let Ok(Ok(row)) = answer else { break };
                let lsn = row.get::<_, &str>(0).parse().unwrap_or_default();
                let ack = Ack { id, at: Instant::now(), lsn };
                acks.lock().push(ack);
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

fn longest_gap(acks: &[Ack], from: Instant, to: Instant) -> Duration {
    let first = acks.partition_point(|ack| ack.at <= from);
    // The first gap begins with the last acknowledgement before `from`.
    let mut last = first.checked_sub(1).map_or(from, |before| acks[before].at);
    let mut longest = Duration::ZERO;
    for ack in acks[first..].iter().take_while(|ack| ack.at <= to) {
        longest = longest.max(ack.at.duration_since(last));
        last = ack.at;
    }
    longest.max(to.saturating_duration_since(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_includes_the_time_before_the_first_and_after_the_last_write() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let acks: Vec<Ack> = [0, 10, 20, 500, 510, 530]
            .into_iter()
            .map(|ms| Ack { id: ms as i64, at: at(ms), lsn: Lsn(0) })
            .collect();
        assert_eq!(longest_gap(&acks, at(25), at(530)), Duration::from_millis(480));
        assert_eq!(longest_gap(&acks, at(505), at(530)), Duration::from_millis(20));
        assert_eq!(longest_gap(&acks, at(505), at(2530)), Duration::from_secs(2));
        assert_eq!(longest_gap(&[], at(0), at(70)), Duration::from_millis(70));
    }
}
