//! Builds the data of the new version in [`Stage::Upgraded`], from the bundle and this member's own files.
//!
//! `standby.signal` is written last, and shows that the data is complete and durable.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_core::Position;
use howdah_os::volume::free_bytes;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::layout::{self, Layout, Place, Stage, entries, tablespace_links};
use howdah_pgdata::data::{signals, swap};
use howdah_pgdata::files::{self, FileError, IoContext};

use super::{bundle_file, exclusively};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::bundle::{self, LINKS, Link};
use crate::upgrade_files::{POSTGRES_DIRS, failed, file_name, split_relation, walk};

/// In new data and in kept data, this file contains the id of the attempt.
pub(super) const MARKER: &str = "howdah_upgrade";
/// A copy leaves this many bytes free, because the replicated log may be on the same volume.
const MIN_FREE: u64 = 64 << 20;
/// The files of the old data directory that say something about the old server.
const LEFT_BEHIND: [&str; 7] = [
    "postmaster.",
    "backup_",
    "tablespace_map",
    "current_logfiles",
    "pgsql_tmp",
    "lost+found",
    "pg_upgrade_output.d",
];

pub(super) fn attempt_of(dir: &Path) -> Result<Option<u64>, FileError> {
    Ok(files::read_if_there(&dir.join(MARKER))?
        .and_then(|text| String::from_utf8(text).ok()?.parse().ok()))
}

/// The directory of a stage, if it belongs to the attempt `id`.
pub(super) fn stage_of(data_dir: &Path, stage: Stage, id: u64) -> Result<PathBuf, RequestError> {
    let dir = Place::of(data_dir)?.stage(stage);
    match attempt_of(&dir)? == Some(id) {
        true => Ok(dir),
        false => {
            Err(failed(format!("{} is missing, or belongs to another upgrade", dir.display())))
        }
    }
}

/// The start of the last checkpoint, if the server was shut down cleanly.
pub async fn last_checkpoint(postgres: &LocalPostgres) -> Result<Option<Position>, RequestError> {
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    Ok(control.state.is_clean().then(|| control.scan_start()))
}

/// Unpacks the bundle of the attempt `id` and, unless this member is the keeper, adds links to its files.
pub async fn link(postgres: &LocalPostgres, id: u64) -> Result<(), RequestError> {
    let state = postgres.state();
    let me = &postgres.context.config.name;
    let attempt = state.upgrades.attempt.as_ref().filter(|attempt| attempt.id == id);
    let (attempt, bundle) = attempt
        .and_then(|attempt| Some((attempt, attempt.bundle.as_ref()?)))
        .ok_or_else(|| failed("the upgrade has ended"))?;
    let install = postgres.context.programs.find(attempt.plan.to).map_err(failed)?;
    let hash = bundle.hash.clone();
    let is_keeper = attempt.is_keeper(me);
    let is_leader = state.held().is_some_and(|record| record.holder == *me);
    exclusively(postgres, move |data_dir| {
        let file = bundle_file(data_dir, id)?;
        if bundle::hash(&file)? != hash {
            return Err(failed(format!("{} differs from the leader's file", file.display())));
        }
        let new = unpack(data_dir, id, &file, is_leader)?;
        if is_keeper {
            sync(&new)
        } else {
            complete(data_dir, &new, &|from, to| fs::hard_link(from, to))
        }
    })
    .await?;
    // The bundle has the leader's control file, which says how the pages must be read (rule U1).
    let old = postgres.data_dir();
    let new = stage_of(&postgres.data_dir(), Stage::Upgraded, id)?;
    let (old, new) = tokio::try_join!(
        ControlData::read(postgres.install(), &old),
        ControlData::read(install, &new)
    )?;
    if old.data_checksums != new.data_checksums {
        return Err(failed("its setting of data checksums differs from the leader's"));
    }
    Ok(())
}

/// Completes the keeper's new data. It ends soon after the future is dropped.
pub async fn add_files(
    postgres: &LocalPostgres,
    id: u64,
    as_links: bool,
) -> Result<(), RequestError> {
    let alive = Arc::new(());
    let is_alive = Arc::downgrade(&alive);
    exclusively(postgres, move |data_dir| {
        let new = stage_of(data_dir, Stage::Upgraded, id)?;
        let add = |from: &Path, to: &Path| match is_alive.upgrade() {
            None => Err(std::io::ErrorKind::Interrupted.into()),
            Some(_) if as_links => fs::hard_link(from, to),
            Some(_) if free_bytes([from]) < fs::metadata(from)?.len() + MIN_FREE => {
                Err(std::io::Error::other(
                    "the volume is full; make room, or run `howdah upgrade --finish`",
                ))
            }
            Some(_) => fs::copy(from, to).map(drop),
        };
        if signals::has_standby_signal(&new)? { Ok(()) } else { complete(data_dir, &new, &add) }
    })
    .await
}

