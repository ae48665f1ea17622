//! Takes over a cluster of Patroni and hands it back, as docs/coming-from-patroni.md describes, under pgbench.
//! Another client records its writes. Prints each interruption of writes, and fails if a write is lost.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{start_writer, wait_for_ack_after};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::member::KillOnDrop;
use howdah_tests::writer::{Writer, longest_gap};
use howdah_tests::{Cluster, Member, Options, wait_for};
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

/// Where `tools/needs patroni` installs it.
const PATRONI: &str = "/var/tmp/howdah-patroni/bin";
const LIMIT: Duration = Duration::from_secs(120);

fn write_private(cluster: &Cluster, path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    let (uid, gid) = cluster.test_env.user.unzip();
    Ok(chown(path, uid, gid)?)
}

fn patroni_yml(cluster: &Cluster, member: &Member) -> String {
    let Member { name, pg_port, rest_port, .. } = member;
    let (env, dir) = (&cluster.test_env, member.dir.display());
    format!(
        "scope: test
name: {name}
restapi: {{ listen: '127.0.0.1:{rest_port}', connect_address: '127.0.0.1:{rest_port}' }}
etcd3: {{ host: '127.0.0.1:{etcd}' }}
bootstrap:
  dcs: {{ ttl: 30, loop_wait: 10, retry_timeout: 10, postgresql: {{ use_pg_rewind: true }} }}
  initdb: [data-checksums]
  pg_hba: [host replication replicator 127.0.0.1/32 md5, host all all 127.0.0.1/32 md5]
postgresql:
  listen: 127.0.0.1:{pg_port}
  connect_address: 127.0.0.1:{pg_port}
  data_dir: {dir}/data
  bin_dir: {bin}
  pgpass: {dir}/pgpass
  authentication: {{ superuser: {{ username: postgres, password: one }}, replication: {{ username: replicator, password: two }} }}
  parameters: {{ unix_socket_directories: {dir} }}
",
        etcd = env.port + 30,
        bin = env.bin_dir.display(),
    )
}

fn spawn(mut command: Command, log: &Path) -> Result<KillOnDrop> {
    let log = File::options().create(true).append(true).open(log)?;
    Ok(KillOnDrop(command.stdout(log.try_clone()?).stderr(log).spawn()?))
}

fn start_etcd(cluster: &Cluster) -> Result<KillOnDrop> {
    let env = &cluster.test_env;
    let [clients, peers] = [30, 31].map(|offset| format!("http://127.0.0.1:{}", env.port + offset));
    let mut etcd = env.postgres_command("/usr/bin/etcd");
    etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    etcd.args(["--listen-peer-urls", &peers, "--data-dir"]).arg(env.dir.join("etcd"));
    spawn(etcd, &env.dir.join("etcd.log"))
}

/// Starts Patroni on this member, waits until it is the primary, and starts the others.
async fn start_patroni(cluster: &Cluster, first: usize) -> Result<Vec<KillOnDrop>> {
    let mut all = Vec::new();
    for nth in 0..3 {
        let member = &cluster.members[(first + nth) % 3];
        let mut patroni = cluster.test_env.postgres_command(&format!("{PATRONI}/patroni"));
        patroni.arg(member.dir.join("patroni.yml"));
        all.push(spawn(patroni, &member.dir.join("patroni.log"))?);
        wait_for("Patroni's members", LIMIT, || async {
            let list = patronictl(cluster, &["list"])?;
            let found = (list.matches("Leader").count(), list.matches("streaming").count());
            ensure!(found == (1, nth) && list.contains("running"), "{list}");
            Ok(())
        })
        .await?;
    }
    Ok(all)
}

fn patronictl_command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(format!("{PATRONI}/patronictl"));
    command.arg("-c").arg(cluster.members[0].dir.join("patroni.yml")).args(args);
    command
}

fn patronictl(cluster: &Cluster, args: &[&str]) -> Result<String> {
    printed(&mut patronictl_command(cluster, args))
}

fn psql(cluster: &Cluster, index: usize, sql: &str) -> Result<String> {
    let member = &cluster.members[index];
    printed(&mut cluster.test_env.psql_command(&member.dir, member.pg_port, sql))
}

fn terminate(member: &Member, process: &mut KillOnDrop) -> Result<()> {
    member.signal(process.0.id().try_into()?, Signal::SIGTERM)?;
    tokio::task::block_in_place(|| process.0.wait())?;
    Ok(())
}

