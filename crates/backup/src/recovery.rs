//! Restores a backup beside the member's data, and recovers it in single-user mode, in which no client can connect.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use howdah_core::backup::wal::WalPath;
use howdah_core::backup::{RestorePlan, Target};
use howdah_core::{HistoryEntry, Timeline};
use howdah_postgres::actions::copy::until_nearly_full;
use howdah_postgres::clone::Destination;
use howdah_postgres::install::Install;
use howdah_postgres::layout::{Place, Stage, tablespace_links};
use howdah_postgres::restored::{self, Recovery};
use howdah_postgres::{files, history};
use jiff::Timestamp;

use crate::branches::Restored;
use crate::scripts::{self, OnError};
use crate::{BackupError, Engine, Result, Tablespace, create_dir, parse_time, timestamp, work_dir};

/// The log must have a known form, and the user's settings must neither delay the recovery nor run commands in it.
const ARGS: [&str; 10] = [
    // The first segment of the new timeline is not archived yet.
    "--wal_keep_size=64MB",
    "--lc_messages=C",
    "--log_timezone=UTC",
    "--log_min_messages=warning",
    "--log_destination=stderr",
    "--archive_mode=off",
    "--recovery_min_apply_delay=0",
    "--archive_cleanup_command=",
    "--recovery_end_command=",
    "--synchronous_standby_names=",
];

/// The member on which data is restored.
pub struct Site<'a, E> {
    pub engine: &'a E,
    pub install: &'a Install,
    pub data_dir: &'a Path,
}

/// Where a recovery ends.
#[derive(Clone, Copy)]
pub enum Until<'a> {
    /// It stays a standby, which continues from the end of the backup.
    Consistent,
    /// It begins this timeline at the target.
    Target(&'a Target, Timeline),
}

