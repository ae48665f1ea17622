//! Puts new data in use: moves the old data of each [`Place`] to a stage, and the new data to the place.
//!
//! This takes several renames, possibly on several volumes. They are first written to the file `<data_dir>.swap`, so that
//! [`finish`] can complete them after a crash. No server may run on the old or the new data.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::data::SideFile;
use crate::data::datadir::{self, DataDir, Marker};
use crate::data::layout::{
    Layout, Place, Stage, WORK_DIR, entries, is_volume, remove_stage, tablespace_links,
    version_dirs,
};
use crate::data::{kept_pages, signals};
use crate::files::{self, FileError, IoContext as _};
use crate::install;

#[derive(Debug, thiserror::Error)]
pub enum SwapError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is not a complete copy: {why}", path.display())]
    Incomplete { path: PathBuf, why: &'static str },
    #[error("{} is a mount point; in the data directory, only pg_wal and log can be", .0.display())]
    MountPoint(PathBuf),
    #[error("cannot use the list of renames in {}: {why}", path.display())]
    Plan { path: PathBuf, why: serde_json::Error },
}

#[derive(Debug, Serialize, Deserialize)]
enum Step {
    /// Skipped if `to` exists, so that all steps can be repeated.
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Link {
        path: PathBuf,
        target: PathBuf,
    },
    /// See [`kept_pages::move_into_new`]. It precedes the other steps.
    MovePages {
        present: PathBuf,
        new: PathBuf,
    },
}

fn plan_file(data_dir: &Path) -> PathBuf {
    SideFile::SwapPlan.path(data_dir)
}

/// Checks, before anything is copied, that the data can be replaced.
pub fn check_possible(layout: &Layout) -> Result<(), SwapError> {
    for entry in entries(&layout.data.dir)? {
        if is_volume(&entry)? && !entry.ends_with("pg_wal") && !entry.ends_with("log") {
            return Err(SwapError::MountPoint(entry));
        }
    }
    Ok(())
}

fn check_complete(data_dir: &Path, new: &Path) -> Result<(), SwapError> {
    if Marker::Cloning.is_set(data_dir)? {
        return Err(SwapError::Incomplete {
            path: new.to_owned(),
            why: "the copy was not finished",
        });
    }
    if kept_pages::are_lost(data_dir, new)? {
        return Err(SwapError::Incomplete {
            path: new.to_owned(),
            why: "it needs pages of the present data, which has changed",
        });
    }
    check_files(new)
}

fn check_files(new: &Path) -> Result<(), SwapError> {
    let incomplete = |why| SwapError::Incomplete { path: new.to_owned(), why };
    if !files::exists(&new.join("global/pg_control"))? {
        return Err(incomplete("it has no global/pg_control"));
    }
    if !signals::has_standby_signal(new)? {
        return Err(incomplete("it has no standby.signal"));
    }
    Ok(())
}

/// Replaces the data with the complete data in [`Stage::New`]. With `keep_old`, the old data is moved to
/// [`Stage::Diverged`]; data that was kept there earlier gets a number.
pub fn swap_in(data_dir: &Path, keep_old: bool) -> Result<(), SwapError> {
    write_plan(data_dir, keep_old)?;
    finish(data_dir)
}

/// Replaces the data with the complete data of another major version in the stage `from`, and moves it to the stage `old`.
pub fn exchange(data_dir: &Path, from: Stage, old: Stage) -> Result<(), SwapError> {
    let layout = Layout::of(data_dir)?;
    check_files(&layout.data.stage(from))?;
    save_plan(data_dir, &plan(&layout, from, old)?)?;
    crate::failpoint::point("Swap", "planned");
    finish(data_dir)
}

fn write_plan(data_dir: &Path, keep_old: bool) -> Result<(), SwapError> {
    write_plan_for(data_dir, &Layout::of(data_dir)?, keep_old)
}

