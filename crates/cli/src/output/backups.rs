//! The output of `howdah backup` and `howdah restore`.

use howdah_rpc::control::{Backup, BackupTask, BackupsResponse, RestorePlan};
use serde::Serialize;

use super::{bytes, lsn, push_line, table, time};

const UNKNOWN_COMMIT: &str = "unknown, or before the backup";

fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Whole seconds suffice here.
fn second(ms: u64) -> Option<String> {
    given(time(ms - ms % 1000))
}

#[derive(Debug, Serialize)]
pub struct KeyView {
    pub key: String,
}

#[derive(Debug, Serialize)]
pub struct BackupsView {
    destination: String,
    archive: String,
    archived_lsn: Option<String>,
    archived_at: Option<String>,
    waiting_segments: u64,
    recoverable_since: Option<String>,
    next_backup: Option<String>,
    backups: Vec<BackupView>,
    store_error: Option<String>,
    tasks: Vec<TaskView>,
    previous_data_on: Vec<String>,
    /// That of the major version before the last upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_archive: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    second: Option<Box<BackupsView>>,
}

#[derive(Debug, Serialize)]
struct BackupView {
    label: String,
    #[serde(rename = "type")]
    kind: &'static str,
    member: String,
    timeline: u32,
    ended: Option<String>,
    bytes: u64,
    stored_bytes: u64,
    /// Whether it belongs to the present history.
    current: bool,
    drill_ms: Option<u64>,
    flaw: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct TaskView {
    id: u64,
    what: String,
    member: String,
    scheduled: Option<String>,
    began: String,
    ended: Option<String>,
    done: bool,
    text: String,
    progress: Option<String>,
    progress_percent: Option<u32>,
    remaining_ms: Option<u64>,
    /// Set if there are two stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    destination: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct PlanView {
    /// Set if there are two stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    pub backup: String,
    timeline: u32,
    last_commit: Option<String>,
    member: String,
    data_bytes: u64,
    wal_bytes: u64,
    space_bytes: u64,
    backup_flaw: Option<String>,
    free_bytes: u64,
    estimated_ms: Option<u64>,
    keeps_present_data: bool,
    present_data_is_archived: bool,
    applications: Vec<String>,
    subscriptions: Vec<String>,
    stays_closed: bool,
}

impl From<BackupsResponse> for BackupsView {
    fn from(it: BackupsResponse) -> Self {
        Self {
            destination: it.destination,
            archive: it.archive,
            archived_lsn: given(lsn(it.archived_lsn)),
            archived_at: second(it.archived_at_ms),
            waiting_segments: it.waiting_segments,
            recoverable_since: second(it.recoverable_since_ms),
            next_backup: second(it.next_backup_ms),
            backups: it.backups.into_iter().map(BackupView::from).collect(),
            store_error: given(it.store_error),
            tasks: it.tasks.into_iter().map(TaskView::from).collect(),
            previous_data_on: it.previous_data_on,
            old_archive: given(it.old_archive),
            second: it.second.map(|second| Box::new((*second).into())),
        }
    }
}

impl From<Backup> for BackupView {
    fn from(it: Backup) -> Self {
        let Backup { label, member, timeline, bytes, stored_bytes, current, .. } = it;
        let kind = if it.full { "full" } else { "incremental" };
        let drill_ms = Some(it.drill_ms).filter(|ms| *ms > 0);
        Self {
            label,
            kind,
            member,
            timeline,
            ended: second(it.ended_ms),
            bytes,
            stored_bytes,
            current,
            drill_ms,
            flaw: given(it.flaw),
        }
    }
}

impl From<BackupTask> for TaskView {
    fn from(it: BackupTask) -> Self {
        let BackupTask { id, what, member, done, text, .. } = it;
        let scheduled = second(it.scheduled_ms);
        let began = time(it.began_ms);
        let ended = given(time(it.ended_ms));
        let progress = given(it.progress);
        let remaining_ms = Some(it.remaining_ms).filter(|ms| *ms > 0);
        let progress_percent = progress.as_ref().map(|_| it.progress_percent);
        Self {
            id,
            what,
            member,
            scheduled,
            began,
            ended,
            done,
            text,
            progress,
            progress_percent,
            remaining_ms,
            destination: given(it.destination),
        }
    }
}

impl From<RestorePlan> for PlanView {
    fn from(it: RestorePlan) -> Self {
        Self {
            store: given(it.store),
            backup: it.backup,
            timeline: it.timeline,
            last_commit: given(it.last_commit),
            member: it.member,
            data_bytes: it.data_bytes,
            wal_bytes: it.wal_bytes,
            space_bytes: it.space_bytes,
            backup_flaw: given(it.backup_flaw),
            free_bytes: it.free_bytes,
            estimated_ms: Some(it.estimated_ms).filter(|ms| *ms > 0),
            keeps_present_data: it.keeps_present_data,
            present_data_is_archived: it.present_data_is_archived,
            applications: it.applications,
            subscriptions: it.subscriptions,
            stays_closed: it.stays_closed,
        }
    }
}

/// The result of `howdah restore --to-dir`.
#[derive(Debug, Serialize)]
pub struct PrivateServerView {
    /// Set if there are two stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    pub backup: String,
    pub backup_flaw: Option<String>,
    pub last_commit: Option<String>,
    pub space_bytes: u64,
    pub free_bytes: u64,
    pub estimated_ms: u64,
    /// The commands that connect to the server, and that stop it; `None` after a dry run.
    pub connect: Option<String>,
    pub stop: Option<String>,
}

impl PrivateServerView {
    pub fn text(&self) -> String {
        let planned = |text: String| self.connect.is_none().then_some(text);
        let space = format!("{} needed, {} free", bytes(self.space_bytes), bytes(self.free_bytes));
        fields([
            ("Store", self.store.clone()),
            ("Backup", Some(self.backup.clone())),
            ("Warning", self.backup_flaw.as_ref().map(|flaw| format!("this backup {flaw}"))),
            ("Last commit", Some(self.last_commit.as_deref().unwrap_or(UNKNOWN_COMMIT).to_owned())),
            ("Disk space", planned(space)),
            ("Duration", planned(format!("about {} s", self.estimated_ms.div_ceil(1000)))),
            ("Connect", self.connect.clone()),
            ("Stop", self.stop.clone()),
        ])
    }
}

fn fields<const N: usize>(rows: [(&str, Option<String>); N]) -> String {
    let mut text = String::new();
    for (name, value) in rows.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        push_line(&mut text, format_args!("{:<15}{value}", format!("{name}:")));
    }
    text
}

