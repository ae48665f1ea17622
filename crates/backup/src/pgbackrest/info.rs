//! Reads the output of `pgbackrest info` and `repo-ls`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use howdah_core::cluster::backup::catalog::{Backup, Flaw, Segments};
use howdah_core::message::ARCHIVE_MISSING;
use howdah_core::{Lsn, Position, Timeline, WallTime};
use howdah_pgdata::wal::saved_wal::segment_of;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::Deserialize;

use crate::{BackupError, Contents, Result, Tablespace};

/// The codes of the status if the archive is readable: it has backups, or none yet.
const READABLE: [u32; 2] = [0, 2];
/// The code of the status if the store answers, but has no directory for the archive.
const MISSING: u32 = 1;
const DEFAULT_SEGMENT_SIZE: u64 = 16 << 20;
/// The keys of annotations. With the second, the errors of a backup concern only files that have no pages.
pub(super) const FAILED_VERIFICATION: &str = "failed-verification";
pub(super) const PAGES_ARE_INTACT: &str = "pages-are-intact";
/// The key of the annotation of each backup that has kept no file merely because of its time.
pub(super) const COMPARES_CONTENTS: &str = "compares-contents";
/// The key of the annotation of a backup that has empty pages in place of others, or whose member had them.
pub(super) const LACKS_PAGES: &str = "lacks-pages";
/// The keys of annotations that list segments of the whole archive.
pub(super) const DAMAGED_WAL: &str = "damaged-wal";
pub(super) const MISSING_WAL: &str = "missing-wal";

#[derive(Deserialize)]
pub(super) struct Stanza {
    archive: Vec<Archive>,
    backup: Vec<Set>,
    #[serde(default)]
    db: Vec<Database>,
    repo: Vec<Repo>,
}

#[derive(Deserialize)]
struct Database {
    #[serde(rename = "system-id")]
    system_identifier: u64,
}

#[derive(Deserialize)]
struct Archive {
    id: String,
    /// The name of the last segment.
    max: Option<String>,
}

#[derive(Deserialize)]
struct Repo {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct Span<T> {
    start: T,
    stop: T,
}

#[derive(Deserialize)]
struct Set {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    archive: Span<String>,
    lsn: Span<String>,
    timestamp: Span<u64>,
    info: Sizes,
    #[serde(default)]
    annotation: BTreeMap<String, String>,
    tablespace: Option<Vec<Link>>,
    /// Only if the backup was named.
    #[serde(default, rename = "database-ref")]
    databases: Vec<NamedDatabase>,
    /// The backups that have some of its files.
    reference: Option<Vec<String>>,
    /// It has pages with an invalid checksum.
    error: Option<bool>,
    /// The files with such pages, if the backup was named.
    #[serde(default, rename = "error-list")]
    error_list: Vec<String>,
}

#[derive(Deserialize)]
struct NamedDatabase {
    oid: u32,
    name: String,
}

#[derive(Deserialize)]
struct Sizes {
    size: u64,
    repository: Stored,
}

#[derive(Deserialize)]
struct Stored {
    delta: u64,
}

#[derive(Deserialize)]
struct Link {
    oid: u32,
    destination: PathBuf,
}

fn unexpected(why: impl std::fmt::Display) -> BackupError {
    BackupError(format!("unexpected output of pgBackRest: {why}"))
}

pub(super) fn stanza(json: &str) -> Result<Stanza> {
    // The text of an error can quote any bytes, and pgBackRest does not escape all of them.
    let json = json.replace(char::is_control, " ");
    let stanza = serde_json::from_str::<Vec<Stanza>>(&json).map_err(unexpected)?.pop();
    let missing = || {
        BackupError(format!(
            "{ARCHIVE_MISSING}; mount its volume or, if the archive is lost, set another destination_path"
        ))
    };
    let stanza = stanza.ok_or_else(missing)?;
    match stanza.repo.iter().find(|repo| !READABLE.contains(&repo.status.code)) {
        Some(repo) if repo.status.code == MISSING => Err(missing()),
        Some(repo) => Err(BackupError(super::messages::cause(&repo.status.message))),
        None => Ok(stanza),
    }
}

impl Set {
    fn backup(&self, stored: &BTreeSet<String>) -> Option<Backup> {
        let mut needed = self.reference.iter().flatten().chain([&self.label]);
        let flaws = [
            (Flaw::Missing, !needed.all(|label| stored.contains(label))),
            (
                Flaw::DamagedPages,
                self.error == Some(true) && !self.annotation.contains_key(PAGES_ARE_INTACT),
            ),
            (
                Flaw::MayLackPages,
                self.has_trusted_times() || self.annotation.contains_key(LACKS_PAGES),
            ),
            (Flaw::FailedVerification, self.annotation.contains_key(FAILED_VERIFICATION)),
        ];
        let timeline = Timeline(u32::from_str_radix(self.archive.stop.get(..8)?, 16).ok()?);
        Some(Backup {
            label: self.label.clone(),
            is_full: self.kind == "full",
            member: self.annotation.get("member").cloned().unwrap_or_default(),
            start: self.lsn.start.parse().ok()?,
            stop: Position { timeline, lsn: self.lsn.stop.parse().ok()? },
            // The time is rounded down to seconds.
            ended_at: WallTime(self.timestamp.stop.saturating_add(1).saturating_mul(1000)),
            duration_ms: self
                .timestamp
                .stop
                .saturating_sub(self.timestamp.start)
                .saturating_mul(1000),
            flaw: flaws.into_iter().find_map(|(flaw, applies)| applies.then_some(flaw)),
            bytes: self.info.size,
            stored_bytes: self.info.repository.delta,
        })
    }