fn write_plan_for(data_dir: &Path, layout: &Layout, keep_old: bool) -> Result<(), SwapError> {
    let new = layout.data.stage(Stage::New);
    check_complete(data_dir, &new)?;
    if keep_old {
        kept_pages::copy_into_new(data_dir, &new)?;
    }
    files::remove_if_there(&new.join(kept_pages::ORIGIN_FILE))?;
    let takes_pages = kept_pages::are_needed(&new)?;
    let is_empty = matches!(datadir::inspect(data_dir)?, DataDir::Missing | DataDir::Empty);
    // If replaced data exists, the present data is a copy that has never streamed, and is worth less.
    let has_older = files::exists(&layout.data.stage(Stage::Replaced).join("PG_VERSION"))?;
    let stage = match (is_empty, keep_old, has_older) {
        (false, true, _) => Stage::Diverged,
        (false, false, false) if !takes_pages => Stage::Replaced,
        _ => Stage::Removed,
    };
    let first = takes_pages.then(|| Step::MovePages { present: data_dir.to_owned(), new });
    let steps = first.into_iter().chain(plan(layout, Stage::New, stage)?);
    save_plan(data_dir, &Vec::from_iter(steps))
}

/// Makes room in `stage`, and returns the steps that move the present data there, and the data in `from` to its place.
fn plan(layout: &Layout, from: Stage, stage: Stage) -> Result<Vec<Step>, FileError> {
    let data_dir = &layout.data.dir;
    let new = layout.data.stage(from);
    let old = layout.data.stage(stage);
    if stage == Stage::Diverged && files::exists(&old.join("PG_VERSION"))? {
        set_aside(&old)?;
    }
    remove_data(&old, stage)?;

    let mut steps = Vec::new();
    let mut links = keep_links(data_dir, &new)?;
    if let Some(wal) = &layout.wal {
        wal.remove(stage)?;
        steps.extend(renames(wal, from, stage, entries(&wal.dir)?)?);
        links.push(Step::Link { path: old.join("pg_wal"), target: wal.stage(stage) });
    }
    let own_dirs =
        |place: &Place| version_dirs(&place.dir, install::data_major(data_dir).unwrap_or(0));
    let mut replaced = Vec::new();
    for (link, target) in tablespace_links(&new)? {
        let Some(place) = Place::of_staged_tablespace(&target, from) else { continue };
        replaced.push(place.clone());
        place.remove(stage)?;
        // The directory of another major version has another name.
        let same_names = entries(&target)?.into_iter().map(|dir| moved(&dir, &place.dir));
        let is_own = tablespace_links(data_dir)?.iter().any(|(_, location)| *location == place.dir);
        let present: BTreeSet<PathBuf> =
            same_names.chain(own_dirs(&place)?.into_iter().filter(|_| is_own)).collect();
        steps.extend(renames(&place, from, stage, present.into_iter().collect())?);
        links.push(Step::Link {
            path: moved(&link, &data_dir.join("pg_tblspc")),
            target: place.dir.clone(),
        });
        links.push(Step::Link {
            path: moved(&link, &old.join("pg_tblspc")),
            target: place.stage(stage),
        });
    }
    // A tablespace that only the old data has would stay behind, and block its location.
    for (link, location) in tablespace_links(data_dir)? {
        let place = Place::of_tablespace(location);
        let own = own_dirs(&place)?;
        if own.is_empty() {
            continue;
        }
        if !replaced.contains(&place) {
            place.remove(stage)?;
            place.remove(from)?;
            steps.extend(renames(&place, from, stage, own)?);
        }
        let path = moved(&link, &old.join("pg_tblspc"));
        links.push(Step::Link { path, target: place.stage(stage) });
    }
    steps.extend(renames(&layout.data, from, stage, entries(data_dir)?)?);
    // A server that was started there by hand would damage the files that it shares with the new data.
    let [from, to] = ["global/pg_control", "global/pg_control.old"].map(|name| old.join(name));
    steps.extend((stage == Stage::Outdated).then_some(Step::Rename { from, to }));
    steps.extend(links);
    Ok(steps)
}

fn save_plan(data_dir: &Path, steps: &[Step]) -> Result<(), SwapError> {
    let path = plan_file(data_dir);
    let plan =
        serde_json::to_vec(steps).map_err(|why| SwapError::Plan { path: path.clone(), why })?;
    Ok(files::write_atomic(&path, &plan, 0o600)?)
}

fn read_plan(data_dir: &Path) -> Result<Option<Vec<Step>>, SwapError> {
    let path = plan_file(data_dir);
    let plan = files::read_if_there(&path)?;
    plan.map(|plan| serde_json::from_slice(&plan))
        .transpose()
        .map_err(|why| SwapError::Plan { path, why })
}

