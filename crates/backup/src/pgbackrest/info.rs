//! Reads the JSON output of `pgbackrest info` and `repo-ls`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use howdah_core::backup::catalog::{Backup, Catalog};
use howdah_core::{Lsn, Position, Timeline, WallTime};
use howdah_postgres::history::timeline_of;
use howdah_postgres::saved_wal::segment_of;
use serde::Deserialize;

use crate::{BackupError, Contents, Result, Tablespace};

/// The codes of the status if the archive is readable: it has backups, or none yet.
const READABLE: [u32; 2] = [0, 2];
const DEFAULT_SEGMENT_SIZE: u64 = 16 << 20;

#[derive(Deserialize)]
pub(super) struct Stanza {
    archive: Vec<Archive>,
    backup: Vec<Set>,
    repo: Vec<Repo>,
}

#[derive(Deserialize)]
struct Archive {
    id: String,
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

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    time: u64,
}

fn unexpected(why: impl std::fmt::Display) -> BackupError {
    BackupError(format!("unexpected output of pgBackRest: {why}"))
}

pub(super) fn stanza(json: &str) -> Result<Stanza> {
    let stanza = serde_json::from_str::<Vec<Stanza>>(json).map_err(unexpected)?.pop();
    let stanza =
        stanza.ok_or_else(|| BackupError("the store does not have the archive".to_owned()))?;
    match stanza.repo.iter().find(|repo| !READABLE.contains(&repo.status.code)) {
        Some(repo) => Err(BackupError(super::cause(&repo.status.message.replace('\n', " | ")))),
        None => Ok(stanza),
    }
}

impl Set {
    fn backup(&self) -> Option<Backup> {
        let timeline = Timeline(u32::from_str_radix(self.archive.stop.get(..8)?, 16).ok()?);
        Some(Backup {
            label: self.label.clone(),
            is_full: self.kind == "full",
            member: self.annotation.get("member").cloned().unwrap_or_default(),
            start: self.lsn.start.parse().ok()?,
            stop: Position { timeline, lsn: self.lsn.stop.parse().ok()? },
            // The time is rounded down to seconds.
            ended_at: WallTime(self.timestamp.stop.saturating_add(1).saturating_mul(1000)),
            bytes: self.info.size,
            stored_bytes: self.info.repository.delta,
        })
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

    pub(super) fn tablespaces(self) -> Vec<Tablespace> {
        let links = self.backup.into_iter().flat_map(|set| set.tablespace).flatten();
        links.map(|link| Tablespace { oid: link.oid, location: link.destination }).collect()
    }

    /// `files` is the listing of the archive's directory.
    pub(super) fn contents(&self, files: &str) -> Result<Contents> {
        let files: BTreeMap<String, File> = serde_json::from_str(files).map_err(unexpected)?;
        let sizes = self.backup.iter().filter_map(Set::segment_size);
        let segment_size =
            sizes.max_by_key(|size| *size != DEFAULT_SEGMENT_SIZE).unwrap_or(DEFAULT_SEGMENT_SIZE);
        let segment = |(path, file): (&String, &File)| {
            // A checksum follows the name, and `.tmp` ends that of an unfinished file.
            let (name, _) =
                path.rsplit('/').next().filter(|name| !name.ends_with(".tmp"))?.split_once('-')?;
            let (timeline, number) = segment_of(name, segment_size)?;
            Some((
                Position { timeline, lsn: Lsn(number * segment_size) },
                WallTime(file.time.saturating_mul(1000)),
            ))
        };
        let backups =
            self.backup.iter().map(|set| set.backup().ok_or_else(|| unexpected(&set.label)));
        let catalog = Catalog {
            backups: backups.collect::<Result<_>>()?,
            segments: files.iter().filter_map(segment).collect(),
        };
        Ok(Contents {
            catalog,
            history_files: files.keys().filter_map(|name| timeline_of(name)).collect(),
            segment_size,
        })
    }
}
