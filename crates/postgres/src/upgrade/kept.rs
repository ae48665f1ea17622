//! Changes between the data of two versions, and removes what is no longer needed.

use std::path::Path;

use howdah_core::MemberName;
use howdah_core::cluster::upgrade::Upgrades;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::layout::{Place, Stage, entries, remove_stage};
use howdah_pgdata::data::swap;
use howdah_pgdata::install::data_major;
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::WalScan;
use howdah_pgdata::{files, slots};

use super::stage::{MARKER, attempt_of, stage_of};
use super::{exclusively, rehearsal};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::{failed, file_name, inventory, workshop};

/// Puts the new data of the attempt `id` in use.
pub async fn swap(postgres: &LocalPostgres, id: u64, keep_old: bool) -> Result<(), RequestError> {
    postgres.diagnosis.forget_damage();
    exclusively(postgres, move |data_dir| use_new(data_dir, id, keep_old)).await
}

pub(super) fn use_new(data_dir: &Path, id: u64, keep_old: bool) -> Result<(), RequestError> {
    stage_of(data_dir, Stage::Upgraded, id)?;
    if keep_old {
        inventory::record(data_dir)?;
        files::write_atomic(&data_dir.join(MARKER), id.to_string().as_bytes(), 0o600)?;
    }
    exchange(data_dir, Stage::Upgraded, if keep_old { Stage::Previous } else { Stage::Outdated })
}

/// Puts the keeper's old data in use. The present data stays for an operator.
pub async fn swap_back(postgres: &LocalPostgres, id: u64) -> Result<(), RequestError> {
    postgres.diagnosis.forget_damage();
    exclusively(postgres, move |data_dir| use_old(data_dir, id)).await
}

pub(super) fn use_old(data_dir: &Path, id: u64) -> Result<(), RequestError> {
    drop_slots(&stage_of(data_dir, Stage::Previous, id)?)?;
    exchange(data_dir, Stage::Previous, Stage::Diverged)
}

/// An undo moves the WAL position back. A consumer would ask its slot for the position that it has reached, and skip all
/// commits before it.
fn drop_slots(old: &Path) -> Result<(), RequestError> {
    Ok(entries(&old.join("pg_replslot"))?.iter().try_for_each(|slot| slots::remove_files(slot))?)
}

/// Like [`find_old`]. A keeper that still has the old data in place does not call [`swap_back`], so it drops its slots now.
pub async fn prepare_undo(postgres: &LocalPostgres) -> Result<(), RequestError> {
    find_old(postgres).await?;
    let from = postgres.state().upgrades.in_force().map(|last| last.plan.from);
    exclusively(
        postgres,
        move |data_dir| if data_major(data_dir) == from { drop_slots(data_dir) } else { Ok(()) },
    )
    .await
}

fn exchange(data_dir: &Path, from: Stage, old: Stage) -> Result<(), RequestError> {
    swap::exchange(data_dir, from, old)?;
    files::remove_if_there(&data_dir.join(inventory::FILE))?;
    Ok(files::remove_if_there(&data_dir.join(MARKER)).map(drop)?)
}

/// Fails unless this member has the data from before the last upgrade, and the programs for it. If it has not changed to the
/// new version yet, this is its present data.
pub async fn find_old(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let state = postgres.state();
    let data_dir = postgres.data_dir();
    let last = state.upgrades.in_force().ok_or_else(|| failed("the cluster was not upgraded"))?;
    let install = postgres.context.programs.find(last.plan.from).map_err(failed)?;
    let is_in_use = data_major(&data_dir) == Some(last.plan.from);
    let dir = match is_in_use {
        true => data_dir,
        false => stage_of(&data_dir, Stage::Previous, last.id)?,
    };
    let control = ControlData::read(install, &dir).await?;
    if (control.system_identifier, control.scan_start())
        != (last.previous.system_identifier, last.bundle.checkpoint)
    {
        return Err(failed(format!("the data in {} has changed since the upgrade", dir.display())));
    }
    if let Some(location) = howdah_pgdata::data::layout::missing_tablespace(&dir, install.major)? {
        return Err(failed(format!(
            "the files of the tablespace in {} are missing",
            location.display()
        )));
    }
    let check = move || {
        require_checkpoint(&dir, &control)?;
        if is_in_use { Ok(()) } else { inventory::compare(&dir) }
    };
    howdah_os::spawn_blocking(check).await?
}

/// Without this record, PostgreSQL does not start.
fn require_checkpoint(dir: &Path, control: &ControlData) -> Result<(), RequestError> {
    let from = control.scan_start();
    let history = history::read_history(dir, from.timeline).unwrap_or_default();
    let end = WalScan::of(dir, control, &history, from.timeline).disk_end(from);
    end.map(drop)
        .map_err(|_| failed(format!("the WAL in {} lacks the last checkpoint", dir.display())))
}

/// Removes what no attempt needs any longer. Returns whether this member keeps the data of an old version.
pub async fn tidy(postgres: &LocalPostgres) -> Result<bool, RequestError> {
    let context = postgres.context.clone();
    let rehearsal = postgres.upgrade.rehearsal.clone();
    // The state is read under the lock, because a step may build a stage while this function waits.
    exclusively(postgres, move |data_dir| {
        let rehearses = rehearsal.try_lock().is_err();
        remove_unused(data_dir, &context.state().upgrades, &context.config.name, rehearses)
    })
    .await
}

pub(super) fn remove_unused(
    data_dir: &Path,
    upgrades: &Upgrades,
    me: &MemberName,
    rehearses: bool,
) -> Result<bool, RequestError> {
    if swap::has_plan(data_dir)? {
        return Ok(false);
    }
    let existing = |stage| Place::existing_stage(data_dir, stage);
    if let Some(dir) = existing(Stage::Workshop)? {
        let running = upgrades.attempt.as_ref().map(|attempt| attempt.id.to_string());
        for entry in entries(&dir)? {
            let name = file_name(&entry);
            if Some(name) != running.as_deref() && !(rehearses && name == rehearsal::DIR) {
                workshop::remove(&entry)?;
            }
        }
        remove_if_empty(&dir);
    }
    let mut has_old = false;
    for stage in [Stage::Outdated, Stage::Upgraded, Stage::Previous] {
        let Some(dir) = existing(stage)? else { continue };
        let is_needed = attempt_of(&dir)?.is_some_and(|id| match stage {
            // The member may have got a copy instead.
            Stage::Upgraded => {
                upgrades.needs_new_data(me, id) && data_major(&dir) != data_major(data_dir)
            }
            Stage::Previous => upgrades.needs_old_data(id),
            _ => false,
        });
        has_old |= is_needed && stage == Stage::Previous;
        if !is_needed {
            // Without this file, a part that a crash leaves is not mistaken for complete data.
            files::remove_durably(&dir.join(MARKER))?;
            swap::remove_data(&dir, stage)?;
        }
    }
    Ok(has_old)
}

pub(super) fn remove_if_empty(dir: &Path) {
    // Fails if another attempt or a rehearsal uses it.
    if std::fs::remove_dir(dir).is_ok() {
        let _ = remove_stage(dir);
    }
}
