//! Clients that write continuously, and record when each write was sent and acknowledged.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio_postgres::types::Type;
use tokio_postgres::{Config, NoTls};

use crate::cluster::{Cluster, PASSWORD};
use crate::test_env::PATIENCE;

/// The next value. Each value is written only once in a process.
static NEXT: AtomicI64 = AtomicI64::new(1);

const INSERT: &str = "INSERT INTO t VALUES ($1)";

/// Maximum number of writes in a list.
pub const LIST: i64 = 50;

#[derive(Clone, Copy, Debug)]
pub struct Ack {
    pub id: i64,
    pub member: usize,
    /// The number of the client's session with this member. A failed write ends a session.
    pub session: u32,
    pub sent: Instant,
    pub acked: Instant,
}

/// How much CPU time the clients may use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// For measurements: the clients of standbys log in again after each rejected write. This takes most of a core.
    Eager,
    /// The clients of standbys wait in their sessions, and a write needs only one round trip.
    Rapid,
    /// Like `Rapid`, with a longer pause between two writes.
    Sparing,
}

impl Pace {
    fn pause(self) -> Duration {
        Duration::from_millis(if self == Self::Sparing { 20 } else { 2 })
    }

    /// The time limits for a login and for a write. Only a measurement must not wait for a server that hangs.
    fn limits(self) -> (Duration, Duration) {
        match self {
            Self::Eager => (Duration::from_millis(500), Duration::from_secs(5)),
            Self::Rapid | Self::Sparing => (Duration::from_secs(10), PATIENCE),
        }
    }
}

/// One client for each member. They end when the value is dropped or finished.
pub struct Writer {
    stop: Arc<AtomicBool>,
    acks: Arc<Mutex<Vec<Ack>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writer {
    /// Starts one client for each member, which writes to this member whenever it accepts writes. Each write is
    /// a row in `t`.
    pub fn start(cluster: &Cluster) -> Self {
        Self::with_statement(cluster, INSERT, None, Pace::Sparing)
    }

    /// Like [`Self::start`], for tests that need writes within a short period, or that compare the length of a pause.
    pub fn rapid(cluster: &Cluster) -> Self {
        Self::with_statement(cluster, INSERT, None, Pace::Rapid)
    }

    /// Like [`Self::start`], for measurements of outages: the clients try again as soon as possible. With `only`, there
    /// is a client for that member only.
    pub fn eager(cluster: &Cluster, only: Option<usize>) -> Self {
        Self::with_statement(cluster, INSERT, only, Pace::Eager)
    }

    /// Like [`Self::start`], but each write is appended to a list, so that the order of the writes can be checked. A
    /// row of `lists` has at most [`LIST`] writes.
    pub fn appending(cluster: &Cluster) -> Self {
        // 50 is the value of `LIST`.
        Self::with_statement(
            cluster,
            "INSERT INTO lists VALUES ($1::bigint / 50, ARRAY[$1::bigint]) \
             ON CONFLICT (k) DO UPDATE SET v = lists.v || excluded.v",
            None,
            Pace::Rapid,
        )
    }

    fn with_statement(
        cluster: &Cluster,
        sql: &'static str,
        only: Option<usize>,
        pace: Pace,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acks: Arc<Mutex<Vec<Ack>>> = Arc::default();
        let tasks = cluster
            .members
            .iter()
            .enumerate()
            .filter(|(index, _)| only.is_none_or(|only| only == *index))
            .map(|(index, member)| {
                let mut config = Config::new();
                config.host(&member.host).port(member.pg_port).user("tester").password(PASSWORD);
                config.dbname("postgres").connect_timeout(Duration::from_millis(300));
                let (stop, acks) = (stop.clone(), acks.clone());
                let member_writer = MemberWriter { index, config, sql, pace, stop, acks };
                member_writer.spawn(member.netns.clone())
            })
            .collect();
        Self { stop, acks, tasks }
    }

    /// All acknowledgements so far, in the order in which they arrived.
    pub fn acks(&self) -> Vec<Ack> {
        self.acks.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// Ends the clients and returns all acknowledgements.
    pub async fn finish(mut self) -> Vec<Ack> {
        self.stop.store(true, Ordering::SeqCst);
        for task in self.tasks.drain(..) {
            let _ = task.await;
        }
        self.acks()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for task in &self.tasks {
            task.abort();
        }
    }
}

struct MemberWriter {
    index: usize,
    config: Config,
    sql: &'static str,
    pace: Pace,
    stop: Arc<AtomicBool>,
    acks: Arc<Mutex<Vec<Ack>>>,
}

impl MemberWriter {
    /// Runs the client. If its member has its own network namespace, the client runs there, on its own thread.
    fn spawn(self, netns: Option<String>) -> JoinHandle<()> {
        let Some(name) = netns else { return tokio::spawn(self.run()) };
        tokio::task::spawn_blocking(move || {
            let thread = std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                if let (Ok(()), Ok(runtime)) = (crate::net::enter(&name), runtime) {
                    runtime.block_on(self.run());
                }
            });
            let _ = thread.join();
        })
    }

