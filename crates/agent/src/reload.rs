//! Reloads the configuration file, after SIGHUP or a command.
//!
//! The table of keys says what takes effect immediately. Changes in `bootstrap` have no effect on an
//! existing cluster, and are reported as ignored. Other changes are reported, and take effect when
//! howdah is restarted. If the file contains an error, nothing changes. Parameters and lines that
//! PostgreSQL refuses are left out, as is a site that the cluster refuses, and the rest takes effect.

use std::sync::Arc;

use howdah_config::Config;
use howdah_core::cluster::operation::{ReloadError, Reloaded};
use tokio::sync::oneshot;

use crate::context::Context;
use crate::upkeep::member_record;

/// Reloads the configuration, and sends or logs the result. It does not wait for a job, which may take hours or may fail
/// because of the configuration.
pub(crate) async fn run(
    context: Arc<Context>,
    response: Option<oneshot::Sender<Result<Reloaded, ReloadError>>>,
) {
    let result = {
        let _one_at_a_time = context.reloading.lock().await;
        reload(&context).await
    };
    match (&result, &response) {
        (Ok(reloaded), _) => tracing::info!("reloaded the configuration: {reloaded}"),
        (Err(why), None) => tracing::error!("cannot reload the configuration: {why}"),
        (Err(_), Some(_)) => {}
    }
    if let Some(response) = response {
        // The client may have disconnected.
        let _ = response.send(result);
    }
}

async fn reload(context: &Context) -> Result<Reloaded, ReloadError> {
    let postgres = &context.postgres;
    let old = context.node.configured();
    let (new, warnings) =
        Config::load(&old.file).map_err(|error| ReloadError::Invalid(error.to_string()))?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let mut reloaded = Reloaded {
        applied: old.changes_by_reload(&new),
        needs_howdah_restart: old.values.changes_that_need_a_restart(&new.values),
        needs_restart: Vec::new(),
        ignored: new.bootstrap.ignored_edits(&old.bootstrap, &postgres.state()),
    };
    reloaded.ignored.extend(ignored_changes(&old, &new, &postgres.state()));
    let unused = postgres.configuration.edited_unused_files().into_iter();
    reloaded.ignored.extend(unused.map(|name| {
        format!("{name}.conf in the data directory (write its lines in postgresql.{name})")
    }));
    let config = old.reloaded(new);
    postgres.configuration.try_parameters_again();
    let reconfigure = |config: &Config| postgres.reconfigure(Arc::new(config.clone()));
    match reconfigure(&config).await {
        Ok(pending) => reloaded.needs_restart = pending.into_keys().collect(),
        Err(why) => {
            // The files may already contain the new settings.
            if let Err(why) = reconfigure(&old).await {
                tracing::warn!(%why, "cannot restore PostgreSQL's previous configuration files");
            }
            return Err(ReloadError::Invalid(why.to_string()));
        }
    }
    context.node.problems.forget_failures();
    context.node.current_config.send_replace(Arc::new(config));
    let by_postgres =
        postgres.configuration.refusals().map(|refusals| format!("PostgreSQL refuses {refusals}"));
    let by_cluster = member_record::site_problem(&context.node).map(|problem| problem.to_string());
    match by_postgres.or(by_cluster) {
        Some(refusal) => Err(ReloadError::Partial(format!(
            "{refusal}; the rest of the configuration is in force"
        ))),
        None => Ok(reloaded),
    }
}

/// The changed keys that even a restart does not put in force, each with what to do instead.
fn ignored_changes(old: &Config, new: &Config, state: &howdah_core::ClusterState) -> Vec<String> {
    let of_creation = old.values.changes_for_a_new_cluster(&new.values).map(|key| {
        match key.contains("superuser.password") {
            true => format!("{key} (set the new password with ALTER ROLE, too)"),
            false => format!("{key} (only a new cluster uses it)"),
        }
    });
    let is_overridden = |key: &&str| {
        key.strip_prefix("backup.").is_some_and(|name| state.settings.backup.0.contains_key(name))
    };
    of_creation
        .chain(old.values.changes(&new.values).filter(is_overridden).map(|key| {
            format!("{key} (the cluster's value overrides it; see `howdah edit-config`)")
        }))
        .collect()
}
