//! The steps before the pause, and the one that takes it back.

use howdah_core::cluster::migration::MigrationChange;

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
    job.create_roles(&source, &admin).await?;
    job.create_database(&source, &admin).await?;
    job.restore_schema(&job.dump_source().await?).await?;
    let target = job.target().await?;
    let replicates = job.why_no_replication(&source).await?.is_none();
    schema::postpone_constraints(&target, replicates).await?;
    fence::close_target(&target).await?;
    job.copy_properties(&source, &admin).await?;
    job.create_fence(&source, step).await?;
    if replicates {
        job.subscribe(&source, &target, step).await?;
    }
    target.run("INSERT INTO howdah_migration.complete VALUES (0)").await?;
    job.await_standbys(&target).await
}

/// What a new leader does first.
pub(crate) async fn attend(job: &Job) -> Result<MigrationChange> {
    let exists = format!(
        "SELECT true FROM pg_database WHERE datname = {}",
        howdah_pgdata::session::literal(&job.database)
    );
    if !job.admin().await?.holds(&exists).await? {
        return Ok(MigrationChange::Unprepared);
    }
    let target = job.target().await?;
    let has_table = target.holds("to_regclass('howdah_migration.complete') IS NOT NULL").await?;
    if !has_table || !target.holds("SELECT true FROM howdah_migration.complete LIMIT 1").await? {
        return Ok(MigrationChange::Unprepared);
    }
    let source = job.source().await?;
    job.end_earlier_sessions(&source).await?;
    job.copy_again(&source, &target, &[]).await.map(|()| MigrationChange::Attended)
}

/// Accepts the present schema of the source. Returns whether anything has changed.
pub(crate) async fn resume(job: &Job, step: u32) -> Result<bool> {
    let (source, target) = (job.source().await?, job.target().await?);
    let objects = job.objects_in(&job.dump_source().await?).await?;
    crate::compare::unchanged_structure(&source, &target).await?;
    fence::close_target(&target).await?;
    let mut has_changed = objects != schema::accepted(&target).await?;
    if job.subscription_oid(&target).await?.is_some() {
        has_changed |= job.publish(&source, &target, step).await?;
        job.refresh(&target).await?;
    }
    if has_changed {
        schema::accept(&target, &objects).await?;
    }
    Ok(has_changed)
}

pub(crate) async fn reopen(job: &Job, step: u32) -> Result<()> {
    let source = job.source().await?;
    job.end_earlier_sessions(&source).await?;
    job.reopen_source(&source, step).await?;
    // The triggers do nothing now, and the next pause or a cancellation finds those that remain.
    if let Err(why) = job.drop_source_triggers(&source, step).await {
        tracing::debug!(%why, "a trigger remains at the source");
    }
    let target = job.target().await?;
    schema::drop_postponed(&target).await?;
    job.drop_way_back(&target).await
}
