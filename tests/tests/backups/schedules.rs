//! Runs the examples of docs/backups.md with a clock that skips days.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, wait_for};

use super::{files, insert, options, restore, sql, start};
use crate::ordinary::refusal;

/// The lines of the example that follows this heading, without those that name the store.
fn example(heading: &str) -> Result<Vec<&'static str>> {
    let text =
        include_str!("../../../docs/backups.md").split_once(heading).context("no such heading")?.1;
    let lines = text
        .lines()
        .skip_while(|line| *line != "backup:")
        .skip(1)
        .map_while(|line| line.strip_prefix("  "));
    let names_store = |line: &str| {
        ["destination_path", "endpoint_url", "s3_credentials", "host", " "]
            .iter()
            .any(|it| line.starts_with(it))
    };
    Ok(lines.filter(|line| !names_store(line)).collect())
}

struct Calendar {
    cluster: Cluster,
    /// The next Sunday but one, at midnight UTC, in seconds since 1970.
    sunday: i64,
}

impl Calendar {
    async fn start(heading: &str) -> Result<Self> {
        let mut cluster = Cluster::new("calendar", options(1))?;
        let library = files(Path::new("/usr/lib"), "*/faketime/libfaketimeMT.so.1")?
            .pop()
            .context("run `tools/needs backups`")?;
        let clock = backups::private_file(&cluster, "clock", "+0", 0o600)?;
        let variables = [
            ("LD_PRELOAD", library.to_str()),
            ("FAKETIME_TIMESTAMP_FILE", clock.to_str()),
            ("FAKETIME_NO_CACHE", Some("1")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", Some("1")),
        ];
        cluster.options.env.extend(
            variables.map(|(name, value)| (name.to_owned(), value.unwrap_or_default().to_owned())),
        );
        // 1970-01-04 was a Sunday.
        let sunday = (real_time()? / 86_400 - 3) / 7 * 7 * 86_400 + (3 + 14) * 86_400;
        let mut calendar = Self { cluster, sunday };
        calendar.set_clock(-1, 12)?;
        start(&mut calendar.cluster, &example(heading)?).await?;
        Ok(calendar)
    }

    fn set_clock(&self, day: i64, hour: i64) -> Result<()> {
        let offset = self.sunday + day * 86_400 + hour * 3600 - real_time()?;
        backups::private_file(&self.cluster, "clock", &format!("+{offset}"), 0o600).map(drop)
    }

    fn month_of(&self, day: i64) -> Result<String> {
        let at = format!("--date=@{}", self.sunday + day * 86_400);
        printed(std::process::Command::new("date").args([&at, "+%-m"]))
    }

    /// Goes to 02:00 on this day after the Sunday, and returns the kinds of the backups after the scheduled one.
    async fn night(&self, day: i64) -> Result<String> {
        let before = backups::list(&self.cluster)?["tasks"].as_array().map_or(0, Vec::len);
        self.set_clock(day, 2)?;
        wait_for("the scheduled backup", || async {
            let list = backups::list(&self.cluster)?;
            let task = &list["tasks"][before];
            ensure!(
                task["done"] == true
                    && task["scheduled"].as_str().is_some_and(|at| at.ends_with("T02:00:00Z")),
                "{list:#}"
            );
            let kinds = list["backups"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|it| it["type"].as_str()?.get(..1));
            Ok(kinds.collect())
        })
        .await
    }

    async fn check_nights(&self, nights: &[(i64, &str)]) -> Result<()> {
        for (day, expected) in nights {
            let found = self.night(*day).await?;
            ensure!(found == *expected, "on day {day}, the backups are {found}");
        }
        Ok(())
    }

    /// Commits a row at noon, and returns a time after it.
    async fn noon(&self, day: i64, id: u32) -> Result<String> {
        self.set_clock(day, 12)?;
        insert(&self.cluster, id).await
    }
}

fn real_time() -> Result<i64> {
    Ok(printed(std::process::Command::new("date").arg("+%s"))?.parse()?)
}

/// Damages the newest backup, and lets all of them become older than the retention.
async fn check_last_good_backup_stays(calendar: &Calendar, today: i64) -> Result<()> {
    let cluster = &calendar.cluster;
    backups::backed_up(cluster).await?;
    cluster.howdah(&[
        "edit-config",
        "--yes",
        "-s",
        &format!("backup.schedule=0 0 * {} *", calendar.month_of(today + 180)?),
    ])?;
    let bundles = || files(&backups::directory(cluster), "*F/bundle/1");
    let before = bundles()?;
    std::fs::write(before.last().context("no backup")?, "damaged")?;
    calendar.set_clock(today + 31, 12)?;
    ensure!(refusal(cluster, &["backup", "expire"])?.contains("damaged or missing files"));
    ensure!(bundles()? == before);
    Ok(())
}

#[tokio::test]
async fn daily_backups_are_kept_for_30_days() -> Result<()> {
    let calendar = Calendar::start("### Daily backups to S3").await?;
    calendar.check_nights(&[(0, "ff"), (1, "fff")]).await?;
    let time = calendar.noon(1, 1).await?;
    insert(&calendar.cluster, 2).await?;
    // The backup of day 1 is needed for the rest of that day. Missed nights cause one backup.
    calendar.check_nights(&[(29, "ffff"), (32, "fff")]).await?;
    restore(&calendar.cluster, &["--at", &time], "1").await?;
    check_last_good_backup_stays(&calendar, 32).await?;
    calendar.cluster.check_logs()
}

#[tokio::test]
async fn weekly_full_and_daily_incremental_backups_are_kept_for_7_days() -> Result<()> {
    let calendar = Calendar::start("### Weekly full and daily incremental backups").await?;
    calendar.check_nights(&[(0, "ff"), (1, "ffi"), (8, "fif"), (9, "fifi")]).await?;
    let time = calendar.noon(9, 1).await?;
    insert(&calendar.cluster, 2).await?;
    calendar.check_nights(&[(16, "fif")]).await?;
    restore(&calendar.cluster, &["--at", &time], "1").await?;
    calendar.cluster.check_logs()
}

#[tokio::test]
async fn an_archive_in_a_directory_is_tested_weekly_and_restored_to_a_time() -> Result<()> {
    let calendar = Calendar::start("### WAL archive in a directory").await?;
    let cluster = &calendar.cluster;
    calendar.check_nights(&[(0, "ff")]).await?;
    calendar.set_clock(0, 3)?;
    let time = insert(cluster, 1).await?;
    sql(cluster, "DELETE FROM t").await?;
    calendar.set_clock(0, 5)?;
    wait_for("the drill", || async {
        let list = backups::list(cluster)?;
        ensure!(list["backups"][1]["drill_ms"].is_u64(), "{list:#}");
        Ok(())
    })
    .await?;
    restore(cluster, &["--at", &time], "1").await?;
    cluster.check_logs()
}
