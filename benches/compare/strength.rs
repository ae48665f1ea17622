//! Measures how soon a cluster is back at full strength: the throughput of a new leader whose machine was rebooted a little
//! earlier, and the time until a standby streams that has missed WAL.
//!
//! The table has `MB` (1000), and the clients read `HOT_PERCENT` (100) of its pages. The disks read like a default volume of AWS.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use howdah_benches::limit::at_most;
use howdah_benches::number_from_env;
use howdah_tests::cluster::printed;
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Options, Volume, wait_up_to};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::system::{LIMIT, System};

const READS_PER_SECOND: u64 = 3000;
const READ_MB_PER_SECOND: u64 = 125;
const LINK_MEGABITS: u32 = 100;
const QUERIES_PER_SECOND: f64 = 200.0;
const ROWS_PER_PAGE: u64 = 33;
/// The time between the return of the rebooted standby and the change of leader.
const AFTER_REBOOT: Duration = Duration::from_secs(60);
const WATCHED_SECONDS: usize = 60;

pub trait Recovering: System {
    /// Whether it is also measured with [`Self::back_up`].
    const RESTORES_DELTA: bool = false;

    fn options() -> Options;

    /// Like [`System::start`], with these directories.
    async fn start_in(cluster: Cluster) -> Result<Self>;

    async fn set_parameter(&self, primary: usize, name: &str, value: &str) -> Result<()>;

    /// Does what an operator must do for a standby whose WAL the primary has removed.
    async fn help_standby(&self, _standby: usize) -> Result<()> {
        Ok(())
    }

    /// Takes a backup, from which a standby then restores the files that differ.
    async fn back_up(&self, _primary: usize, _store: &Path) -> Result<()> {
        Ok(())
    }
}

/// In seconds.
#[derive(Clone, Copy, Debug)]
pub struct Strength {
    /// From the moment when the new leader accepts writes, until it answers 90 % of the queries.
    after_switchover: f64,
    after_failover: f64,
    until_streaming: f64,
    /// The same with a delta restore from a store that is as slow as the link.
    with_delta_restore: Option<f64>,
}

struct Trial<S> {
    system: S,
    pages: u64,
    /// The clients read one page in this number.
    stride: u64,
}

fn forget_cache(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => forget_cache(&path)?,
            false => {
                posix_fadvise(File::open(path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?
            }
        }
    }
    Ok(())
}

impl<S: Recovering> Trial<S> {
    /// Half of each row is random.
    async fn load(&self) -> Result<()> {
        let primary = self.system.wait_until_healthy().await?;
        let rows = self.pages * ROWS_PER_PAGE;
        let filler = "head -c 1G /dev/urandom | base64 -w 200";
        let sql = format!(
            "CREATE TABLE big (id serial, n int DEFAULT 0, filler text); \
             COPY big (filler) FROM PROGRAM '{filler} | cut -c 1-150 | sed \"s/$/, as ordered by the customer, in stock and paid/\" | head -n {rows}' (FREEZE); \
             ALTER TABLE big ADD PRIMARY KEY (id); GRANT ALL ON big TO tester"
        );
        self.system.administer(primary, &sql)?;
        self.system.administer(primary, "VACUUM ANALYZE big")?;
        self.write_everywhere(primary).await
    }

    async fn write_everywhere(&self, primary: usize) -> Result<()> {
        self.system.administer(primary, "CHECKPOINT")?;
        for standby in (0..3).filter(|server| *server != primary) {
            self.until_streaming(primary, standby).await?;
            self.system.administer(standby, "CHECKPOINT")?;
        }
        Ok(())
    }

    async fn until_streaming(&self, primary: usize, standby: usize) -> Result<()> {
        let end = self.system.administer(primary, "SELECT pg_current_wal_flush_lsn()")?;
        let sql = format!(
            "SELECT pg_last_wal_replay_lsn() >= '{end}' FROM pg_stat_wal_receiver WHERE status = 'streaming'"
        );
        wait_up_to("the standby streams", LIMIT, || async {
            ensure!(self.system.administer(standby, &sql)? == "t");
            Ok(())
        })
        .await
    }

