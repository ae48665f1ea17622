//! Changes roles and databases for `howdah apply`.

use howdah_core::cluster::migration::MigrationStage;
use howdah_core::provision::Objects;
use howdah_core::text::Diagnostic;
use howdah_postgres::provision::provision;
use howdah_rpc::convert::operation::TaskResult;
use tokio::sync::Mutex;

use crate::context::Context;

/// When another member continues `howdah apply`, it repeats a request that may still be running. Both would create the same object.
static CHANGING: Mutex<()> = Mutex::const_new(());

pub async fn run(context: &Context, objects: &Objects, dry_run: bool) -> TaskResult {
    let _changing = if dry_run { None } else { Some(CHANGING.lock().await) };
    if let Some(why) = context.node.with_view(|view| view.why_not_serving()) {
        return Err(Diagnostic(format!("roles and databases cannot be changed now: {why}")));
    }
    let config = context.node.configured();
    // A migration creates its database itself, and gives it the levels that its groups have.
    let mut objects = objects.clone();
    for (database, migration) in context.node.state().running_migrations() {
        if migration.stage == MigrationStage::Preparing {
            objects.databases.remove(database);
        }
    }
    let changes = provision(&context.postgres, &objects, &config.own_roles(), dry_run).await;
    changes.map_err(|why| Diagnostic(why.to_string()))
}
