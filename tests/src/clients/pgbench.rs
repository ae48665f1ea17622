//! pgbench as a client that works until the test has done what it must not notice.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{Cluster, PASSWORD, printed};
use crate::process::KillOnDrop;
use crate::wait_for;

pub struct Pgbench {
    child: KillOnDrop,
    /// Contains its messages and its log of transactions.
    dir: PathBuf,
}

impl Pgbench {
    /// Creates the tables, starts pgbench with these options, and waits for its first transaction.
    pub async fn start(cluster: &Cluster, port: u16, options: &[&str]) -> Result<Self> {
        let leader = &cluster.members[cluster.leader().await?];
        leader.psql("GRANT ALL ON SCHEMA public TO tester")?;
        let dir = cluster.test_env.dir.join("pgbench");
        fs::create_dir(&dir)?;
        let pgbench = || {
            let mut command = Command::new(cluster.test_env.bin_dir.join("pgbench"));
            command.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-U", "tester"]);
            command.env("PGPASSWORD", PASSWORD).env("PGDATABASE", "postgres").current_dir(&dir);
            command
        };
        printed(pgbench().args(["-i", "-q", "-s", "1"]))?;
        let mut run = pgbench();
        run.args(["-n", "-T", "3600", "-l", "--log-prefix=transactions"]).args(options);
        run.stdout(Stdio::null()).stderr(File::create(dir.join("messages"))?);
        let child = KillOnDrop(run.spawn()?);
        wait_for("a transaction of pgbench", || async {
            ensure!(leader.psql("SELECT count(*) FROM pgbench_history")? != "0", "there is none");
            Ok(())
        })
        .await?;
        Ok(Self { child, dir })
    }

    /// Ends pgbench, checks that it has had no error, and returns the duration of its longest transaction.
    pub async fn finish(mut self) -> Result<Duration> {
        let has_run = self.child.0.try_wait()?.is_none();
        if has_run {
            // pgbench takes this signal for the end of its time, and lets its transactions finish.
            kill(Pid::from_raw(self.child.0.id().try_into()?), Signal::SIGALRM)?;
        }
        let status = wait_for("the end of pgbench", || {
            let status = self.child.0.try_wait();
            async { status?.context("it is running") }
        })
        .await?;
        let messages = fs::read_to_string(self.dir.join("messages"))?;
        let has_failed = messages.contains("error") || messages.contains("abort");
        ensure!(has_run && status.success() && !has_failed, "pgbench: {status}: {messages}");
        let log = fs::read_to_string(self.dir.join(format!("transactions.{}", self.child.0.id())))?;
        let micros = log.lines().filter_map(|line| line.split(' ').nth(2)?.parse().ok()).max();
        micros.map(Duration::from_micros).context("pgbench has logged no transaction")
    }
}