    /// Whether it may have files of an earlier or an interrupted backup only because their times were unchanged.
    fn has_trusted_times(&self) -> bool {
        !self.annotation.contains_key(COMPARES_CONTENTS)
            && (self.kind != "full" || self.was_resumed())
    }

    /// A label is the local time of the start, or one second later. A resumed backup keeps the label of the first attempt.
    fn was_resumed(&self) -> bool {
        let Some(labelled) = time_in_label(&self.label) else { return true };
        let ahead_s = labelled.as_second().saturating_sub_unsigned(self.timestamp.start);
        // Zones differ by quarters of an hour, and those of `zone_for_label_after` are ahead by minutes.
        let step_s = if ahead_s > 0 { 60 } else { 900 };
        ahead_s.rem_euclid(step_s) > 1
    }

    /// pgBackRest does not report the size, but only one fits the position and the name of the first segment.
    fn segment_size(&self) -> Option<u64> {
        let start: Lsn = self.lsn.start.parse().ok()?;
        let fits = |size: &u64| {
            segment_of(&self.archive.start, *size)
                .is_some_and(|(_, number)| number == start.0 / size)
        };
        [DEFAULT_SEGMENT_SIZE].into_iter().chain((20..=30).map(|bits| 1 << bits)).find(fits)
    }
}

impl Stanza {
    pub(super) fn archive_id(&self) -> &str {
        self.archive.last().map_or("", |archive| &archive.id)
    }

    pub(super) fn databases(self) -> BTreeMap<u32, String> {
        let all = self.backup.into_iter().flat_map(|set| set.databases);
        all.map(|database| (database.oid, database.name)).collect()
    }

    pub(super) fn tablespaces(self) -> Vec<Tablespace> {
        let links = self.backup.into_iter().flat_map(|set| set.tablespace).flatten();
        links.map(|link| Tablespace { oid: link.oid, location: link.destination }).collect()
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = &str> {
        self.backup.iter().map(|set| set.label.as_str())
    }

    pub(super) fn last_segment(&self) -> Option<&str> {
        self.archive.last()?.max.as_deref()
    }

    pub(super) fn has_annotation(&self, label: &str, key: &str) -> bool {
        self.backup.iter().any(|set| set.label == label && set.annotation.contains_key(key))
    }

    pub(super) fn has_page_errors(&self, label: &str) -> bool {
        self.backup.iter().any(|set| set.label == label && set.error == Some(true))
    }

    pub(super) fn files_with_errors(self) -> Vec<String> {
        self.backup.into_iter().flat_map(|set| set.error_list).collect()
    }

    /// The names in the annotations with this key.
    pub(super) fn segments_in(&self, key: &str) -> BTreeSet<String> {
        let lists = self.backup.iter().filter_map(|set| set.annotation.get(key));
        lists.flat_map(|list| list.split(',')).map(str::to_owned).collect()
    }

    /// What is known without a listing.
    pub(super) fn contents(&self) -> Contents {
        let mut contents = Contents {
            major: self.archive_id().split('-').next().and_then(|major| major.parse().ok()),
            system_identifier: self.db.last().map_or(0, |db| db.system_identifier),
            segment_size: self.segment_size(),
            ..Contents::default()
        };
        let damaged = self.segments_in(DAMAGED_WAL);
        let damaged = damaged.iter().filter_map(|name| segment_named(name, contents.segment_size));
        contents.catalog.damaged = damaged.collect();
        contents
    }

    fn segment_size(&self) -> u64 {
        let sizes = self.backup.iter().filter_map(Set::segment_size);
        sizes.max_by_key(|size| *size != DEFAULT_SEGMENT_SIZE).unwrap_or(DEFAULT_SEGMENT_SIZE)
    }

    /// `stored` are the names in the directory of the backups.
    pub(super) fn backups(&self, stored: &BTreeSet<String>) -> Result<Vec<Backup>> {
        let backup = |set: &Set| set.backup(stored).ok_or_else(|| unexpected(&set.label));
        self.backup.iter().map(backup).collect()
    }
}

fn segment_named(name: &str, segment_size: u64) -> Option<Position> {
    let (timeline, number) = segment_of(name, segment_size)?;
    Some(Position { timeline, lsn: Lsn(number * segment_size) })
}

/// Adds a line of a listing, if it is a segment.
pub(super) fn add_segment(segments: &mut Segments, path: &str, segment_size: u64) {
    let file = path.rsplit('/').next().unwrap_or(path);
    // A checksum follows the name, and `.tmp` ends that of an unfinished file.
    let name = file.split_once('-').filter(|_| !file.ends_with(".tmp"));
    if let Some(segment) = name.and_then(|(name, _)| segment_named(name, segment_size)) {
        segments.insert(segment, segment_size);
    }
}

/// The time of the newest file in a listing in JSON.
pub(super) fn last_change(json: &str) -> Option<WallTime> {
    let files: BTreeMap<String, serde_json::Value> = serde_json::from_str(json).ok()?;
    let seconds = files.values().filter_map(|file| file["time"].as_u64()).max()?;
    Some(WallTime(seconds.saturating_mul(1000)))
}

/// The time in a label, as if it were in UTC.
fn time_in_label(label: &str) -> Option<Timestamp> {
    let time = DateTime::strptime("%Y%m%d-%H%M%S", label.rsplit('_').next()?.get(..15)?).ok()?;
    Offset::UTC.to_timestamp(time).ok()
}

/// The value of `TZ` for a backup. A label is a local time, and pgBackRest refuses one that is earlier than the last.
/// The zone is therefore UTC on all members, once that has caught up with the labels from other zones.
pub(super) fn zone_for_label_after(previous: Option<&str>, now: Timestamp) -> String {
    let time = previous.and_then(time_in_label);
    let ahead_s = time.map_or(0, |time| time.as_second() - now.as_second());
    let minutes = u64::try_from(ahead_s).unwrap_or(0).div_ceil(60).min(24 * 60);
    format!("UTC-{}:{:02}", minutes / 60, minutes % 60)
}

#[cfg(test)]
mod tests {
    use howdah_core::cluster::backup::wal::WalPath;

