//! New data for a member of a standby cluster.

use std::path::Path;

use howdah_core::cluster::standby_cluster::{SourceHost, StandbyCluster};
use howdah_core::member::host::Answer;
use howdah_core::member::source::{HostState, SourceServer, upstream_among};
use howdah_core::{Epoch, MemberName};
use howdah_pgdata::conf::hba::{HBA_FILE, IDENT_FILE};
use howdah_pgdata::create::clone::{Destination, Source};
use howdah_pgdata::files::{self, FileError, IoContext as _};
use howdah_pgdata::slots::{self, slot_name};

use super::hosts;
use crate::actions::copy::transfer;
use crate::actions::{rebuild, restore};
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Copies the standby leader `from` or, if that is this member, the source.
pub async fn copy(postgres: &LocalPostgres, from: &MemberName) -> Result<Answer, RequestError> {
    let state = postgres.state();
    let config = postgres.context.current_config();
    let promoted = || RequestError::Failed("the cluster has been promoted".to_owned());
    let source = state.settings.standby_cluster.as_ref().ok_or_else(promoted)?;
    let leads = *from == config.name;
    postgres.data.set_progress(0, 0);
    let upstream = match leads {
        true => of_source(postgres, source).await,
        false => of_member(postgres, from).await,
    };
    if let Ok((_, found)) = &upstream {
        let other_version = |why| {
            RequestError::Failed(format!("the source runs PostgreSQL {}: {why}", found.major))
        };
        postgres.context.programs.choose(found.major).map_err(other_version)?;
    }
    let server = upstream.as_ref().ok().map(|(server, _)| server);
    let of_source =
        config.postgresql.hooks.source_methods.iter().filter(|_| leads || source.hosts.is_empty());
    let methods: Vec<_> = config
        .postgresql
        .hooks
        .replica_methods
        .iter()
        .filter(|_| !leads)
        .chain(of_source)
        .collect();
    let system = upstream.as_ref().ok().map(|(_, found)| found.system_identifier);
    if restore::with_methods(postgres, &methods, (server, system), set_configuration_aside).await? {
        return Ok(Answer::Restored);
    }
    let (server, _) = upstream?;
    let slot = match leads {
        true => source.slot.clone(),
        false => {
            Some(slot_name(&config.name)).filter(|slot| slots::wanted(&state, from).contains(slot))
        }
    };
    rebuild::link_wal_dir(postgres)?;
    let to = Destination::new(&postgres.data_dir(), postgres.install().major, Vec::new())?;
    tracing::info!(
        host = server.host,
        "copying the {} data",
        if leads { "source's" } else { "standby leader's" }
    );
    let answer = transfer(postgres, (&server, slot, Epoch(0)), &to, system).await?;
    if leads && !matches!(answer, Answer::CopyBroke(_)) {
        set_configuration_aside(&to.new_data())?;
    }
    Ok(answer)
}

async fn of_member(
    postgres: &LocalPostgres,
    name: &MemberName,
) -> Result<(Source, SourceServer), RequestError> {
    let server = postgres
        .roles
        .source(name, &postgres.context.config.postgresql.authentication.replication.username)?;
    let found = hosts::identify(postgres.install(), &server).await;
    Ok((
        server,
        found.map_err(|why| RequestError::Failed(format!("cannot connect to {name}: {why}")))?,
    ))
}

async fn of_source(
    postgres: &LocalPostgres,
    source: &StandbyCluster,
) -> Result<(Source, SourceServer), RequestError> {
    let states = hosts::ask_all(postgres, &source.hosts).await?;
    let (host, found) =
        upstream_among(&states).ok_or_else(|| RequestError::Failed(why_no_upstream(&states)))?;
    if let Some(slot) = &source.slot {
        let refused =
            |why| RequestError::Failed(format!("cannot create the slot {slot} at {host}: {why}"));
        hosts::create_slot(postgres, host, slot).await.map_err(refused)?;
    }
    Ok((hosts::connection(postgres, host)?, found.clone()))
}

fn why_no_upstream(states: &[(SourceHost, HostState)]) -> String {
    if states.is_empty() {
        return "no method in standby_cluster.create_replica_methods has created the data, and there is no host to copy".to_owned();
    }
    let describe = |(host, state): &(SourceHost, HostState)| match state {
        HostState::Stopped => format!("{host} is not running"),
        HostState::Silent => format!("{host} does not answer"),
        HostState::StartsOrStops => format!("{host} is starting or stopping"),
        HostState::Serves(_) => format!("{host} is a standby"),
        HostState::Refuses(why) => format!(
            "{host} refuses the connection ({why}); check postgresql.authentication.replication, and pg_hba.conf there"
        ),
    };
    states.iter().map(describe).collect::<Vec<_>>().join(", and ")
}

/// The source's configuration names paths, files and libraries of its own machines. The limits that a standby needs are taken
/// from the control file at the first start.
pub fn set_configuration_aside(data_dir: &Path) -> Result<(), FileError> {
    for name in ["postgresql.conf", "postgresql.auto.conf"] {
        let file = data_dir.join(name);
        let aside = data_dir.join(format!("{name}.source"));
        if file.symlink_metadata().is_ok() {
            std::fs::rename(&file, aside).context("rename", &file)?;
        }
    }
    // The source can be another cluster of Howdah.
    for name in ["howdah.conf", HBA_FILE, IDENT_FILE] {
        files::remove_if_there(&data_dir.join(name))?;
    }
    let text = "# The source's configuration does not apply here. Set parameters with `howdah edit-config`.\n";
    files::write_atomic(&data_dir.join("postgresql.conf"), text.as_bytes(), 0o600)
}
