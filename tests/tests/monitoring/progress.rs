//! Failures that report no error. They are caused together, because each must last for a while.

use std::process::Stdio;

use anyhow::{Result, ensure};
use howdah_tests::clients::subscriber::wait_for_copies;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::process::KillOnDrop;
use howdah_tests::test_env::wait_for;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;

use super::{get, json, until_shown};

// tier: deploy
#[tokio::test]
async fn archiver_consumer_and_standby_that_hang_are_named() -> Result<()> {
    let mut cluster = Cluster::new("progress", Options::asynchronous())?;
    for member in &mut cluster.members {
        member.parameters =
            "    archive_mode: 'on'\n    archive_command: /not/installed\n    max_slot_wal_keep_size: 128MB\n    wal_level: logical\n"
                .to_owned();
    }
    cluster.configure()?;
    cluster.start_all().await?;
    let index = cluster.leader().await?;
    let (leader, standby) = (&cluster.members[index], &cluster.members[(index + 1) % 3]);
    leader.psql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")?;
    // Before PostgreSQL 17, the standbys restart to load their copies.
    wait_for_copies(&cluster).await?;
    cluster.settle().await?;
    leader.psql("ALTER ROLE tester REPLICATION")?;
    leader.psql("ALTER DATABASE template1 SET default_transaction_read_only = on")?;
    let mut consumer = cluster.test_env.postgres_command("pg_recvlogical");
    let dsn = format!(
        "host={} port={} user=tester dbname=postgres options=-cwal_sender_timeout=0",
        leader.host, leader.pg_port
    );
    consumer
        .args(["--start", "-S", "cdc", "-f", "/dev/null", "-d", &dsn])
        .env("PGPASSWORD", PASSWORD);
    let consumer = KillOnDrop(consumer.stderr(Stdio::null()).spawn()?);
    until_shown("t", || {
        leader.psql("SELECT active FROM pg_replication_slots WHERE slot_name = 'cdc'")
    })
    .await?;
    leader.signal(consumer.0.id().try_into()?, Signal::SIGSTOP)?;
    for _ in 0..6 {
        leader.psql("SELECT pg_logical_emit_message(false, 'a', 'b'); SELECT pg_switch_wal()")?;
    }
    let receiver = standby.psql("SELECT pid FROM pg_stat_wal_receiver")?.parse()?;
    standby.signal(receiver, Signal::SIGSTOP)?;
    leader.psql("INSERT INTO t VALUES (1)")?;
    for (code, member) in
        [("no_wal_arrives", standby), ("slot_behind", leader), ("archive_stalled", leader)]
    {
        let sample = format!("code=\"{code}\",member=\"{}\"", member.name);
        wait_for(&sample, || async {
            ensure!(
                get(standby, "/metrics").await?.contains(&sample),
                "{}",
                json(&cluster, &["list"])?["summary"]
            );
            Ok(())
        })
        .await?;
    }
    let list = json(&cluster, &["list"])?;
    let summary = list["summary"].to_string();
    ensure!(list["summary"]["level"] == "error" && summary.contains("template1"), "{summary}");
    ensure!(!list["summary"]["outlook"].to_string().contains(&standby.name), "{summary}");
    ensure!(list["members"][(index + 1) % 3]["state"] == "running", "{list}");
    ensure!(get(standby, "/readiness").await.is_err());
    cluster.wait_for_problem(index, "archive_command cannot be run").await?;
    standby.signal(receiver, Signal::SIGCONT)?;
    drop(consumer);
    cluster.settle().await?;
    cluster.check_logs()
}