    use super::*;

    #[test]
    fn a_label_from_another_zone_does_not_prevent_the_next_backup() {
        let now = "2030-05-01T12:00:00Z".parse().unwrap();
        for (previous, zone) in [
            (None, "UTC-0:00"),
            (Some("20300501-115959F"), "UTC-0:00"),
            (Some("20300401-020000F_20300501-172959I"), "UTC-5:30"),
        ] {
            assert_eq!(zone_for_label_after(previous, now), zone);
        }
    }

    #[test]
    fn a_backup_of_an_earlier_version_may_lack_pages_if_it_has_kept_files() {
        let start = "2030-05-01T12:00:00Z".parse::<Timestamp>().unwrap().as_second();
        let flaw = |label: &str, annotation: &str| {
            let set: Set = serde_json::from_value(serde_json::json!({
            "label": label,
            "type": if label.ends_with('F') { "full" } else { "incr" },
            "archive": {"start": "000000010000000000000002", "stop": "000000010000000000000002"},
            "lsn": {"start": "0/2000028", "stop": "0/2000100"},
            "timestamp": {"start": start, "stop": start + 9},
            "info": {"size": 1, "repository": {"delta": 1}},
            "annotation": {annotation: "y"},
        })).unwrap();
            set.backup(&[label.to_owned()].into()).unwrap().flaw
        };
        for label in
            ["20300501-120000F", "20300501-120001F", "20300501-173000F", "20300501-070000F"]
        {
            assert_eq!(flaw(label, "member"), None, "{label}");
        }
        for label in ["20300501-115953F", "20300501-115800F", "20300401-020000F_20300501-120000I"] {
            assert_eq!(flaw(label, "member"), Some(Flaw::MayLackPages), "{label}");
            assert_eq!(flaw(label, COMPARES_CONTENTS), None, "{label}");
        }
    }

    #[test]
    fn an_empty_store_is_reported_with_its_remedy() {
        let json = r#"[{"archive":[],"backup":[],"db":[],"repo":[{"status":{"code":1,"message":"missing stanza path"}}]}]"#;
        let why = stanza(json).err().unwrap().0;
        assert!(why.contains("set another destination_path"), "{why}");
    }

    #[test]
    fn unfinished_and_partial_files_are_not_segments() {
        let mut contents = Contents { segment_size: 16 << 20, ..Contents::default() };
        for path in [
            "00000002.history",
            "0000000100000000",
            "0000000100000000/000000010000000000000001-ab.zst",
            "0000000100000000/000000010000000000000002-ab.zst.pgbackrest.tmp",
            "0000000100000000/000000010000000000000002.partial-ab.zst",
            "0000000100000000/000000010000000000000002.00000028.backup",
        ] {
            add_segment(&mut contents.catalog.segments, path, 16 << 20);
        }
        let path = WalPath { ancestors: Vec::new(), timeline: Timeline(1), segment_size: 16 << 20 };
        assert_eq!(contents.catalog.reach(&path, Lsn(16 << 20)).end, Lsn(32 << 20));
    }
}
