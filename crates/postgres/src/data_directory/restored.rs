//! Data that a command of the user creates: `bootstrap.method` and `postgresql.create_replica_methods`.
//!
//! Such a command often has the path of the data directory in its own configuration, so it cannot write to a stage. It
//! therefore runs only while the directory is empty, and [`Marker::Restoring`] is set until the data is complete.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use howdah_pgdata::conf::file::ConfFile;
use howdah_pgdata::conf::settings::RECOVERY_TARGETS;
use howdah_pgdata::data::control::{ClusterControlState, ControlData};
use howdah_pgdata::data::datadir::{self, DataDir, Marker};
use howdah_pgdata::data::layout::{self, Layout, Stage, WORK_DIR, entries, is_volume};
use howdah_pgdata::data::signals;
use howdah_pgdata::files::{self, FileError, IoContext as _};
use howdah_pgdata::hooks::Method;
use howdah_pgdata::install::{self, Install};
use howdah_pgdata::tool::Tool;

use crate::error::RequestError;

/// The exit code of a server that has stopped at its recovery target.
const TARGET_REACHED: i32 = 3;
/// The server opens its database after the recovery, and shuts down cleanly if there is none. A real one could be
/// dropped, or have settings, triggers or a locale that fail.
const NO_DATABASE: &str = "howdah_opens_no_database";

pub fn is_empty(data_dir: &Path) -> Result<bool, FileError> {
    Ok(matches!(datadir::inspect(data_dir)?, DataDir::Missing | DataDir::Empty))
}

/// The target of the link `pg_wal`; empty if there is none. The marker records the one that was prepared in advance.
fn wal_link(data_dir: &Path) -> Vec<u8> {
    fs::read_link(data_dir.join("pg_wal")).unwrap_or_default().into_os_string().into_encoded_bytes()
}

/// Runs the method's command. `params` are Howdah's options for it.
pub async fn run(
    install: &Install,
    data_dir: &Path,
    (method, params): (&Method, &[String]),
    passfile: Option<&Path>,
) -> Result<(), RequestError> {
    let name = &method.name;
    if !is_empty(data_dir)? {
        return Err(RequestError::Failed(format!("{} is not empty", data_dir.display())));
    }
    files::write_atomic(&Marker::Restoring.path(data_dir), &wal_link(data_dir), 0o600)?;
    let params = params.iter().filter(|_| !method.no_params);
    let mut tool = params.chain(&method.options).fold(method.script.tool(), Tool::arg);
    if let Some(passfile) = passfile {
        tool = tool.env("PGPASSFILE", passfile);
    }
    tracing::info!("running the method {name}");
    let tool = tool.with_stall_limit(howdah_pgdata::create::clone::PREPARATION_IDLE_LIMIT);
    let finished = tool.run_unchecked(|line| tracing::info!(line, "{name}")).await;
    let cause = match finished {
        Ok(it) if !it.status.success() => format!("{}: {}", it.status, it.message),
        Ok(_) if install::data_major(data_dir) == Some(install.major) => return Ok(()),
        Ok(_) => format!("it has not created data of PostgreSQL {}", install.major),
        Err(why) => why.of_script(),
    };
    Err(RequestError::Failed(format!("the method {name} failed ({cause})")))
}

/// Recovers the data up to the method's target, and ends the recovery.
pub async fn recover_for_new_cluster(
    install: &Install,
    data_dir: &Path,
    method: &Method,
) -> Result<(), RequestError> {
    let is_requested = method.keeps_recovery && signals::has_recovery_signal(data_dir)?;
    let uses_archive =
        is_requested || !method.recovery.is_empty() || signals::has_backup_label(data_dir)?;
    let mut parameters = method.recovery.clone();
    parameters.insert("recovery_target_action".to_owned(), "promote".to_owned());
    let settings = if method.keeps_recovery { OfData::All } else { OfData::NotOfRecovery };
    let how = Recovery { uses_archive, parameters, settings, args: &[] };
    recover(install, data_dir, how, |_| ()).await
}

