//! The clients. Each has its own thread, so that the injection of a fault does not delay it.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::net;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls, SimpleQueryMessage};

/// Host and port.
pub type Address = (String, u16);

/// The pause between two statements, and between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(10);
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
static NEXT_ID: AtomicI64 = AtomicI64::new(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Commits that wait for a standby.
    Write,
    /// Commits that wait for no standby, in one session.
    WriteLocally,
    /// Queries, in one session.
    Read,
}

/// A statement that has succeeded on a primary.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    pub id: i64,
    /// The port of the server, which identifies it.
    pub port: u16,
    pub received: Instant,
}

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    answers: Mutex<Vec<Answer>>,
    errors: AtomicI64,
}

/// Works until it is dropped.
pub struct Client(Arc<Shared>);

impl Client {
    pub fn start(netns: String, (host, port): Address, work: Work) -> Self {
        let (shared, mut config) = (Arc::<Shared>::default(), Config::new());
        config.host(&host).port(port).user("tester").password(PASSWORD).dbname("postgres");
        if work == Work::WriteLocally {
            config.options("-c synchronous_commit=local");
        }
        let client = Self(shared.clone());
        std::thread::spawn(move || -> Result<()> {
            net::enter(&netns)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                tokio::select! {
                    () = shared.run(&config, work) => {}
                    () = shared.until_stopped() => {}
                }
            });
            Ok(())
        });
        client
    }

    pub fn answers(&self) -> Vec<Answer> {
        self.0.answers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of failed connections and statements.
    pub fn errors(&self) -> i64 {
        self.0.errors.load(Ordering::Relaxed)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    async fn until_stopped(&self) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn run(&self, config: &Config, work: Work) {
        loop {
            // A session ends only with an error.
            let _ = self.session(config, work).await;
            self.errors.fetch_add(1, Ordering::Relaxed);
            if work != Work::Write {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    async fn session(&self, config: &Config, work: Work) -> Result<()> {
        let (client, connection) = timeout(CONNECT_LIMIT, config.connect(NoTls)).await??;
        tokio::spawn(connection);
        let mut is_primary = false;
        loop {
            let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
            let sql = match is_primary && work != Work::Read {
                true => format!("INSERT INTO t VALUES ({id}) RETURNING inet_server_port()"),
                false => "SELECT inet_server_port() WHERE NOT pg_is_in_recovery()".to_owned(),
            };
            let port = client.simple_query(&sql).await?.iter().find_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
                _ => None,
            });
            match port {
                Some(_) if !is_primary => is_primary = true,
                Some(port) => {
                    let answer = Answer { id, port, received: Instant::now() };
                    self.answers.lock().unwrap_or_else(PoisonError::into_inner).push(answer);
                    sleep(PAUSE).await;
                }
                None => sleep(PAUSE).await,
            }
        }
    }
}