    async fn run(self) {
        let stopped = async {
            while !self.stop.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = stopped => {}
            () = self.open_sessions() => {}
        }
    }

    async fn open_sessions(&self) {
        for session in 0.. {
            let login = tokio::time::timeout(self.pace.limits().0, self.config.connect(NoTls));
            if let Ok(Ok((client, connection))) = login.await {
                let work = async {
                    self.write(&client, session).await;
                    if self.pace != Pace::Eager {
                        self.wait_while_in_recovery(&client).await;
                    }
                };
                // The connection can end while the client has an answer that it has not recorded yet.
                let drive = async {
                    let _ = connection.await;
                    std::future::pending().await
                };
                tokio::select! {
                    () = work => {}
                    () = drive => {}
                }
            }
            tokio::time::sleep(self.pace.pause().max(Duration::from_millis(10))).await;
        }
    }

    /// Returns when the server is a primary, or when the session fails.
    async fn wait_while_in_recovery(&self, client: &tokio_postgres::Client) {
        loop {
            let query = client.query_typed_one("SELECT pg_is_in_recovery()", &[]);
            let response = tokio::time::timeout(self.pace.limits().0, query).await;
            if !matches!(response, Ok(Ok(row)) if row.get(0)) {
                return;
            }
            tokio::time::sleep((self.pace.pause() * 5).max(Duration::from_millis(25))).await;
        }
    }

    /// Writes until an error occurs. The outcome of a write without a response is unknown; it is not recorded
    /// as acknowledged.
    async fn write(&self, client: &tokio_postgres::Client, session: u32) {
        loop {
            let id = NEXT.fetch_add(1, Ordering::SeqCst);
            let sent = Instant::now();
            let insert = async {
                match self.pace {
                    Pace::Eager => client.execute(self.sql, &[&id]).await,
                    Pace::Rapid | Pace::Sparing => {
                        client.execute_typed(self.sql, &[(&id, Type::INT8)]).await
                    }
                }
            };
            match tokio::time::timeout(self.pace.limits().1, insert).await {
                Ok(Ok(_)) => {
                    let ack = Ack { id, member: self.index, session, sent, acked: Instant::now() };
                    let mut acks =
                        self.acks.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    acks.push(ack);
                }
                Ok(Err(_)) | Err(_) => return,
            }
            tokio::time::sleep(self.pace.pause()).await;
        }
    }
}

/// The longest time without an acknowledgement between `from` and `to`.
pub fn longest_gap(acks: &[Ack], from: Instant, to: Instant) -> Duration {
    let mut times: Vec<Instant> =
        acks.iter().map(|ack| ack.acked).filter(|at| (from..=to).contains(at)).collect();
    times.sort();
    let mut last = from;
    let mut gap = Duration::ZERO;
    for at in times.into_iter().chain([to]) {
        gap = gap.max(at.duration_since(last));
        last = at;
    }
    gap
}
