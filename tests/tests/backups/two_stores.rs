//! A cluster with two stores.

// needs: new-pgbackrest seaweedfs

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::BackupsRequest;
use howdah_tests::backups::{self, S3, backed_up};
use howdah_tests::cluster::printed;
use howdah_tests::process::status_line;
use howdah_tests::seeded_rng::number;
use howdah_tests::test_env::PATIENCE;
use howdah_tests::{Cluster, Options, check_speed, wait_for, wait_up_to};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{
    ROWS, files, insert, insert_in_segments, options, query_private_server, restore, sql, start,
};

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(6);
const STORES: [&str; 2] = ["first", "second"];

/// PostgreSQL removes a segment soon after it is released.
fn with_little_wal(test: &str, members: u16) -> Result<Cluster> {
    let dcs =
        ", postgresql: { parameters: { wal_keep_size: 0, min_wal_size: 2MB, max_wal_size: 4MB } }"
            .to_owned();
    Cluster::new(test, Options { dcs, ..options(members) })
}

/// Waits until this store has all commits up to now.
async fn until_archived(cluster: &Cluster, store: usize) -> Result<()> {
    let end: u64 = sql(cluster, "SELECT pg_current_wal_lsn() - '0/0'").await?.parse()?;
    // A store must catch up faster than it has fallen behind.
    let limit = PATIENCE.max(Duration::from_secs(number("SILENCE_S").unwrap_or(0)));
    wait_up_to("the archive", limit, || async {
        let request = BackupsRequest { tasks_only: true };
        let first = cluster.client(cluster.leader().await?)?.backups(request).await?.into_inner();
        let archived = [first.archived_lsn, first.second.context("no second store")?.archived_lsn];
        ensure!(archived[store] >= end, "{archived:?} is before {end}");
        Ok(())
    })
    .await
}

/// Writes for half of `SILENCE_S`, and at least twelve segments. Only the store `working` gets them.
async fn write_during_outage(cluster: &Cluster, working: usize, last_id: &mut u32) -> Result<()> {
    let end = Instant::now() + Duration::from_secs(number("SILENCE_S").unwrap_or(0) / 2);
    let leader = &cluster.members[cluster.leader().await?];
    let memory_kb = || -> Result<u64> {
        Ok(status_line(leader.agent()?, "RssAnon")?
            .trim_matches(|c: char| !c.is_ascii_digit())
            .parse()?)
    };
    let (mut before_kb, mut slowest) = (None, Duration::ZERO);
    while before_kb.is_none() || Instant::now() < end {
        insert_in_segments(cluster, *last_id + 1..=*last_id + 12).await?;
        *last_id += 13;
        insert(cluster, *last_id).await?;
        let began = Instant::now();
        until_archived(cluster, working).await?;
        slowest = slowest.max(began.elapsed());
        before_kb = before_kb.or(Some(memory_kb()?));
    }
    eprintln!(
        "archived within {slowest:?}; the agent had {before_kb:?} kB, and has {} kB",
        memory_kb()?
    );
    ensure!(Some(memory_kb()?.saturating_sub(4096)) < before_kb, "the agent's memory grows");
    until_wal_is_removed(cluster).await?;
    check_speed("the wait for the other store", slowest, ARCHIVE_TIMEOUT)
}

async fn until_wal_is_removed(cluster: &Cluster) -> Result<()> {
    wait_for("the removal of archived WAL", || async {
        sql(cluster, "CHECKPOINT").await?;
        let count: u32 =
            sql(cluster, "SELECT count(*) FROM pg_ls_waldir() WHERE length(name) = 24")
                .await?
                .parse()?;
        ensure!(count <= 8, "pg_wal has {count} segments");
        Ok(())
    })
    .await
}

