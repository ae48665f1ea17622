//! Standby clusters of a plain server, of Patroni, and of archives.

// tier: deploy

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::proxy_clients::{
    ProxyClients, check_rows, longest_gaps, read_write_config,
};
use howdah_tests::clients::rest::{self, Request};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::patroni::Patroni;
use howdah_tests::programs::plain_server::{PlainServer, roles_and_table};
use howdah_tests::{Cluster, Options, backups, check_speed, wait_for};
use tokio_postgres::config::TargetSessionAttrs;

/// Starts the members as a standby cluster with these keys.
fn follow(cluster: &mut Cluster, keys: &str) -> Result<()> {
    let file = backups::private_file(cluster, "migrate", PASSWORD, 0o600)?;
    cluster.options.dcs += &format!(", standby_cluster: {{ {keys} }}");
    for member in &mut cluster.members {
        member.parameters += &format!(
            "  authentication: {{ replication: {{ username: migrate, password_file: {} }} }}\n",
            file.display()
        );
    }
    cluster.configure()?;
    (0..cluster.members.len()).try_for_each(|index| cluster.start(index))
}

fn hosts(ports: &[u16]) -> String {
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    format!("host: '{}', port: '{}'", vec!["127.0.0.1"; ports.len()].join(","), ports.join(","))
}

