//! Takes over a cluster of Patroni and hands it back, as docs/coming-from-patroni.md describes, under pgbench.
//! Another client records its writes. Prints each interruption of writes, and fails if a write is lost,
//! if a subscriber misses one, or if the servers change unannounced. It needs its own mount namespace, for /etc/hosts.

mod site;

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::clients::writer::{Writer, longest_gap};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::net::{self, Net};
use howdah_tests::patroni::{Node, Patroni, SUPERUSER_PASSWORD};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, wait_up_to};
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

const LIMIT: Duration = Duration::from_secs(120);

/// Converts and checks the member's file. Only the paths of a real machine are replaced.
fn import(cluster: &Cluster, index: usize) -> Result<()> {
    let (member, env) = (&cluster.members[index], &cluster.test_env);
    let partners = cluster.members.iter().map(|it| it.host.as_str()).collect::<Vec<_>>().join(",");
    let howdah = || net::command(member.netns.as_deref(), &env.howdah);
    let (password, file) = (env.dir.join("raft.password"), member.dir.join("howdah.yml"));
    let text = printed(
        howdah().arg("import").arg(member.dir.join("patroni.yml")).args(["--partners", &partners]),
    )?
    .replace("/var/lib/howdah/raft", &member.raft.to_string_lossy())
    .replace("/etc/howdah/raft.password", &password.to_string_lossy());
    env.write_private(&file, &text)?;
    env.write_private(&password, "this password is for tests only")?;
    let said = printed(howdah().args(["config", "check", "--running"]).arg(&file))?;
    ensure!(!said.contains("changes from"), "{said}");
    Ok(())
}

async fn take_over(cluster: &mut Cluster, patroni: &mut Patroni) -> Result<()> {
    patroni.patronictl(&["pause", "--wait"])?;
    for (index, node) in patroni.nodes.iter_mut().enumerate() {
        tokio::task::block_in_place(|| node.stop_patroni())?;
        cluster.start(index)?;
    }
    for member in &cluster.members {
        wait_up_to("Howdah waits", LIMIT, || async {
            ensure!(member.log().contains("waiting to take over"));
            Ok(())
        })
        .await?;
    }
    cluster.use_authority(&cluster.members[0].data.with_extension("tls"))?;
    wait_up_to("the Raft group", LIMIT, || async {
        ensure!(cluster.status().await?.members.len() == 3);
        Ok(())
    })
    .await?;
    for index in [0, 2, 1] {
        let mut stop = cluster.test_env.postgres_command("pg_ctl");
        printed(stop.args(["stop", "--mode=fast", "-D"]).arg(&cluster.members[index].data))?;
    }
    cluster.settle().await.map(drop)
}

async fn hand_back(cluster: &mut Cluster, patroni: &mut Patroni) -> Result<()> {
    let (leader, answers) = (cluster.leader().await?, cluster.test_env.dir.join("answers"));
    fs::write(&answers, "test\nYes I am aware\nn2\n")?;
    printed(patroni.patronictl_command(&["remove", "test"])?.stdin(File::open(answers)?))?;
    for member in &cluster.members {
        let file = member.data.join("patroni.dynamic.json");
        let mut settings: serde_json::Map<String, serde_json::Value> =
            serde_json::from_slice(&fs::read(&file)?)?;
        settings.remove("pause");
        fs::write(&file, serde_json::to_vec(&settings)?)?;
    }
    cluster.pause(true).await?;
    for nth in [1, 2, 0] {
        let member = &mut cluster.members[(leader + nth) % 3];
        member.signal(member.guard()?, Signal::SIGTERM)?;
        member.ended().await?;
    }
    fs::remove_file(cluster.members[leader].data.join("standby.signal"))?;
    patroni.start_patroni(leader).await
}

