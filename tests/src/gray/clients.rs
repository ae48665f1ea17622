//! Two clients that write: one opens a connection for each row, and one keeps its connection, like a pool.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls};

use crate::cluster::PASSWORD;

/// The clients' table. Their statements are logged, so that they depend on the log.
pub const TABLE: &str = "CREATE TABLE gray (id bigint PRIMARY KEY, filler text); GRANT ALL ON gray TO tester; \
                         ALTER ROLE tester SET log_statement = 'mod'";
/// After this time without an answer, a client tries the next address.
const PATIENCE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// Some faults stop the clients only after a while.
const OBSERVATION: Duration = Duration::from_secs(12);
/// Writes have resumed if each client has written within this time.
const RECENT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Shared {
    must_end: AtomicBool,
    last_id: AtomicI64,
    /// For each client: its acknowledged rows, with the times.
    acks: Mutex<[Vec<(i64, Instant)>; 2]>,
}

/// They write until the value is dropped.
pub struct Clients(Arc<Shared>);

impl Clients {
    /// The clients have a thread of their own, in the network of the calling one. `addresses` are hosts and ports.
    pub fn start(addresses: Vec<(String, u16)>) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        let clients = Self(shared.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::join!(shared.run(&addresses, false), shared.run(&addresses, true))
            })
        });
        Ok(clients)
    }

    /// Observes the clients from now on, until both write. Returns the longest time in which one of them did not.
    pub async fn longest_pause(&self, limit: Duration) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let (longest, current) = self.pauses_since(began);
            if began.elapsed() >= OBSERVATION && current < RECENT {
                return Ok(longest);
            }
            ensure!(began.elapsed() < limit, "a client has not written for {current:.0?}");
            sleep(PAUSE).await;
        }
    }

    /// The longest pause of a client, and the longest one that has not ended.
    fn pauses_since(&self, began: Instant) -> (Duration, Duration) {
        let (mut longest, mut current) = (Duration::ZERO, Duration::ZERO);
        for acks in self.0.acks.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let mut last = began;
            for (_, at) in &acks[acks.partition_point(|(_, at)| *at < began)..] {
                longest = longest.max(at.duration_since(last));
                last = *at;
            }
            current = current.max(last.elapsed());
        }
        (longest.max(current), current)
    }

    /// Fails if the primary lacks an acknowledged row, and otherwise returns their number. `query` runs a statement there.
    pub fn check_rows(&self, query: impl Fn(&str) -> Result<String>) -> Result<usize> {
        let acks = self.0.acks.lock().unwrap_or_else(PoisonError::into_inner).concat();
        let rows = query("SELECT id FROM gray")?;
        let present: BTreeSet<i64> = rows.lines().map(str::parse).collect::<Result<_, _>>()?;
        let lost = acks.iter().filter(|(id, _)| !present.contains(id)).count();
        ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", acks.len());
        Ok(acks.len())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.0.must_end.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    async fn run(&self, addresses: &[(String, u16)], keeps_connection: bool) {
        for (host, port) in addresses.iter().cycle() {
            let mut config = Config::new();
            config.host(host).port(*port).user("tester").password(PASSWORD).dbname("postgres");
            // An error only makes the client try the next address.
            while self.session(&config, keeps_connection).await.is_ok() {
                if self.must_end.load(Ordering::Relaxed) {
                    return;
                }
            }
            if self.must_end.load(Ordering::Relaxed) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    async fn session(&self, config: &Config, keeps_connection: bool) -> Result<()> {
        let (client, connection) = timeout(PATIENCE, config.connect(NoTls)).await??;
        let work = async move {
            loop {
                let id = self.last_id.fetch_add(1, Ordering::Relaxed);
                // Long rows soon need a new page, and long statements soon fill the pipe to the log.
                let sql = format!("INSERT INTO gray VALUES ({id}, '{}')", "x".repeat(1500));
                timeout(PATIENCE, client.batch_execute(&sql)).await??;
                let client_number = usize::from(keeps_connection);
                self.acks.lock().unwrap_or_else(PoisonError::into_inner)[client_number]
                    .push((id, Instant::now()));
                sleep(if keeps_connection { PAUSE } else { PAUSE * 4 }).await;
                if !keeps_connection || self.must_end.load(Ordering::Relaxed) {
                    return anyhow::Ok(());
                }
            }
        };
        let connection = tokio::spawn(connection);
        let result = work.await;
        // A server that does not answer would keep the connection open.
        if result.is_err() {
            connection.abort();
        }
        result
    }
}
