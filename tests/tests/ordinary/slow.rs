//! An archive that hangs, a receiver of WAL that hangs, and slow checkpoints.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{start_writer, wait_for_ack_after};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Disks, Member, Options, check_speed, wait_for};
use nix::sys::signal::Signal;

/// Waiting for the archiver or the receiver would take at least twice as long. `make perf` measures the outage.
const NO_WAIT: Duration = Duration::from_secs(5);

fn process(member: &Member, title: &str) -> Result<i32> {
    let found = member.processes().into_iter().find(|process| process.title.contains(title));
    Ok(found.with_context(|| format!("no {title}"))?.pid)
}

#[tokio::test]
async fn shutdown_waits_for_no_archiver_and_no_receiver() -> Result<()> {
    let mut cluster = Cluster::new("slow", Options::default())?;
    let (archive, hangs) = (cluster.test_env.dir.clone(), cluster.test_env.dir.join("hangs"));
    for member in &mut cluster.members {
        member.parameters = format!(
            "    archive_mode: 'on'\n    \
             archive_command: 'while test -e {}; do sleep 0.1; done; touch {}/%f'\n",
            hangs.display(),
            archive.display()
        );
    }
    cluster.configure()?;
    cluster.start_all().await?;
    let old = cluster.leader().await?;
    let (primary, new) = (&cluster.members[old], (old + 1) % 3);
    let writer = start_writer(&cluster, 10).await?;
    std::fs::write(&hangs, "")?;
    let began = Instant::now();

    // A connection for replication that never answers again.
    let mut receiver = cluster.test_env.postgres_command("pg_receivewal");
    let target = primary.dir.join("received");
    std::fs::create_dir(&target)?;
    std::fs::set_permissions(&target, std::os::unix::fs::PermissionsExt::from_mode(0o777))?;
    let tls = primary.dir.join("tls");
    let dsn = format!(
        "host={} port={} user=replicator application_name=backup passfile={} sslcert={tls}/tls.crt sslkey={tls}/tls.key",
        primary.host,
        primary.pg_port,
        primary.data.with_extension("pgpass").display(),
        tls = tls.display()
    );
    let receiver = KillOnDrop(receiver.args(["--no-loop", "-d", &dsn, "-D"]).arg(&target).spawn()?);
    wait_for("the receiver streams", || async {
        let state = primary
            .psql("SELECT state FROM pg_stat_replication WHERE application_name = 'backup'")?;
        ensure!(state == "streaming", "its state is {state}");
        Ok(())
    })
    .await?;
    primary.signal(receiver.0.id().try_into()?, Signal::SIGSTOP)?;
    cluster.howdah(&["restart", &primary.name, "--yes"])?;
    cluster.settle().await?;

    let last = primary.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    cluster.make_leader(new).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let gap = longest_gap(&writer.finish().await, began, Instant::now());
    check_speed("the longest pause between writes", gap, NO_WAIT)?;
    std::fs::remove_file(&hangs)?;
    wait_for("the former primary archives its last segment", || async {
        ensure!(archive.join(&last).exists(), "{last} is missing");
        Ok(())
    })
    .await?;
    cluster.check_logs()
}

#[tokio::test]
async fn switchover_succeeds_with_slow_checkpoints_and_a_long_promotion() -> Result<()> {
    const SYNC_MS: u64 = 50;
    let options = Options::default();
    // A promotion syncs the file of each unlogged table. The limits for it and for the command are 3 and 6 × ttl.
    let unlogged = options.ttl * 7 * 1000 / SYNC_MS;
    let mut cluster = Cluster::new("heavy", options)?;
    let disks =
        Disks::prepare(&mut cluster)?.context("the library howdah-test-shim is not built")?;
    cluster.configure()?;
    cluster.start_all().await?;
    let (old, epoch) = (cluster.leader().await?, cluster.status().await?.epoch);
    let (primary, new) = (&cluster.members[old], (old + 1) % 3);
    let for_each = |count: u64, sql: &str| {
        format!("FOR i IN 1..{count} LOOP EXECUTE format('{sql}', i); COMMIT; END LOOP;")
    };
    let tables = for_each(unlogged, "CREATE UNLOGGED TABLE stage%s ()")
        + &for_each(40, "CREATE TABLE busy%s ()");
    primary.psql(&format!("DO $$ BEGIN {tables} END $$"))?;
    primary.psql("GRANT ALL ON ALL TABLES IN SCHEMA public TO tester; CHECKPOINT")?;
    let writes = "DO $$ BEGIN LOOP FOR i IN 1..40 LOOP EXECUTE format('INSERT INTO busy%s SELECT', i); END LOOP; \
                  COMMIT; PERFORM pg_sleep(0.1); END LOOP; END $$";
    let _load = KillOnDrop(primary.client_command("postgres", writes).spawn()?);
    for index in [old, new] {
        disks.set_delay(index, Duration::from_millis(SYNC_MS))?;
    }
    wait_for("the dry run predicts the pause", || async {
        primary.psql("CHECKPOINT")?;
        let text = cluster.howdah(&["switchover", "--dry-run"])?;
        ensure!(text.contains("expected pause"), "{text}");
        Ok(())
    })
    .await?;

    cluster.switchover(&cluster.members[new].name).await?;
    for index in [old, new] {
        disks.set_delay(index, Duration::ZERO)?;
    }
    ensure!(cluster.settle().await? == new, "another member leads");
    ensure!(cluster.status().await?.epoch == epoch + 1, "a promotion was repeated");
    cluster.check_logs()
}

#[tokio::test]
async fn switchover_that_waits_long_for_a_checkpoint_is_not_reported_as_failed() -> Result<()> {
    let mut options = Options::default();
    // A checkpoint without progress fails after this time.
    options.env.insert("HOWDAH_STOP_TIMEOUT".to_owned(), "120s".to_owned());
    // The command gives up after 6 × ttl, unless the leader works on the switchover.
    let longer_than_the_limit = Duration::from_secs(options.ttl * 6 + 1);
    let cluster = Cluster::healthy("patient", options).await?;
    let old = cluster.leader().await?;
    let (primary, new) = (&cluster.members[old], (old + 1) % 3);
    let checkpointer = process(primary, "checkpointer")?;
    primary.signal(checkpointer, Signal::SIGSTOP)?;
    // Until they report again, the standbys seem to lag by a whole segment. This must not cause a refusal either.
    primary.psql("SELECT pg_switch_wal()")?;
    let mut switchover = std::pin::pin!(cluster.switchover(&cluster.members[new].name));
    let early = tokio::time::timeout(longer_than_the_limit, &mut switchover).await;
    primary.signal(checkpointer, Signal::SIGCONT)?;
    ensure!(early.is_err(), "the command ended during the checkpoint: {early:?}");
    switchover.await?;
    ensure!(cluster.leader().await? == new, "another member leads");
    cluster.check_logs()
}
