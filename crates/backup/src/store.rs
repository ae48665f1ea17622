//! Opens the stores of this member's configuration.

use howdah_config::sections::backup::BackupConfig;
use howdah_config::{Config, HostPort, Secret};
use howdah_core::cluster::backup::Archive;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{ClusterState, MemberName};
use howdah_node::{NodeHandle, StatusStore};
use howdah_pgdata::data::modes::with_private_key;

use crate::contents::Logged;
use crate::pgbackrest::{Local, PgBackRest};
use crate::{BackupError, Contents, Engine, Remote, Result, Scope};

/// It contains a part of the cluster's id, so that a new cluster with the same name does not write to the same archive.
pub fn archive_name(state: &ClusterState) -> String {
    name_of(state, state.archive_group())
}

/// The archive of the major version before the last upgrade.
pub fn old_archive_name(state: &ClusterState) -> Option<String> {
    let previous = &state.upgrades.in_force()?.previous;
    previous.archive.is_some().then(|| name_of(state, previous.archive_group))
}

fn name_of(state: &ClusterState, group: howdah_core::ClusterId) -> String {
    let scope = state.scope.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
    format!("{scope}-{}", &format!("{:032x}", group.0)[24..])
}

/// The archive and the cluster's history, if the archive is in this destination.
pub fn archive(config: &BackupConfig, state: &ClusterState) -> Option<(Archive, WalPath)> {
    let archive = state.backups.archive_in(Some(&config.destination))?;
    Some((archive.clone(), WalPath::current(&state.timelines, archive.segment_size)?))
}

/// The stores that have an archive, in the order in which this member should ask them for WAL.
pub(super) fn best_first(node: &NodeHandle) -> Vec<(&BackupConfig, Archive, WalPath)> {
    let state = node.state();
    let own = node.statuses.own();
    let stores = node.config.backup.iter().flat_map(BackupConfig::stores);
    let mut open: Vec<_> = stores
        .filter_map(|store| archive(store, &state).map(|(archive, path)| (store, archive, path)))
        .collect();
    open.sort_by_key(|(store, archive, _)| {
        let facts = own.backups.as_ref().and_then(|facts| facts.store(&store.destination));
        std::cmp::Reverse((facts.is_some_and(|facts| facts.can_use_store), archive.next))
    });
    open
}

pub fn configured(config: &Config) -> Result<&BackupConfig> {
    let missing = || {
        BackupError(format!(
            "{} has no backups; `howdah backup enable` switches them on",
            config.name
        ))
    };
    config.backup.as_ref().ok_or_else(missing)
}

/// `None` without encryption.
pub fn key(config: &BackupConfig, state: &ClusterState) -> Result<Option<Secret>> {
    let key = config
        .key
        .clone()
        .or_else(|| state.backups.key.as_ref().map(|key| Secret::new(key.0.clone())));
    let missing = || BackupError("the cluster has not generated the key yet".to_owned());
    config.is_encrypted.then(|| key.ok_or_else(missing)).transpose()
}

/// `major` is the version of PostgreSQL. It matters only for the commands that connect to it.
pub fn engine(node: &NodeHandle, backup: &BackupConfig, major: u32) -> Result<PgBackRest> {
    PgBackRest::new(&archive_name(&node.state()), local(node, backup, major)?)
}

/// What pgBackRest must know about this member to use this store.
pub fn local(node: &NodeHandle, backup: &BackupConfig, major: u32) -> Result<Local> {
    let config = &node.config;
    let state = &*node.state();
    let statuses = &node.statuses;
    let host = backup.host().filter(|host| **host != config.name);
    Ok(Local {
        name: config.name.0.clone(),
        backup: backup.clone(),
        data_dir: config.postgresql.data_dir.clone(),
        postgres_port: config.postgresql.port,
        superuser: config.postgresql.authentication.superuser.username.clone(),
        major,
        has_web_identity: std::env::var_os("AWS_WEB_IDENTITY_TOKEN_FILE").is_some(),
        listen: config.raft.bind_addr.ip(),
        tls: config.tls.as_ref().map(|paths| with_private_key(paths, &config.postgresql.data_dir)),
        key: key(backup, state)?,
        host: host.map(|host| remote(state, statuses, host, backup)).transpose()?,
    })
}

/// Lists the cluster's own archive. The log knows its history, and how far it must be complete.
pub async fn contents(
    node: &NodeHandle,
    store: &BackupConfig,
    engine: &impl Engine,
    scope: Scope,
) -> Result<Contents> {
    let state = node.state();
    let archive = state.backups.archive_in(Some(&store.destination));
    let mut contents = engine.contents(scope).await?;
    contents.catalog.archived_until = archive.map(|archive| archive.next);
    let archived = archive.map(|archive| state.archived_in(archive).lsn).unwrap_or_default();
    contents.log = Some(Logged { chain: node.state().timelines.chain(), archived });
    // Without a backup, the store does not show it.
    contents.segment_size = archive.map_or(contents.segment_size, |archive| archive.segment_size);
    Ok(contents)
}

pub(super) fn remote(
    state: &ClusterState,
    statuses: &StatusStore,
    name: &MemberName,
    store: &BackupConfig,
) -> Result<Remote> {
    let find = || {
        let facts = statuses.peer(name)?.backups.clone()?;
        let (host, _) = state.members.get(name)?.control_address.rsplit_once(':')?;
        let address = HostPort { host: host.trim_matches(['[', ']']).to_owned(), port: facts.port };
        let is_second = facts.second.is_some_and(|second| second.destination == store.destination);
        let store = if is_second { StoreName::Second } else { StoreName::First };
        Some(Remote {
            address,
            store,
            data_dir: facts.data_dir,
            postgres_port: facts.postgres_port,
        })
    };
    find().ok_or_else(|| {
        BackupError(format!("{name}, which has the store, is down or has no section `backup`"))
    })
}
