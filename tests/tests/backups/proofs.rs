//! A backup counts as good, and a time as recoverable, only while this is true.

use std::fs;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold};
use howdah_tests::{Cluster, wait_for};

use super::{
    ROWS, cluster_with, files, insert, insert_in_segments, query_private_server, restore, sql,
};
use crate::ordinary::refusal;

fn newest(cluster: &Cluster, field: &str) -> Result<String> {
    let list = backups::list(cluster)?;
    let backup = list["backups"].as_array().and_then(|it| it.last()).context("no backup")?;
    Ok(backup[field].as_str().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn damaged_pages_and_deleted_backups_are_reported_and_not_restored() -> Result<()> {
    let cluster = cluster_with("flaws", 1, &[]).await?;
    insert(&cluster, 1).await?;
    sql(&cluster, "CHECKPOINT").await?;
    let file =
        cluster.members[0].data.join(sql(&cluster, "SELECT pg_relation_filepath('t')").await?);
    fs::OpenOptions::new().write(true).open(file)?.write_all_at(b"damaged", 4000)?;
    let text = refusal(&cluster, &["backup", "run"])?;
    ensure!(text.contains("invalid checksums in") && text.contains("at page 0"), "{text}");
    cluster.wait_for_problem(0, "pages with an invalid checksum on n1").await?;
    ensure!(newest(&cluster, "flaw")? == "contains damaged pages");
    ensure!(refusal(&cluster, &["backup", "verify"])?.contains("damaged pages"));
    restore(&cluster, &["--latest"], "1").await?;

    backups::backed_up(&cluster).await?;
    let (label, store) = (newest(&cluster, "label")?, backups::directory(&cluster));
    let manifest =
        files(&store, &format!("*/{label}/backup.manifest"))?.pop().context("no manifest")?;
    fs::remove_dir_all(manifest.parent().context("no directory")?)?;
    ensure!(refusal(&cluster, &["backup", "verify"])?.contains(&label));
    cluster.wait_for_problem(0, &format!("the files of the backup {label} are not in")).await?;
    let plan = cluster.howdah(&["restore", "--latest", "--dry-run"])?;
    ensure!(!plan.contains(&label), "{plan}");
    cluster.check_logs()
}

#[tokio::test]
async fn a_store_at_another_address_gets_the_waiting_wal_in_parallel() -> Result<()> {
    let mut cluster = cluster_with("moved", 1, &[]).await?;
    let hold = Hold::new(&cluster, "archive-push")?;
    let time = insert(&cluster, 1).await?;
    insert_in_segments(&cluster, 2..=6).await?;
    cluster.members[0].kill_processes();
    let (old, new) = (backups::directory(&cluster), cluster.test_env.dir.join("moved"));
    fs::rename(&old, &new)?;
    cluster.options.extra =
        cluster.options.extra.replace(&*old.to_string_lossy(), &new.to_string_lossy());
    cluster.configure()?;
    cluster.start(0)?;
    wait_for("several segments at a time", || async {
        let processes = cluster.members[0].processes();
        let pushes = processes.iter().filter_map(|it| it.title.split_once("\0archive-push\0"));
        let files: std::collections::BTreeSet<&str> = pushes.map(|(_, file)| file).collect();
        ensure!(files.len() == 4, "{files:?}");
        Ok(())
    })
    .await?;
    drop(hold);
    ensure!(query_private_server(&cluster, &["--at", &time], ROWS)? == "1");
    let list = backups::list(&cluster)?;
    ensure!(list["tasks"].as_array().is_some_and(|it| it.len() == 1), "{list:#}");

    cluster.howdah(&["edit-config", "--yes", "-s", "backup.schedule=* * * * * *"])?;
    wait_for("a backup on the new schedule", || async {
        ensure!(backups::list(&cluster)?["tasks"][1]["scheduled"].is_string());
        Ok(())
    })
    .await?;
    let text = refusal(&cluster, &["edit-config", "--yes", "-s", "backup.retention_policy=0d"])?;
    ensure!(text.contains("invalid period"), "{text}");
    cluster.check_own_logs()
}

#[tokio::test]
async fn a_damaged_segment_ends_the_recoverable_period_until_the_next_full_backup() -> Result<()> {
    let cluster = cluster_with("segment", 1, &[]).await?;
    insert_in_segments(&cluster, 1..=1).await?;
    let name = sql(&cluster, "SELECT pg_walfile_name(pg_current_wal_lsn() + 1)").await?;
    insert_in_segments(&cluster, 2..=3).await?;
    cluster.howdah(&["restore", "--latest", "--dry-run"])?;
    let file = files(&backups::directory(&cluster), &format!("*/{name}-*"))?
        .pop()
        .context("no segment")?;
    fs::OpenOptions::new().write(true).open(file)?.set_len(100)?;
    ensure!(refusal(&cluster, &["backup", "verify"])?.contains(&format!("{name} is damaged")));
    ensure!(backups::list(&cluster)?["recoverable_since"].is_null());
    ensure!(refusal(&cluster, &["restore", "--latest", "--dry-run"])?.contains("--accept-gap"));
    ensure!(query_private_server(&cluster, &["--latest", "--accept-gap"], ROWS)? == "1");

    cluster.howdah(&["backup", "run", "--full"])?;
    cluster.howdah(&["backup", "verify"])?;
    ensure!(backups::list(&cluster)?["recoverable_since"] == newest(&cluster, "ended")?);
    cluster.wait_for_no_problem(0).await?;
    cluster.check_logs()
}
