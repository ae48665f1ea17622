//! Streaming replication that was set up by hand is taken over while it runs.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{check_uninterrupted_writes, lost, start_writer, wait_for_ack_after};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::{Cluster, Member, Options, wait_for};

fn pg_ctl(cluster: &Cluster, member: &Member, command: &str) -> Result<()> {
    let options =
        format!("-p {} -k {} -c listen_addresses=127.0.0.1", member.pg_port, member.dir.display());
    let mut pg_ctl = cluster.test_env.postgres_command("pg_ctl");
    pg_ctl.args([command, "-o", &options, "-D"]).arg(&member.data);
    printed(pg_ctl.arg("-l").arg(member.dir.join("by-hand.log"))).map(drop)
}

fn set_up_by_hand(cluster: &Cluster) -> Result<()> {
    let (env, primary) = (&cluster.test_env, &cluster.members[1]);
    printed(
        env.postgres_command("initdb")
            .args(["-k", "-N", "-U", "postgres", "-D"])
            .arg(&primary.data),
    )?;
    let mut conf =
        std::fs::File::options().append(true).open(primary.data.join("postgresql.conf"))?;
    conf.write_all(b"max_connections = 40\nwal_keep_size = 128MB\n")?;
    pg_ctl(cluster, primary, "start")?;
    let sql = format!(
        "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
    );
    printed(&mut env.psql_command(&primary.dir, primary.pg_port, &sql))?;
    for standby in [&cluster.members[0], &cluster.members[2]] {
        let source = format!("host=127.0.0.1 port={} user=postgres", primary.pg_port);
        let mut copy = env.postgres_command("pg_basebackup");
        printed(copy.args(["-R", "-N", "-c", "fast", "-d", &source, "-D"]).arg(&standby.data))?;
        pg_ctl(cluster, standby, "start")?;
    }
    Ok(())
}

#[tokio::test]
async fn running_servers_are_taken_over_when_they_stop() -> Result<()> {
    let mut cluster = Cluster::new("takeover", Options::default())?;
    set_up_by_hand(&cluster)?;
    // An earlier cluster of Howdah may have left its files.
    let data = &cluster.members[1].data;
    howdah_tests::member::copy(&data.join("pg_hba.conf"), &data.join("howdah_hba.conf"))?;
    let writer = start_writer(&cluster, 20).await?;
    (0..3).try_for_each(|index| cluster.start(index))?;
    wait_for("all members wait", || async {
        let members = cluster.status().await?.members;
        let waiting =
            members.iter().filter(|member| member.reason.contains("waiting to take over"));
        ensure!(waiting.count() == 3, "{members:?}");
        Ok(())
    })
    .await?;
    for index in [0, 2] {
        pg_ctl(&cluster, &cluster.members[index], "stop")?;
        wait_for_ack_after(&writer, Instant::now()).await?;
    }
    check_uninterrupted_writes(&writer, Duration::from_secs(5)).await?;
    pg_ctl(&cluster, &cluster.members[1], "stop")?;
    ensure!(cluster.settle().await? == 1, "the former primary does not lead");
    wait_for_ack_after(&writer, Instant::now()).await?;
    ensure!(
        lost(&cluster, &writer.finish().await).await?.is_empty(),
        "acknowledged writes were lost"
    );
    ensure!(cluster.copies() == 0, "data was copied");
    cluster.check_logs()
}
