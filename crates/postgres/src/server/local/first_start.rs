//! Completes the data of a new cluster: sets the superuser's password, and runs `post_bootstrap`.
//!
//! `initdb` leaves a marker in the data. It is removed before the first copy, so this happens once in a cluster.

use super::{LocalPostgres, RequestError};
use crate::conf::settings::conninfo_value;
use crate::data::initdb::NEW_DATA;
use crate::files;
use crate::hooks::OUTPUT_IS_IN_LOG;
use crate::server::roles::{self, Login};
use crate::server::session::Session;

impl LocalPostgres {
    /// Called on the primary, before standbys can copy its data.
    pub(crate) async fn complete_new_data(&self, session: &Session) -> Result<(), RequestError> {
        let (config, marker) = (self.current_config(), self.data_dir().join(NEW_DATA));
        if !files::exists(&marker)? {
            return Ok(());
        }
        let superuser =
            Login { name: &config.superuser, password: config.superuser_password.as_ref() };
        roles::set_password(session, &superuser).await?;
        if let Some(script) = &config.hooks.post_bootstrap {
            let (host, port) = (config.socket_dir.display().to_string(), config.port.to_string());
            let (dir, user) = (conninfo_value(&host), conninfo_value(&config.superuser));
            let tool =
                script.tool().arg(format!("dbname=postgres user={user} host={dir} port={port}"));
            let tool =
                tool.env("PGHOST", host).env("PGPORT", port).env("PGUSER", &config.superuser);
            // There is no standby yet for which commits could wait.
            let tool = tool.env("PGOPTIONS", "-c synchronous_commit=local -c statement_timeout=0");
            tracing::info!("running post_bootstrap");
            let finished = tool.run_unchecked(|line| tracing::info!(line, "post_bootstrap")).await;
            let cause = match finished {
                Ok(finished) if finished.status.success() => None,
                Ok(finished) => Some(format!("{}: {}", finished.status, finished.message)),
                Err(why) => {
                    Some(std::error::Error::source(&why).map_or(String::new(), ToString::to_string))
                }
            };
            if let Some(cause) = cause {
                self.script_failed("post_bootstrap", OUTPUT_IS_IN_LOG);
                return Err(RequestError::Failed(format!(
                    "bootstrap.post_bootstrap failed ({cause}); correct the script, or delete {} to skip it",
                    marker.display()
                )));
            }
        }
        files::remove_if_there(&marker)?;
        Ok(files::sync_parent(&marker)?)
    }
}
