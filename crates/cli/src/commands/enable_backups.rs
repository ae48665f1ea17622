//! `howdah backup enable`: lets the members check and keep the store, restarts what must restart, and waits for the result.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use howdah_config::cluster::from_yaml;
use howdah_rpc::control::{BackupTask, BackupsRequest, EnableBackupsRequest};
use serde_json::{Value, json};

use super::act::{Confirm, follow, say};
use super::backup::{report, until_ended};
use super::restart::{self, RestartArgs};
use super::{edit_config, long_work};
use crate::args::{EnableArgs, Global};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::wait::{Seen, until};

const OPEN_LIMIT: Duration = Duration::from_secs(120);

/// Collects the files that `section` names by paths relative to `dir`.
fn read_files(
    section: &Value,
    (dir, prefix): (&Path, &str),
    files: &mut HashMap<String, String>,
) -> Result<(), Failure> {
    for (key, value) in section.as_object().into_iter().flatten() {
        let names_file = key.ends_with("_file") || key == "endpoint_ca";
        match value.as_str().map(Path::new) {
            Some(path) if names_file && path.is_relative() => {
                files.insert(format!("{prefix}{key}"), edit_config::read_text(&dir.join(path))?);
            }
            _ => read_files(value, (dir, &format!("{prefix}{key}.")), files)?,
        }
    }
    Ok(())
}

fn request(args: &EnableArgs) -> Result<EnableBackupsRequest, Failure> {
    let (mut section, mut files) = (json!({}), HashMap::new());
    if let Some(file) = &args.file {
        let mut all = from_yaml(file, &edit_config::read_text(file)?)
            .map_err(|why| Failure::Usage(why.to_string()))?;
        let only = all
            .as_object_mut()
            .filter(|sections| sections.len() == 1)
            .and_then(|sections| sections.remove("backup"));
        section = only.filter(Value::is_object).ok_or_else(|| {
            Failure::Usage(format!(
                "{} must contain only a section `backup`; see docs/backups.md",
                file.display()
            ))
        })?;
        read_files(&section, (file.parent().unwrap_or(Path::new("")), ""), &mut files)?;
    }
    for (key, value) in [("destination_path", &args.destination), ("host", &args.host)] {
        value.iter().for_each(|value| section[key] = json!(value));
    }
    if section.get("destination_path").is_none() {
        return Err(Failure::Usage(
            "name the destination, as an argument or in backup.destination_path".to_owned(),
        ));
    }
    Ok(EnableBackupsRequest { section_json: section.to_string(), files })
}

pub(super) async fn run(global: &Global, args: &EnableArgs) -> Result<u8, Failure> {
    let request = request(args)?;
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    let question = "The agents restart one after the other, which ends the sessions through their proxies. If `archive_mode` is off, \
                    PostgreSQL restarts, too, with a switchover. Are you sure you want to use this store?";
    long_work::confirm(global, (question, &Confirm::Yes, args.yes), |_| true).await?;
    // The call fails if the cluster has no backups.
    let earlier = reached.client.backups(BackupsRequest { tasks_only: true }).await;
    let last_task = earlier.iter().flat_map(|list| &list.get_ref().tasks).map(|task| task.id).max();
    let mut code =
        follow(global.output, false, reached.client.enable_backups(request).await?.into_inner())
            .await?;
    if code == DONE {
        code = restart::run(
            global,
            &RestartArgs { agents: true, yes: true, ..RestartArgs::default() },
        )
        .await?;
    }
    if code != DONE {
        return Ok(code);
    }
    let has_restarted = &mut false;
    let first_backup =
        until(OPEN_LIMIT, async || first_backup(global, last_task, has_restarted).await).await?;
    match first_backup {
        Some(task) => report(global, until_ended(global, task).await?),
        None => {
            say(global.output, "The store has the backups, and receives the WAL.").map(|()| DONE)
        }
    }
}

/// The first backup in a new archive, when it has begun. Restarts PostgreSQL once if `archive_mode` needs that.
async fn first_backup(
    global: &Global,
    last_task: Option<u64>,
    has_restarted: &mut bool,
) -> Result<Seen<Option<BackupTask>>, Failure> {
    let client::Reached { mut client, status, .. } =
        client::reach(&client::endpoints(global)?).await?;
    if !*has_restarted
        && status.members.iter().all(|member| member.pending_restart.contains_key("archive_mode"))
    {
        *has_restarted = true;
        let rolling = status.members.len() > 1;
        let restart = RestartArgs { pending: true, rolling, yes: true, ..RestartArgs::default() };
        if restart::run(global, &restart).await? != DONE {
            return Err(Failure::Refused("the backups begin when PostgreSQL has restarted; run `howdah restart --pending --rolling`".to_owned()));
        }
        return Ok(Seen::Working);
    }
    let stuck = Failure::Refused(
        "the members have the store, but no backup has begun; see `howdah doctor`".to_owned(),
    );
    let Ok(list) = client.backups(BackupsRequest::default()).await.map(tonic::Response::into_inner)
    else {
        return Ok(Seen::Stuck(stuck));
    };
    let is_new = |task: &BackupTask| Some(task.id) > last_task && task.what.ends_with(" backup");
    Ok(match list.tasks.into_iter().rfind(is_new) {
        _ if list.archived_lsn == 0 => Seen::Stuck(stuck),
        Some(task) => Seen::Done(Some(task)),
        None if list.backups.iter().any(|backup| backup.current) => Seen::Done(None),
        None => Seen::Stuck(stuck),
    })
}
