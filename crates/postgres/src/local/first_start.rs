//! Completes the data of a new cluster: sets the superuser's password, and runs `post_bootstrap`.
//!
//! `initdb` leaves a marker in the data. It is removed before the first copy, so this happens once in a cluster.

use std::time::Duration;

use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::settings::conninfo_value;
use howdah_pgdata::create::initdb::NEW_DATA;
use howdah_pgdata::files;
use howdah_pgdata::hooks::{OUTPUT_IS_IN_LOG, Script};
use howdah_pgdata::roles::{self, Login};

use super::LocalPostgres;
use crate::error::RequestError;

const SESSION_LIMIT: Duration = Duration::from_secs(10);

impl LocalPostgres {
    /// Called before clients are admitted, and before standbys can copy the data.
    pub(crate) async fn complete_new_data(&self) -> Result<(), RequestError> {
        let config = self.context.current_config();
        let marker = self.data_dir().join(NEW_DATA);
        if !files::exists(&marker)? {
            return Ok(());
        }
        let session = self.sessions.session(SESSION_LIMIT).await?;
        let state = self.state();
        if !session.is_superuser || session.probe().await?.in_recovery {
            return Ok(());
        }
        self.roles.set_roles(&state, state.epoch()).await?;
        let superuser = Login {
            name: &config.postgresql.authentication.superuser.username,
            password: config.postgresql.authentication.superuser.password.as_ref(),
            is_generated: false,
        };
        roles::set_password(&session, &superuser).await?;
        if let Some(script) = &config.postgresql.hooks.post_bootstrap {
            let (role_settings, mode) = self.configuration.last_written();
            self.configuration.write_files(role_settings.clone(), HbaMode::LocalOnly)?;
            let running = async {
                self.server.reload().await?;
                self.configuration.check_access_rules(&session).await?;
                self.run_post_bootstrap(script).await
            };
            let result = running.await;
            self.configuration.write_files(role_settings, mode)?;
            self.server.reload().await?;
            result?;
        }
        files::remove_if_there(&marker)?;
        Ok(files::sync_parent(&marker)?)
    }

    async fn run_post_bootstrap(&self, script: &Script) -> Result<(), RequestError> {
        let config = &self.context.config;
        let host = config.socket_dir().display().to_string();
        let port = config.postgresql.port.to_string();
        let dir = conninfo_value(&host);
        let user = conninfo_value(&config.postgresql.authentication.superuser.username);
        let tool = script.tool().arg(format!("dbname=postgres user={user} host={dir} port={port}"));
        let tool = tool
            .env("PGHOST", host)
            .env("PGPORT", port)
            .env("PGUSER", &config.postgresql.authentication.superuser.username);
        // There is no standby yet for which commits could wait.
        let tool = tool.env("PGOPTIONS", "-c synchronous_commit=local -c statement_timeout=0");
        tracing::info!("running post_bootstrap");
        let result = match tool.run_unchecked(|line| tracing::info!(line, "post_bootstrap")).await {
            Ok(finished) if finished.status.success() => Ok(()),
            Ok(finished) => Err(format!("{}: {}", finished.status, finished.message)),
            Err(why) => Err(why.of_script()),
        };
        self.context.script_ended(
            "post_bootstrap",
            result.clone().map_err(|_| OUTPUT_IS_IN_LOG.to_owned()),
        );
        result.map_err(|cause| {
            RequestError::Failed(format!(
                "bootstrap.post_bootstrap failed ({cause}); correct the script, or delete {} to skip it",
                self.data_dir().join(NEW_DATA).display()
            ))
        })
    }
}
