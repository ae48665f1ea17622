//! Opens the store of this member's configuration.

use howdah_config::backup::BackupConfig;
use howdah_config::{Config, HostPort, Secret};
use howdah_core::cluster::backup::Archive;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{ClusterState, MemberName};
use howdah_node::{NodeHandle, StatusStore};
use howdah_postgres::modes::with_private_key;

use crate::pgbackrest::{Local, PgBackRest};
use crate::{BackupError, Contents, Engine, Remote, Result};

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
    let archive =
        state.backups.archive.as_ref().filter(|it| it.destination == config.destination)?;
    Some((archive.clone(), WalPath::current(&state.timelines, archive.segment_size)?))
}

pub fn configured(config: &Config) -> Result<&BackupConfig> {
    let missing =
        || BackupError(format!("{} has no section `backup`; see docs/backups.md", config.name));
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
pub fn engine(node: &NodeHandle, major: u32) -> Result<PgBackRest> {
    let (config, state, statuses) = (&node.config, &*node.state(), &node.statuses);
    let backup = configured(config)?;
    let host = backup.host().filter(|host| **host != config.name);
    let local = Local {
        name: config.name.0.clone(),
        backup: backup.clone(),
        data_dir: config.postgresql.data_dir.clone(),
        postgres_port: config.postgresql.port,
        superuser: config.postgresql.authentication.superuser.username.clone(),
        major,
        has_web_identity: std::env::var_os("AWS_WEB_IDENTITY_TOKEN_FILE").is_some(),
        listen: config.raft.bind_addr.ip(),
        tls: config.tls.as_ref().map(|it| with_private_key(it, &config.postgresql.data_dir)),
        key: key(backup, state)?,
        host: host.map(|host| remote(state, statuses, host)).transpose()?,
    };
    PgBackRest::new(&archive_name(state), local)
}

/// Lists the cluster's own archive, of which the log knows how far it must be complete.
pub async fn contents(node: &NodeHandle, engine: &impl Engine) -> Result<Contents> {
    let archived_until = node.state().backups.archive.as_ref().map(|it| it.next);
    let mut contents = engine.contents().await?;
    contents.catalog.archived_until = archived_until;
    Ok(contents)
}

pub(super) fn remote(
    state: &ClusterState,
    statuses: &StatusStore,
    name: &MemberName,
) -> Result<Remote> {
    let find = || {
        let facts = statuses.peer(name)?.backups.clone()?;
        let (host, _) = state.members.get(name)?.control_address.rsplit_once(':')?;
        let address = HostPort { host: host.trim_matches(['[', ']']).to_owned(), port: facts.port };
        Some(Remote { address, data_dir: facts.data_dir, postgres_port: facts.postgres_port })
    };
    find().ok_or_else(|| {
        BackupError(format!("{name} is not a reachable member with a section `backup`"))
    })
}