impl<E: Engine> Site<'_, E> {
    /// Restores the backup to the stage for new data, and recovers it up to the target. There, it begins `timeline`.
    /// Returns its parent.
    pub async fn restore(
        &self,
        plan: &RestorePlan,
        path: &WalPath,
        (timeline, mark): (Timeline, Option<Restored>),
    ) -> Result<HistoryEntry> {
        self.staged(&plan.backup, true, |dir| async move {
            let dir = &dir;
            self.recover(dir, path, Until::Target(&plan.target, timeline), &[]).await?;
            let parent = history::read_history(dir, timeline)?.pop();
            let parent = parent.ok_or_else(|| BackupError(format!("the recovery has not begun timeline {timeline}")))?;
            if parent.end < plan.must_reach {
                let text = format!("the recovery has ended at {}, but the archive has WAL up to {}; run `howdah backup verify`", parent.end, plan.must_reach);
                return Err(BackupError(text));
            }
            if let Some(mark) = mark {
                let file = dir.join("pg_wal").join(history::file_name(timeline));
                let text = files::read_if_there(&file)?.unwrap_or_default();
                files::write_atomic(&file, &[text, mark.comment().into_bytes()].concat(), 0o600)?;
            }
            Ok(parent)
        })
        .await
    }

    /// Restores the backup to the stage for new data, as a standby.
    pub async fn restore_standby(&self, label: &str, path: &WalPath) -> Result<()> {
        self.staged(label, false, |dir| async move {
            self.recover(&dir, path, Until::Consistent, &[]).await.map(drop)
        })
        .await
    }

    async fn staged<T, F: Future<Output = Result<T>>>(
        &self,
        label: &str,
        replays: bool,
        recover: impl FnOnce(PathBuf) -> F,
    ) -> Result<T> {
        let mut tablespaces = self.engine.tablespaces(label).await?;
        if replays {
            self.check_tablespaces(label, &tablespaces)?;
        }
        let locations = tablespaces.iter().map(|it| it.location.clone()).collect();
        let to = Destination::new(self.data_dir, self.install.major, locations)?;
        for tablespace in &mut tablespaces {
            tablespace.location =
                Place::of_tablespace(tablespace.location.clone()).stage(Stage::New);
        }
        let fill = async {
            let dir = to.new_data();
            to.prepare().await?;
            self.write_files(label, &dir, &tablespaces).await?;
            to.link_new_wal()?;
            let result = recover(dir.clone()).await?;
            restored::complete(self.install, &dir).await?;
            to.end()?;
            Ok(result)
        };
        let result = with_space(to.dirs().collect(), fill).await;
        if result.is_err()
            && let Err(why) = to.clear().await
        {
            tracing::warn!(%why, "cannot remove the data of the failed restore");
        }
        result
    }

    /// The replay of `CREATE TABLESPACE` would write to the directory that this member's own data uses.
    pub fn check_tablespaces(&self, label: &str, of_backup: &[Tablespace]) -> Result<()> {
        let is_known = |link: &Path| of_backup.iter().any(|it| link.ends_with(it.oid.to_string()));
        match tablespace_links(self.data_dir)?.into_iter().find(|(link, _)| !is_known(link)) {
            Some((_, location)) => Err(BackupError(format!(
                "the tablespace in {} is newer than the backup {label}; use a later backup, or restore to a new cluster",
                location.display()
            ))),
            None => Ok(()),
        }
    }

    pub(crate) async fn write_files(
        &self,
        label: &str,
        dir: &Path,
        tablespaces: &[Tablespace],
    ) -> Result<()> {
        for dir in tablespaces.iter().map(|it| it.location.as_path()).chain([dir]) {
            create_dir(dir)?;
        }
        self.engine.restore(label, dir, tablespaces).await
    }

    /// Returns the time of the last commit that was replayed. `more` are further arguments for the server.
    pub(crate) async fn recover(
        &self,
        dir: &Path,
        path: &WalPath,
        until: Until<'_>,
        more: &[&str],
    ) -> Result<Option<Timestamp>> {
        let history_file = work_dir(self.data_dir)
            .join(format!("history.{}", dir.file_name().unwrap_or_default().display()));
        scripts::write_history(&history_file, path)?;
        let command = scripts::restore_command(
            self.data_dir,
            &history_file,
            &self.engine.fetch_command(),
            OnError::Abort,
        );
        let mut parameters = parameters(until);
        parameters.insert("restore_command".to_owned(), command);
        // `latest` would follow any history in the archive.
        parameters.insert("recovery_target_timeline".to_owned(), path.timeline.to_string());
        if let Until::Target(_, timeline) = until {
            history::put_comment_history(dir, path.timeline, timeline)?;
        }
        let (args, mut last_commit) = ([&ARGS[..], more].concat(), None);
        let on_line = |line: &str| {
            let time = line.split_once("last completed transaction was at log time ");
            last_commit = time.and_then(|(_, time)| parse_time(time)).or(last_commit);
        };
        let how = Recovery { uses_archive: true, parameters, keeps_parameters: false, args: &args };
        restored::recover(self.install, dir, how, on_line).await?;
        Ok(last_commit)
    }
}

/// Gives the work up before it fills a volume, which the member's own data may share.
pub(crate) async fn with_space<T>(
    dirs: Vec<PathBuf>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        result = work => result,
        why = until_nearly_full(dirs) => Err(why.into()),
    }
}

fn parameters(until: Until<'_>) -> BTreeMap<String, String> {
    let target = match until {
        Until::Consistent => Some(("recovery_target", "immediate".to_owned())),
        Until::Target(Target::Time(micros), _) => {
            Some(("recovery_target_time", timestamp(*micros).strftime("%F %T%.6f+00").to_string()))
        }
        Until::Target(Target::Lsn(lsn), _) => Some(("recovery_target_lsn", lsn.to_string())),
        Until::Target(Target::Name(name), _) => Some(("recovery_target_name", name.clone())),
        Until::Target(Target::Latest, _) => None,
    };
    let action = if matches!(until, Until::Consistent) { "shutdown" } else { "promote" };
    let all = target.into_iter().chain([
        ("recovery_target_action", action.to_owned()),
        ("recovery_target_inclusive", "on".to_owned()),
    ]);
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}
