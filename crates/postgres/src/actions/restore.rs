//! Fills an empty data directory with a command of the user; see [`restored`].

use std::path::Path;

use howdah_core::MemberName;
use howdah_pgdata::create::clone::Source;
use howdah_pgdata::create::initdb::NEW_DATA;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::files::{self, FileError};
use howdah_pgdata::hooks::{Method, OUTPUT_IS_IN_LOG};

use crate::data_directory::after_restore::{self, RunningDrops};
use crate::data_directory::restored;
use crate::error::RequestError;
use crate::local::LocalPostgres;

fn common_params(postgres: &LocalPostgres) -> Vec<String> {
    let config = &postgres.context.config;
    vec![
        format!("--scope={}", config.scope),
        format!("--datadir={}", config.postgresql.data_dir.display()),
    ]
}

async fn discard_if_failed(
    postgres: &LocalPostgres,
    result: Result<(), RequestError>,
) -> Result<(), RequestError> {
    if result.is_err() {
        let data_dir = postgres.data_dir();
        howdah_os::spawn_blocking(move || restored::discard_unfinished(&data_dir, false)).await??;
    }
    result
}

/// Creates the first data of a new cluster.
pub(super) async fn bootstrap(
    postgres: &LocalPostgres,
    method: &Method,
) -> Result<(), RequestError> {
    let install = postgres.install();
    let dir = &postgres.data_dir();
    let create = async {
        restored::run(install, dir, (method, &common_params(postgres)), None).await?;
        after_restore::leave_out_unusable(install, dir).await?;
        restored::recover_for_new_cluster(install, dir, method).await?;
        after_restore::adjust(install, dir, &RunningDrops::default()).await?;
        after_restore::disable_jobs(install, dir).await?;
        files::write_atomic(&dir.join(NEW_DATA), b"", 0o600)?;
        restored::complete(dir).await
    };
    discard_if_failed(postgres, create.await).await?;
    Ok(Marker::Restoring.clear(dir)?)
}

/// Tries the methods for a new standby of `source`; see [`with_methods`].
pub(super) async fn standby(
    postgres: &LocalPostgres,
    source: &MemberName,
) -> Result<bool, RequestError> {
    let config = postgres.context.current_config();
    let from =
        postgres.roles.source(source, &config.postgresql.authentication.replication.username)?;
    let methods: Vec<_> = config.postgresql.hooks.replica_methods.iter().collect();
    with_methods(
        postgres,
        &methods,
        (Some(&from), postgres.state().system_identifier()),
        |_| Ok(()),
    )
    .await
}

/// The server from which a method may copy, and the system identifier that the data must have, as far as they are known.
type Upstream<'a> = (Option<&'a Source>, Option<u64>);

/// Returns whether one of the methods has succeeded. [`Marker::Restoring`] then remains until the data has its id. `prepare` can
/// change the data before its first recovery.
pub(crate) async fn with_methods(
    postgres: &LocalPostgres,
    methods: &[&Method],
    upstream: Upstream<'_>,
    prepare: fn(&Path) -> Result<(), FileError>,
) -> Result<bool, RequestError> {
    if !restored::is_empty(&postgres.data_dir())? {
        return Ok(false);
    }
    Marker::Restoring.clear(&postgres.data_dir())?;
    for method in methods {
        match discard_if_failed(postgres, create_standby(postgres, method, upstream, prepare).await)
            .await
        {
            Ok(()) => {
                postgres.context.script_ended(&method.name, Ok(()));
                return Ok(true);
            }
            // What the method has written could not be removed.
            Err(why) if Marker::Restoring.is_set(&postgres.data_dir())? => return Err(why),
            Err(why) => {
                tracing::warn!(%why, "trying the next way to create this standby");
                postgres.context.script_ended(&method.name, Err(OUTPUT_IS_IN_LOG.to_owned()));
            }
        }
    }
    Ok(false)
}

async fn create_standby(
    postgres: &LocalPostgres,
    method: &Method,
    (from, system): Upstream<'_>,
    prepare: fn(&Path) -> Result<(), FileError>,
) -> Result<(), RequestError> {
    let install = postgres.install();
    let dir = &postgres.data_dir();
    let mut params = common_params(postgres);
    params.push("--role=replica".to_owned());
    let conninfo = from.map(|from| from.conninfo(Some("postgres"))).transpose()?;
    params.push(format!("--connstring={}", conninfo.unwrap_or_default()));
    restored::run(
        install,
        dir,
        (method, &params),
        from.and_then(|source| source.passfile.as_deref()),
    )
    .await?;
    let found = ControlData::read(install, dir).await?.system_identifier;
    if system.is_some_and(|wanted| wanted != found) {
        let text = format!("the method {} has restored the data of another cluster", method.name);
        return Err(RequestError::Failed(text));
    }
    prepare(dir)?;
    after_restore::leave_out_unusable(install, dir).await?;
    restored::make_consistent(install, dir, postgres.configuration.restore_command()).await?;
    restored::complete(dir).await
}