/// If the backup contains no WAL, fetches as much from the archive as a standby needs to start.
pub async fn make_consistent(
    install: &Install,
    data_dir: &Path,
    restore_command: Option<String>,
) -> Result<(), RequestError> {
    let is_segment = |path: &PathBuf| path.file_name().is_some_and(|name| name.len() == 24);
    if entries(&data_dir.join("pg_wal"))?.iter().any(is_segment) {
        return Ok(());
    }
    let target = [("recovery_target", "immediate"), ("recovery_target_action", "shutdown")];
    let target = target.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let command = restore_command.map(|command| ("restore_command".to_owned(), command));
    let parameters = target.into_iter().chain(command).collect();
    recover(
        install,
        data_dir,
        Recovery { uses_archive: true, parameters, settings: OfData::All, args: &[] },
        |_| (),
    )
    .await
}

/// Which of the parameters in the data's own files apply during its recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfData {
    All,
    /// All but the targets and the commands of a recovery.
    NotOfRecovery,
    Nothing,
}

pub struct Recovery<'a> {
    pub uses_archive: bool,
    /// They are in `postgresql.auto.conf` during the recovery.
    pub parameters: BTreeMap<String, String>,
    pub settings: OfData,
    /// Further arguments for the server.
    pub args: &'a [String],
}

/// Runs the recovery in single-user mode, in which no client connects, and no job or subscription runs.
pub async fn recover(
    install: &Install,
    data_dir: &Path,
    how: Recovery<'_>,
    mut on_line: impl FnMut(&str) + Send,
) -> Result<(), RequestError> {
    let auto = data_dir.join("postgresql.auto.conf");
    let before = ConfFile::read(&auto)?;
    prepare_recovery(data_dir, &how)?;
    let prepared = ControlData::read(install, data_dir).await?.max_prepared_transactions;
    let server = install.tool("postgres").with_environment().arg("--single").arg("-D");
    let server = server.arg(data_dir).path_arg("--data_directory", data_dir);
    let server = server.arg(format!("--max_prepared_transactions={prepared}"));
    let no_file = (how.settings == OfData::Nothing).then(|| "--config_file=/dev/null".to_owned());
    let server = how.args.iter().chain(&no_file).fold(server, Tool::arg);
    let mut fatal = None;
    let mut is_recovered = false;
    let log = |line: &str| {
        if line.contains(NO_DATABASE) {
            is_recovered = true;
            return;
        }
        let error = line.split_once("FATAL: ").or(line.split_once("PANIC: "));
        fatal = error.map(|(_, text)| text.trim().to_owned()).or(fatal.take());
        tracing::info!(line, "recovery");
        on_line(line);
    };
    let ended = server.arg("--hot_standby=off").arg(NO_DATABASE).run_unchecked(log).await?;
    before.write(&auto)?;
    without_recovery_parameters(&auto, how.parameters.keys().map(String::as_str))?;
    let is_done = match how.parameters.get("recovery_target_action") {
        Some(action) if action == "shutdown" => ended.status.code() == Some(TARGET_REACHED),
        _ if !is_recovered => false,
        _ => ControlData::read(install, data_dir).await?.state == ClusterControlState::ShutDown,
    };
    if is_done {
        return Ok(());
    }
    let cause = fatal.unwrap_or(ended.message);
    Err(RequestError::Failed(format!("the recovery failed ({}): {cause}", ended.status)))
}

fn prepare_recovery(data_dir: &Path, how: &Recovery<'_>) -> Result<(), RequestError> {
    // In a backup of a member, this file sets empty targets, which conflict with any other.
    without_recovery_parameters(&data_dir.join("howdah.conf"), [])?;
    let auto = data_dir.join("postgresql.auto.conf");
    if how.settings == OfData::NotOfRecovery {
        without_recovery_parameters(&auto, [])?;
    }
    // Not on the command line, because `restore_command` can contain secrets. Without an archive, the WAL in the backup
    // must suffice.
    let mut file = ConfFile::default();
    file.set("restore_command", "false")?;
    if how.settings != OfData::Nothing {
        file.append(ConfFile::read(&auto)?);
    }
    for (name, value) in &how.parameters {
        file.set(name, value)?;
    }
    file.write(&auto)?;
    for name in ["standby.signal", "recovery.signal", "postmaster.pid"] {
        files::remove_if_there(&data_dir.join(name))?;
    }
    if how.uses_archive {
        files::write_atomic(&data_dir.join("recovery.signal"), b"", 0o600)?;
    }
    Ok(())
}

