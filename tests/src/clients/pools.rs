//! Applications with real connection pools: the programs in `tests/pools`.
//!
//! Their arguments are the connection string, the number of workers, the first id, and the pause between two writes in ms.
//! Each worker writes rows to `t`, and prints its number and the id after each. For a number on standard input, the program
//! runs a query for that many seconds, and prints `slept`. It ends if that query fails.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, PASSWORD, printed};
use crate::process::KillOnDrop;

/// The pools have five connections, so that some are idle.
const WORKERS: usize = 3;
const IDS_OF_ONE_APPLICATION: i64 = 1 << 32;
const NODE_PATH: &str = "/var/tmp/howdah-drivers/usr/share/nodejs";
const JARS: [&str; 4] = ["HikariCP", "postgresql", "slf4j-api", "slf4j-nop"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Psycopg,
    Sqlalchemy,
    Hikari,
    Ruby,
    Asyncpg,
    Node,
    Pgx,
}

impl Pool {
    /// The value for `howdah dsn --format`.
    pub fn format(self) -> &'static str {
        match self {
            Self::Psycopg => "libpq",
            Self::Sqlalchemy => "sqlalchemy",
            Self::Hikari => "jdbc",
            Self::Ruby => "ruby",
            Self::Asyncpg => "asyncpg",
            Self::Node => "node",
            Self::Pgx => "pgx",
        }
    }

    pub fn are_installed() -> bool {
        python().exists()
            && Path::new(NODE_PATH).exists()
            && JARS.iter().all(|name| Path::new(&jar(name)).exists())
    }

    fn command(self) -> Result<Command> {
        let (mut command, file) = match self {
            Self::Psycopg => (Command::new(python()), "psycopg_app.py"),
            Self::Sqlalchemy => (Command::new(python()), "sqlalchemy_app.py"),
            Self::Hikari => (Command::new("java"), "HikariApp.java"),
            Self::Ruby => (Command::new("ruby"), "ruby_app.rb"),
            Self::Asyncpg => (Command::new(python()), "asyncpg_app.py"),
            Self::Node => (Command::new("node"), "node_app.js"),
            Self::Pgx => return build_go_program().map(Command::new),
        };
        if self == Self::Hikari {
            command.args([
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC",
                "-cp",
                &JARS.map(jar).join(":"),
            ]);
        }
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("pools").join(file));
        command.env("PYTHONDONTWRITEBYTECODE", "1").env("NODE_PATH", NODE_PATH);
        Ok(command)
    }
}

/// Uses Debian's sources of the libraries, and downloads nothing.
fn build_go_program() -> Result<PathBuf> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (target, mut go) = (tests.join("../target/pools"), Command::new("go"));
    go.envs([("GO111MODULE", "off"), ("CGO_ENABLED", "0"), ("GOPATH", "/usr/share/gocode")])
        .env("GOCACHE", target.join("go"));
    printed(
        go.args(["build", "-o"]).arg(target.join("pgx_app")).arg(tests.join("pools/pgx_app.go")),
    )?;
    Ok(target.join("pgx_app"))
}

fn python() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/pools/python/bin/python")
}

fn jar(name: &str) -> String {
    format!("/usr/share/java/{name}.jar")
}

#[derive(Default)]
struct Output {
    /// For each worker: the ids of its rows, and when it has reported them.
    writes: [Vec<(i64, Instant)>; WORKERS],
    long_queries: usize,
}

/// It runs in the network of the calling thread, until it is dropped.
pub struct Application {
    child: KillOnDrop,
    output: Arc<Mutex<Output>>,
    log: PathBuf,
}

impl Application {
    pub fn start(cluster: &Cluster, pool: Pool, dsn: &str, pause: Duration) -> Result<Self> {
        static STARTED: AtomicI64 = AtomicI64::new(1);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let log = cluster.test_env.dir.join(format!("{}-{number}.log", pool.format()));
        let mut command = pool.command()?;
        command.args([dsn, &WORKERS.to_string(), &(number * IDS_OF_ONE_APPLICATION).to_string()]);
        command.arg(pause.as_millis().to_string()).env("PGPASSWORD", PASSWORD);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut child = KillOnDrop(command.spawn().with_context(|| format!("start {pool:?}"))?);
        let lines = BufReader::new(child.0.stdout.take().context("no output")?).lines();
        let output = Arc::<Mutex<Output>>::default();
        let shared = output.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let mut output = shared.lock().unwrap_or_else(PoisonError::into_inner);
                output.long_queries += usize::from(line == "slept");
                if let Some((worker, id)) = line.split_once(' ')
                    && let (Ok(worker), Ok(id)) = (worker.parse::<usize>(), id.parse())
                {
                    output.writes[worker].push((id, Instant::now()));
                }
            }
        });
        Ok(Self { child, output, log })
    }

    fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn errors(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        text.lines().rev().take(5).collect::<Vec<_>>().join(" / ")
    }

    /// Succeeds if each worker has begun and completed a write since then.
    pub fn has_written_since(&self, since: Instant) -> Result<()> {
        let has_written =
            |writes: &Vec<(i64, Instant)>| writes.iter().nth_back(1).is_some_and(|it| it.1 > since);
        ensure!(self.output().writes.iter().all(has_written), "a worker hangs: {}", self.errors());
        Ok(())
    }

    /// The longest time that a worker has needed for a write that has ended since then.
    pub fn longest_pause(&self, since: Instant) -> Duration {
        let output = self.output();
        let of_workers =
            output.writes.iter().map(|it| longest_pause(it.iter().map(|it| it.1), since));
        of_workers.max().unwrap_or_default()
    }

    pub fn acknowledged(&self) -> Vec<i64> {
        self.output().writes.iter().flatten().map(|(id, _)| *id).collect()
    }

    pub fn begin_long_query(&mut self, seconds: u64) -> Result<()> {
        Ok(writeln!(self.child.0.stdin.as_mut().context("no input")?, "{seconds}")?)
    }

    pub fn has_completed_long_query(&self) -> Result<()> {
        ensure!(self.output().long_queries > 0, "it has not ended: {}", self.errors());
        Ok(())
    }
}

/// The longest interval between two of these times that ends after `since`.
pub fn longest_pause(times: impl Iterator<Item = Instant> + Clone, since: Instant) -> Duration {
    let intervals = times.clone().zip(times.skip(1)).filter(|(_, end)| *end > since);
    intervals.map(|(begin, end)| end.saturating_duration_since(begin)).max().unwrap_or_default()
}
