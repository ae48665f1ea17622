//! A control: the same clients and checkers with one PostgreSQL server without replication. An
//! anomaly that is found there is an error of the clients or of the checkers.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use howdah_tests::cluster::printed;
use howdah_tests::process::{KillOnDrop, all_processes};
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Fault, TestEnv, wait_up_to};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::clients::{Clients, Endpoint, Endpoints, tables};
use crate::nemesis::{Nemesis, repeat_sql};
use crate::run::{Outcome, Plan, System, prepare, test_system};

const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// Upper limit for the duration of faults, and for the first response of a restarted server.
const SHORT: Duration = Duration::from_secs(5);

const KINDS: [Nemesis; 6] = [
    Nemesis::Member(Fault::Postmaster),
    Nemesis::Member(Fault::Backend),
    Nemesis::Member(Fault::PostmasterStopped),
    Nemesis::Cancel,
    Nemesis::Checkpoints,
    Nemesis::ManySessions,
];

struct Plain {
    test_env: TestEnv,
    server: Option<KillOnDrop>,
}

/// Tests one PostgreSQL server, and writes the histories to `dir`.
///
/// # Errors
/// If PostgreSQL cannot be started.
pub async fn run(plan: Plan, dir: &Path) -> Result<Outcome> {
    prepare(&plan, dir)?;
    let mut plain = Plain { test_env: TestEnv::new("jepsen-plain")?, server: None };
    plain.init()?;
    plain.start()?;
    plain.wait_until_healthy().await?;
    plain.psql(&format!(
        "CREATE ROLE tester LOGIN PASSWORD '{}'; {}",
        howdah_tests::cluster::PASSWORD,
        tables()
    ))?;
    let endpoint = Endpoint {
        name: "plain".to_owned(),
        host: "127.0.0.1".to_owned(),
        port: plain.test_env.port,
        proxy_port: None,
        netns: None,
    };
    let endpoints = Endpoints { members: vec![endpoint], ..Endpoints::default() };
    let clients = Clients::start(&endpoints, dir, plan.seed)?;
    let results = test_system(&plan, &KINDS, &mut plain, clients, dir).await?;
    let versions = plain.psql("SELECT 'PostgreSQL ' || current_setting('server_version')")?;
    if results.recovered {
        plain.server = None;
        // Backends of the killed server may still write files for a moment.
        wait_up_to("the removal of the directory", RECOVERY_LIMIT, || async {
            Ok(std::fs::remove_dir_all(&plain.test_env.dir)?)
        })
        .await?;
    }
    Ok(results.outcome(plan, versions))
}

impl Plain {
    fn init(&self) -> Result<()> {
        let mut initdb = self.test_env.postgres_command("initdb");
        initdb.args(["-A", "trust", "-U", "postgres", "-E", "UTF8", "--data-checksums", "-D"]);
        printed(initdb.arg(self.test_env.dir.join("data"))).map(drop)
    }

    fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.test_env.dir.join("log"))?;
        let mut command = self.test_env.postgres_command("postgres");
        command.arg("-D").arg(self.test_env.dir.join("data"));
        command.args(["-p", &self.test_env.port.to_string(), "-k"]).arg(&self.test_env.dir);
        command.stdout(log.try_clone()?).stderr(log);
        self.server = Some(KillOnDrop(command.spawn().context("start postgres")?));
        Ok(())
    }

    fn postmaster(&self) -> Result<i32> {
        Ok(i32::try_from(self.server.as_ref().context("PostgreSQL is not running")?.0.id())?)
    }

    /// Repeats the start, because PostgreSQL refuses it as long as backends of the killed server
    /// are running.
    async fn restart(&mut self) -> Result<()> {
        let end = std::time::Instant::now() + RECOVERY_LIMIT;
        while std::time::Instant::now() < end {
            self.start()?;
            let ready = wait_up_to("a response", SHORT, || async { self.psql("SELECT 1") }).await;
            if ready.is_ok() {
                return Ok(());
            }
            self.server = None;
        }
        bail!("PostgreSQL does not start; see {}", self.test_env.dir.join("log").display())
    }

    fn psql_command(&self, sql: &str) -> Command {
        self.test_env.psql_command(&self.test_env.dir, self.test_env.port, sql)
    }

    fn psql(&self, sql: &str) -> Result<String> {
        printed(&mut self.psql_command(sql))
    }
}

impl System for Plain {
    fn names(&self) -> Vec<String> {
        vec!["plain".to_owned()]
    }

    fn recovery_limit(&self) -> Duration {
        RECOVERY_LIMIT
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        wait_up_to("a response", RECOVERY_LIMIT, || async { self.psql("SELECT 1") })
            .await
            .map(|_| 0)
    }

    async fn candidate(&self, _: usize) -> Result<usize> {
        bail!("a single server has no standby")
    }

    async fn inject(
        &mut self,
        fault: Nemesis,
        _: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<Option<String>> {
        let postmaster = self.postmaster()?;
        match fault {
            Nemesis::Member(Fault::Postmaster) => {
                self.server = None;
                self.restart().await?;
            }
            Nemesis::Member(Fault::PostmasterStopped) => {
                kill(Pid::from_raw(postmaster), Signal::SIGSTOP)?;
                tokio::time::sleep(length.min(SHORT)).await;
                kill(Pid::from_raw(postmaster), Signal::SIGCONT)?;
            }
            Nemesis::Member(Fault::Backend) => {
                let all = all_processes();
                let children: Vec<i32> =
                    all.iter().filter(|one| one.parent == postmaster).map(|one| one.pid).collect();
                let victim =
                    children.get(rng.below(children.len().max(1))).context("no backend")?;
                // The backend may have ended meanwhile.
                let _ = kill(Pid::from_raw(*victim), Signal::SIGKILL);
            }
            _ => repeat_sql(fault, |sql| self.psql_command(sql), length.min(SHORT)).await?,
        }
        Ok(None)
    }
}