/// Gives restored data the configuration files of the present data, if there is any. Files are not in the WAL, so those
/// of a backup can name libraries and paths that no longer exist. Returns whether it has done so.
pub fn keep_configuration(present: &Path, restored: &Path) -> Result<bool, FileError> {
    if !files::exists(&present.join("postgresql.conf"))? {
        return Ok(false);
    }
    let is_conf = |file: &PathBuf| {
        file.extension().is_some_and(|extension| extension == "conf") && file.is_file()
    };
    for dir in ["", "conf.d"].into_iter().filter(|dir| present.join(dir).is_dir()) {
        let to = restored.join(dir);
        fs::create_dir_all(&to).context("create", &to)?;
        for file in entries(&to)?.iter().filter(|file| is_conf(file)) {
            files::remove_if_there(file)?;
        }
        for file in entries(&present.join(dir))?.iter().filter(|file| is_conf(file)) {
            let text = fs::read(file).context("read", file)?;
            files::overwrite(&to.join(file.file_name().unwrap_or_default()), &text, 0o600)?;
        }
    }
    Ok(true)
}

fn without_recovery_parameters<'a>(
    file: &Path,
    more: impl IntoIterator<Item = &'a str>,
) -> Result<(), FileError> {
    let others = ["restore_command", "recovery_target_action", "recovery_target_timeline"];
    let names: Vec<&str> = more.into_iter().chain(RECOVERY_TARGETS).chain(others).collect();
    ConfFile::edit(file, |file| drop(file.remove(&names))).map(drop)
}

/// Makes the data that of a standby, and durable.
pub async fn complete(data_dir: &Path) -> Result<(), RequestError> {
    files::remove_if_there(&data_dir.join("recovery.signal"))?;
    signals::write_standby_signal(data_dir)?;
    let data_dir = data_dir.to_owned();
    Ok(howdah_os::spawn_blocking(move || layout::sync_data(&data_dir)).await??)
}

/// Empties the data directory if a command has not completed it. After a crash, an operator may have put other data
/// there, so with `keeps`, the contents are moved to [`Stage::Diverged`].
pub fn discard_unfinished(data_dir: &Path, keeps: bool) -> Result<(), FileError> {
    let Some(prepared) = files::read_if_there(&Marker::Restoring.path(data_dir))? else {
        return Ok(());
    };
    // A link from the backup can lead to the WAL of another server.
    if ![&[][..], &prepared].contains(&&*wal_link(data_dir)) {
        files::remove_durably(&data_dir.join("pg_wal"))?;
    }
    let layout = Layout::of(data_dir)?;
    // The WAL first, because it is found through a link in the data directory.
    for place in layout.wal.iter().chain([&layout.data]) {
        let mut contents = entries(&place.dir)?;
        contents.retain(|entry| {
            let is_link = entry.ends_with("pg_wal") && entry.is_symlink();
            !is_link && !entry.ends_with("lost+found") && !entry.ends_with(WORK_DIR)
        });
        let stage = if keeps { Stage::Diverged } else { Stage::Removed };
        let to = place.stage(stage);
        // Data that is kept there already may be the only one with some transactions.
        let to = if keeps { to.join("unfinished_restore") } else { to };
        for (nth, entry) in contents.iter().enumerate() {
            if nth == 0 {
                files::remove_tree(&to)?;
                fs::create_dir_all(&to).context("create", &to)?;
            }
            if !is_volume(entry)? {
                let name = entry.file_name().unwrap_or_default();
                fs::rename(entry, to.join(name)).context("rename", entry)?;
            }
        }
        if !contents.is_empty() {
            files::sync_dir(&place.dir)?;
        }
        place.remove(Stage::Removed)?;
    }
    Marker::Restoring.clear(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unfinished_data_is_discarded_and_it_is_kept_after_a_crash() {
        for (is_unfinished, keeps) in [(false, false), (true, false), (true, true)] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().join("data");
            fs::create_dir_all(dir.join("base/1")).unwrap();
            let of_other_server = parent.path().join("wal/archive_status");
            fs::create_dir_all(&of_other_server).unwrap();
            std::os::unix::fs::symlink("../wal", dir.join("pg_wal")).unwrap();
            if is_unfinished {
                Marker::Restoring.set(&dir).unwrap();
            }
            discard_unfinished(&dir, keeps).unwrap();
            assert_eq!(is_empty(&dir).unwrap(), is_unfinished);
            let kept = parent.path().join("data.diverged/unfinished_restore/base/1");
            assert_eq!(kept.exists(), keeps);
            assert!(of_other_server.exists() && !Marker::Restoring.is_set(&dir).unwrap());
        }
    }
}
