//! The heavy cluster, in which each step of PostgreSQL takes seconds: it has 2,000 tables, a slow `fsync`, backups, and a load that
//! also creates and drops databases.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{PASSWORD, printed};
use crate::process::KillOnDrop;
use crate::{Cluster, Disks, Options, backups, wait_for};

const FSYNC_DELAY: Duration = Duration::from_millis(3);

/// 1,000 ordinary tables, 500 unlogged ones, and 500 partitions.
pub const TABLES: &str = "DO $$ BEGIN
    CREATE TABLE events (id int) PARTITION BY LIST (id);
    FOR i IN 1..500 LOOP
        EXECUTE format('CREATE TABLE events_%1$s PARTITION OF events FOR VALUES IN (%1$s);
                        CREATE UNLOGGED TABLE stage_%1$s (id int);
                        CREATE TABLE plain_%1$s (id int);
                        CREATE TABLE indexed_%1$s (id int PRIMARY KEY)', i);
        COMMIT;
    END LOOP;
END $$";
/// Changes about 150 files.
const WRITES: &str = "DO $$ BEGIN FOR i IN 1..50 LOOP
    EXECUTE format('INSERT INTO events VALUES (%1$s); INSERT INTO stage_%1$s VALUES (1); INSERT INTO plain_%1$s VALUES (1)',
                   1 + floor(random() * 500));
    COMMIT;
    PERFORM pg_sleep(0.2);
END LOOP; END $$";

/// Starts a heavy cluster, and waits for a backup with all tables.
pub async fn start(test: &str, options: Options) -> Result<(Cluster, Load)> {
    let mut cluster = Cluster::new(test, options)?;
    let mut disks = Disks::prepare(&mut cluster)?;
    backups::configure(&mut cluster, &[])?;
    cluster.start_all().await?;
    backups::backed_up(&cluster).await?;
    let load = make_heavy(&cluster, disks.as_mut()).await?;
    cluster.howdah(&["backup", "run", "--full"])?;
    Ok((cluster, load))
}

/// Adds the tables, the delay and the load to a running cluster.
pub async fn make_heavy(cluster: &Cluster, disks: Option<&mut Disks>) -> Result<Load> {
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql("ALTER ROLE tester CREATEDB")?;
    leader.psql("CREATE DATABASE heavy OWNER tester")?;
    printed(&mut on_primary(cluster, &[TABLES]))?;
    disks.context("the library howdah-test-shim is not built")?.set_usual_delay(FSYNC_DELAY)?;
    let load = Load::start(cluster);
    load.wait_for_round().await?;
    Ok(load)
}

fn on_primary(cluster: &Cluster, statements: &[&str]) -> Command {
    let hosts: Vec<String> = cluster
        .members
        .iter()
        .map(|member| format!("{}:{}", member.host, member.pg_port))
        .collect();
    let options = "target_session_attrs=read-write&connect_timeout=2&keepalives_idle=2&keepalives_interval=2&tcp_user_timeout=10000";
    let mut psql = Command::new(cluster.test_env.bin_dir.join("psql"));
    psql.args([
        "-Xq",
        "-v",
        "ON_ERROR_STOP=1",
        "-d",
        &format!("postgresql://tester@{}/heavy?{options}", hosts.join(",")),
    ]);
    psql.args(statements.iter().flat_map(|sql| ["-c", sql]))
        .env("PGPASSWORD", PASSWORD)
        .stdin(Stdio::null());
    psql
}

/// A client that follows the leader. It ends when it is dropped.
pub struct Load {
    must_end: Arc<AtomicBool>,
    rounds: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let mut round = on_primary(
            cluster,
            &["DROP DATABASE IF EXISTS scratch", "CREATE DATABASE scratch", WRITES],
        );
        round.stderr(Stdio::null());
        let (must_end, rounds) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (ends, completed) = (must_end.clone(), rounds.clone());
        let thread = thread::spawn(move || {
            let mut psql: Option<KillOnDrop> = None;
            while !ends.load(Ordering::Relaxed) {
                let status = psql.as_mut().and_then(|psql| psql.0.try_wait().ok()?);
                if psql.is_none() || status.is_some() {
                    completed.fetch_add(
                        status.is_some_and(|status| status.success()).into(),
                        Ordering::Relaxed,
                    );
                    psql = round.spawn().ok().map(KillOnDrop);
                }
                thread::sleep(Duration::from_millis(500));
            }
        });
        Self { must_end, rounds, thread: Some(thread) }
    }

    /// Waits until all statements have succeeded once more, and returns how often they have.
    pub async fn wait_for_round(&self) -> Result<usize> {
        let before = self.rounds.load(Ordering::Relaxed);
        wait_for("a round of the heavy load", || async {
            let rounds = self.rounds.load(Ordering::Relaxed);
            ensure!(rounds > before, "none has succeeded after the first {before}");
            Ok(rounds)
        })
        .await
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.must_end.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}
