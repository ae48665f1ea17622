//! Takes over a cluster of Patroni and hands it back, as docs/coming-from-patroni.md describes, under pgbench.
//! Another client records its writes. Prints each interruption of writes, and fails if a write is lost.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::patroni::{Node, Patroni, SUPERUSER_PASSWORD};
use howdah_tests::process::KillOnDrop;
use howdah_tests::writer::{Writer, longest_gap};
use howdah_tests::{Cluster, Member, Options, wait_for};
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

const LIMIT: Duration = Duration::from_secs(120);

/// Converts the member's file and starts Howdah. Variables replace the paths and ports of a real machine.
fn start_howdah(cluster: &mut Cluster, index: usize) -> Result<()> {
    let member = &cluster.members[index];
    let others = cluster.members.iter().filter(|other| other.name != member.name);
    let partners = others.map(Member::control).collect::<Vec<_>>().join(",");
    let mut import = cluster.command();
    let text = printed(
        import.arg("import").arg(member.dir.join("patroni.yml")).args(["--partners", &partners]),
    )?;
    cluster.test_env.write_private(&member.dir.join("howdah.yml"), &text)?;
    let password = cluster.test_env.dir.join("raft.password");
    cluster.test_env.write_private(&password, "this password is for tests only")?;
    let variables = [
        ("HOWDAH_RAFT_DATA_DIR", member.raft.display().to_string()),
        ("HOWDAH_RAFT_SELF_ADDR", member.control()),
        ("HOWDAH_RAFT_BIND_ADDR", member.control()),
        ("HOWDAH_RAFT_PASSWORD_FILE", password.display().to_string()),
    ];
    cluster.members[index].env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    cluster.start(index)
}

async fn take_over(cluster: &mut Cluster, patroni: &mut Patroni) -> Result<()> {
    patroni.patronictl(&["pause", "--wait"])?;
    for (index, node) in patroni.nodes.iter_mut().enumerate() {
        tokio::task::block_in_place(|| node.stop_patroni())?;
        start_howdah(cluster, index)?;
    }
    for member in &cluster.members {
        wait_for("Howdah waits", LIMIT, || async {
            ensure!(member.log().contains("waiting to take over"));
            Ok(())
        })
        .await?;
    }
    cluster.use_authority(&cluster.members[0].data.with_extension("tls"))?;
    wait_for("the Raft group", LIMIT, || async {
        ensure!(cluster.status().await?.members.len() == 3);
        Ok(())
    })
    .await?;
    for index in [0, 2, 1] {
        let mut stop = cluster.test_env.postgres_command("pg_ctl");
        printed(stop.args(["stop", "--mode=fast", "-D"]).arg(&cluster.members[index].data))?;
    }
    cluster.settle(LIMIT).await.map(drop)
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
        member.ended(LIMIT).await?;
    }
    fs::remove_file(cluster.members[leader].data.join("standby.signal"))?;
    patroni.start_patroni(leader).await
}

/// Runs pgbench until the task is aborted. Its clients end with their connections, so it is started again and again.
fn run_pgbench(cluster: &Cluster) -> Result<JoinHandle<Result<()>>> {
    let ports: Vec<String> = cluster.members.iter().map(|it| it.pg_port.to_string()).collect();
    let dsn = format!(
        "host=127.0.0.1,127.0.0.1,127.0.0.1 port={} user=postgres target_session_attrs=read-write",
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

#[tokio::main]
async fn main() -> Result<()> {
    let mut cluster = Cluster::new("takeover", Options::default())?;
    let mut patroni = Patroni::new(&cluster, "off")?;
    patroni.start().await?;
    patroni.nodes[0].psql(&format!(
        "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; \
         CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
    ))?;
    patroni.patronictl(&["edit-config", "--force", "--pg", "work_mem=7MB"])?;
    let pgbench = run_pgbench(&cluster)?;
    let writer = Writer::eager(&cluster, None);
    wait_for_acks(&writer, 100).await?;

    let switchover = async { patroni.patronictl(&["switchover", "--force", "--candidate", "n2"]) };
    measured("switchover with Patroni", &writer, switchover).await?;
    wait_for("Patroni's standbys", LIMIT, || async {
        ensure!(patroni.nodes[1].psql("SELECT count(*) FROM pg_stat_replication")? == "2");
        Ok(())
    })
    .await?;
    measured("takeover", &writer, take_over(&mut cluster, &mut patroni)).await?;
    ensure!(cluster.copies() == 0, "data was copied");
    ensure!(
        patroni.nodes[0].psql("SHOW work_mem")? == "7MB",
        "a setting of Patroni's cluster was lost"
    );
    measured("switchover with Howdah", &writer, cluster.switchover("n3")).await?;
    cluster.settle(LIMIT).await?;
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
    patroni.nodes.iter_mut().try_for_each(Node::stop_patroni)?;
    cluster.check_logs()
}
