//! `howdah backup`.

use std::io::Write as _;
use std::time::{Duration, Instant};

use howdah_core::report::ClusterReport;
use howdah_core::text::plain;
use howdah_rpc::control::{BackupKeyRequest, BackupTask, BackupsRequest, StartBackupTaskRequest};

use crate::args::{Format, Global, StoreCommand};
use crate::client;
use crate::failure::{DONE, Failure, REFUSED};
use crate::output::backups::{BackupsView, KeyView, TaskView};
use crate::output::{self, render};

const POLL: Duration = Duration::from_millis(200);

/// Shows progress on stderr. A task of hours must not fill a log, so the lines become rarer.
pub(super) struct ProgressLines {
    last: String,
    due: Instant,
    began: Instant,
}

impl Default for ProgressLines {
    fn default() -> Self {
        Self { last: String::new(), due: Instant::now() + POLL * 5, began: Instant::now() }
    }
}

impl ProgressLines {
    pub fn add(&mut self, line: String) {
        if line.is_empty() || line == self.last || Instant::now() < self.due {
            return;
        }
        // If stderr is closed, the line is lost.
        let _ = writeln!(std::io::stderr(), "{}", plain(&line));
        let pause = (self.began.elapsed() / 10).clamp(POLL * 10, Duration::from_secs(60));
        (self.last, self.due) = (line, Instant::now() + pause);
    }
}

pub(super) async fn run(global: &Global, command: StoreCommand) -> Result<u8, Failure> {
    let client::Reached { mut client, status, .. } =
        client::reach(&client::endpoints(global)?).await?;
    let (task, runner) = match command {
        StoreCommand::List => {
            let view =
                BackupsView::from(client.backups(BackupsRequest::default()).await?.into_inner());
            output::print(&render(global.output, &view, || view.text())?)?;
            return Ok(if view.has_store_error() { REFUSED } else { DONE });
        }
        StoreCommand::Key => {
            let view =
                KeyView { key: client.backup_key(BackupKeyRequest {}).await?.into_inner().key };
            output::print(&render(global.output, &view, || format!("{}\n", view.key))?)?;
            return Ok(DONE);
        }
        StoreCommand::Run { full, runner } => (if full { "full" } else { "incremental" }, runner),
        StoreCommand::Verify(runner) => ("verify", runner),
        StoreCommand::Expire(runner) => ("expire", runner),
        StoreCommand::Drill(runner) => ("drill", runner),
    };
    let request = StartBackupTaskRequest {
        task: task.to_owned(),
        member: runner.member.unwrap_or_default(),
        store: named_store(&status, runner.store.as_deref())?,
    };
    let task = client.start_backup_task(request).await?.into_inner();
    report(global, until_ended(global, task).await?)
}

/// The value of `--store` for a request. A member of an earlier version would ignore it.
pub(super) fn named_store(status: &ClusterReport, name: Option<&str>) -> Result<String, Failure> {
    if name.is_some() {
        client::require_supported(status)?;
    }
    Ok(name.unwrap_or_default().to_owned())
}

/// The task does not depend on this command, so a lost connection is replaced.
pub(super) async fn until_ended(global: &Global, task: BackupTask) -> Result<BackupTask, Failure> {
    if global.output == Format::Table {
        output::print(&TaskView::from(task.clone()).text())?;
    }
    let endpoints = client::endpoints(global)?;
    let lost = |why| {
        Failure::Error(format!("{why}; the {} may continue: see `howdah backup list`", task.what))
    };
    let mut shown = ProgressLines::default();
    loop {
        let mut client = client::reach(&endpoints).await.map_err(lost)?.client;
        while let Ok(Ok(answer)) =
            tokio::time::timeout(POLL * 25, client.backups(BackupsRequest { tasks_only: true }))
                .await
        {
            let mut tasks = answer.into_inner().tasks.into_iter();
            match tasks.find(|listed| listed.id == task.id) {
                Some(ended) if ended.ended_ms > 0 => return Ok(ended),
                Some(running) if global.output == Format::Table => shown.add(running.progress),
                _ => {}
            }
            tokio::time::sleep(POLL).await;
        }
        tokio::time::sleep(POLL).await;
    }
}

pub(super) fn report(global: &Global, task: BackupTask) -> Result<u8, Failure> {
    let code = if task.done { DONE } else { REFUSED };
    let view = TaskView::from(task);
    output::print(&render(global.output, &view, || view.text())?)?;
    Ok(code)
}
