//! Changes roles and databases for `howdah apply`.

use howdah_core::provision::Objects;
use howdah_core::text::Diagnostic;
use howdah_postgres::provision::provision;
use howdah_rpc::convert::operation::TaskResult;

use crate::context::Context;

pub async fn run(context: &Context, objects: &Objects, dry_run: bool) -> TaskResult {
    if let Some(why) = context.node.with_view(|view| view.why_not_serving()) {
        return Err(Diagnostic(format!("roles and databases cannot be changed now: {why}")));
    }
    let config = context.node.configured();
    // A migration creates its database itself, and the rights of the file follow afterwards.
    let mut objects = objects.clone();
    for (database, _) in context.node.state().running_migrations() {
        objects.databases.remove(database);
    }
    let changes = provision(&context.postgres, &objects, &config.own_roles(), dry_run).await;
    changes.map_err(|why| Diagnostic(why.to_string()))
}
