//! Clients that connect through the proxy for each write, and record its outcome.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::cluster::{Cluster, PASSWORD};

/// Starts above the values that `Writer` writes.
static NEXT: AtomicI64 = AtomicI64::new(1_000_000_000);

#[derive(Clone, Debug)]
pub struct Attempt {
    /// When the client started to connect.
    pub at: Instant,
    /// When the client knew the outcome.
    pub until: Instant,
    pub outcome: Outcome,
}

/// The outcome of an attempt, as the client sees it.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The client could not connect. Contains the error.
    Refused(String),
    /// The client was connected, but the write failed. Contains the SQLSTATE, or an empty string if the
    /// connection broke.
    Broken(String),
    /// The server with this port acknowledged the write.
    Wrote { id: i64, port: u16 },
}

/// Running clients. They end when the value is dropped or finished.
pub struct ProxyClients {
    stop: Arc<AtomicBool>,
    attempts: Arc<Mutex<Vec<Attempt>>>,
    tasks: Vec<JoinHandle<()>>,
}

/// Connection parameters for the read-write port of a member's proxy.
pub fn read_write_config(cluster: &Cluster, index: usize) -> Config {
    let member = &cluster.members[index];
    config(&member.host, member.write_port)
}

/// Connection parameters for the read-only port of a member's proxy.
pub fn read_only_config(cluster: &Cluster, index: usize) -> Config {
    let member = &cluster.members[index];
    config(&member.host, member.read_port)
}

fn config(host: &str, port: u16) -> Config {
    let mut config = Config::new();
    config.host(host).port(port).user("tester").password(PASSWORD).dbname("postgres");
    config.connect_timeout(Duration::from_secs(40));
    config
}

/// Connects, and starts the task that processes the connection until it ends.
pub async fn session(config: &Config) -> Result<Client, tokio_postgres::Error> {
    if config.get_ssl_mode() == SslMode::Require {
        let tls = howdah_pki::unverified::client_config().expect("ring has the usual versions");
        let (client, connection) = config.connect(MakeRustlsConnect::new(tls)).await?;
        tokio::spawn(connection);
        return Ok(client);
    }
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl ProxyClients {
    /// Starts a client for each index in `members`, at the proxy of this member.
    pub fn start(cluster: &Cluster, members: &[usize]) -> Self {
        Self::with_configs(
            members.iter().map(|index| read_write_config(cluster, *index)),
            Duration::ZERO,
        )
    }

    /// Starts a client for each configuration, which waits for `pause` after each attempt.
    pub fn with_configs(configs: impl IntoIterator<Item = Config>, pause: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let attempts: Arc<Mutex<Vec<Attempt>>> = Arc::default();
        let begin = |config: Config| {
            let (stop, attempts) = (stop.clone(), attempts.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::SeqCst) {
                    let at = Instant::now();
                    let outcome = attempt(&config).await;
                    let attempt = Attempt { at, until: Instant::now(), outcome };
                    attempts.lock().unwrap_or_else(PoisonError::into_inner).push(attempt);
                    if !pause.is_zero() {
                        tokio::time::sleep(pause).await;
                    }
                }
            })
        };
        let tasks = configs.into_iter().map(begin).collect();
        Self { stop, attempts, tasks }
    }

    pub fn attempts(&self) -> Vec<Attempt> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for `count` more writes.
    pub async fn wait_for_writes(&self, count: usize) -> Result<()> {
        let wrote = || writes(&self.attempts()).len();
        let before = wrote();
        crate::wait_for("writes through the proxy", || async {
            let now = wrote() - before;
            ensure!(now >= count, "only {now} of {count} writes are acknowledged");
            Ok(())
        })
        .await
    }

    /// Lets all clients complete their current attempt, and returns all attempts.
    pub async fn finish(mut self) -> Vec<Attempt> {
        self.stop.store(true, Ordering::SeqCst);
        for task in self.tasks.drain(..) {
            let _ = task.await;
        }
        self.attempts()
    }
}

impl Drop for ProxyClients {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

async fn attempt(config: &Config) -> Outcome {
    let client = match session(config).await {
        Ok(client) => client,
        Err(why) => return Outcome::Refused(format!("{why:?}")),
    };
    let id = NEXT.fetch_add(1, Ordering::SeqCst);
    let sql = "INSERT INTO t VALUES ($1) RETURNING current_setting('port')";
    match client.query_one(sql, &[&id]).await {
        Ok(row) => {
            let port: String = row.get(0);
            Outcome::Wrote { id, port: port.parse().unwrap_or_default() }
        }
        Err(why) => {
            Outcome::Broken(why.code().map_or(String::new(), |code| code.code().to_owned()))
        }
    }
}

/// An attempt whose write was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct AcknowledgedWrite {
    /// The port of the server.
    pub port: u16,
    /// When the client started to connect.
    pub started: Instant,
    pub acknowledged: Instant,
}

pub fn writes(attempts: &[Attempt]) -> Vec<AcknowledgedWrite> {
    let write = |attempt: &Attempt| match attempt.outcome {
        Outcome::Wrote { port, .. } => {
            Some(AcknowledgedWrite { port, started: attempt.at, acknowledged: attempt.until })
        }
        _ => None,
    };
    attempts.iter().filter_map(write).collect()
}

/// Fails if the server lacks an acknowledged write.
pub async fn check_rows(config: &Config, attempts: &[Attempt]) -> Result<()> {
    let rows = session(config).await?.query("SELECT id FROM t", &[]).await?;
    let present: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
    let is_lost =
        |it: &&Attempt| matches!(it.outcome, Outcome::Wrote { id, .. } if !present.contains(&id));
    let lost = attempts.iter().filter(is_lost).count();
    ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", writes(attempts).len());
    Ok(())
}

/// The errors of attempts in which the client could not connect.
pub fn connection_errors<'v>(attempts: &'v [Attempt]) -> Vec<&'v str> {
    let why = |attempt: &'v Attempt| match &attempt.outcome {
        Outcome::Refused(why) => Some(why.as_str()),
        _ => None,
    };
    attempts.iter().filter_map(why).collect()
}

/// Like [`connection_errors`], for a pause that depends on the speed of the machine, such as that of `pg_upgrade`. If it
/// has reached the default of `proxy.hold_timeout`, connections that have waited for this long may get an error.
pub fn unjustified_errors(attempts: &[Attempt], pause: Duration) -> Vec<&str> {
    let is_long = pause >= Duration::from_secs(30);
    let mut errors = connection_errors(attempts);
    errors.retain(|why| !(is_long && why.contains("proxy.hold_timeout")));
    errors
}

/// Each time in `since` begins an interval. Returns the longest pause of each interval, sorted by duration.
/// A pause is the time between two acknowledgements, whichever clients receive them.
pub fn longest_gaps(attempts: &[Attempt], since: &[Instant]) -> Vec<Duration> {
    let mut times: Vec<Instant> = writes(attempts).iter().map(|write| write.acknowledged).collect();
    times.sort();
    let gaps: Vec<_> = times.windows(2).map(|pair| (pair[0], pair[1] - pair[0])).collect();
    let ends = since.iter().skip(1).map(Some).chain([None]);
    let longest = since.iter().zip(ends).map(|(from, to)| {
        // A pause belongs to the interval in which it ends.
        let within = gaps
            .iter()
            .filter(|(at, gap)| *at + *gap >= *from && to.is_none_or(|to| *at + *gap < *to));
        within.map(|(_, gap)| *gap).max().unwrap_or_default()
    });
    let mut longest: Vec<Duration> = longest.collect();
    longest.sort();
    longest
}
