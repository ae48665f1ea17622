//! The preconditions of a repetition of the first command, and of `--finish`.

use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};
use tokio::time::Instant;

use crate::catalog::{self, sql_array};
use crate::checks::Assessment;
use crate::job::Job;
use crate::side::{Result, some_of};
use crate::{notes, schema};

impl Job {
    /// For a repetition of the first command, which accepts a changed schema.
    pub async fn assess_changes(
        &self,
        migration: &Migration,
        found: &mut Assessment,
    ) -> Result<()> {
        if !matches!(migration.stage, MigrationStage::Resuming | MigrationStage::Replicating)
            || found.first_unmet().is_some()
        {
            return Ok(());
        }
        let (source, target) = (self.source().await?, self.target().await?);
        let (accepted, there) =
            (schema::accepted(&target).await?, self.objects_in(&self.dump_source().await?).await?);
        let changed = schema::changed(&there, &accepted);
        let mut differences = catalog::differences(&source, &target).await?;
        if !changed.is_empty() {
            let here = self.objects_in(&self.dump_target().await?).await?;
            let lacks = |name: &&&String| there.contains_key(**name) && !here.contains_key(**name);
            differences.extend(
                changed
                    .iter()
                    .filter(lacks)
                    .map(|name| format!("{name} exists only at the source")),
            );
            let unequal =
                Vec::from_iter(changed.iter().filter(|name| here.get(**name) != there.get(**name)));
            found.notes.extend((!unequal.is_empty()).then(|| {
                format!(
                    "these have changed at the source, and stay as they are here: {}",
                    some_of(unequal)
                )
            }));
        }
        found.require_none("both sides have the same objects", differences, |differences| {
            format!("{differences}; make the same change here")
        });
        Ok(())
    }

    pub async fn assess_end(
        &self,
        migration: &Migration,
        max_pause: Duration,
        has_way_back: bool,
    ) -> Result<Assessment> {
        let mut found = Assessment::default();
        let state = self.node.state();
        let is_ready = migration.stage == MigrationStage::Replicating
            && migration.is_compared
            && migration.attended_in == state.epoch();
        let unmet = (!is_ready).then(|| "not yet; `howdah list` shows the progress".to_owned());
        found.check("all replicated tables were found equal", "", unmet);
        if !is_ready {
            return Ok(found);
        }
        let (source, target) = (self.source().await?, self.target().await?);
        let began = Instant::now();
        let dump = self.dump_source().await?;
        let (dump_time, objects) = (began.elapsed(), self.objects_in(&dump).await?);
        let changed = schema::changed(&objects, &schema::accepted(&target).await?)
            .into_iter()
            .cloned()
            .collect();
        found.require_none("the schema of the source is unchanged", changed, |changed| {
            format!("these have changed: {changed}; make the same change here, and repeat the first `howdah migrate`")
        });
        let in_use = "SELECT DISTINCT usename FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid WHERE datname = current_database() \
            AND application_name !~ '^(howdah|pg_[0-9]+_sync_)' AND usename !~ '^(rds|cloudsql|alloydb|azure)' AND coalesce(backend_type, 'client backend') = 'client backend'";
        let in_use = sql_array(&source.texts(in_use).await?);
        let locked_out = format!(
            "SELECT name FROM unnest({in_use}) name LEFT JOIN pg_authid ON rolname = name WHERE rolpassword IS NULL AND rolsuper IS NOT TRUE OR NOT rolcanlogin"
        );
        found.require_none("the roles that use the source can log in here", target.texts(&locked_out).await?, |roles| {
            format!("{roles} has a session at the source, but no password here; set one with `\\password` in `howdah psql`")
        });
        let prepared = source.texts("SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND prepared < now() - interval '10 s'").await?;
        found.require_none("no prepared transaction is left", prepared, |names| {
            format!("the source has {names}; commit it, or roll it back")
        });
        let unfit = state
            .members
            .keys()
            .filter(|name| !state.is_fit(name))
            .map(|name| name.0.clone())
            .collect();
        found.require_none("each member is fit to lead", unfit, |names| {
            format!("{names} is not; `howdah doctor` says why")
        });
        let rest = self.rest(&source, &target).await?;
        let (fits, text) = self.predict_pause(&source, &rest, dump_time, max_pause).await?;
        found.check("the pause is within its limit", text.clone(), (!fits).then_some(text));
        found.notes.extend(notes::of_rest(&rest));
        if has_way_back {
            let decodes = howdah_pgdata::versions::decodes_on_demand(self.postgres.install().major)
                || target.holds("current_setting('wal_level') = 'logical'").await?;
            let remedy = "run `howdah edit-config -p wal_level=logical`, and `howdah restart --pending --rolling`";
            found.check(
                "this cluster can publish the way back",
                "",
                (!decodes).then(|| remedy.to_owned()),
            );
            found.notes.extend(notes::of_way_back(&source, &rest).await?);
        }
        Ok(found)
    }
}