/// `make long RUN=stores` lets each outage last five minutes.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_store_delays_nothing_and_catches_up() -> Result<()> {
    let mut cluster = with_little_wal("silent", 3)?;
    let s3 = S3::start(&cluster).await?;
    let second = format!("second: {{ {} }}", S3::lines(&cluster)?.join(", "));
    let timeout = format!("archive_timeout: {}s", ARCHIVE_TIMEOUT.as_secs());
    start(&mut cluster, &[&second, &timeout, "encryption: AES256"]).await?;
    let (server, mut last_id) = (Pid::from_raw(s3.server.pid()), 0);
    for (silent, name) in STORES.into_iter().enumerate() {
        let lock = (silent == 0).then(|| backups::silence_first_store(&cluster)).transpose()?;
        kill(server, (silent == 1).then_some(Signal::SIGSTOP))?;
        write_during_outage(&cluster, 1 - silent, &mut last_id).await?;
        cluster.fail_leader().await?;
        let leader = cluster.settle().await?;
        let (rows, time) =
            (sql(&cluster, ROWS).await?, sql(&cluster, "SELECT clock_timestamp()").await?);
        write_during_outage(&cluster, 1 - silent, &mut last_id).await?;
        let problem = cluster.wait_for_problem(leader, "it then catches up").await?;
        ensure!(problem.contains(&format!("{name} store")), "{problem}");
        cluster.howdah(&["backup", "run"])?;
        drop(lock);
        kill(server, Signal::SIGCONT)?;
        until_archived(&cluster, silent).await?;
        ensure!(query_private_server(&cluster, &["--store", name, "--at", &time], ROWS)? == rows);
    }
    ensure!(!cluster.howdah(&["events"])?.contains("archive lacks"));
    let (rows, time) =
        (sql(&cluster, ROWS).await?, sql(&cluster, "SELECT clock_timestamp()").await?);
    insert(&cluster, 0).await?;
    restore(&cluster, &["--store", "second", "--at", &time], &rows).await?;
    restore(&cluster, &["--undo"], &format!("0 {rows}")).await?;
    cluster.check_logs()
}

/// Changes the permissions of the WAL in this directory.
fn set_mode(cluster: &Cluster, store: &str, mode: &str) -> Result<()> {
    let archive = cluster.test_env.dir.join(store).join("archive");
    printed(std::process::Command::new("chmod").args(["-R", mode]).arg(archive)).map(drop)
}

/// Replaces the section `backup`, and restarts the agents.
fn configure_stores(cluster: &mut Cluster, dirs: &[&str]) -> Result<()> {
    let path = |dir| format!("destination_path: {}", cluster.test_env.dir.join(dir).display());
    let (first, second) =
        (path(dirs[0]), dirs.get(1).map(|dir| format!("second: {{ {} }}", path(dir))));
    cluster.options.extra = options(1).extra;
    backups::configure(cluster, &[&first, "archive_timeout: 2s", &second.unwrap_or_default()])?;
    cluster.howdah(&["restart", "--agents", "--yes"]).map(drop)
}

// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn stores_are_added_exchanged_outdated_and_removed() -> Result<()> {
    let mut cluster = with_little_wal("changes", 1)?;
    start(&mut cluster, &[]).await?;
    let root = cluster.test_env.dir.clone();
    std::os::unix::fs::symlink("store", root.join("alias"))?;
    configure_stores(&mut cluster, &["store", "alias"])?;
    cluster.wait_for_problem(0, "is the same place as").await?;
    configure_stores(&mut cluster, &["store", "other"])?;
    let before = backed_up(&cluster).await?;
    configure_stores(&mut cluster, &["other", "store"])?;
    insert(&cluster, 1).await?;
    until_archived(&cluster, 1).await?;
    let after = backed_up(&cluster).await?;
    ensure!(
        after["backups"] == before["second"]["backups"] && after["tasks"] == before["tasks"],
        "{after:#}"
    );

    // The second store can still be read, but accepts no WAL.
    set_mode(&cluster, "store", "a-w")?;
    insert_in_segments(&cluster, 2..=20).await?;
    let refusal = cluster
        .howdah(&["restore", "--latest", "--store", "second", "--dry-run"])
        .err()
        .context("a loss is accepted")?;
    ensure!(format!("{refusal:#}").contains("--accept-gap"), "{refusal:#}");
    ensure!(cluster.howdah(&["restore", "--latest", "--dry-run"])?.contains("first"));

    // The first store expires the WAL that the second one lacks.
    std::fs::rename(root.join("store"), root.join("away"))?;
    cluster.howdah(&["backup", "run", "--full"])?;
    until_wal_is_removed(&cluster).await?;
    let config = cluster.members[0].data.with_extension("backup").join("pgbackrest.conf");
    let mut expire = cluster.test_env.postgres_command(backups::pgbackrest(&cluster)?);
    expire
        .arg("--config")
        .arg(config)
        .args(["--stanza", after["archive"].as_str().unwrap_or_default()]);
    printed(expire.args(["--repo1-retention-full=1", "expire"]))?;
    std::fs::rename(root.join("away"), root.join("store"))?;
    set_mode(&cluster, "store", "u+w")?;
    wait_for("a full backup after the gap", || async {
        let second = backups::list(&cluster)?["second"].take();
        let newest = &second["backups"][1];
        ensure!(
            newest["type"] == "full" && newest["ended"] == second["recoverable_since"],
            "{second:#}"
        );
        Ok(())
    })
    .await?;
    ensure!(cluster.members[0].log().contains("the archive lacks WAL"));

    backed_up(&cluster).await?;
    configure_stores(&mut cluster, &["store"])?;
    let count = files(&root.join("other"), "*")?.len();
    restore(&cluster, &["--latest"], &sql(&cluster, ROWS).await?).await?;
    ensure!(
        backed_up(&cluster).await?.get("second").is_none()
            && files(&root.join("other"), "*")?.len() == count
    );
    cluster.check_logs()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_has_missed_a_restore_does_not_have_the_latest_data() -> Result<()> {
    let mut cluster = with_little_wal("missed", 1)?;
    start(&mut cluster, &[]).await?;
    configure_stores(&mut cluster, &["store", "other"])?;
    backed_up(&cluster).await?;
    insert(&cluster, 1).await?;
    sql(&cluster, "SELECT pg_create_restore_point('p')").await?;
    insert_in_segments(&cluster, 2..=30).await?;
    until_archived(&cluster, 1).await?;
    let root = &cluster.test_env.dir;
    set_mode(&cluster, "other", "a-w")?;
    restore(&cluster, &["--to-name", "p"], "1").await?;
    std::fs::rename(root.join("store"), root.join("away"))?;
    let refusal = query_private_server(&cluster, &["--latest"], ROWS)
        .err()
        .context("the abandoned history is restored")?;
    ensure!(format!("{refusal:#}").contains("continued on timeline"), "{refusal:#}");
    set_mode(&cluster, "other", "u+w")?;
    cluster.check_logs()
}

/// Only the second store gets the last commits of the lost leader, and the survivor cannot read that store during the recovery.
#[tokio::test(flavor = "multi_thread")]
async fn a_time_before_a_recovery_is_restored_from_the_store_that_has_the_lost_commits()
-> Result<()> {
    let mut cluster = with_little_wal("forked", 2)?;
    let root = cluster.test_env.dir.clone();
    let second = format!("second: {{ destination_path: {} }}", root.join("other").display());
    start(&mut cluster, &[&second, "archive_timeout: 2s"]).await?;
    let lost = cluster.settle().await?;
    insert(&cluster, 1).await?;
    until_archived(&cluster, 0).await?;
    set_mode(&cluster, "store", "a-w")?;
    cluster.members[1 - lost].kill_processes();
    let time = insert(&cluster, 2).await?;
    insert(&cluster, 3).await?;
    until_archived(&cluster, 1).await?;
    cluster.members[lost].kill_processes();
    set_mode(&cluster, "store", "u+w")?;
    std::fs::rename(root.join("other"), root.join("away"))?;

    cluster.start(1 - lost)?;
    let recover = ["recover", "--yes", "--lost", &cluster.members[lost].name];
    wait_for("the recovery", || async { cluster.howdah(&recover) }).await?;
    insert(&cluster, 4).await?;
    until_archived(&cluster, 0).await?;
    ensure!(sql(&cluster, ROWS).await? == "1 4");
    std::fs::rename(root.join("away"), root.join("other"))?;
    cluster.howdah(&["restore", "--yes", "--at", &time])?;
    ensure!(sql(&cluster, ROWS).await? == "1 2");
    cluster.check_logs()
}
