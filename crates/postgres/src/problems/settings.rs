//! Checks PostgreSQL's configuration files. PostgreSQL parses them again for each of these queries, so they run only when
//! something has changed.

use std::time::{Duration, SystemTime};

use howdah_core::cluster::Unfit;
use howdah_core::status::Detector;
use howdah_pgdata::session::{Session, TextRow};
use tokio::time::Instant;

use super::watch::report;
use super::{own_settings, server, tls_files, writes};
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// A change of an included file is noticed at the next reload, or after this time.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
/// The files that users change.
const FILES: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];
const VERSION: &str = "SELECT pg_conf_load_time(), pg_is_in_recovery(), current_user,
  (SELECT sum(hashtext(s::text)) FROM pg_db_role_setting s)";
/// While one of these problems is reported, its end must be noticed soon.
const DETECTORS: [Detector; 4] = [
    Detector::ReadOnlyDefault,
    Detector::ParametersOverridden,
    Detector::SettingsOverridden,
    Detector::FileErrors,
];

/// It differs if the result of the checks can differ.
type Version = (TextRow, [Option<SystemTime>; 2], u64);

/// What the last complete check has seen, and when.
#[derive(Default)]
pub(super) struct Settings(Option<(Version, Instant)>);

impl Settings {
    pub async fn check(
        &mut self,
        postgres: &LocalPostgres,
        session: &Session,
        is_primary: bool,
    ) -> Result<(), RequestError> {
        let changed = |name| {
            postgres.data_dir().join(name).metadata().and_then(|metadata| metadata.modified()).ok()
        };
        let writes = postgres.configuration.write_count();
        let of_server = session.row(&session.repeated(&[VERSION]).await?).await?;
        let version = (of_server, FILES.map(changed), writes);
        let is_known = self
            .0
            .as_ref()
            .is_some_and(|(known, at)| *known == version && at.elapsed() < LONGEST_PAUSE);
        if !is_known
            || DETECTORS.into_iter().any(|detector| postgres.context.problems.has(detector))
        {
            let is_complete = check_all(postgres, session, is_primary).await;
            self.0 = is_complete.then(|| (version, Instant::now()));
        }
        postgres.checks.settings_checked.send_replace(Some(writes));
        Ok(())
    }
}

/// Returns whether each check had a result.
async fn check_all(postgres: &LocalPostgres, session: &Session, is_primary: bool) -> bool {
    let configuration = &postgres.configuration;
    let checks = &postgres.checks;
    let note =
        |subject, result: Result<(), RequestError>| checks.outcomes.note(subject, result).is_some();
    let read_only = writes::read_only_default(postgres, session, is_primary).await;
    let read_only_databases = writes::read_only_databases(session).await;
    let results = [
        report(postgres, (Detector::ReadOnlyDefault, "default_transaction_read_only"), read_only),
        note(
            "for read-only databases",
            read_only_databases.map(|names| drop(checks.read_only_databases.send_replace(names))),
        ),
        note(
            "Howdah's own parameters",
            configuration.restore_parameters(session, is_primary).await,
        ),
        report(
            postgres,
            (Detector::SettingsOverridden, "the values of ALTER SYSTEM"),
            configuration.overridden_settings(session).await,
        ),
        report(
            postgres,
            (Detector::FileErrors, "for errors in postgresql.conf"),
            server::file_errors(postgres, session).await,
        ),
        note(
            "for parameters that need a restart",
            configuration.update_pending_restart(session).await.map(drop).map_err(Into::into),
        ),
        note("the lines of pg_hba", configuration.check_access_rules(session).await),
        note("the parameters in force", publish_values(postgres, session).await),
    ];
    results.into_iter().all(|has_result| has_result)
}

async fn publish_values(postgres: &LocalPostgres, session: &Session) -> Result<(), RequestError> {
    postgres.checks.tls_files.send_replace(tls_files::in_force(postgres, session).await?);
    postgres.checks.own_settings.send_replace(Some(own_settings::read(postgres, session).await?));
    Ok(())
}

impl LocalPostgres {
    /// Whether the pending parameters were not read since the configuration files were last written.
    pub fn has_unchecked_settings(&self) -> bool {
        *self.checks.settings_checked.borrow() != Some(self.configuration.write_count())
    }

    pub(super) fn report_refused_settings(&self) {
        if let Some(names) = self.configuration.refused_names() {
            self.checks
                .update_findings(|findings| findings.set_names(Unfit::RefusedSetting, &names));
        }
    }
}
