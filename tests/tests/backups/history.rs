//! Restores of a history with many timelines.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::backups;
use howdah_tests::checks::{lost, start_writer, wait_for_ack_after, wait_for_acks};
use howdah_tests::seeded_rng::{SeededRng, number};
use howdah_tests::{Cluster, Options, check_speed};
use nix::sys::signal::Signal;

use super::{
    ROWS, SEGMENTS, cluster_with, files, insert, insert_in_segments, options, query_private_server,
    restore, sql, start,
};
use crate::ordinary::superuser_gets;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(6);

async fn ids(cluster: &Cluster, query: &str) -> Result<Vec<i64>> {
    sql(cluster, query).await?.lines().map(|line| Ok(line.parse()?)).collect()
}

/// Returns the rows in the order of their commits, with the times of these.
async fn write_through_faults(cluster: &mut Cluster, count: u64) -> Result<Vec<(i64, String)>> {
    let writer = start_writer(cluster, 100).await?;
    for nth in 0..count {
        let leader = cluster.settle().await?;
        match nth % 3 {
            0 => drop(cluster.fail_leader().await?),
            1 => cluster.make_leader((leader + 1) % 3).await?,
            _ => cluster.members[leader]
                .signal(cluster.members[leader].postmaster()?, Signal::SIGKILL)?,
        }
        wait_for_ack_after(&writer, Instant::now()).await?;
        wait_for_acks(&writer, writer.acks().len() + 100).await?;
        if nth == count / 2 {
            cluster.settle().await?;
            cluster.howdah(&["backup", "run"])?;
        }
    }
    let acks = writer.finish().await;
    cluster.settle().await?;
    ensure!(lost(cluster, &acks).await?.is_empty());
    let rows = sql(cluster, "SELECT id, pg_xact_commit_timestamp(xmin) FROM t ORDER BY 2").await?;
    rows.lines()
        .map(|line| {
            line.split_once('|')
                .context("no time")
                .and_then(|(id, at)| Ok((id.parse()?, at.to_owned())))
        })
        .collect()
}

/// `make long RUN=restores` runs it with more faults and restores.
// versions: deploy
#[tokio::test(flavor = "multi_thread")]
async fn restores_to_random_moments_contain_exactly_the_earlier_commits() -> Result<()> {
    let (faults, seed) = (number("FAULTS").unwrap_or(3), number("SEED").unwrap_or(1));
    let dcs = ", postgresql: { parameters: { track_commit_timestamp: on } }";
    let mut cluster =
        Cluster::new("moments", Options { dcs: dcs.to_owned(), is_strict: true, ..options(3) })?;
    start(&mut cluster, &[]).await?;
    let (rows, mut rng) = (write_through_faults(&mut cluster, faults).await?, SeededRng(seed));
    for _ in 0..number("RESTORES").unwrap_or(2) {
        let (nth, began) = (rng.below(rows.len()), Instant::now());
        cluster.howdah(&["restore", "--yes", "--at", &rows[nth].1])?;
        let found: BTreeSet<i64> = ids(&cluster, "SELECT id FROM t").await?.into_iter().collect();
        let expected: BTreeSet<i64> = rows[..=nth].iter().map(|(id, _)| *id).collect();
        ensure!(
            found == expected,
            "at {}, {:?} differ",
            rows[nth].1,
            found.symmetric_difference(&expected).take(20).collect::<Vec<_>>()
        );
        eprintln!("{} of {} rows after {:?}", found.len(), rows.len(), began.elapsed());
        cluster.settle().await?;
    }
    cluster.check_logs()
}