    fn kill(&self, server: usize) {
        for pid in self.system.pids(server) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    fn forget_cache(&self, server: usize) -> Result<()> {
        printed(&mut Command::new("sync"))?;
        forget_cache(&self.system.cluster().members[server].data.join("base"))
    }

    /// The queries that were answered in each second. One that is 0.5 s late is dropped.
    fn queries(&self, server: usize, seconds: usize) -> Result<Vec<f64>> {
        let cluster = self.system.cluster();
        let script = cluster.test_env.dir.join("query.sql");
        let (hot, step) = (self.pages / self.stride, self.stride * ROWS_PER_PAGE);
        let sql = format!(
            "SELECT count(filler) FROM big WHERE id = ANY (ARRAY(SELECT (random() * {hot})::int * {step} + 1 FROM generate_series(1, 60)))"
        );
        std::fs::write(&script, sql)?;
        let mut pgbench = cluster.members[server].pgbench_command();
        pgbench.args([
            "-n",
            "-c",
            "16",
            "-L",
            "500",
            "-P",
            "1",
            "-R",
            &QUERIES_PER_SECOND.to_string(),
        ]);
        let output = pgbench.args(["-T", &seconds.to_string(), "-f"]).arg(script).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        let rates =
            text.lines().filter_map(|line| line.strip_prefix("progress: ")?.split(' ').nth(2));
        let rates = rates.map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        ensure!(!rates.is_empty(), "pgbench: {text}");
        Ok(rates)
    }

    /// Reboots both standbys, and changes the leader. Returns the seconds until the clients are served again, at least one.
    async fn change_leader(&mut self, is_planned: bool) -> Result<f64> {
        let primary = self.system.wait_until_healthy().await?;
        self.write_everywhere(primary).await?;
        self.forget_cache(primary)?;
        let (hot, step) = (self.pages / self.stride, self.stride * ROWS_PER_PAGE);
        let read = format!(
            "SET enable_seqscan = off; SET enable_bitmapscan = off; \
             SELECT count(filler) FROM big WHERE id = ANY (ARRAY(SELECT n * {step} + 1 FROM generate_series(0, {hot}) n))"
        );
        self.system.administer(primary, &read)?;
        for standby in [1, 2].map(|nth| (primary + nth) % 3) {
            self.kill(standby);
            self.forget_cache(standby)?;
            self.system.restart(standby)?;
            self.until_streaming(primary, standby).await?;
        }
        self.system.wait_until_healthy().await?;
        self.queries(primary, AFTER_REBOOT.as_secs() as usize)?;
        match is_planned {
            true => self.system.switch_over(primary, (primary + 1) % 3).await?,
            false => self.kill(primary),
        }
        let next = wait_up_to("another server leads", LIMIT, || async {
            let leads = |it: &usize| {
                self.system.administer(*it, "SELECT pg_is_in_recovery()").is_ok_and(|it| it == "f")
            };
            let next = (0..3).filter(|it| *it != primary).find(leads).context("none does")?;
            self.system.cluster().members[next].psql_as_client("postgres", "SELECT")?;
            Ok(next)
        })
        .await?;
        let rates = self.queries(next, WATCHED_SECONDS)?;
        eprintln!("{}: queries in each second: {rates:.0?}", S::NAME);
        if !is_planned {
            self.system.restart(primary)?;
        }
        let is_back = |three: &[f64]| three.iter().sum::<f64>() >= 3.0 * 0.9 * QUERIES_PER_SECOND;
        Ok(rates.windows(3).position(is_back).unwrap_or(WATCHED_SECONDS).max(1) as f64)
    }

    /// A standby is down while 1 % of the pages change, and the primary removes the WAL for it.
    /// A backup in `store` is taken afterwards, so that its restore needs no archived WAL.
    async fn lose_wal(&mut self, net: &Net, store: Option<&Volume>) -> Result<f64> {
        let primary = self.system.wait_until_healthy().await?;
        let standby = (primary + 1) % 3;
        self.write_everywhere(primary).await?;
        self.kill(standby);
        self.system.set_parameter(primary, "max_slot_wal_keep_size", "160MB").await?;
        let (step, pages) = (100 * ROWS_PER_PAGE, self.pages / 100);
        let change = format!(
            "UPDATE big SET n = n + 1 WHERE id = ANY (ARRAY(SELECT n * {step} + 1 FROM generate_series(0, {pages}) n))"
        );
        self.system.administer(primary, &change)?;
        let is_lost =
            "SELECT count(*) FROM pg_replication_slots WHERE NOT active AND wal_status <> 'lost'";
        for round in 0.. {
            self.system.administer(
                primary,
                "SELECT pg_logical_emit_message(true, '', ''); SELECT pg_switch_wal()",
            )?;
            self.system.administer(primary, "CHECKPOINT")?;
            if round >= 20 && self.system.administer(primary, is_lost)? == "0" || round == 60 {
                break;
            }
        }
        let mut _slow_store = None;
        if let Some(store) = store {
            self.system.back_up(primary, &store.mount_point).await?;
            printed(&mut Command::new("sync"))?;
            forget_cache(&store.mount_point)?;
            _slow_store = Some(store.limit_reads(READS_PER_SECOND, u64::from(LINK_MEGABITS / 8))?);
        }
        let node = u16::try_from(standby + 1)?;
        net.limit_rate(node, Some(LINK_MEGABITS))?;
        let began = Instant::now();
        self.system.restart(standby)?;
        self.system.help_standby(standby).await?;
        self.until_streaming(primary, standby).await?;
        let seconds = began.elapsed().as_secs_f64();
        net.limit_rate(node, None)?;
        Ok(seconds)
    }
}

/// It needs its own thread, which enters the network of the clients.
#[tokio::main(flavor = "current_thread")]
pub async fn measure<S: Recovering>() -> Result<Strength> {
    let (megabytes, net) = (number_from_env("MB", 1000)?, Net::new(3)?);
    let mut cluster = Cluster::in_network("compare-strength", S::options(), &net)?;
    let mut volumes = Vec::new();
    for member in &mut cluster.members {
        let volume =
            Volume::new(&member.dir.join("volume"), 4 * megabytes + 3000, member.test_env.user)?;
        let volume = volume.context("loop devices are needed")?;
        member.data = volume.mount_point.join("data");
        volumes.push((volume.limit_reads(READS_PER_SECOND, READ_MB_PER_SECOND)?, volume));
    }
    cluster.configure()?;
    let (pages, stride) =
        (megabytes * 128, 100 / number_from_env("HOT_PERCENT", 100)?.clamp(1, 100));
    let mut trial = Trial { system: Box::pin(S::start_in(cluster)).await?, pages, stride };
    trial.load().await?;
    let mut strength = Strength {
        after_switchover: Box::pin(trial.change_leader(true)).await?,
        after_failover: Box::pin(trial.change_leader(false)).await?,
        until_streaming: Box::pin(trial.lose_wal(&net, None)).await?,
        with_delta_restore: None,
    };
    if S::RESTORES_DELTA {
        let test_env = &trial.system.cluster().test_env;
        let store = Volume::new(&test_env.dir.join("store"), megabytes + 500, test_env.user)?;
        let store = store.context("loop devices are needed")?;
        strength.with_delta_restore = Some(Box::pin(trial.lose_wal(&net, Some(&store))).await?);
    }
    eprintln!("{}: {strength:.1?}", S::NAME);
    (0..3).for_each(|server| trial.kill(server));
    trial.system.cluster().passed();
    Ok(strength)
}

/// Prints the figures, and returns whether Howdah's are within their limits.
pub fn check(own: Strength, of_patroni: Strength) -> bool {
    let rows = [
        (
            "throughput is back after a switchover",
            own.after_switchover,
            of_patroni.after_switchover,
            0.2,
        ),
        ("throughput is back after a failover", own.after_failover, of_patroni.after_failover, 0.2),
        ("a standby that lacks 1 % streams", own.until_streaming, of_patroni.until_streaming, 0.1),
        (
            "beside a delta restore, it streams",
            own.until_streaming,
            of_patroni.with_delta_restore.unwrap_or_default(),
            0.5,
        ),
    ];
    let verdicts = rows.map(|(title, own, theirs, limit)| {
        at_most(
            &format!("{title} after {own:.1} s, relative to Patroni's {theirs:.1} s"),
            own / theirs,
            limit,
        )
    });
    verdicts.into_iter().all(|is_met| is_met)
}
