//! Checks PostgreSQL's configuration files. PostgreSQL parses them again for each of these queries, so they run only when
//! something has changed.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::watch::log_failure;
use super::{Detector, server, writes};
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::{Session, TextRow};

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
type Version = (TextRow, [Option<SystemTime>; 2]);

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
        let changed =
            |name| postgres.data_dir().join(name).metadata().and_then(|it| it.modified()).ok();
        let version =
            (session.row(&session.repeated(&[VERSION]).await?).await?, FILES.map(changed));
        let is_known = self
            .0
            .as_ref()
            .is_some_and(|(known, at)| *known == version && at.elapsed() < LONGEST_PAUSE);
        if !is_known || DETECTORS.into_iter().any(|it| postgres.context.problems.has(it)) {
            let is_complete = check_all(postgres, session, is_primary).await;
            self.0 = is_complete.then(|| (version, Instant::now()));
        }
        Ok(())
    }
}

/// Returns whether each check had a result.
async fn check_all(postgres: &LocalPostgres, session: &Session, is_primary: bool) -> bool {
    let configuration = &postgres.configuration;
    let set = |detector, found| {
        log_failure(found).map(|problem| postgres.context.problems.set(detector, problem))
    };
    let read_only =
        if is_primary { writes::read_only_default(postgres, session).await } else { Ok(None) };
    let results = [
        set(Detector::ReadOnlyDefault, read_only),
        log_failure(writes::read_only_databases(session).await)
            .map(|names| drop(postgres.checks.read_only_databases.send_replace(names))),
        log_failure(configuration.restore_parameters(session, is_primary).await),
        set(Detector::SettingsOverridden, configuration.overridden_settings(session).await),
        set(Detector::FileErrors, server::file_errors(session).await),
        log_failure(
            configuration.update_pending_restart(session).await.map(drop).map_err(Into::into),
        ),
        log_failure(configuration.check_access_rules(session).await),
    ];
    results.iter().all(Option::is_some)
}
