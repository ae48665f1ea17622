//! The preconditions of a repetition of the first command, and of `--finish`.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};

use crate::assessment::Assessment;
use crate::catalog::{self, sql_array};
use crate::checks::describe_pause;
use crate::facts::Fact;
use crate::job::Job;
use crate::rights::OF_PROVIDERS;
use crate::roles::Roles;
use crate::side::{Result, Side, some_of};
use crate::{notes, schema};

const STAYS: &str =
    "this has changed at the source, and stays as it is here, with another definition or owner";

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
            (schema::accepted(&target).await?, self.dump_source(&source).await?.objects);
        let changed = schema::changed(&there, &accepted);
        let mut differences = catalog::differences(&source, &target).await?;
        if !changed.is_empty() {
            let here = self.dump_target(&target).await?.objects;
            let lacks = |name: &&&String| there.contains_key(**name) && !here.contains_key(**name);
            differences.extend(
                changed
                    .iter()
                    .filter(lacks)
                    .map(|name| format!("{name} exists only at the source")),
            );
            let unequal = changed.iter().filter(|name| here.get(**name) != there.get(**name));
            let unequal = unequal.map(ToString::to_string).collect();
            found.notes.extend(notes::each(STAYS, unequal));
        }
        found.require_none("both sides have the same objects", differences, |differences| {
            format!("{differences}; make the same change here")
        });
        Ok(())
    }

    async fn check_schema(
        &self,
        source: &Side,
        target: &Side,
        found: &mut Assessment,
    ) -> Result<()> {
        let script = self.dump_source(source).await?;
        let changed = self.changed_objects(&script, target).await?;
        if changed.is_empty() {
            let here = self.dump_target(target).await?.objects;
            let accepted = Fact::Changed.get(target).await?.unwrap_or_default();
            let differs = |name: &&str| here.get(*name) != script.objects.get(*name);
            let unequal = BTreeSet::from_iter(accepted.lines().filter(differs).map(str::to_owned));
            found.notes.extend(notes::each(STAYS, Vec::from_iter(unequal)));
            let missing = self.missing_objects(&script, (target, &here)).await?;
            found.notes.extend(notes::each("this exists only at the source", missing));
        }
        found.require_none("the schema of the source is unchanged", changed, |changed| {
            format!("these have changed: {changed}; make the same change here, and repeat the first `howdah migrate`")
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
        let rehearsed = match is_ready {
            true => Fact::PauseMs.get(&self.target().await?).await?.and_then(|ms| ms.parse().ok()),
            false => None,
        };
        let unmet =
            rehearsed.is_none().then(|| "not yet; `howdah list` shows the progress".to_owned());
        found.check("all replicated tables were found equal", "", unmet);
        let Some(pause) = rehearsed.map(Duration::from_millis) else { return Ok(found) };
        let (source, target) = (self.source().await?, self.target().await?);
        self.check_rights(&source, &mut found).await?;
        self.check_schema(&source, &target, &mut found).await?;
        check_logins(&source, &target, &mut found).await?;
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
        let text = describe_pause(pause, max_pause);
        found.check(
            "the rehearsed pause is within its limit",
            text.clone(),
            (pause > max_pause).then_some(text),
        );
        let roles = self.plan_roles(&Roles::read(&source, None).await?, &target).await?;
        found.notes.extend(notes::of_roles(&roles, &target).await?);
        found
            .notes
            .extend(notes::each(notes::DIFFERS, self.other_properties(&source, &target).await?));
        found.notes.extend(notes::of_fence(&source, &rest).await?);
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

async fn check_logins(source: &Side, target: &Side, found: &mut Assessment) -> Result<()> {
    let in_use = format!(
        "SELECT DISTINCT usename FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid WHERE datname = current_database() \
         AND application_name !~ '^(howdah|pg_[0-9]+_sync_)' AND usename NOT IN {OF_PROVIDERS} \
         AND coalesce(backend_type, 'client backend') = 'client backend'"
    );
    let in_use = sql_array(&source.texts(&in_use).await?);
    let with = |condition: &str| {
        format!(
            "SELECT name FROM unnest({in_use}) name LEFT JOIN pg_authid ON rolname = name WHERE {condition}"
        )
    };
    let (name, causes) = (
        "the roles that use the source can log in here",
        [
            (
                "oid IS NULL",
                "does not exist here; repeat the first `howdah migrate`, which creates it",
            ),
            (
                "rolpassword IS NULL AND NOT rolsuper OR NOT rolcanlogin",
                "no password or no login here; set one with `\\password` in `howdah psql`",
            ),
            (
                "NOT has_database_privilege(oid, current_database(), 'CONNECT')",
                "may not connect here; give it a level in `access`, and run `howdah apply`",
            ),
        ],
    );
    let mut unmet = None;
    for (condition, cause) in causes {
        let roles = some_of(target.texts(&with(condition)).await?);
        unmet = unmet.or((!roles.is_empty())
            .then(|| format!("{roles} has a session at the source, but {cause}")));
    }
    found.check(name, "", unmet);
    Ok(())
}
