//! Makes a standby get the leader's WAL.

use howdah_core::member::cascade::WalSource;
use howdah_core::member::host::Upstream;
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::settings::{self, Dynamic, Follow, application_name};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Changes the upstream server of the running standby.
pub async fn follow(postgres: &LocalPostgres, upstream: &Upstream) -> Result<(), RequestError> {
    // The data was compared with the leader's, so clients may read it.
    let (_, before) = postgres.configuration.last_written();
    let mode = if before == HbaMode::Open { before } else { HbaMode::Readers { has_maps: true } };
    postgres.diagnosis.set_dead_end(None);
    postgres.configuration.write_files(settings(postgres, upstream)?, mode)?;
    postgres.server.reload().await
}

/// The settings with which this member gets WAL. Its replication slot is added when the files are
/// written.
pub(super) fn settings(
    postgres: &LocalPostgres,
    upstream: &Upstream,
) -> Result<Dynamic, RequestError> {
    let synchronous_standby_names = postgres.configuration.initial_sync_names()?;
    let Some(server) = upstream.server() else {
        let upstream = match upstream.source {
            WalSource::External => {
                postgres.roles.passfile().map(|_| settings::Upstream::Source(Default::default()))?
            }
            _ => settings::Upstream::Archive,
        };
        return Ok(Dynamic { upstream, synchronous_standby_names, ..super::start::isolation() });
    };
    let source = postgres
        .roles
        .source(server, &postgres.context.config.postgresql.authentication.replication.username)?;
    let follow = Follow {
        host: source.host,
        port: source.port,
        application_name: application_name(&postgres.context.config.name, upstream.data_id)?,
        slot: None,
        user: source.user,
        passfile: source.passfile,
        tls: source.tls.map(|(paths, _)| paths),
    };
    Ok(Dynamic { synchronous_standby_names, ..Dynamic::follow(follow, None) })
}