/// Whether the interrupted swap is an [`exchange`]. The id of its data was saved before it began.
pub fn changes_version(data_dir: &Path) -> Result<bool, SwapError> {
    let is_staged = |path: &Path| Stage::Upgraded.is_at(path) || Stage::Previous.is_at(path);
    let uses_stage = |step: &Step| matches!(step, Step::Rename { from, .. } if from.ancestors().take(2).any(is_staged));
    Ok(read_plan(data_dir)?.is_some_and(|steps| steps.iter().any(uses_stage)))
}

/// The path that `entry` has in the directory `dir`.
fn moved(entry: &Path, dir: &Path) -> PathBuf {
    dir.join(entry.file_name().unwrap_or_default())
}

/// The steps that move the entries `old` of a place to `stage`, and the new data to the place.
fn renames(
    place: &Place,
    from: Stage,
    stage: Stage,
    old: Vec<PathBuf>,
) -> Result<Vec<Step>, FileError> {
    let new = place.stage(from);
    let stage = place.stage(stage);
    let mut moves = Vec::new();
    if place.stays {
        fs::create_dir_all(&stage).context("create", &stage)?;
        files::sync_parent(&stage)?;
        let is_data =
            |entry: &PathBuf| !entry.ends_with(WORK_DIR) && !entry.ends_with("lost+found");
        for entry in old.into_iter().filter(is_data) {
            if files::exists(&entry)? && !is_volume(&entry)? {
                moves.push((entry.clone(), moved(&entry, &stage)));
            }
        }
        let new = entries(&new)?
            .into_iter()
            .filter(|entry| is_data(entry) && !kept_pages::is_list(entry));
        moves.extend(new.map(|entry| (entry.clone(), moved(&entry, &place.dir))));
    } else {
        moves.extend(files::exists(&place.dir)?.then(|| (place.dir.clone(), stage)));
        moves.push((new, place.dir.clone()));
    }
    Ok(moves.into_iter().map(|(from, to)| Step::Rename { from, to }).collect())
}

/// The steps that restore the symbolic links of the data directory, which a base backup does not contain.
fn keep_links(dir: &Path, new: &Path) -> Result<Vec<Step>, FileError> {
    let mut steps = Vec::new();
    for path in entries(dir)?.into_iter().filter(|entry| entry.is_symlink()) {
        let copied = moved(&path, new);
        if copied.is_symlink() || !files::exists(&copied)? {
            steps.push(Step::Link { target: fs::read_link(&path).context("read", &path)?, path });
        }
    }
    Ok(steps)
}