/// The backup is that of a primary, whose data contains `standby.signal` and the paths of its member.
// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn after_the_loss_of_all_machines_a_new_cluster_has_all_but_the_last_seconds() -> Result<()> {
    let mut old = Cluster::new("lost", options(3))?;
    let timeout = format!("archive_timeout: {}s", ARCHIVE_TIMEOUT.as_secs());
    start(&mut old, &[&timeout, "target: primary", "encryption: AES256"]).await?;
    old.wait_for_problem(old.leader().await?, "howdah backup key").await?;
    let key = old.howdah(&["backup", "key"])?;
    old.wait_for_no_problem(old.leader().await?).await?;
    old.howdah(&["edit-config", "--yes", "-p", "work_mem=77MB"])?;
    let writer = start_writer(&old, 100).await?;
    old.fail_leader().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    // Nothing but `archive_timeout` ends the segment with these writes.
    let (archived, leader) = (writer.acks(), &old.members[old.leader().await?]);
    let segment = leader.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    let is_archived = format!("SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver");
    let began = Instant::now();
    superuser_gets(leader, &is_archived, "t").await?;
    // Half of the default of `archive_timeout`.
    ensure!(began.elapsed() < Duration::from_secs(30), "the setting has no effect");
    check_speed("the wait for the archive", began.elapsed(), ARCHIVE_TIMEOUT)?;
    wait_for_ack_after(&writer, Instant::now() + ARCHIVE_TIMEOUT / 2).await?;
    let end = Instant::now();
    old.members.iter_mut().for_each(howdah_tests::Member::kill_processes);
    let acks = writer.finish().await;
    for member in &old.members {
        ensure!(!member.log().contains(&key), "the log shows the key");
        std::fs::remove_dir_all(&member.dir)?;
    }

    let mut new = Cluster::new("found", Options { members: 2, ..Options::default() })?;
    let key_file = format!(
        "encryption_key_file: {}",
        backups::private_file(&new, "key", &key, 0o600)?.display()
    );
    let destination = format!("destination_path: {}", backups::directory(&old).display());
    backups::configure(
        &mut new,
        &[&destination, "encryption: AES256", &key_file, "bootstrap: { time: latest }"],
    )?;
    (0..2).try_for_each(|index| new.start(index))?;
    let leader = new.settle().await?;
    let missing = lost(&new, &acks).await?;
    let first = acks.iter().find(|ack| missing.contains(&ack.id)).map_or(end, |ack| ack.acked);
    ensure!(archived.iter().all(|ack| !missing.contains(&ack.id)), "archived writes are missing");
    check_speed(
        "the period whose writes are missing",
        end.saturating_duration_since(first),
        ARCHIVE_TIMEOUT,
    )?;
    let paths = sql(&new, "SELECT pg_is_in_recovery(), current_setting('hba_file')").await?;
    ensure!(paths.starts_with(&format!("f|{}", new.members[leader].dir.display())), "{paths}");
    ensure!(sql(&new, "SHOW work_mem").await? == "77MB", "the settings are not restored");
    let stored = files(&backups::directory(&old), "*/howdah-settings.json")?;
    ensure!(std::fs::read(stored.first().context("no settings")?)?.starts_with(b"Salted__"));
    backups::backed_up(&new).await?;
    old.passed();
    new.check_logs()
}

/// The files are those that `howdah recover` leaves if it is run on a member that is only cut off.
#[tokio::test(flavor = "multi_thread")]
async fn a_timeline_of_a_copy_is_reported_and_never_restored() -> Result<()> {
    let cluster = cluster_with("foreign", 1, &[]).await?;
    let segment = files(&backups::directory(&cluster), SEGMENTS)?.pop().context("no segment")?;
    let dir = segment.ancestors().nth(2).context("no archive")?;
    let fork = format!("1\t{}\ttest\n", sql(&cluster, "SELECT pg_current_wal_lsn()").await?);
    for number in 2..=18 {
        let text = if number == 18 { &fork } else { "# This timeline is not in use.\n" };
        std::fs::write(dir.join(format!("{number:08X}.history")), text)?;
    }
    insert(&cluster, 1).await?;
    ensure!(query_private_server(&cluster, &["--latest"], ROWS)? == "1");
    cluster.howdah(&["backup", "drill"])?;
    cluster.wait_for_problem(0, "has written timeline 18").await?;
    cluster.fence_via(0, "n1", true).await?;
    cluster.fence_via(0, "n1", false).await?;
    insert_in_segments(&cluster, 2..=2).await?;
    cluster.howdah(&["backup", "run"])?;
    cluster.wait_for_no_problem(0).await?;
    restore(&cluster, &["--latest"], "1 2").await?;
    cluster.check_logs()
}