impl BackupsView {
    pub fn has_store_error(&self) -> bool {
        self.store_error.is_some()
            || self.second.as_ref().is_some_and(|second| second.has_store_error())
    }

    pub fn text(&self) -> String {
        let Some(second) = &self.second else { return self.text_of_store(&self.tasks) };
        format!(
            "First store\n{}\nSecond store\n{}",
            self.text_of_store(&self.tasks),
            second.text_of_store(&self.tasks)
        )
    }

    fn recoverable(&self) -> String {
        match (&self.store_error, &self.recoverable_since) {
            (Some(_), _) => "unknown, because the store cannot be read".to_owned(),
            (None, Some(at)) => format!("since {at}"),
            (None, None) => "no".to_owned(),
        }
    }

    fn text_of_store(&self, tasks: &[TaskView]) -> String {
        let last_task = tasks.iter().rfind(|task| {
            task.destination.as_ref().is_none_or(|destination| *destination == self.destination)
        });
        let wal = self.archived_lsn.as_ref().zip(self.archived_at.as_ref());
        let wal = wal.map(|(lsn, at)| {
            format!("archived up to {lsn} at {at}; waiting segments: {}", self.waiting_segments)
        });
        let previous = format!(
            "on {}; `howdah restore --discard` deletes it",
            self.previous_data_on.join(", ")
        );
        let head =
            fields([
                ("Archive", Some(format!("{} in {}", self.archive, self.destination))),
                (
                    "WAL",
                    Some(wal.unwrap_or_else(|| {
                        "nothing is archived yet; see `howdah doctor`".to_owned()
                    })),
                ),
                ("Recoverable", Some(self.recoverable())),
                ("Next backup", self.next_backup.clone()),
                ("Last task", last_task.map(TaskView::sentence)),
                ("Previous data", (!self.previous_data_on.is_empty()).then_some(previous)),
                (
                    "Old archive",
                    self.old_archive.as_ref().map(|name| {
                        format!("{name}, from before the upgrade; it is never expired")
                    }),
                ),
                ("Store error", self.store_error.clone()),
            ]);
        let row = |backup: &BackupView| {
            let drill = backup.drill_ms.map(|ms| format!("drill: {} s", ms.div_ceil(1000)));
            let remark = if let Some(flaw) = &backup.flaw {
                flaw.clone()
            } else if backup.current {
                drill.unwrap_or_default()
            } else {
                "other history, or WAL is missing".to_owned()
            };
            let ended = backup.ended.clone().unwrap_or_default();
            vec![
                backup.label.clone(),
                backup.kind.to_owned(),
                backup.member.clone(),
                backup.timeline.to_string(),
                ended,
                bytes(backup.bytes),
                bytes(backup.stored_bytes),
                remark,
            ]
        };
        let rows: Vec<_> = self.backups.iter().map(row).collect();
        if rows.is_empty() {
            return head;
        }
        head + "\n"
            + &table(
                &["Label", "Type", "Member", "TL", "Finished", "Size", "Stored", ""],
                &rows,
                &[3, 5, 6],
            )
    }
}