async fn wait_for_row(cluster: &Cluster, id: i64) -> Result<()> {
    for member in &cluster.members {
        wait_for(&format!("row {id} on {}", member.name), || async {
            let count = member
                .psql_as_client("postgres", &format!("SELECT count(*) FROM t WHERE id = {id}"))?;
            ensure!(count.trim() == "1", "it has not arrived");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn replicates(cluster: &Cluster, primary: &PlainServer, id: i64) -> Result<()> {
    primary.psql(&format!("INSERT INTO t VALUES ({id})"))?;
    wait_for_row(cluster, id).await
}

/// Waits until exactly one member answers `/standby-leader`.
async fn standby_leader(cluster: &Cluster) -> Result<usize> {
    wait_for("a standby leader", || async {
        let mut found = Vec::new();
        for (index, member) in cluster.members.iter().enumerate() {
            let answer = rest::send(member, None, rest::get("/standby-leader")).await;
            found.extend(answer.is_ok_and(|(code, _)| code == 200).then_some(index));
        }
        ensure!(found.len() == 1, "{found:?}");
        Ok(found[0])
    })
    .await
}

fn is_refused(cluster: &Cluster, args: &[&str], cause: &str) -> Result<()> {
    let result = cluster.howdah(args);
    ensure!(
        result.as_ref().is_err_and(|why| why.to_string().contains(cause)),
        "{args:?}: {result:?}"
    );
    Ok(())
}

async fn remove_setting(cluster: &Cluster) -> Result<(u16, String)> {
    let body = r#"{"standby_cluster": null}"#;
    let request =
        Request { method: "PATCH", path: "/config", body, authorization: Some(rest::BASIC) };
    rest::send(&cluster.members[0], None, request).await
}

/// Clients write to whichever accepts writes: the source with this port, or the cluster.
async fn migrate(
    cluster: &Cluster,
    port: u16,
    stop_source: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let configs = [0, 1].map(|index| {
        let mut config = tokio_postgres::Config::new();
        config
            .host("127.0.0.1")
            .port(port)
            .host("127.0.0.1")
            .port(cluster.members[index].write_port);
        config
            .user("tester")
            .password(PASSWORD)
            .dbname("postgres")
            .target_session_attrs(TargetSessionAttrs::ReadWrite);
        config
    });
    let clients = ProxyClients::with_configs(configs, Duration::from_millis(5));
    let mut command = cluster.howdah_command(&["promote", "--wait"]);
    let promotion = tokio::task::spawn_blocking(move || printed(&mut command));
    clients.wait_for_writes(50).await?;
    let began = Instant::now();
    tokio::task::block_in_place(stop_source)?;
    println!("{}", tokio::time::timeout(Duration::from_secs(60), promotion).await???);
    clients.wait_for_writes(50).await?;
    let attempts = clients.finish().await;
    cluster.settle().await?;
    check_rows(&read_write_config(cluster, 0), &attempts).await?;
    ensure!(cluster.howdah(&["promote"])?.contains("already accepts writes"));
    let pause = longest_gaps(&attempts, &[began])[0];
    println!("pause: {pause:.2?}");
    check_speed("the pause", pause, Duration::from_secs(5))
}

// tier: gate deploy
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn of_plain_servers() -> Result<()> {
    let mut cluster = Cluster::new("standby-cluster", Options::default())?;
    let first = PlainServer::primary(&cluster, "")?;
    let second = first.copy(&cluster)?;
    second.follow(first.port)?;
    follow(
        &mut cluster,
        &format!("{}, primary_slot_name: migration", hosts(&[second.port, first.port])),
    )?;
    let servers = [first, second];
    it_only_follows(&cluster, &servers).await.context("at first")?;
    another_member_takes_over(&mut cluster, &servers)
        .await
        .context("with another standby leader")?;
    the_source_switches_over(&cluster, &servers).await.context("in the source's switchover")?;
    the_source_loses_a_commit(&cluster, &servers).await.context("in the source's failover")?;
    clients_move_in(&mut cluster, &servers).await.context("in the migration")?;
    cluster.check_logs()
}

async fn it_only_follows(cluster: &Cluster, [primary, _]: &[PlainServer; 2]) -> Result<()> {
    replicates(cluster, primary, -1).await?;
    let leader = &cluster.members[standby_leader(cluster).await?];
    wait_for("the summary", || async {
        let list = cluster.howdah(&["list"])?;
        ensure!(
            list.contains(&format!(
                "Read-only: {} follows 127.0.0.1:{}",
                leader.name, primary.port
            )),
            "{list}"
        );
        println!("{list}{}", cluster.howdah(&["doctor"]).unwrap_or_else(|why| why.to_string()));
        Ok(())
    })
    .await?;
    ensure!(
        primary.psql("SELECT slot_name FROM pg_replication_slots WHERE active")? == "migration"
    );
    is_refused(cluster, &["promote"], "is running")?;
    is_refused(cluster, &["pause"], "a standby cluster has no primary")?;
    let (code, answer) = remove_setting(cluster).await?;
    ensure!(code != 200 && answer.contains("is running"), "{code} {answer}");
    replicates(cluster, primary, -2).await
}

async fn another_member_takes_over(
    cluster: &mut Cluster,
    [primary, _]: &[PlainServer; 2],
) -> Result<()> {
    let (next, copies) = ((standby_leader(cluster).await? + 1) % 3, cluster.copies());
    cluster.howdah(&["switchover", "--yes", "--candidate", &cluster.members[next].name])?;
    replicates(cluster, primary, -3).await?;
    ensure!(standby_leader(cluster).await? == next);
    cluster.members[next].kill_processes();
    standby_leader(cluster).await?;
    cluster.start(next)?;
    replicates(cluster, primary, -4).await?;
    ensure!(cluster.copies() == copies, "a member was copied");
    Ok(())
}

async fn the_source_switches_over(cluster: &Cluster, [old, new]: &[PlainServer; 2]) -> Result<()> {
    old.pg_ctl(&["stop"])?;
    is_refused(cluster, &["promote"], &format!("{} is running", new.port))?;
    new.pg_ctl(&["promote"])?;
    old.follow(new.port)?;
    replicates(cluster, new, -5).await?;
    wait_for("the former primary follows", || async {
        old.psql("SELECT 1 / count(*) FROM t WHERE id = -5")
    })
    .await
    .map(drop)
}

async fn the_source_loses_a_commit(cluster: &Cluster, [new, old]: &[PlainServer; 2]) -> Result<()> {
    new.pg_ctl(&["stop"])?;
    replicates(cluster, old, -6).await?;
    old.pg_ctl(&["stop", "--mode=immediate"])?;
    is_refused(cluster, &["promote"], "did not stop cleanly")?;
    new.pg_ctl(&["start"])?;
    new.pg_ctl(&["promote"])?;
    replicates(cluster, new, -7).await?;
    for member in &cluster.members {
        ensure!(member.psql("SELECT count(*) FROM t WHERE id = -6")? == "0");
        ensure!(
            member.dir.join("data.diverged").exists(),
            "{} has not kept the lost commit",
            member.name
        );
    }
    Ok(())
}

async fn clients_move_in(cluster: &mut Cluster, [source, _]: &[PlainServer; 2]) -> Result<()> {
    let copies = cluster.copies();
    migrate(cluster, source.port, || source.pg_ctl(&["stop"])).await?;
    let rule = r#"postgresql.pg_hba=["host replication migrate 127.0.0.1/32 scram-sha-256", "host all tester 127.0.0.1/32 scram-sha-256"]"#;
    cluster.set(rule)?;
    cluster.fail_leader().await?;
    let leader = &cluster.members[cluster.settle().await?];
    ensure!(cluster.copies() == copies, "a member was copied");

    // The way back.
    leader.psql("INSERT INTO t VALUES (-8)")?;
    source.follow(leader.pg_port)?;
    wait_for("the source follows", || async {
        source.psql("SELECT 1 / count(*) FROM t WHERE id = -8")
    })
    .await
    .map(drop)
}

// needs: patroni
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn of_patroni() -> Result<()> {
    let machines = Cluster::new("patroni-source", Options { members: 2, ..Options::default() })?;
    let mut patroni = Patroni::new(&machines, "off")?;
    patroni.start().await?;
    patroni.nodes[0].psql(&roles_and_table())?;
    let rules = r#"postgresql.pg_hba=["local all all trust", "host replication all 127.0.0.1/32 md5", "host all all 127.0.0.1/32 md5"]"#;
    patroni.patronictl(&["edit-config", "--force", "--set", rules])?;
    let mut cluster = Cluster::new("standby-of-patroni", Options::default())?;
    follow(&mut cluster, &hosts(&[patroni.nodes[0].pg_port, patroni.nodes[1].pg_port]))?;
    patroni.nodes[0].psql("INSERT INTO t VALUES (-1)")?;
    wait_for_row(&cluster, -1).await?;

    let mut switchover =
        patroni.patronictl_command(&["switchover", "--force", "--candidate", "n2"])?.spawn()?;
    while switchover.try_wait()?.is_none() {
        is_refused(&cluster, &["promote"], "is running")?;
    }
    ensure!(patroni.wait_until_healthy().await? == 1, "Patroni has not switched over");
    patroni.nodes[1].psql("INSERT INTO t VALUES (-2)")?;
    wait_for_row(&cluster, -2).await?;

    patroni.nodes[0].stop_patroni()?;
    migrate(&cluster, patroni.nodes[1].pg_port, || patroni.nodes[1].stop_patroni()).await?;
    machines.passed();
    cluster.check_logs()
}

#[tokio::test]
async fn of_an_archive_of_files() -> Result<()> {
    let mut cluster = Cluster::new("standby-of-files", Options::default())?;
    let dir = cluster.test_env.dir.display().to_string();
    let source = PlainServer::primary(
        &cluster,
        &format!(
            "archive_mode = on\narchive_command = 'cp %p {dir}/new && mv {dir}/new {dir}/%f'\n"
        ),
    )?;
    let backup = source.copy(&cluster)?.dir.join("data");
    for member in &mut cluster.members {
        let command = format!("cp -a {}/. {}", backup.display(), member.data.display());
        member.parameters += &format!("  unpack: {{ command: '{command}', no_params: true }}\n");
    }
    follow(
        &mut cluster,
        &format!("restore_command: 'cp {dir}/%f %p', create_replica_methods: [unpack]"),
    )?;
    source.psql("INSERT INTO t VALUES (-1)")?;
    source.psql("SELECT pg_switch_wal()")?;
    wait_for_row(&cluster, -1).await?;
    is_refused(&cluster, &["promote"], "an archive can lack")?;

    source.psql("INSERT INTO t VALUES (-2)")?;
    source.pg_ctl(&["stop"])?;
    wait_for("the promotion", || async {
        let (code, answer) = remove_setting(&cluster).await?;
        ensure!(code == 200, "{answer}");
        Ok(())
    })
    .await?;
    cluster.settle().await?;
    wait_for_row(&cluster, -2).await?;
    cluster.check_logs()
}

// needs: pgbackrest
#[tokio::test]
async fn of_the_backups_of_another_cluster() -> Result<()> {
    let mut source = Cluster::new("archive-source", Options { members: 1, ..Options::default() })?;
    backups::configure(&mut source, &[])?;
    source.start_all().await?;
    backups::backed_up(&source).await?;
    let mut cluster =
        Cluster::new("standby-of-backups", Options { members: 2, ..Options::default() })?;
    let destination = format!("destination_path: {}", backups::directory(&source).display());
    backups::configure(&mut cluster, &[&destination, "bootstrap: { follow: true }"])?;
    (0..2).try_for_each(|index| cluster.start(index))?;
    for id in [-1, -2] {
        source.members[0].psql(&format!("INSERT INTO t VALUES ({id})"))?;
        source.members[0].psql("SELECT pg_switch_wal()")?;
        wait_for_row(&cluster, id).await?;
    }
    source.members[0].kill_processes();
    cluster.howdah(&["promote", "--wait", "--allow-data-loss", "--yes"])?;
    cluster.settle().await?;
    backups::backed_up(&cluster).await?;
    source.passed();
    cluster.check_logs()
}
