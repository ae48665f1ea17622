//! Checks a request of `howdah migrate`, and records it. The leader's worker does the rest.

use std::time::Duration;

use howdah_core::cluster::command::AdvanceMigration;
use howdah_core::cluster::migration::{Migration, MigrationChange, MigrationStage};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::text::Diagnostic;
use howdah_core::{WallTime, millis};
use howdah_migration::{Assessment, Beginning, Conninfo, Exclusions, Job};
use howdah_node::NodeHandle;
use howdah_rpc::control::migrate_request::Action;
use howdah_rpc::control::{Check, MigrateRequest, MigrateResponse};

use crate::local::Local;
use crate::runner::{ForAudit, Perform, Run};

const MAX_NAME_BYTES: usize = 63;
/// That of a function includes its arguments.
const MAX_OBJECT_BYTES: usize = 1000;
const MAX_EXCLUDED: usize = 100;

pub(super) struct Migrate {
    pub local: Local,
    pub request: MigrateRequest,
}

/// Any member can answer this.
pub(super) fn state(node: &NodeHandle, database: &str) -> MigrateResponse {
    node.with_view(|view| {
        let Some(migration) = view.state.migrations.get(database) else {
            return MigrateResponse::default();
        };
        let status = view.leader().and_then(|leader| view.recent_status(leader));
        let progress = status.and_then(|status| status.facts.migrations.get(database));
        let progress = progress
            .filter(|progress| progress.step == migration.step)
            .cloned()
            .unwrap_or_default();
        MigrateResponse {
            record_json: serde_json::to_string(migration).unwrap_or_default(),
            progress: progress.text,
            failure: progress.failure.map(|failure| failure.0).unwrap_or_default(),
            retained_bytes: progress.retained_bytes.unwrap_or(0),
            ..MigrateResponse::default()
        }
    })
}

impl ForAudit<Success> for MigrateResponse {
    fn for_audit(&self) -> Success {
        Success::HandedToLeader
    }
}

impl Migrate {
    fn refusal(&self, why: impl ToString) -> OperationError {
        OperationError::FailedOn {
            member: self.local.node.me.clone(),
            cause: Diagnostic(why.to_string()),
        }
    }

    fn max_pause(&self) -> Duration {
        match self.request.max_pause_ms {
            0 => super::upgrade::plan::default_pause(&self.local.node),
            ms => Duration::from_millis(ms),
        }
    }

    async fn job(
        &self,
        id: u32,
        conninfo: Option<Conninfo>,
        excluded: Exclusions,
    ) -> Result<Job, OperationError> {
        let postgres = self.local.postgres.clone().ok_or(OperationError::NoLeader)?;
        let job = Job::new(
            (self.local.node.clone(), postgres),
            (self.request.database.clone(), id),
            conninfo,
            excluded,
        );
        job.await.map_err(|why| self.refusal(why))
    }