impl TaskView {
    fn sentence(&self) -> String {
        let Self { what, member, text, .. } = self;
        let what =
            self.destination.as_ref().map_or(what.clone(), |store| format!("{what} ({store})"));
        match (&self.ended, self.done) {
            (None, _) => {
                let progress = self.progress.as_ref().map(|progress| format!(", {progress}"));
                format!("the {what} is running on {member}{}", progress.unwrap_or_default())
            }
            (Some(_), true) => format!("the {what} on {member} is complete: {text}"),
            (Some(_), false) => format!("the {what} on {member} has failed: {text}"),
        }
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        push_line(&mut text, format_args!("{}", self.sentence()));
        text
    }
}

impl PlanView {
    pub fn text(&self) -> String {
        let last = self.last_commit.clone().unwrap_or_else(|| UNKNOWN_COMMIT.to_owned());
        let archive = if self.present_data_is_archived {
            "`howdah restore --undo` brings them back"
        } else {
            "the last ones are not archived, so `howdah restore --undo` cannot bring all of them back"
        };
        let kept = if self.keeps_present_data {
            format!("kept on {} until `howdah restore --discard`", self.member)
        } else {
            format!(
                "not kept, because {} keeps older data; `howdah restore --discard` deletes that",
                self.member
            )
        };
        let applications = match self.stays_closed {
            true => "kept out until `howdah resume`; restart them before that",
            false => "admitted at once, unless you add --keep-closed; restart them",
        };
        let list = |names: &[String]| (!names.is_empty()).then(|| names.join(", "));
        fields([
            ("Store", self.store.clone()),
            (
                "Backup",
                Some(format!(
                    "{}, and {} of WAL up to timeline {}",
                    self.backup,
                    bytes(self.wal_bytes),
                    self.timeline
                )),
            ),
            ("Warning", self.backup_flaw.as_ref().map(|flaw| format!("this backup {flaw}"))),
            ("Last commit", Some(last)),
            ("Later commits", Some(format!("removed; {archive}"))),
            ("Present data", Some(kept)),
            ("Applications", Some(applications.to_owned())),
            ("Connected now", list(&self.applications)),
            (
                "Subscriptions",
                list(&self.subscriptions).map(|names| format!("will be disabled: {names}")),
            ),
            (
                "Disk space",
                Some(format!(
                    "{} needed on {}, {} free",
                    bytes(self.space_bytes),
                    self.member,
                    bytes(self.free_bytes)
                )),
            ),
            ("Outage", self.estimated_ms.map(|ms| format!("about {} s", ms.div_ceil(1000)))),
        ])
    }
}
