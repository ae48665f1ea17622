//! `howdah restore --to-dir`. It reads the store itself, so it also works while the cluster is down.

use std::ffi::CString;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use howdah_backup::contents::Logged;
use howdah_backup::plan::Request;
use howdah_backup::private::{self, PrivateRestore, Sources};
use howdah_backup::progress::Meter;
use howdah_config::Config;
use howdah_core::cluster::backup::Target;
use howdah_core::ids::millis;
use howdah_core::{Lsn, Position, Timeline};
use howdah_rpc::control::restore_request::Action;
use howdah_rpc::control::{BackupsRequest, BackupsResponse, RestoreRequest};
use nix::unistd::{Gid, Uid, initgroups, setgid, setuid};

use super::backup::ProgressLines;
use super::block_on;
use super::run::drop_to;
use crate::args::{Format, Global, RestoreArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::backups::PrivateServerView;
use crate::output::{self, render};
use crate::own_files::config_file;

fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::Refused(why.to_string())
}

pub(super) fn run(global: &Global, args: &RestoreArgs, dir: &Path) -> Result<u8, Failure> {
    let (config, _) = Config::load(&config_file(global)).map_err(|why| {
        Failure::Usage(format!("{why}\n--to-dir needs the configuration of a member; run it there"))
    })?;
    if config.backup.is_none() {
        return Err(Failure::Usage(format!(
            "{} has no section `backup`; name the configuration with which the member runs, with --config",
            config.file.display()
        )));
    }
    let root = std::path::absolute(dir).map_err(Failure::io(dir.display()))?;
    private::check_dir(&root).map_err(refused)?;
    // Without the cluster, the commits that are archived already can still be restored.
    let of_log = args.store_as_of.is_none().then(|| block_on(archive_now(global)).ok()).flatten();
    let sources = Sources {
        store: args.store.clone().unwrap_or_default(),
        as_of: args.store_as_of,
        ..of_log.unwrap_or_default()
    };
    let user = drop_to(&config)?;
    if let Some(user) = &user {
        if !args.dry_run {
            give_to(&root, user).map_err(Failure::io(root.display()))?;
        }
        become_user(user).map_err(Failure::io(format!("cannot become the user {}", user.2)))?;
    }
    let mut view = block_on(restore(global, args, (&config, &root), &sources))?;
    // pg_ctl refuses to run as root.
    if let (Some((_, _, name)), Some(stop), Format::Table) = (&user, &mut view.stop, global.output)
    {
        *stop = format!("runuser -u {name} -- {stop}");
    }
    output::print(&render(global.output, &view, || view.text())?)?;
    Ok(DONE)
}

/// Returns what the cluster's log says about the archives.
async fn archive_now(global: &Global) -> Result<Sources, Failure> {
    let mut client = client::reach(&client::endpoints(global)?).await?.client;
    let action = Some(Action::ArchiveNow(true));
    // It fails without a leader.
    let flushed = client.restore(RestoreRequest { action, ..RestoreRequest::default() }).await;
    let first = client.backups(BackupsRequest { tasks_only: true }).await?.into_inner();
    // The last timeline has no end.
    let ends =
        first.timeline_end_lsns.iter().map(|lsn| Some(Lsn(*lsn))).chain(std::iter::repeat(None));
    let chain: Vec<_> = first.timelines.iter().copied().map(Timeline).zip(ends).collect();
    let next = |store: &BackupsResponse| {
        let timeline = Some(store.archived_timeline).filter(|number| *number > 0);
        let timeline = Timeline(timeline.or(first.timelines.last().copied())?);
        Some((store.destination.clone(), Position { timeline, lsn: Lsn(store.archived_lsn) }))
    };
    let stores = [&first].into_iter().chain(first.second.as_deref());
    let archived = Lsn(flushed.map_or(first.archived_anywhere_lsn, |restore_response| {
        restore_response.into_inner().archived_lsn
    }));
    Ok(Sources {
        archived_until: stores.filter_map(next).collect(),
        log: (!chain.is_empty()).then_some(Logged { chain, archived }),
        ..Sources::default()
    })
}

/// Creates the directory for this user, who may not be permitted to. An existing one keeps its owner.
fn give_to(dir: &Path, (uid, gid, _): &(u32, u32, String)) -> std::io::Result<()> {
    if dir.symlink_metadata().is_ok() {
        return Ok(());
    }
    std::fs::DirBuilder::new().mode(0o700).create(dir)?;
    std::os::unix::fs::lchown(dir, Some(*uid), Some(*gid))
}

fn become_user((uid, gid, name): &(u32, u32, String)) -> std::io::Result<()> {
    initgroups(&CString::new(name.as_str())?, Gid::from_raw(*gid))?;
    setgid(Gid::from_raw(*gid))?;
    setuid(Uid::from_raw(*uid))?;
    // PostgreSQL's programs fail in a directory that they cannot enter.
    std::env::set_current_dir("/")
}

async fn restore(
    global: &Global,
    args: &RestoreArgs,
    (config, root): (&Config, &Path),
    sources: &Sources,
) -> Result<PrivateServerView, Failure> {
    let time = args.at.map(|at| Target::Time(at.as_microsecond().unsigned_abs()));
    let target = time.or(args.to_lsn.map(Target::Lsn)).or(args.to_name.clone().map(Target::Name));
    let request = Request {
        target: target.unwrap_or(Target::Latest),
        undo: args.undo,
        from: args.from.clone(),
        accept_gap: args.accept_gap,
        replaces_nothing: true,
        can_name_backup: true,
        skips_samples: false,
    };
    let mut restore =
        Box::pin(PrivateRestore::plan(config, &request, sources)).await.map_err(refused)?;
    if let Some(database) = &args.database {
        restore.limit_to(database).await.map_err(refused)?;
    }
    let backup = &restore.offer.plan.backup;
    let forecast = &restore.offer.forecast;
    let has_two_stores = config.backup.as_ref().is_some_and(|backup| backup.second.is_some());
    let mut view = PrivateServerView {
        store: has_two_stores.then(|| restore.offer.store.name.as_str().to_owned()),
        backup: backup.label.clone(),
        backup_flaw: backup.flaw.map(|flaw| flaw.to_string()),
        last_commit: forecast.last_commit.map(|at| at.to_string()),
        space_bytes: forecast.space_bytes,
        free_bytes: howdah_os::volume::free_bytes([root]),
        estimated_ms: millis(forecast.duration),
        connect: None,
        stop: None,
    };
    if args.dry_run {
        return Ok(view);
    }
    let shown = parking_lot::Mutex::new(ProgressLines::default());
    let meter = Meter::new(|progress| {
        if global.output == Format::Table {
            shown.lock().add(progress.to_string());
        }
    });
    let started = Box::pin(restore.start(root, &meter));
    // The programs have process groups of their own, which the terminal does not signal.
    let replayed = tokio::select! {
        started = started => started.map_err(refused)?,
        _ = tokio::signal::ctrl_c() => {
            return Err(refused(format!("interrupted; delete {} before you try again", root.display())));
        }
    };
    view.last_commit = view.last_commit.or(replayed.map(|at| at.to_string()));
    let [connect, stop] = restore.commands(root);
    Ok(PrivateServerView { connect: Some(connect), stop: Some(stop), ..view })
}
