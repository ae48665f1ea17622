//! Fills an empty data directory with a command of the user; see [`restored`].

use howdah_core::MemberName;

use crate::data::control::ControlData;
use crate::data::datadir::Marker;
use crate::data::initdb::NEW_DATA;
use crate::data::restored;
use crate::files;
use crate::hooks::{Method, OUTPUT_IS_IN_LOG};
use crate::server::local::{LocalPostgres, RequestError};

fn common_params(postgres: &LocalPostgres) -> Vec<String> {
    let config = &postgres.context.config;
    vec![format!("--scope={}", config.scope), format!("--datadir={}", config.data_dir.display())]
}

async fn discard_if_failed(
    postgres: &LocalPostgres,
    result: Result<(), RequestError>,
) -> Result<(), RequestError> {
    if result.is_err() {
        let data_dir = postgres.data_dir();
        tokio::task::spawn_blocking(move || restored::discard_unfinished(&data_dir, false))
            .await??;
    }
    result
}

/// Creates the first data of a new cluster.
pub(super) async fn bootstrap(
    postgres: &LocalPostgres,
    method: &Method,
) -> Result<(), RequestError> {
    let (install, dir) = (postgres.install(), &postgres.data_dir());
    let create = async {
        restored::run(install, dir, (method, &common_params(postgres)), None).await?;
        restored::recover_for_new_cluster(install, dir, method).await?;
        files::write_atomic(&dir.join(NEW_DATA), b"", 0o600)?;
        restored::complete(install, dir).await
    };
    discard_if_failed(postgres, create.await).await?;
    Ok(Marker::Restoring.clear(dir)?)
}

/// Tries the methods for a new standby, and returns whether one has succeeded. [`Marker::Restoring`] then remains until
/// the data has its id.
pub(super) async fn standby(
    postgres: &LocalPostgres,
    source: &MemberName,
) -> Result<bool, RequestError> {
    if !restored::is_empty(&postgres.data_dir())? {
        return Ok(false);
    }
    Marker::Restoring.clear(&postgres.data_dir())?;
    for method in &postgres.context.current_config().hooks.replica_methods {
        match discard_if_failed(postgres, create_standby(postgres, method, source).await).await {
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
    source: &MemberName,
) -> Result<(), RequestError> {
    let (install, dir) = (postgres.install(), &postgres.data_dir());
    let from = postgres.roles.source(source, &postgres.context.config.replication.username)?;
    let mut params = common_params(postgres);
    params.push("--role=replica".to_owned());
    params.push(format!("--connstring={}", from.conninfo(Some("postgres"))?));
    restored::run(install, dir, (method, &params), from.passfile.as_deref()).await?;
    let system = ControlData::read(install, dir).await?.system_identifier;
    if Some(system) != postgres.state().system_identifier() {
        let text = format!("the method {} has restored the data of another cluster", method.name);
        return Err(RequestError::Failed(text));
    }
    restored::make_consistent(install, dir, postgres.configuration.restore_command()).await?;
    restored::complete(install, dir).await
}
