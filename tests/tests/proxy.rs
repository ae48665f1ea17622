//! The proxies of a cluster, and what clients notice of a change of leader.

// tier: deploy

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::start_writer;
use howdah_tests::clients::pgbench::Pgbench;
use howdah_tests::clients::proxy_clients::{
    Attempt, Outcome, connection_errors, longest_gaps, read_only_config, read_write_config,
    session, writes,
};
use howdah_tests::cluster::PASSWORD;
use howdah_tests::net::Net;
use howdah_tests::programs::pgbouncer;
use howdah_tests::{
    Cluster, Haproxy, Options, Pgbouncer, ProxyClients, ask, check_speed, wait_for,
};

/// Reads a number of repetitions from an environment variable, for longer runs by hand.
fn count(variable: &str, default: u32) -> Result<u32> {
    match std::env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable}={text}")),
        Err(_) => Ok(default),
    }
}

/// Whether a write failed because the server was read-only.
fn any_read_only(attempts: &[Attempt]) -> bool {
    // SQLSTATE 25006 is read_only_sql_transaction.
    let is_read_only =
        |attempt: &Attempt| matches!(&attempt.outcome, Outcome::Broken(code) if code == "25006");
    attempts.iter().any(is_read_only)
}

// tier: basic
#[tokio::test]
async fn clients_reach_the_primary() -> Result<()> {
    let mut cluster = Cluster::healthy("proxy", Options::synchronous("quorum", true)).await?;
    ask!(
        cluster,
        each_proxy_routes_writes_to_the_primary_and_reads_to_standbys,
        crate::programs::a_parallel_dump_works_through_the_read_only_port,
        crate::programs::the_address_of_a_client_is_known_and_can_be_rejected,
        crate::programs::the_first_database_can_be_dropped_and_created_again,
        crate::programs::the_first_database_can_be_copied_while_the_agent_logs_in,
        new_connections_wait_during_a_switchover,
        crate::programs::a_switchover_waits_for_slow_logins,
        no_client_reaches_the_old_primary_after_a_failover
    );
    cluster.check_logs()
}

async fn each_proxy_routes_writes_to_the_primary_and_reads_to_standbys(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    for index in 0..cluster.members.len() {
        let writer = session(&read_write_config(cluster, index)).await?;
        let sql = "SELECT current_setting('port'), pg_is_in_recovery()";
        let row = writer.query_one(sql, &[]).await?;
        let (port, standby): (String, bool) = (row.get(0), row.get(1));
        ensure!(port == cluster.members[leader].pg_port.to_string() && !standby, "{port}");
        let mut readers = BTreeSet::new();
        let config = read_only_config(cluster, index);
        let (first, second) = (session(&config).await?, session(&config).await?);
        for reader in [&first, &second] {
            let row = reader.query_one(sql, &[]).await?;
            let (port, standby): (String, bool) = (row.get(0), row.get(1));
            ensure!(
                standby,
                "a read-only session uses the server with port {port}, which is not a standby"
            );
            readers.insert(port);
        }
        ensure!(readers.len() == 1, "the sessions of one client went to {readers:?}");
    }
    Ok(())
}

async fn new_connections_wait_during_a_switchover(cluster: &Cluster) -> Result<()> {
    let clients = ProxyClients::start(cluster, &[0, 1, 2, 0, 1, 2]);
    clients.wait_for_writes(100).await?;
    let mut requested = Vec::new();
    for _ in 0..count("SWITCHOVERS", 3)? {
        let leader = cluster.leader().await?;
        let to = cluster.members[(leader + 1) % 3].name.clone();
        requested.push(Instant::now());
        cluster.switchover(&to).await?;
        cluster.settle().await?;
        clients.wait_for_writes(100).await?;
    }
    let attempts = clients.finish().await;
    let errors = connection_errors(&attempts);
    ensure!(errors.is_empty(), "{} connections failed: {:?}", errors.len(), &errors[..1]);
    ensure!(!any_read_only(&attempts), "the proxy connected a client to a read-only server");
    let gaps = longest_gaps(&attempts, &requested);
    let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    eprintln!(
        "{} switchovers, {} connections, none failed; \
         longest pause between writes: {median:?} (median), {longest:?} (maximum)",
        gaps.len(),
        attempts.len()
    );
    Ok(())
}