/// Returns the new data directory. Standbys get their copies of logical slots from the new primary.
pub(super) fn unpack(
    data_dir: &Path,
    id: u64,
    file: &Path,
    has_slots: bool,
) -> Result<PathBuf, RequestError> {
    let layout = Layout::of(data_dir)?;
    swap::check_possible(&layout)?;
    let new = layout.data.stage(Stage::Upgraded);
    swap::remove_data(&new, Stage::Upgraded)?;
    let mode = fs::metadata(data_dir).context("read", data_dir)?.mode() & 0o750;
    let create = |dir: &Path| {
        fs::DirBuilder::new().recursive(true).mode(mode).create(dir).context("create", dir)
    };
    create(&new.join("pg_tblspc"))?;
    files::overwrite(&new.join(MARKER), id.to_string().as_bytes(), 0o600)?;
    let tablespaces = tablespace_links(data_dir)?.into_iter().map(|(link, location)| {
        (new.join("pg_tblspc").join(file_name(&link)), Place::of_tablespace(location))
    });
    for (link, place) in tablespaces.chain(layout.wal.map(|wal| (new.join("pg_wal"), wal))) {
        // The link comes first, so that the directory is found after a crash.
        place.remove(Stage::Upgraded)?;
        symlink(place.stage(Stage::Upgraded), &link).context("create the link", &link)?;
        create(&place.stage(Stage::Upgraded))?;
    }
    let is_wanted = |path: &Path| {
        has_slots || !path.starts_with("pg_replslot") || path.ends_with("pg_replslot")
    };
    bundle::unpack(file, &new, mode, is_wanted).context("unpack", file)?;
    Ok(new)
}

type AddFile<'a> = &'a dyn Fn(&Path, &Path) -> std::io::Result<()>;

pub(super) fn complete(data_dir: &Path, new: &Path, add: AddFile<'_>) -> Result<(), RequestError> {
    let list = new.join(LINKS);
    let links = bundle::parse_links(&fs::read(&list).context("read", &list)?).map_err(failed)?;
    let pairs = relation_files(data_dir, new, &links)?;
    let remove_all = || pairs.iter().try_for_each(|(_, to)| files::remove_if_there(to).map(drop));
    remove_all()?;
    if let Err(why) =
        pairs.iter().try_for_each(|(from, to)| add(from, to).context("take over", from))
    {
        remove_all()?;
        return Err(why.into());
    }
    add_own_files(data_dir, new)?;
    sync(new)?;
    signals::write_standby_signal(new)?;
    Ok(files::remove_if_there(&list).map(drop)?)
}

/// All segments and forks of the relations, with their old and their new paths. The bundle has the `_init` forks.
fn relation_files(
    data_dir: &Path,
    new: &Path,
    links: &[Link],
) -> Result<Vec<(PathBuf, PathBuf)>, RequestError> {
    let mut dirs: BTreeMap<&Path, BTreeMap<String, Vec<String>>> = BTreeMap::new();
    let mut pairs = Vec::new();
    for Link { old, new: path } in links {
        let dir = old.parent().unwrap_or(old);
        if !dirs.contains_key(dir) {
            let relations = dirs.entry(dir).or_default();
            for entry in entries(&data_dir.join(dir))? {
                let (number, suffix) = split_relation(file_name(&entry));
                relations
                    .entry(number.to_owned())
                    .or_default()
                    .extend((suffix != "_init").then(|| suffix.to_owned()));
            }
        }
        let suffixes = dirs[dir].get(file_name(old)).map_or(&[][..], Vec::as_slice);
        let old = data_dir.join(old);
        let path = new.join(path);
        // A standby has no files of unlogged relations.
        if !suffixes.contains(&String::new()) && !files::exists(&files::beside(&path, "_init"))? {
            return Err(failed(format!("the file {} is missing", old.display())));
        }
        pairs.extend(
            suffixes
                .iter()
                .map(|suffix| (files::beside(&old, suffix), files::beside(&path, suffix))),
        );
    }
    Ok(pairs)
}

/// Takes over the configuration, certificates, logs, and whatever else an operator has put into the data directory.
fn add_own_files(data_dir: &Path, new: &Path) -> Result<(), RequestError> {
    walk(data_dir, Path::new(""), &mut |path, is_dir| {
        let from = data_dir.join(path);
        let to = new.join(path);
        let name = file_name(path);
        let is_left = POSTGRES_DIRS.contains(&name)
            || [MARKER, LINKS, "PG_VERSION"].contains(&name)
            || name.ends_with(".signal")
            || LEFT_BEHIND.iter().any(|prefix| name.starts_with(prefix));
        if path.parent() == Some(Path::new("")) && is_left || layout::is_volume(&from)? {
            return Ok(false);
        }
        if is_dir && !from.is_symlink() {
            let mode = fs::metadata(&from).context("read", &from)?.mode();
            fs::DirBuilder::new().recursive(true).mode(mode).create(&to).context("create", &to)?;
            return Ok(true);
        }
        files::remove_if_there(&to)?;
        // The two versions must not share a file that is edited. A file of another user cannot be linked.
        if name.ends_with(".conf") && !from.is_symlink() || fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to).context("copy", &from)?;
        }
        Ok(false)
    })
}

fn sync(new: &Path) -> Result<(), RequestError> {
    let open = |path: &Path| fs::File::open(path).context("open", path);
    let tablespaces = tablespace_links(new)?.into_iter().map(|(_, target)| target);
    let dirs: Vec<PathBuf> =
        tablespaces.chain(fs::read_link(new.join("pg_wal")).ok()).chain([new.to_owned()]).collect();
    if layout::supports_syncfs(new) {
        return dirs.iter().try_for_each(|dir| {
            Ok(nix::unistd::syncfs(open(dir)?).map_err(Into::into).context("sync", dir)?)
        });
    }
    for dir in &dirs {
        walk(dir, Path::new(""), &mut |path, _| {
            let path = dir.join(path);
            let is_own = !path.is_symlink() && (path.is_dir() || path.is_file());
            if is_own {
                open(&path)?.sync_all().context("sync", &path)?;
            }
            Ok(is_own)
        })?;
        // The directory for stages can be new, too.
        dir.ancestors().take(3).try_for_each(files::sync_dir)?;
    }
    Ok(())
}
