//! Verifies the store, and records what is damaged in annotations of the backups, so that the store itself knows it.

use std::collections::BTreeSet;

use howdah_core::cluster::backup::catalog::Flaw;
use tokio::sync::watch;

use super::info::{DAMAGED_WAL, FAILED_VERIFICATION, PAGES_ARE_INTACT, Stanza};
use super::messages::{self, BadSegment};
use super::{PgBackRest, STALL};
use crate::{BackupError, Engine, Result, Scope};

/// An annotation is an argument of a command, whose length is limited. The newest segments matter most.
const MAX_RECORDED: usize = 1000;

impl PgBackRest {
    /// An empty value removes the annotation.
    pub(super) async fn annotate(&self, label: &str, key: &str, value: &str) {
        let tool = self.command("annotate").arg(format!("--set={label}"));
        let tool = tool.arg(format!("--annotation={key}={value}")).with_stall_limit(STALL);
        if let Err(why) = self.output(tool).await {
            tracing::warn!(%why, label, key, "cannot record the state of a backup in the store");
        }
    }

    /// Records whether the page errors of a backup concern only files that have no pages. The log of the backup does not tell,
    /// because a resumed backup keeps the files of an interrupted one, with their errors.
    pub(super) async fn judge_page_errors(&self, info: &Stanza, label: &str) -> Result<()> {
        if !info.has_page_errors(label) {
            return Ok(());
        }
        let files = self.info(Some(label)).await?.files_with_errors();
        let are_intact = !files.is_empty() && !files.iter().any(|file| messages::is_relation(file));
        if are_intact != info.has_annotation(label, PAGES_ARE_INTACT) {
            self.annotate(label, PAGES_ARE_INTACT, if are_intact { "y" } else { "" }).await;
        }
        Ok(())
    }

    /// Records these segments with the newest backup, which expires last.
    pub(super) async fn record_segments(
        &self,
        info: &Stanza,
        key: &str,
        names: &BTreeSet<String>,
    ) -> Result<()> {
        if *names == info.segments_in(key) {
            return Ok(());
        }
        let backups = self.backups().await?;
        let newest = backups.iter().rfind(|backup| backup.flaw != Some(Flaw::Missing));
        let Some(newest) = newest.map(|backup| backup.label.as_str()) else { return Ok(()) };
        let list: Vec<&str> = names.iter().rev().take(MAX_RECORDED).map(String::as_str).collect();
        self.annotate(newest, key, &list.join(",")).await;
        for label in
            info.labels().filter(|label| *label != newest && info.has_annotation(label, key))
        {
            self.annotate(label, key, "").await;
        }
        Ok(())
    }

    /// Returns the report of `verify`, and the segments of which it has complained.
    async fn run_verify(&self, only: Option<&str>) -> Result<(String, Vec<BadSegment>)> {
        let tool = self.command("verify").arg("--output=text").arg("--verbose");
        let tool = only.iter().fold(tool, |tool, label| tool.arg(format!("--set={label}")));
        let tool = tool.arg("--log-level-stderr=info").with_hang_limit(watch::channel(STALL).1);
        let mut report = String::new();
        let mut segments = Vec::new();
        let collect = |line: &str| report.extend([line, "\n"]);
        // The exit code is 0 even if files are damaged.
        self.run_with(tool, 0, collect, |line| segments.extend(messages::bad_segment(line)))
            .await?;
        Ok((report, segments))
    }

    pub(super) async fn verify_and_record(&self, only: Option<&str>) -> Result<()> {
        let mut backups = self.contents(Scope::Quick).await?.catalog.backups;
        backups.retain(|backup| only.is_none_or(|label| label == backup.label));
        let info = self.info(None).await?;
        let (report, segments) = self.run_verify(only).await?;
        let known = info.segments_in(DAMAGED_WAL);
        let mut faults = Vec::new();
        let new = segments.iter().filter(|segment| !known.contains(&segment.name));
        faults.extend(new.take(3).map(ToString::to_string));
        let mut is_explained = !segments.is_empty();
        for backup in &backups {
            let label = backup.label.as_str();
            let has_failed = !messages::is_valid(&report, label);
            let had_failed = info.has_annotation(label, FAILED_VERIFICATION);
            is_explained |= has_failed;
            if has_failed && !had_failed {
                faults.push(messages::fault_of_backup(&report, label));
            }
            if backup.flaw != Some(Flaw::Missing) && has_failed != had_failed {
                self.annotate(label, FAILED_VERIFICATION, if has_failed { "y" } else { "" }).await;
            }
            if !has_failed && info.has_annotation(label, PAGES_ARE_INTACT) {
                self.judge_page_errors(&info, label).await?;
            }
        }
        let damaged =
            segments.iter().filter(|segment| segment.is_damaged || known.contains(&segment.name));
        let mut damaged: BTreeSet<String> = damaged.map(|segment| segment.name.clone()).collect();
        damaged.extend(known.iter().filter(|_| only.is_some()).cloned());
        self.record_segments(&info, DAMAGED_WAL, &damaged).await?;
        faults.extend(messages::faults(&report).into_iter().filter(|_| !is_explained));
        if faults.is_empty() {
            return Ok(());
        }
        Err(BackupError(format!("the store has damaged or missing files: {}", faults.join("; "))))
    }
}
