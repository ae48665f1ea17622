//! Restores the parameters that Howdah controls, such as `ssl`, after ALTER SYSTEM or a change of
//! `postgresql.conf` has overridden them.

use howdah_core::Problem;

use super::{LocalPostgres, RequestError};
use crate::prepare;
use crate::problems::ProblemKind;
use crate::session::Session;
use crate::settings::{Dynamic, render_conf};

const SYNC_NAMES: &str = "synchronous_standby_names";

impl LocalPostgres {
    /// Finds overridden parameters, reports them, and makes PostgreSQL use Howdah's values again.
    pub async fn restore_parameters(
        &self,
        session: &Session,
        is_primary: bool,
    ) -> Result<(), RequestError> {
        let mut controlled = render_conf(&self.settings(), &Dynamic::isolated())?.forced;
        // On a primary, the control loop restores the commit quorum, because this needs a proof.
        controlled.retain(|name| !is_primary || *name != SYNC_NAMES);
        // Other parameters change only at a start, and overrides are removed before each start.
        let sql = "SELECT name FROM pg_settings WHERE name = ANY($1) AND context = 'sighup' \
                   AND source <> 'command line' AND coalesce(sourcefile, '') NOT LIKE '%howdah.conf'";
        let rows = session.query(sql, &[&controlled]).await?;
        let names: Vec<String> = rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
        if names.is_empty() {
            self.problems.set(ProblemKind::ParametersOverridden, None);
            return Ok(());
        }
        if names.iter().any(|name| name == SYNC_NAMES) {
            self.set_sync_check_proven(0);
        }
        let problem = Problem::ParametersOverridden(names);
        self.problems.set(ProblemKind::ParametersOverridden, Some(problem));
        prepare::remove_overrides(&self.data_dir(), &controlled)?;
        self.reload().await
    }
}
