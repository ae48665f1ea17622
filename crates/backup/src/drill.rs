//! A restore drill: recovers a backup in a directory of its own, and checks the result with a private server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::cluster::backup::progress::Phase;
use howdah_pgdata::data::empty_pages::{
    empty_among, pages_where, relation_files, was_written_before,
};
use howdah_pgdata::tool::{Tool, ToolError};
use jiff::Timestamp;
use tokio::time::Instant;

use crate::forecast::Forecast;
use crate::plan::Plan;
use crate::recovery::Site;
use crate::{BackupError, Engine, Result, create_dir, private, remove_dir, work_dir};

const START_LIMIT: Duration = Duration::from_secs(120);

pub struct Drilled {
    pub last_commit: Option<Timestamp>,
    pub recovery: Duration,
}

/// Removes what a drill has left.
pub async fn clean(data_dir: &Path) -> Result<()> {
    remove_dir(&work_dir(data_dir).join("drill")).await
}

pub async fn run(
    site: &Site<'_, impl Engine>,
    (plan, forecast): (&Plan, &Forecast),
    superuser: &str,
) -> Result<Drilled> {
    let root = work_dir(site.data_dir).join("drill");
    clean(site.data_dir).await?;
    site.check(&plan.backup).await?;
    private::check_space(&root, plan, forecast)?;
    create_dir(&root)?;
    let drill = async {
        let began = Instant::now();
        let last_commit =
            private::restore(site, plan, (&root, Path::new(private::SOCKETS))).await?;
        let recovery = began.elapsed();
        compare_pages(site, plan, private::data_dir(&root)).await?;
        check(site, &private::data_dir(&root), superuser).await?;
        Ok(Drilled { last_commit, recovery })
    };
    let result = drill.await;
    clean(site.data_dir).await?;
    result
}

/// Fails if a page is empty in the copy, although this member has not changed it since the target (rule R6).
async fn compare_pages(site: &Site<'_, impl Engine>, plan: &Plan, copy: PathBuf) -> Result<()> {
    let (own, major) = (site.data_dir.to_owned(), site.install.major);
    let end = plan.for_log().must_reach;
    site.meter.set(Phase::CheckingData, 0.0);
    let find = move || -> Result<Option<PathBuf>> {
        for file in relation_files(&copy, major)? {
            let empty = empty_among(&copy.join(&file), 0..)?;
            if !pages_where(&own.join(&file), empty, |header| was_written_before(header, end))?
                .is_empty()
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    };
    let Some(file) = howdah_os::spawn_blocking(find).await?? else { return Ok(()) };
    let label = &plan.backup.label;
    site.engine.remember_missing_pages(label).await;
    Err(BackupError(format!(
        "{label} lacks rows: a page of {} is empty, but has contents on this member",
        file.display()
    )))
}

async fn check(site: &Site<'_, impl Engine>, dir: &Path, superuser: &str) -> Result<()> {
    let server = private::short_lived_server(site.install, dir)?;
    let client = |name: &str| private::client(site.install, name, (dir, superuser));
    let checks = async {
        let deadline = Instant::now() + START_LIMIT;
        site.meter.set(Phase::CheckingData, 0.0);
        while let Err(why) = client("pg_isready").arg("--dbname=template1").run(|_| ()).await {
            if Instant::now() >= deadline {
                return Err(why.into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if !amcheck(site, client("pg_amcheck")).await? {
            // Reading all rows also checks their checksums.
            client("pg_dumpall").arg("--file=/dev/null").arg("--no-sync").run(|_| ()).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = checks => result,
        ended = server.run_unchecked(|line| tracing::debug!(line, "drill")) => {
            Err(BackupError(format!("the restored server has ended: {}", ended?.message)))
        }
    }
}

/// Returns `false` without the program or its extension, which some distributions have in a separate package.
async fn amcheck(site: &Site<'_, impl Engine>, tool: Tool) -> Result<bool> {
    let mut errors = Vec::new();
    // A line ends with the pages: `10/20 relations (50%), 30/400 pages (7%)`.
    let on_line = |line: &str| {
        let percent =
            line.rsplit_once("pages (").and_then(|(_, rest)| rest.split_once('%')?.0.parse().ok());
        match percent {
            Some(percent) => site.meter.set(Phase::CheckingData, percent),
            None if errors.len() < 4 => errors.push(line.to_owned()),
            None => {}
        }
    };
    let tool = tool.arg("--all").arg("--install-missing").arg("--progress");
    let ended = match tool.run_unchecked(on_line).await {
        Err(ToolError::Spawn { .. }) => return Ok(false),
        ended => ended?,
    };
    let lacks_extension = |line: &String| {
        line.contains("extension \"amcheck\" is not available") || line.contains("amcheck.control")
    };
    if ended.status.success() || errors.iter().any(lacks_extension) {
        return Ok(ended.status.success());
    }
    let findings = ended.stdout.lines().take(2).chain(errors.iter().map(String::as_str));
    Err(BackupError(format!("pg_amcheck has failed: {}", findings.collect::<Vec<_>>().join(" "))))
}