async fn no_client_reaches_the_old_primary_after_a_failover(cluster: &mut Cluster) -> Result<()> {
    for _ in 0..count("FAILOVERS", 2)? {
        let old = cluster.leader().await?;
        let others: Vec<usize> = (0..3).filter(|index| *index != old).collect();
        let clients = ProxyClients::start(cluster, &[others[0], others[1], others[0], others[1]]);
        clients.wait_for_writes(50).await?;
        let killed_at = Instant::now();
        cluster.members[old].kill_processes();
        cluster.other_leader(old).await?;
        clients.wait_for_writes(50).await?;
        // The old primary rejoins as a standby while clients continue to write.
        cluster.start(old)?;
        cluster.settle().await?;
        let attempts = clients.finish().await;
        let old_port = cluster.members[old].pg_port;
        let wrote = writes(&attempts);
        let first_new = wrote.iter().find(|write| write.port != old_port);
        let new_since = first_new.context("no client wrote to the new primary")?.acknowledged;
        let late = wrote.iter().filter(|write| write.port == old_port && write.started > new_since);
        ensure!(late.count() == 0, "the old primary accepted writes after the new one");
        ensure!(!any_read_only(&attempts), "the proxy connected a client to a read-only server");
        // Clients that were connecting when the primary was killed may get an error.
        let after: Vec<_> = attempts.into_iter().filter(|attempt| attempt.at > killed_at).collect();
        ensure!(connection_errors(&after).is_empty(), "{:?}", connection_errors(&after));
    }
    Ok(())
}

pub(crate) async fn proxy_of_a_primary_that_is_cut_off_returns_nothing_after_a_failover(
    cluster: &Cluster,
    net: &Net,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let node = u16::try_from(leader + 1)?;
    // A client on the machine of the primary that is cut off reads through its proxy repeatedly, on a thread in the primary's
    // namespace.
    let (config, name) = (read_write_config(cluster, leader), net.name(node));
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let (sender, receiver) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || -> Result<()> {
        howdah_tests::net::enter(&name)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async move {
            while !*stopped.borrow() {
                let connected = tokio::time::timeout(Duration::from_secs(1), session(&config));
                let Ok(Ok(client)) = connected.await else { continue };
                while !*stopped.borrow() {
                    let asked = Instant::now();
                    let response = tokio::time::timeout(Duration::from_secs(1), async {
                        client.query_one("SELECT count(*) FROM t", &[]).await
                    });
                    let Ok(Ok(_)) = response.await else { break };
                    let _ = sender.send(asked);
                }
            }
            Ok(())
        })
    });
    let writer = start_writer(cluster, 50).await?;
    net.isolate(node)?;
    let new = cluster.other_leader(leader).await?;
    let new_since = Instant::now();
    // Wait for twice the duration of a lease. The side that is cut off must not respond in this time.
    wait_for("the new primary acknowledges writes for 10 s", || async {
        let acks = writer.acks();
        let last = acks
            .iter()
            .rfind(|ack| ack.member == new)
            .context("the new primary has acknowledged no write yet")?;
        ensure!(last.acked > new_since + Duration::from_secs(10), "10 s have not passed yet");
        Ok(())
    })
    .await?;
    stop.send(true)?;
    net.heal(node)?;
    reader.join().map_err(|_| anyhow::anyhow!("the reader panicked"))??;
    let responses: Vec<Instant> = receiver.try_iter().collect();
    ensure!(!responses.is_empty(), "the client read nothing before the failover");
    let late = responses.iter().filter(|asked| **asked > new_since).count();
    ensure!(
        late == 0,
        "{late} queries were answered that were sent after the new primary had started"
    );
    writer.finish().await;
    cluster.settle().await?;
    Ok(())
}

// needs: pgbouncer
#[tokio::test]
async fn switchover_causes_no_errors_behind_pgbouncer() -> Result<()> {
    let mut cluster = Cluster::new("proxy-pgbouncer", Options::default())?;
    // A member controls its own PgBouncer. Only n1 has one here.
    let file = cluster.members[0].dir.join("howdah.yml");
    let text = std::fs::read_to_string(&file)? + &pgbouncer::member_config(&cluster);
    std::fs::write(&file, text)?;
    // As after `howdah init`, clients must use TLS.
    let mut postgres = std::process::Command::new(cluster.test_env.bin_dir.join("postgres"));
    postgres.args(["-C", "ssl_library", "--config-file=/dev/null", "-D", "/"]);
    if !howdah_tests::cluster::printed(&mut postgres)?.is_empty() {
        for file in cluster.members.iter().map(|member| member.dir.join("howdah.yml")) {
            let text = std::fs::read_to_string(&file)?;
            std::fs::write(&file, text.replace("- host all tester", "- hostssl all tester"))?;
        }
    }
    cluster.start_all().await?;
    let Some(pooler) = Pgbouncer::start(&cluster, 0).await? else { return cluster.check_logs() };
    let switchovers = count("SWITCHOVERS", 4)?;
    let pgbench = Pgbench::start(&cluster, pooler.port, &["-c", "8"]).await?;
    for _ in 0..switchovers {
        cluster.make_leader((cluster.leader().await? + 1) % 3).await?;
    }
    check_speed("the longest transaction", pgbench.finish().await?, Duration::from_secs(10))?;
    cluster.check_logs()
}