    fn check_names(&self) -> Result<(), OperationError> {
        let MigrateRequest { database, excluded_extensions, excluded_objects, .. } = &self.request;
        let is_invalid =
            |name: &String| name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains('\0');
        if is_invalid(database)
            || excluded_extensions.iter().any(is_invalid)
            || excluded_extensions.len() > MAX_EXCLUDED
        {
            return Err(self.refusal(format!("a name must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        let is_invalid = |name: &String| name.len() > MAX_OBJECT_BYTES || name.contains('\0');
        if excluded_objects.len() > MAX_EXCLUDED || excluded_objects.iter().any(is_invalid) {
            return Err(self.refusal(format!(
                "--exclude takes up to {MAX_EXCLUDED} names of {MAX_OBJECT_BYTES} bytes; exclude a whole schema instead"
            )));
        }
        if ["postgres", "template0", "template1"].contains(&database.as_str()) {
            return Err(self.refusal(format!(
                "Howdah itself needs the database {database}; choose another name with --into"
            )));
        }
        Ok(())
    }

    /// The job is returned if its connection string must be stored.
    async fn assess(
        &self,
        running: Option<&Migration>,
    ) -> Result<(Assessment, MigrationChange, Option<Job>), OperationError> {
        let failed = |why| self.refusal(why);
        let none = || {
            self.refusal(format!(
                "no migration of {} is running; see `howdah list`",
                self.request.database
            ))
        };
        match &self.request.action {
            Some(Action::Source(text)) => {
                self.check_names()?;
                self.local.node.state().admit(ActivityRequest::Migrate)?;
                let conninfo = Conninfo::parse(text).map_err(|why| self.refusal(why))?;
                let id = running.map_or_else(rand::random, |migration| migration.id);
                let named = Exclusions {
                    extensions: self.request.excluded_extensions.iter().cloned().collect(),
                    objects: self.request.excluded_objects.iter().cloned().collect(),
                };
                let prepared =
                    running.filter(|migration| migration.stage != MigrationStage::Preparing);
                let excluded = prepared.map_or_else(|| named.clone(), Exclusions::of);
                if !named.objects.is_subset(&excluded.objects) {
                    return Err(self.refusal(
                        "the schema is copied already, so --exclude cannot change; cancel the migration, and begin again",
                    ));
                }
                let job = self.job(id, Some(conninfo), excluded.clone()).await?;
                let beginning = Beginning {
                    max_pause: self.max_pause(),
                    has_limit: self.request.max_pause_ms > 0,
                    tries_schema: self.request.dry_run && prepared.is_none(),
                    running,
                };
                let mut found = job.assess_beginning(&beginning).await.map_err(failed)?;
                let Exclusions { extensions: excluded_extensions, objects: excluded_objects } =
                    excluded;
                let Some(migration) = running else {
                    let begin =
                        MigrationChange::Begin { id, excluded_extensions, excluded_objects };
                    return Ok((found, begin, Some(job)));
                };
                job.assess_changes(migration, &mut found).await.map_err(failed)?;
                let repeat = MigrationChange::Repeat { excluded_extensions, excluded_objects };
                Ok((found, repeat, Some(job)))
            }
            Some(Action::Finish(_)) => {
                let (migration, has_way_back) = (running.ok_or_else(none)?, self.request.way_back);
                let job = self.job(migration.id, None, Exclusions::of(migration)).await?;
                let found = job
                    .assess_end(migration, self.max_pause(), has_way_back)
                    .await
                    .map_err(failed)?;
                Ok((
                    found,
                    MigrationChange::Finish {
                        max_pause_ms: millis(self.max_pause()),
                        has_way_back,
                    },
                    None,
                ))
            }
            Some(Action::Cancel(_)) | None => {
                Ok((assess_cancel(running.ok_or_else(none)?), MigrationChange::Cancel, None))
            }
        }
    }
}

fn assess_cancel(migration: &Migration) -> Assessment {
    let mut found = Assessment::default();
    let is_late = matches!(migration.stage, MigrationStage::Decided | MigrationStage::Opened);
    let remedy = "it has; see \"The way back\" in docs/migrate.md";
    found.check("the database has not moved yet", "", is_late.then(|| remedy.to_owned()));
    found
}

impl Perform for Migrate {
    type Done = MigrateResponse;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        let database = self.request.database.clone();
        match self.request.action.as_ref().filter(|_| !self.request.dry_run)? {
            Action::Source(_) => Some(Operation::Migrate { database }),
            Action::Finish(_) => Some(Operation::FinishMigration { database }),
            Action::Cancel(_) => Some(Operation::CancelMigration { database }),
        }
    }

    async fn perform(self, run: &Run) -> Result<MigrateResponse, OperationError> {
        let (node, database) = (&run.node, self.request.database.clone());
        let cluster = node.state();
        let record = cluster.held().ok_or(OperationError::NoLeader)?;
        if record.holder != node.me {
            return Err(OperationError::OtherLeader { leader: record.holder.clone() });
        }
        let running = cluster.migrations.get(&database).filter(|migration| migration.is_running());
        let (found, change, job) = Box::pin(self.assess(running)).await?;
        if self.request.dry_run {
            let checks = found.checks.into_iter().map(|check| Check {
                name: check.name.to_owned(),
                met: check.is_met,
                detail: check.detail,
                code: String::new(),
            });
            return Ok(MigrateResponse {
                checks: checks.collect(),
                notes: found.notes,
                ..state(node, &database)
            });
        }
        if let Some(unmet) = found.first_unmet() {
            return Err(self.refusal(format!("nothing was changed: {}", unmet.detail)));
        }
        // The worker may have advanced during the checks. The log refuses a change that does not fit its present stage.
        let seen = node.state().migrations.get(&database).map_or(0, |migration| migration.step);
        let store = async || match &job {
            Some(job) => job.store_conninfo().await.map_err(|why| self.refusal(why)),
            None => Ok(()),
        };
        // A refused beginning must leave no password behind, and a repetition must find the new one.
        if running.is_some() {
            store().await?;
        }
        run.apply(AdvanceMigration {
            database: database.clone(),
            epoch: record.epoch,
            seen,
            change,
            at: WallTime::default(),
        })
        .await?;
        if running.is_none() {
            store().await?;
        }
        Ok(state(node, &database))
    }
}
