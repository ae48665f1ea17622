//! New data for a member of a standby cluster.

use std::path::Path;

use howdah_core::cluster::standby_cluster::{SourceHost, StandbyCluster};
use howdah_core::member::host::Answer;
use howdah_core::member::source::{HostState, SourceServer, upstream_among};
use howdah_core::{Epoch, MemberName};
use howdah_pgdata::conf::of_source;
use howdah_pgdata::create::clone::{Destination, Source};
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
    if restore::with_methods(postgres, &methods, (server, system), of_source::adopt).await? {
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
        adopt_configuration(postgres, &to.new_data()).await?;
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

/// Keeps as much of the source's configuration in this copy as PostgreSQL starts with here.
pub async fn adopt_configuration(
    postgres: &LocalPostgres,
    copy: &Path,
) -> Result<(), RequestError> {
    of_source::adopt(copy)?;
    crate::data_directory::after_restore::leave_out_unusable(postgres.install(), copy).await
}
