//! The steps before the pause, and the one that takes it back.

use std::convert::Infallible;
use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationChange};

use crate::catalog::unchanged_structure;
use crate::environment::Environment;
use crate::facts::Fact;
use crate::job::Job;
use crate::side::Result;
use crate::{fence, schema};

/// Each attempt begins from nothing.
pub(crate) async fn prepare(job: &Job, step: u32) -> Result<()> {
    let admin = job.admin().await?;
    // The next leader needs the address in order to remove what this one creates.
    job.await_standbys(&admin).await?;
    job.restore_source(step).await?;
    let source = job.source().await?;
    job.copy_roles(&source, &admin).await?;
    job.create_database(&source, &admin).await?;
    job.restore_schema(&job.dump_source(&source).await?).await?;
    let target = job.target().await?;
    Environment::of(&source).await?.lend(&target, &job.database).await?;
    let replicates = job.why_no_replication(&source).await?.is_none();
    schema::postpone_constraints(&source, &target, replicates).await?;
    fence::close_target(&target).await?;
    job.copy_properties(&source, &admin).await?;
    job.keep_levels(&admin).await?;
    source.run(&job.first_claim(step)).await?;
    if replicates {
        job.subscribe(&source, &target, step).await?;
    }
    target.run("INSERT INTO howdah_migration.complete VALUES (0)").await?;
    job.await_standbys(&target).await
}

/// What a new leader does first.
pub(crate) async fn attend(job: &Job) -> Result<MigrationChange> {
    let Some(target) = job.existing_target().await? else { return Ok(MigrationChange::Unprepared) };
    let has_table = target.holds("to_regclass('howdah_migration.complete') IS NOT NULL").await?;
    if !has_table || !target.holds("SELECT true FROM howdah_migration.complete LIMIT 1").await? {
        return Ok(MigrationChange::Unprepared);
    }
    let source = job.source().await?;
    job.end_earlier_sessions(&source).await?;
    job.copy_again(&source, &target, &[]).await.map(|()| MigrationChange::Attended)
}

/// Accepts the present schema of the source, and tries each table again. Returns whether anything has changed.
pub(crate) async fn resume(job: &Job, migration: &Migration) -> Result<bool> {
    let (source, target) = (job.source().await?, job.target().await?);
    let objects = job.dump_source(&source).await?.objects;
    unchanged_structure(&source, &target).await?;
    job.copy_roles(&source, &target).await?;
    fence::close_target(&target).await?;
    schema::copy_replica_identities(&source, &target).await?;
    Environment::of(&source).await?.lend(&target, &job.database).await?;
    let replicates = job.subscription_oid(&target).await?.is_some();
    schema::postpone_constraints(&source, &target, replicates).await?;
    let accepted = schema::accepted(&target).await?;
    let mut has_changed = objects != accepted;
    if has_changed {
        let mut names = Fact::Changed.get(&target).await?.unwrap_or_default();
        names.extend(schema::changed(&objects, &accepted).iter().map(|name| format!("{name}\n")));
        Fact::Changed.set(&target, &names).await?;
    }
    if replicates {
        target.run("DELETE FROM howdah_migration.late_tables").await?;
        has_changed |= job.publish_all(&source, &target, migration.step).await?;
        Fact::FailedCopy.forget(&target).await?;
        has_changed |= job.replicated(&target).await?.values().any(|is_copied| !is_copied);
    }
    if has_changed {
        schema::accept(&target, &objects).await?;
    } else if migration.is_compared {
        Box::pin(job.rehearse(migration, Duration::MAX)).await?;
    }
    Ok(has_changed)
}

pub(crate) async fn reopen(job: &Job, step: u32) -> Result<()> {
    let source = job.source().await?;
    job.end_earlier_sessions(&source).await?;
    job.reopen_source(&source, step).await?;
    let target = job.target().await?;
    schema::drop_postponed(&target).await?;
    job.drop_way_back(&target).await
}

/// Removes the fence of a pause that was given up, and never returns. Its triggers do nothing, but a long query keeps them from
/// being dropped.
pub(crate) async fn tidy_source(job: &Job, step: u32) -> Infallible {
    let mut pause = Duration::from_secs(2);
    while let Err(why) = async { job.remove_fence(&job.source().await?, step).await }.await {
        tracing::debug!(%why, "a trigger remains at the source");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(300));
    }
    std::future::pending().await
}
