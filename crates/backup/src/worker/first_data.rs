//! Restores the first data of a new cluster from the archive of another one.

use std::collections::{BTreeMap, BTreeSet};

use howdah_config::sections::backup::{BackupConfig, FirstData};
use howdah_core::Timeline;
use howdah_node::clock;
use howdah_pgdata::create::initdb::NEW_DATA;
use howdah_pgdata::data::layout::{Place, Stage};
use howdah_pgdata::files;
use howdah_postgres::actions::rebuild;
use howdah_postgres::source;

use super::{LocalBackups, settings};
use crate::choice::{Offer, Opened, Planner};
use crate::pgbackrest::PgBackRest;
use crate::plan::Request;
use crate::{BackupError, Engine, Result, Scope, store};

const ACCEPT_GAP: &str = "`backup.bootstrap.accept_gap: true`";

/// A store, and the names of its archives.
type Listed = (PgBackRest, Vec<String>);

async fn list_archives(
    local: &LocalBackups,
    config: &BackupConfig,
    source: &FirstData,
) -> Result<Listed> {
    let store = local.engine(config)?.at_time(source.store_as_of).await?;
    let names = store.archives().await?;
    Ok((store, names))
}

/// The archive that `backup.bootstrap` names, or else the only one in these stores. `None` if they have none.
async fn choose_archive(stores: &[&Listed], source: &FirstData) -> Result<Option<String>> {
    let names: BTreeSet<&String> = stores.iter().flat_map(|(_, names)| names).collect();
    match &source.archive {
        Some(name) if names.contains(name) => return Ok(Some(name.clone())),
        None if names.len() == 1 => return Ok(names.first().copied().cloned()),
        _ if names.is_empty() => return Ok(None),
        _ => {}
    }
    let mut described = Vec::new();
    for name in names {
        described.push(format!("{name} ({})", describe(stores, name).await));
    }
    Err(BackupError(format!("set backup.bootstrap.archive to one of {}", described.join(", "))))
}

/// What lets the operator tell the current archive from those of earlier versions and clusters.
async fn describe(stores: &[&Listed], name: &String) -> String {
    let mut summaries = Vec::new();
    for (store, _) in stores.iter().filter(|(_, names)| names.contains(name)) {
        summaries.extend(async { store.other_archive(name)?.summary().await }.await);
    }
    match summaries.into_iter().max_by_key(|(_, last)| *last) {
        Some((Some(major), Some(last))) => {
            format!("PostgreSQL {major}, last written at {}", clock::rfc3339(last))
        }
        Some(_) => "empty".to_owned(),
        None => "cannot be read with this configuration".to_owned(),
    }
}

/// Reads the old cluster's archive in each of these stores, and chooses its version of PostgreSQL.
async fn open_stores(
    local: &LocalBackups,
    stores: &[&BackupConfig],
    source: &FirstData,
) -> Result<Vec<Opened>> {
    let mut listings = Vec::new();
    for config in stores {
        listings.push(list_archives(local, config, source).await);
    }
    let name = choose_archive(&listings.iter().flatten().collect::<Vec<_>>(), source).await?;
    let mut opened = Vec::new();
    for (listing, config) in listings.into_iter().zip(stores) {
        opened.push(match (listing, &name) {
            (Err(why), _) => Opened::Unreadable(why.0),
            (Ok((store, names)), Some(name)) if names.contains(name) => {
                let read = async {
                    let engine = store.other_archive(name)?;
                    let contents = engine.contents(Scope::All).await?;
                    local.postgres.context.use_programs(contents.major)?;
                    tracing::info!(
                        archive = name,
                        store = config.destination,
                        "reading the archive of another cluster"
                    );
                    Ok((engine, contents))
                };
                read.await.into()
            }
            (Ok(_), _) => Opened::Nothing(format!(
                "{}.destination_path contains no archive",
                config.section()
            )),
        });
    }
    Ok(opened)
}

/// The best restore that the stores offer, and a timeline that none of them has. A standby cluster follows only the first store.
async fn plan<'a>(
    local: &'a LocalBackups,
    source: &FirstData,
    accept_gap: bool,
) -> Result<(Offer<'a>, Timeline)> {
    let backup = store::configured(&local.node.config)?;
    let stores = backup.stores().take(if source.follow { 1 } else { 2 });
    let stores: Vec<_> =
        stores.filter(|backup| source.store_as_of.is_none() || !backup.is_directory()).collect();
    let names = stores.iter().map(|config| config.name).collect::<Vec<_>>();
    let opened: BTreeMap<_, _> =
        names.into_iter().zip(open_stores(local, &stores, source).await?).collect();
    let highest = opened.values().filter_map(|opened| match opened {
        Opened::Archive(archive) => archive.1.history_files.last().copied(),
        Opened::Nothing(_) | Opened::Unreadable(_) => None,
    });
    let timeline = Timeline(highest.max().map_or(1, |timeline| timeline.0).saturating_add(1));
    let request = &Request {
        accept_gap,
        replaces_nothing: true,
        can_name_backup: false,
        skips_samples: false,
        ..Request::new(source.target.clone())
    };
    let install = local.postgres.install();
    let data_dir = local.node.data_dir();
    let planner = Planner { install, data_dir, request, accept_gap: ACCEPT_GAP };
    let open = |config: &BackupConfig| {
        let unused = || Opened::Nothing("it is not used for this restore".to_owned());
        std::future::ready(opened.get(&config.name).cloned().unwrap_or_else(unused))
    };
    Ok((planner.choose((backup, ""), open).await?, timeline))
}

/// Restores the newest backup of the archive that a standby cluster follows.
pub(super) async fn restore_source(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (Offer { engine, plan, .. }, _) = Box::pin(plan(local, source, true)).await?;
    rebuild::link_wal_dir(&local.postgres)?;
    local.site(&engine, &local.meter()).restore_standby(plan.route()).await?;
    let copy = Place::of(local.node.data_dir())?.stage(Stage::New);
    Ok(source::adopt_configuration(&local.postgres, &copy).await?)
}

pub(super) async fn restore_other_cluster(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (Offer { store, engine, plan, forecast, .. }, timeline) =
        Box::pin(plan(local, source, source.accept_gap)).await?;
    if let Some(flaw) = plan.backup.flaw {
        tracing::warn!(backup = plan.backup.label, "the best backup for the first data {flaw}");
    }
    settings::restore(local, &engine).await?;
    let last_commit = forecast.last_commit.map(|at| at.to_string());
    tracing::info!(
        store = store.destination,
        backup = plan.backup.label,
        last_commit,
        "restoring the first data"
    );
    rebuild::link_wal_dir(&local.postgres)?;
    let meter = local.meter();
    let for_log = plan.for_log();
    local.site(&engine, &meter).restore_copy(&for_log, plan.route(), timeline).await?;
    let marker = Place::of(local.node.data_dir())?.stage(Stage::New).join(NEW_DATA);
    Ok(files::write_atomic(&marker, b"", 0o600)?)
}