/// Runs pgbench until the task is aborted. Its clients end with their connections, so it is started again and again.
fn run_pgbench(cluster: &Cluster) -> Result<JoinHandle<Result<()>>> {
    let (hosts, ports): (Vec<_>, Vec<_>) =
        cluster.members.iter().map(|it| (it.host.as_str(), it.pg_port.to_string())).unzip();
    let dsn = format!(
        "host={} port={} user=postgres target_session_attrs=read-write",
        hosts.join(","),
        ports.join(",")
    );
    let env = cluster.test_env.clone();
    let pgbench = move |options: &[&str]| {
        let mut command = env.postgres_command("pgbench");
        command.args(options).arg(&dsn).env("PGPASSWORD", SUPERUSER_PASSWORD);
        command
    };
    printed(&mut pgbench(&["--initialize", "--scale=2"]))?;
    Ok(tokio::spawn(async move {
        loop {
            let mut command = pgbench(&["--no-vacuum", "--client=4", "--rate=200", "--time=3600"]);
            let mut run = KillOnDrop(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
            while run.0.try_wait()?.is_none() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }))
}

async fn measured<T>(
    what: &str,
    writer: &Writer,
    step: impl Future<Output = Result<T>>,
) -> Result<T> {
    let began = Instant::now();
    let result = step.await?;
    wait_for_ack_after(writer, Instant::now()).await?;
    println!(
        "{what}: {} ms without writes",
        longest_gap(&writer.acks(), began, Instant::now()).as_millis()
    );
    Ok(result)
}

async fn all_have_slot(patroni: &Patroni) -> Result<()> {
    wait_up_to("all servers have the slot", LIMIT, || async {
        for node in &patroni.nodes {
            ensure!(site::facts(node)?.contains_key("slot cdc"), "{} does not", node.name);
        }
        Ok(())
    })
    .await
}

/// The last step of the return to Patroni.
async fn copies_advance_again(patroni: &Patroni) -> Result<()> {
    let primary = &patroni.nodes[2];
    if primary.psql("SELECT current_setting('server_version_num')::int >= 170000")? == "t" {
        patroni.patronictl(&[
            "edit-config",
            "--force",
            "-p",
            "sync_replication_slots=on",
            "-p",
            "hot_standby_feedback=on",
        ])?;
    }
    let end = primary.psql("SELECT pg_current_wal_flush_lsn()")?;
    let has_passed = format!(
        "SELECT confirmed_flush_lsn > '{end}' FROM pg_replication_slots WHERE slot_name = 'cdc'"
    );
    wait_up_to("the copies of the slot advance", LIMIT, || async {
        primary.psql("CHECKPOINT")?;
        for node in &patroni.nodes {
            ensure!(node.psql(&has_passed)? == "t", "not on {}", node.name);
        }
        Ok(())
    })
    .await
}

fn main() -> Result<()> {
    let net = Net::new(3)?;
    // The threads of the runtime inherit the network.
    net.enter(Net::CLIENTS)?;
    tokio::runtime::Runtime::new()?.block_on(run(&net))
}

async fn run(net: &Net) -> Result<()> {
    let mut cluster = Cluster::in_network("takeover", Options::asynchronous(), net)?;
    cluster.members.iter_mut().for_each(|it| it.control_port = 7432);
    let mut patroni = Patroni::new(&cluster, "off")?;
    site::configure(&cluster, &patroni)?;
    patroni.start().await?;
    patroni.nodes[0].psql(&format!(
        "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; \
         CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
    ))?;
    patroni.nodes[0].psql(&subscriber::publication("t"))?;
    let slots = format!("slots={}", subscriber::SLOTS);
    patroni.patronictl(&["edit-config", "--force", "--pg", "work_mem=7MB", "--set", &slots])?;
    let subscriber = Subscriber::start(&cluster, "t", "id").await?;
    all_have_slot(&patroni).await?;
    patroni.wait_until_healthy().await?;
    let pgbench = run_pgbench(&cluster)?;
    let writer = Writer::eager(&cluster, None);
    wait_for_acks(&writer, 100).await?;

    let switchover = async { patroni.patronictl(&["switchover", "--force", "--candidate", "n2"]) };
    measured("switchover with Patroni", &writer, switchover).await?;
    patroni.wait_until_healthy().await?;
    all_have_slot(&patroni).await?;
    let before = patroni.nodes.iter().map(site::facts).collect::<Result<Vec<_>>>()?;
    (0..3).try_for_each(|index| import(&cluster, index))?;
    measured("takeover", &writer, take_over(&mut cluster, &mut patroni)).await?;
    ensure!(cluster.copies() == 0, "data was copied");
    subscriber::wait_for_copies(&cluster).await?;
    patroni.nodes.iter().zip(&before).try_for_each(|(node, before)| site::compare(node, before))?;
    site::check_patroni(&patroni.nodes[1], &patroni.nodes[0])?;
    println!("check_patroni reports OK");
    cluster.howdah(&["edit-config", "--yes", "-p", "work_mem=null"])?;
    wait_up_to("a removed parameter has its default", LIMIT, || async {
        ensure!(patroni.nodes[0].psql("SHOW work_mem")? == "4MB");
        Ok(())
    })
    .await?;
    measured("switchover with Howdah", &writer, cluster.switchover("n3")).await?;
    cluster.settle().await?;
    measured("return to Patroni", &writer, hand_back(&mut cluster, &mut patroni)).await?;

    pgbench.abort();
    let balances = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history";
    let balances = patroni.nodes[2].psql(balances)?;
    let transactions = balances.strip_suffix("|t").context("pgbench's balances are wrong")?;
    println!("pgbench has committed {transactions} transactions");
    let acks = writer.finish().await;
    let rows = patroni.nodes[2].psql("SELECT id FROM t")?;
    let rows: std::collections::BTreeSet<&str> = rows.lines().collect();
    let lost = acks.iter().filter(|ack| !rows.contains(ack.id.to_string().as_str())).count();
    println!("{lost} of {} acknowledged writes are lost", acks.len());
    ensure!(lost == 0);
    let received = subscriber.has_rows_of(|sql| patroni.nodes[2].psql(sql)).await?;
    println!("the subscriber has all {received} rows");
    copies_advance_again(&patroni).await?;
    drop(subscriber);
    patroni.nodes.iter_mut().try_for_each(Node::stop_patroni)?;
    cluster.check_logs()
}