/// Whether a crash has interrupted [`swap_in`], or has come between a copy into a missing directory and `swap_in`. The
/// data id of the copy may not have been saved yet. The caller therefore saves a new one and calls [`finish`], before
/// anything else inspects the directory.
///
/// Replaced data is not evidence of an interrupted swap. If an operator deletes the data directory to have it copied
/// again, the old data must not return.
pub fn is_interrupted(data_dir: &Path) -> Result<bool, SwapError> {
    if has_plan(data_dir)? {
        return Ok(true);
    }
    if files::exists(data_dir)? {
        return Ok(false);
    }
    match check_complete(data_dir, &Place::of(data_dir)?.stage(Stage::New)) {
        Ok(()) => Ok(true),
        Err(SwapError::Incomplete { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

pub fn has_plan(data_dir: &Path) -> Result<bool, FileError> {
    files::exists(&plan_file(data_dir))
}

/// Carries out the remaining steps. The marker of a failed rewind is cleared, because it belongs to the replaced data.
pub fn finish(data_dir: &Path) -> Result<(), SwapError> {
    let path = plan_file(data_dir);
    let Some(steps) = read_plan(data_dir)? else { return swap_in(data_dir, false) };
    // An operator has removed or replaced the data since a crash. The copy must be made again.
    if let Some(Step::MovePages { present, new }) = steps.first()
        && kept_pages::are_lost(present, new)?
    {
        Marker::Cloning.set(data_dir)?;
        return Ok(files::remove_durably(&path).map(drop)?);
    }
    let mut changed = BTreeSet::new();
    for step in &steps {
        let (first, second) = step.take()?;
        changed.extend([first, second].into_iter().filter_map(Path::parent));
    }
    for dir in changed.iter().filter(|dir| dir.exists()) {
        files::sync_dir(dir)?;
    }
    Marker::Rewinding.clear(data_dir)?;
    files::remove_durably(&path)?;
    // The keeper's old data is the destination of one exchange, and the source of another.
    let sources = steps.iter().filter_map(|step| match step {
        Step::Rename { from, .. } => from.parent(),
        Step::Link { .. } | Step::MovePages { .. } => None,
    });
    for stage in sources.collect::<BTreeSet<_>>().into_iter().filter(|dir| {
        [Stage::New, Stage::Upgraded, Stage::Previous].iter().any(|stage| stage.is_at(dir))
            && dir.parent().is_some_and(|parent| parent.ends_with(WORK_DIR))
    }) {
        remove_stage(stage)?;
    }
    let layout = Layout::of(data_dir)?;
    remove_data(&layout.data.stage(Stage::Removed), Stage::Removed)?;
    let tablespaces =
        tablespace_links(data_dir)?.into_iter().map(|(_, dir)| Place::of_tablespace(dir));
    Ok(tablespaces.chain(layout.wal).try_for_each(|place| place.remove(Stage::Removed))?)
}

impl Step {
    /// Returns the paths that it has changed.
    fn take(&self) -> Result<(&Path, &Path), FileError> {
        match self {
            Self::Rename { from, to } => {
                if !files::exists(to)? {
                    fs::rename(from, to).context("rename", from)?;
                }
                Ok((from, to))
            }
            Self::Link { path, target } => {
                // The parent is missing if there was no old data.
                if path.parent().is_some_and(Path::exists) {
                    files::remove_if_there(path)?;
                    std::os::unix::fs::symlink(target, path).context("create the link", path)?;
                }
                Ok((path, path))
            }
            Self::MovePages { present, new } => {
                kept_pages::move_into_new(present, new)?;
                Ok((new, new))
            }
        }
    }
}

/// Removes the data that a copy has replaced, if any.
pub fn remove_replaced(data_dir: &Path) -> Result<(), FileError> {
    let place = Place::of(data_dir)?;
    let replaced = place.stage(Stage::Replaced);
    // Without this file, a part that a crash leaves is not mistaken for complete data.
    files::remove_if_there(&replaced.join("PG_VERSION"))?;
    remove_data(&replaced, Stage::Replaced)
}

/// Where replaced data is kept for an operator; `None` if there is none.
pub fn kept_data(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    Place::existing_stage(data_dir, Stage::Diverged)
}

/// Like [`kept_data`], but also finds data that was kept earlier, and has a number.
pub fn any_kept_data(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    for stage in Place::possible_stages(data_dir, Stage::Diverged)? {
        let is_kept = |entry: &PathBuf| *entry == stage || entry.with_extension("") == stage;
        let found = entries(stage.parent().unwrap_or(&stage))?.into_iter().filter(is_kept).min();
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Appends a number to the name of kept data, and to those of its WAL and tablespaces. It may contain the only copy of a
/// commit. After a crash, the next call continues with the same number.
fn set_aside(kept: &Path) -> Result<(), FileError> {
    let numbered = |path: &Path, number: u32| files::beside(path, &format!(".{number}"));
    let number = (1..u32::MAX).find(|number| !numbered(kept, *number).exists()).unwrap_or(0);
    let wal = kept.join("pg_wal");
    let wal = fs::read_link(&wal).ok().map(|target| (wal, target));
    for (path, from) in tablespace_links(kept)?.into_iter().chain(wal) {
        if Stage::Diverged.is_at(&from) {
            let to = numbered(&from, number);
            if files::exists(&from)? {
                fs::rename(&from, &to).context("rename", &from)?;
                files::sync_parent(&to)?;
            }
            Step::Link { path, target: to }.take()?;
        }
    }
    fs::rename(kept, numbered(kept, number)).context("rename", kept)?;
    files::sync_parent(kept)
}

pub fn remove_kept_data(data_dir: &Path) -> Result<(), FileError> {
    kept_data(data_dir)?.map_or(Ok(()), |kept| remove_data(&kept, Stage::Diverged))
}

/// Removes a data directory in a stage, with the WAL and the tablespaces that are in the same stage of their places.
pub fn remove_data(dir: &Path, stage: Stage) -> Result<(), FileError> {
    let tablespaces = tablespace_links(dir)?.into_iter().map(|(_, target)| target);
    for target in tablespaces.chain(fs::read_link(dir.join("pg_wal")).ok()) {
        if stage.is_at(&target) {
            remove_stage(&target)?;
        }
    }
    remove_stage(dir)
}

#[cfg(test)]
mod tests;