/// Converts the member's file and starts Howdah. Variables replace the paths and ports of a real machine.
fn start_howdah(cluster: &mut Cluster, index: usize) -> Result<()> {
    let member = &cluster.members[index];
    let others = cluster.members.iter().filter(|other| other.name != member.name);
    let partners = others.map(Member::control).collect::<Vec<_>>().join(",");
    let mut import = cluster.command();
    let text = printed(
        import.arg("import").arg(member.dir.join("patroni.yml")).args(["--partners", &partners]),
    )?;
    write_private(cluster, &member.dir.join("howdah.yml"), &text)?;
    let password = cluster.test_env.dir.join("raft.password");
    write_private(cluster, &password, "this password is for tests only")?;
    let variables = [
        ("HOWDAH_RAFT_DATA_DIR", member.raft.display().to_string()),
        ("HOWDAH_RAFT_SELF_ADDR", member.control()),
        ("HOWDAH_RAFT_BIND_ADDR", member.control()),
        ("HOWDAH_RAFT_PASSWORD_FILE", password.display().to_string()),
    ];
    cluster.members[index].env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    cluster.start(index)
}

async fn take_over(cluster: &mut Cluster, mut patroni: Vec<KillOnDrop>) -> Result<()> {
    patronictl(cluster, &["pause", "--wait"])?;
    for (index, process) in patroni.iter_mut().enumerate() {
        terminate(&cluster.members[index], process)?;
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

async fn hand_back(cluster: &mut Cluster) -> Result<Vec<KillOnDrop>> {
    let (leader, answers) = (cluster.leader().await?, cluster.test_env.dir.join("answers"));
    fs::write(&answers, "test\nYes I am aware\nn2\n")?;
    printed(patronictl_command(cluster, &["remove", "test"]).stdin(File::open(answers)?))?;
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
    start_patroni(cluster, leader).await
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
        command.args(options).arg(&dsn).env("PGPASSWORD", "one");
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
    for member in &cluster.members {
        write_private(&cluster, &member.dir.join("patroni.yml"), &patroni_yml(&cluster, member))?;
    }
    let _etcd = start_etcd(&cluster)?;
    let patroni = start_patroni(&cluster, 0).await?;
    psql(
        &cluster,
        0,
        &format!(
            "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; CREATE TABLE t (id bigint PRIMARY KEY)"
        ),
    )?;
    psql(&cluster, 0, "GRANT ALL ON t TO tester")?;
    patronictl(&cluster, &["edit-config", "--force", "--pg", "work_mem=7MB"])?;
    let pgbench = run_pgbench(&cluster)?;
    let writer = start_writer(&cluster, 100).await?;

    let switchover =
        async { patronictl(&cluster, &["switchover", "--force", "--candidate", "n2"]) };
    measured("switchover with Patroni", &writer, switchover).await?;
    wait_for("Patroni's standbys", LIMIT, || async {
        ensure!(psql(&cluster, 1, "SELECT count(*) FROM pg_stat_replication")? == "2");
        Ok(())
    })
    .await?;
    measured("takeover", &writer, take_over(&mut cluster, patroni)).await?;
    ensure!(cluster.copies() == 0, "data was copied");
    ensure!(
        psql(&cluster, 0, "SHOW work_mem")? == "7MB",
        "a setting of Patroni's cluster was lost"
    );
    measured("switchover with Howdah", &writer, cluster.switchover("n3")).await?;
    cluster.settle(LIMIT).await?;
    let mut patroni = measured("return to Patroni", &writer, hand_back(&mut cluster)).await?;

    pgbench.abort();
    let balances = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history";
    let balances = psql(&cluster, 2, balances)?;
    let transactions = balances.strip_suffix("|t").context("pgbench's balances are wrong")?;
    println!("pgbench has committed {transactions} transactions");
    let acks = writer.finish().await;
    let rows = psql(&cluster, 2, "SELECT id FROM t")?;
    let rows: std::collections::BTreeSet<&str> = rows.lines().collect();
    let lost = acks.iter().filter(|ack| !rows.contains(ack.id.to_string().as_str())).count();
    println!("{lost} of {} acknowledged writes are lost", acks.len());
    ensure!(lost == 0);
    for process in patroni.iter_mut().rev() {
        terminate(&cluster.members[0], process)?;
    }
    cluster.check_logs()
}