/// The agent check does not end a state that an operator has set in HAProxy.
async fn check_maintenance_is_kept(
    cluster: &Cluster,
    haproxy: &Haproxy,
    standby: usize,
) -> Result<()> {
    let name = &cluster.members[standby].name;
    for (state, expected) in
        [("ready", ",UP"), ("maint", ",MAINT"), ("drain", ",DRAIN"), ("ready", ",UP")]
    {
        haproxy.command(cluster, &format!("set server test_replicas/{name} state {state}"))?;
        // Only the next agent check raises `agent_health` again.
        haproxy.command(cluster, &format!("set server test_replicas/{name} agent down"))?;
        wait_for("HAProxy shows the state", || async {
            let all = haproxy.command(cluster, "show stat")?;
            let line = all.lines().find(|line| line.starts_with(&format!("test_replicas,{name},")));
            let (header, line) = (all.lines().next().unwrap_or(""), line.unwrap_or(""));
            let checked = std::iter::zip(header.split(','), line.split(','))
                .any(|(column, value)| column == "agent_health" && value == "1");
            ensure!(checked && line.contains(expected), "after {state}: {line}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

// needs: haproxy
#[tokio::test]
async fn haproxy_and_many_clients_follow_the_primary() -> Result<()> {
    let options = Options { rest: ", tls: true".into(), ..Options::default() };
    let mut cluster = Cluster::new("proxy-haproxy", options)?;
    // Each member needs its own port for HAProxy's agent check.
    let mut checks = Vec::new();
    for member in &cluster.members {
        let file = member.dir.join("howdah.yml");
        let port = member.read_port + 4;
        let wanted = format!("proxy: {{ agent_check: '127.0.0.1:{port}', ");
        let text = std::fs::read_to_string(&file)?.replace("proxy: { ", &wanted);
        std::fs::write(&file, text.replace("max_connections: 40", "max_connections: 200"))?;
        checks.push(port);
    }
    cluster.start_all().await?;
    ask!(cluster with &checks, haproxy_with_the_printed_configuration_follows_the_primary);
    ask!(cluster, many_connections_during_a_failover_leak_no_resources);
    cluster.check_logs()
}

async fn haproxy_with_the_printed_configuration_follows_the_primary(
    cluster: &mut Cluster,
    checks: &[u16],
) -> Result<()> {
    let Some(haproxy) = Haproxy::with_printed_config(cluster, checks)? else { return Ok(()) };
    let connected_port = |port: u16| async move {
        let mut config = tokio_postgres::Config::new();
        config.host("127.0.0.1").port(port).user("tester").password(PASSWORD).dbname("postgres");
        config.connect_timeout(Duration::from_secs(2));
        let client = session(&config).await?;
        let row = client.query_one("SELECT current_setting('port')", &[]).await?;
        Ok::<String, anyhow::Error>(row.get(0))
    };
    let check_routes = |cluster: &Cluster, leader: usize| {
        let (wanted, write, read) =
            (cluster.members[leader].pg_port.to_string(), haproxy.write, haproxy.read);
        async move {
            wait_for("HAProxy follows the leader", || async {
                let (writes, reads) = (connected_port(write).await?, connected_port(read).await?);
                ensure!(writes == wanted, "writes go to port {writes}, not to {wanted}");
                ensure!(reads != wanted, "reads go to the leader");
                Ok(())
            })
            .await
        }
    };
    let first = cluster.leader().await?;
    check_routes(cluster, first).await?;
    check_maintenance_is_kept(cluster, &haproxy, (first + 1) % 3).await?;
    cluster.members[first].kill_processes();
    let second = cluster.other_leader(first).await?;
    check_routes(cluster, second).await?;
    cluster.start(first)?;
    cluster.settle().await?;
    cluster.switchover(&cluster.members[first].name).await?;
    check_routes(cluster, first).await?;
    Ok(())
}

/// File descriptors and memory of a process.
#[derive(Clone, Copy, Debug)]
struct Resources {
    descriptors: usize,
    resident_kb: u64,
}

fn resources(pid: i32) -> Result<Resources> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .context("the process has no VmRSS")?;
    let resident_kb = resident.split_whitespace().next().context("VmRSS has no value")?.parse()?;
    Ok(Resources {
        descriptors: std::fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        resident_kb,
    })
}

/// Growth up to these limits is due to buffers and the allocator, and is not a leak.
const SPARE_DESCRIPTORS: usize = 8;
const SPARE_KB: u64 = 48 << 10;

async fn many_connections_during_a_failover_leak_no_resources(cluster: &mut Cluster) -> Result<()> {
    let old = cluster.leader().await?;
    let proxies: Vec<usize> = (0..3).filter(|index| *index != old).collect();
    let agents =
        proxies.iter().map(|index| cluster.members[*index].agent()).collect::<Result<Vec<_>>>()?;
    let total = count("CONNECTIONS", 3_000)? as usize;
    let connection_slots = std::sync::Arc::new(tokio::sync::Semaphore::new(150));
    let mut clients = tokio::task::JoinSet::new();
    let (mut before, mut killed) = (Vec::new(), false);
    let mut outcomes = std::collections::BTreeMap::<String, usize>::new();
    for number in 0..total {
        let permit = connection_slots.clone().acquire_owned().await?;
        let proxy = proxies[number % proxies.len()];
        let (config, member) = (read_write_config(cluster, proxy), &cluster.members[proxy]);
        let address = format!("{}:{}", member.host, member.write_port);
        clients.spawn(async move {
            let outcome = run_client(number, &config, &address).await;
            drop(permit);
            outcome
        });
        // Measure the resources only after a tenth of the clients, because the first clients cause growth that
        // remains.
        if number == total / 10 {
            before = agents.iter().map(|pid| resources(*pid)).collect::<Result<Vec<_>>>()?;
        }
        if number == total / 2 && !killed {
            killed = true;
            cluster.members[old].kill_processes();
        }
        while let Some(done) = clients.try_join_next() {
            *outcomes.entry(done?).or_default() += 1;
        }
    }
    while let Some(done) = clients.join_next().await {
        *outcomes.entry(done?).or_default() += 1;
    }
    eprintln!("{total} connections: {outcomes:?}");
    ensure!(outcomes.keys().all(|what| EXPECTED.contains(&what.as_str())), "{outcomes:?}");
    let served = outcomes.get("served").copied().unwrap_or_default();
    ensure!(served > total / 2, "{served} of {total} were served: {outcomes:?}");
    wait_for("the agents have released all resources", || async {
        for (pid, before) in agents.iter().zip(&before) {
            let now = resources(*pid)?;
            // `before` was measured while clients were connected, so it includes their descriptors and memory.
            ensure!(
                now.descriptors <= before.descriptors + SPARE_DESCRIPTORS,
                "{now:?}, {before:?}"
            );
            ensure!(now.resident_kb <= before.resident_kb + SPARE_KB, "{now:?}, {before:?}");
        }
        Ok(())
    })
    .await?;
    let after = agents.iter().map(|pid| resources(*pid)).collect::<Result<Vec<_>>>()?;
    eprintln!("before {before:?}, after {after:?}");
    cluster.start(old)?;
    cluster.settle().await?;
    Ok(())
}

/// The expected outcomes of clients. Those with five characters are SQLSTATEs.
const EXPECTED: [&str; 7] = [
    "served",
    "sent nothing",
    "disconnected",
    "57P01",
    "57P03",
    "53300",
    "disconnected after an invalid request",
];

/// Runs one client, and returns its outcome. Every seventh client does not use the protocol of PostgreSQL, and every
/// eleventh sends nothing.
async fn run_client(number: usize, config: &tokio_postgres::Config, address: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    if number.is_multiple_of(7) || number.is_multiple_of(11) {
        let Ok(mut stream) = tokio::net::TcpStream::connect(address).await else {
            return "no connection".to_owned();
        };
        if number.is_multiple_of(7) {
            let _ = stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await;
            let mut answer = Vec::new();
            let read = stream.read_to_end(&mut answer);
            return match tokio::time::timeout(Duration::from_secs(60), read).await {
                Err(_) => "still connected after an invalid request".to_owned(),
                Ok(_) => "disconnected after an invalid request".to_owned(),
            };
        }
        return "sent nothing".to_owned();
    }
    let code = |error: tokio_postgres::Error| match error.code() {
        Some(code) => code.code().to_owned(),
        None => "disconnected".to_owned(),
    };
    match session(config).await {
        Err(error) => code(error),
        Ok(client) => match client.query_one("SELECT 1", &[]).await {
            Err(error) => code(error),
            Ok(_) => "served".to_owned(),
        },
    }
}
