//! Restores the parameters that Howdah controls, such as `ssl`, after ALTER SYSTEM or a change of
//! `postgresql.conf` has overridden them.

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_pgdata::conf::prepare;
use howdah_pgdata::conf::settings::{Dynamic, Upstream, boolean, render_conf};
use howdah_pgdata::session::Session;

use super::Configuration;
use crate::error::RequestError;

const SYNC_NAMES: &str = "synchronous_standby_names";
const SYNC_COMMIT: &str = "synchronous_commit";
/// Howdah controls these only while the server streams from another member.
const OF_WAL_RECEIVER: [&str; 2] = ["wal_receiver_timeout", "wal_receiver_status_interval"];

impl Configuration {
    /// With synchronous replication, `synchronous_commit` is on the server's command line, so that a change needs a
    /// restart, of which PostgreSQL knows nothing.
    pub(super) fn pending_synchronous_commit(&self) -> Option<(String, String)> {
        let options =
            std::fs::read_to_string(self.context.data_dir().join("postmaster.opts")).ok()?;
        let (old, _) = options.split_once(&format!("\"{SYNC_COMMIT}="))?.1.split_once('"')?;
        let settings = self.settings();
        let pinned = settings.pinned().into_iter().find(|(name, _)| *name == SYNC_COMMIT);
        let new = pinned
            .map(|(_, value)| value)
            .or_else(|| settings.parameters.get(SYNC_COMMIT).cloned());
        let new = new.filter(|new| boolean(new) != Some(true)).unwrap_or_else(|| "on".to_owned());
        (!new.eq_ignore_ascii_case(old)).then(|| (SYNC_COMMIT.to_owned(), format!("{old}->{new}")))
    }

    /// Finds the user's parameters, and those that copies of slots need, for which ALTER SYSTEM has set another value.
    /// Howdah leaves that value in force.
    pub(crate) async fn overridden_settings(
        &self,
        session: &Session,
    ) -> Result<Option<Problem>, RequestError> {
        let mut configured = self.parameters();
        configured.extend(self.derived_parameters(&configured));
        let configured: Vec<String> = configured.into_keys().collect();
        if configured.is_empty() {
            return Ok(None);
        }
        let sql = "SELECT lower(name) FROM pg_file_settings WHERE lower(name) = ANY($1) GROUP BY 1 \
                   HAVING lower(max(setting) FILTER (WHERE sourcefile LIKE '%/postgresql.auto.conf')) \
                   <> lower(max(setting) FILTER (WHERE sourcefile LIKE '%/howdah.conf')) ORDER BY 1 LIMIT 10";
        let rows = session.query(sql, &[&configured]).await?;
        let names: Vec<String> = rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
        Ok((!names.is_empty()).then_some(Problem::SettingsOverridden(names)))
    }

    /// Finds overridden parameters, reports them, and makes PostgreSQL use Howdah's values again.
    pub async fn restore_parameters(
        &self,
        session: &Session,
        is_primary: bool,
    ) -> Result<(), RequestError> {
        let mut settings = self.settings();
        settings.awaited_slots =
            self.last_derived.lock().clone().and_then(|derived| derived.awaited_slots);
        let mut controlled = render_conf(&settings, &Dynamic::isolated())?.forced;
        // On a primary, the control loop restores the commit quorum, because this needs a proof.
        controlled.retain(|name| !is_primary || *name != SYNC_NAMES);
        // Other parameters change only at a start, and overrides are removed before each start. The agent's sessions
        // have their own `synchronous_commit`, so for it, the files are examined.
        let sql = "SELECT name FROM pg_settings WHERE name = ANY($1) AND context = 'sighup' \
                   AND source <> 'command line' AND coalesce(sourcefile, '') NOT LIKE '%howdah.conf' \
                   UNION SELECT name FROM pg_file_settings WHERE name = ANY($1) AND name = 'synchronous_commit' \
                   AND applied AND sourcefile NOT LIKE '%howdah.conf' \
                   UNION SELECT name FROM pg_settings WHERE name = ANY($2) AND sourcefile LIKE '%/postgresql.auto.conf'";
        let follows = matches!(self.last_written().0.upstream, Upstream::Follow(_)) && !is_primary;
        let of_receiver = if follows { &OF_WAL_RECEIVER[..] } else { &[] };
        let rows = session.query(sql, &[&controlled, &of_receiver]).await?;
        controlled.extend(of_receiver);
        let names: Vec<String> = rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
        if names.is_empty() {
            self.context.problems.set(Detector::ParametersOverridden, None);
            return Ok(());
        }
        if names.iter().any(|name| name == SYNC_NAMES) {
            self.proofs.set_sync_check_proven(0);
        }
        let problem = Problem::ParametersOverridden(names);
        self.context.problems.set(Detector::ParametersOverridden, Some(problem));
        prepare::remove_overrides(&self.context.data_dir(), &controlled)?;
        self.server.reload().await
    }
}
