//! Applications with connection pools and the strings of `howdah dsn`, while members fail.
//!
//! With `ALL_FAULTS`, as in `make long RUN=pools`, each member has each fault, as the leader and as a standby.

// needs: pools

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{start_writer, supported_leader};
use howdah_tests::clients::pools::{Application, Pool, longest_pause};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::net::{Blackhole, Net};
use howdah_tests::process::KillOnDrop;
use howdah_tests::programs::separate_proxy::SeparateProxy;
use howdah_tests::{Cluster, Options, Writer, ask, check_speed, skip, wait_for};
use nix::sys::signal::Signal;

const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Setup {
    LocalProxy,
    MemberProxies,
    Direct,
}

impl Setup {
    /// How much later than the cluster a pool may write again.
    fn limit(self) -> Duration {
        Duration::from_secs(if self == Self::LocalProxy { 3 } else { 8 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    FallsSilent,
    /// Clients still reach the member, but the other members do not.
    IsCutOff,
    Restarts,
    HandsOver,
}

struct Pools {
    all: Vec<(Setup, Pool, Application)>,
    /// Writes directly to each server, and so shows when the cluster accepts writes.
    reference: Writer,
    /// The longest delay of each setup after each fault.
    delays: BTreeMap<(Setup, Fault), Duration>,
    _proxy: SeparateProxy,
}

// tier: deploy
#[tokio::test]
async fn applications_continue_while_members_fail() -> Result<()> {
    if !Pool::are_installed() {
        return skip("the connection pools are not installed; run `tools/needs pools`");
    }
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let options = Options { has_small_servers: false, ..Options::default() };
    let mut cluster = Cluster::in_network("pools", options, &net)?;
    // The members have the same port for their proxies, as `howdah dsn --proxy` assumes.
    let port = cluster.members[0].write_port;
    cluster.members.iter_mut().for_each(|member| member.write_port = port);
    cluster.configure()?;
    cluster.start_all().await?;
    ask!(
        cluster with &net,
        pools_write_again,
        libpq_passes_over_a_standby_that_starts_without_the_others,
        the_locks_of_sessions_through_a_failed_member_are_freed
    );
    cluster.check_logs()
}

fn dsn(cluster: &Cluster, options: &[&str]) -> Result<String> {
    cluster.howdah(&[&["dsn", "-U", "tester"], options].concat())
}

fn psql(cluster: &Cluster, dsn: &str) -> Command {
    let mut command = Command::new(cluster.test_env.bin_dir.join("psql"));
    command.args(["-XqAt", "-d", dsn]).env("PGPASSWORD", PASSWORD);
    command
}

async fn pools_write_again(cluster: &mut Cluster, net: &Net) -> Result<()> {
    use Fault::{FallsSilent, HandsOver, IsCutOff, Restarts};
    let is_long = std::env::var_os("ALL_FAULTS").is_some();
    let mut pools = Pools::start(cluster).await?;
    // The short query lasts longer than all limits of the strings.
    pools.run_long_queries(if is_long { 60 } else { 5 }).await?;
    // Each case has the member with the fault, and the leader. n1 is the first host in the strings.
    let mut cases = vec![(FallsSilent, 0, 0)];
    if is_long {
        let roles = (0..3).flat_map(|member| [(member, member), (member, (member + 1) % 3)]);
        let faults = |(member, leader)| {
            [FallsSilent, IsCutOff, Restarts, HandsOver].map(|it| (it, member, leader))
        };
        cases = roles.flat_map(faults).filter(|it| it.0 != HandsOver || it.1 == it.2).collect();
    }
    for (fault, member, leader) in cases {
        cluster.make_leader(leader).await?;
        supported_leader(cluster).await?;
        // The pools connect again, and so return to the first host, which they have left in the last case.
        cluster.members[leader].psql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'tester'",
        )?;
        pools.wait_for_writes().await?;
        eprintln!("n{} {fault:?}, while n{} leads", member + 1, leader + 1);
        let began = Instant::now();
        fault.begin(cluster, net, member).await?;
        pools.wait_for_writes().await?;
        fault.end(cluster, net, member)?;
        cluster.settle().await?;
        pools.wait_for_writes().await?;
        pools.note_delays(fault, began);
    }
    for ((setup, fault), delay) in &pools.delays {
        check_speed(
            &format!("longest delay of {setup:?}, if a member {fault:?}"),
            *delay,
            setup.limit(),
        )?;
    }
    let acknowledged: Vec<i64> = pools.all.iter().flat_map(|it| it.2.acknowledged()).collect();
    let rows = cluster.members[cluster.leader().await?].psql("SELECT id FROM t")?;
    let rows = rows.lines().map(str::parse).collect::<Result<BTreeSet<i64>, _>>()?;
    ensure!(acknowledged.iter().all(|id| rows.contains(id)), "an acknowledged row is lost");
    Ok(())
}

impl Pools {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let proxy = SeparateProxy::start(cluster)?;
        let (local, of_members) =
            (format!("127.0.0.1:{}", proxy.write_port), cluster.members[0].write_port.to_string());
        let mut all = Vec::new();
        for (setup, route) in [
            (Setup::LocalProxy, &["--proxy", &local][..]),
            (Setup::MemberProxies, &["--proxy", &of_members]),
            (Setup::Direct, &[]),
        ] {
            use Pool::{Asyncpg, Hikari, Node, Pgx, Psycopg, Ruby, Sqlalchemy};
            for pool in [Pgx, Psycopg, Sqlalchemy, Hikari, Ruby, Asyncpg, Node] {
                let answer =
                    dsn(cluster, &[route, &["--format", pool.format(), "-o", "json"]].concat());
                if pool == Node && setup != Setup::LocalProxy {
                    ensure!(answer.is_err_and(|why| format!("{why:#}").contains("only one host")));
                    continue;
                }
                let json = answer?;
                ensure!(json.contains("sslmode=verify-"), "{json}");
                let printed: serde_json::Value = serde_json::from_str(&json)?;
                let has_warning =
                    printed["warning"].as_str().is_some_and(|it| it.contains("howdah proxy"));
                ensure!(
                    has_warning
                        == ([Hikari, Asyncpg, Pgx].contains(&pool) && setup != Setup::LocalProxy),
                    "{json}"
                );
                if !has_warning {
                    let dsn = printed["dsn"].as_str().context("no string")?;
                    all.push((setup, pool, Application::start(cluster, pool, dsn, PAUSE)?));
                }
            }
        }
        let reference = start_writer(cluster, 1).await?;
        let pools = Self { all, reference, delays: BTreeMap::new(), _proxy: proxy };
        pools.wait_for_writes().await?;
        Ok(pools)
    }

    async fn wait_for_writes(&self) -> Result<()> {
        let since = Instant::now();
        for (setup, pool, application) in &self.all {
            let wanted = format!("writes of {pool:?} with {setup:?}");
            wait_for(&wanted, || async { application.has_written_since(since) }).await?;
        }
        Ok(())
    }

    async fn run_long_queries(&mut self, seconds: u64) -> Result<()> {
        self.all.iter_mut().try_for_each(|it| it.2.begin_long_query(seconds))?;
        for (setup, pool, application) in &self.all {
            let wanted = format!("the long query of {pool:?} with {setup:?}");
            wait_for(&wanted, || async { application.has_completed_long_query() }).await?;
        }
        Ok(())
    }

    fn note_delays(&mut self, fault: Fault, began: Instant) {
        let outage = longest_pause(self.reference.acks().iter().map(|ack| ack.acked), began);
        eprintln!("  the cluster: {outage:.2?}");
        for (setup, pool, application) in &self.all {
            let delay = application.longest_pause(began).saturating_sub(outage + PAUSE);
            eprintln!("  {setup:?}, {pool:?}: {delay:.2?} later");
            let longest = self.delays.entry((*setup, fault)).or_default();
            *longest = delay.max(*longest);
        }
    }
}

/// The links between a member and the two others.
fn links_of(net: &Net, member: usize) -> Result<[Blackhole; 2]> {
    let node = u16::try_from(member + 1)?;
    Ok([node % 3 + 1, (node + 1) % 3 + 1].map(|other| Blackhole::between(net, node, other)))
}

impl Fault {
    /// Returns when the cluster has reacted.
    async fn begin(self, cluster: &mut Cluster, net: &Net, member: usize) -> Result<()> {
        let other = (member + 1) % 3;
        match self {
            Self::FallsSilent => {
                net.isolate(u16::try_from(member + 1)?)?;
                cluster.members[member].kill_processes();
            }
            Self::IsCutOff => links_of(net, member)?.iter().try_for_each(|link| net.cut(link))?,
            Self::Restarts => return stop(cluster, member).await,
            Self::HandsOver => return cluster.switchover(&cluster.members[other].name).await,
        }
        cluster.wait_until_unreachable(member, other).await
    }

    fn end(self, cluster: &mut Cluster, net: &Net, member: usize) -> Result<()> {
        match self {
            Self::FallsSilent => {
                net.heal(u16::try_from(member + 1)?).and_then(|()| cluster.start(member))
            }
            Self::IsCutOff => links_of(net, member)?.iter().try_for_each(|link| net.restore(link)),
            Self::Restarts => cluster.start(member),
            Self::HandsOver => Ok(()),
        }
    }
}

async fn stop(cluster: &mut Cluster, index: usize) -> Result<()> {
    let member = &mut cluster.members[index];
    member.signal(member.guard()?, Signal::SIGTERM)?;
    member.ended().await.map(drop)
}

async fn libpq_passes_over_a_standby_that_starts_without_the_others(
    cluster: &mut Cluster,
    net: &Net,
) -> Result<()> {
    cluster.make_leader(1).await?;
    // Without a time limit, only an answer of n1 lets libpq try its next host.
    let [direct, through_proxy] =
        [&[][..], &["--proxy", &cluster.members[0].write_port.to_string()]]
            .map(|route| dsn(cluster, route).map(|it| it + " connect_timeout=0"));
    let (direct, through_proxy) = (direct?, through_proxy?);
    stop(cluster, 0).await?;
    Fault::IsCutOff.begin(cluster, net, 0).await?;
    cluster.start(0)?;
    let port = cluster.members[1].pg_port.to_string();
    let ask = |dsn: &str| printed(psql(cluster, dsn).args(["-c", "SHOW port"]));
    // Each attempt during the start must find the primary, too.
    let began = Instant::now();
    while cluster.members[0].psql("SELECT 1").is_err() {
        ensure!(ask(&direct)? == port && began.elapsed() < howdah_tests::test_env::PATIENCE);
    }
    ensure!(ask(&direct)? == port && ask(&through_proxy)? == port);
    let only_n1 = format!(
        "{through_proxy} host={} port={}",
        cluster.members[0].host, cluster.members[0].write_port
    );
    let error = format!("{:#}", ask(&only_n1).err().context("n1 has served the client")?);
    ensure!(error.contains("is cut off from the others"), "{error}");
    Fault::IsCutOff.end(cluster, net, 0)
}

async fn the_locks_of_sessions_through_a_failed_member_are_freed(
    cluster: &mut Cluster,
    net: &Net,
) -> Result<()> {
    cluster.make_leader(1).await?;
    // PostgreSQL's keep-alive messages would end the session, too, unless it has sent data that is not acknowledged.
    let dsn = dsn(cluster, &["--proxy", &cluster.members[0].write_port.to_string()])?
        + " options=-ctcp_keepalives_idle=7200";
    let mut command = psql(cluster, &dsn);
    command.args(["-c", "SELECT pg_advisory_lock(7)", "-f", "-"]).stdin(Stdio::piped());
    let _holder = KillOnDrop(command.stdout(Stdio::null()).spawn()?);
    let count = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
    wait_for("the lock", || async {
        ensure!(cluster.members[1].psql(count)? == "1", "no session has it");
        Ok(())
    })
    .await?;
    Fault::FallsSilent.begin(cluster, net, 0).await?;
    ensure!(cluster.members[1].psql(count)? == "1", "a session was ended that was in no one's way");
    cluster.members[1].psql("SET lock_timeout = '60s'; SELECT pg_advisory_lock(7)").map(drop)
}
