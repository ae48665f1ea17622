//! The part of the dry run that restores the schema on a private server, and lists all errors.

use std::collections::BTreeSet;

use howdah_core::text::shell_option;
use howdah_pgdata::conf::settings::conninfo_value;
use howdah_pgdata::session::identifier;
use howdah_postgres::upgrade::{PrivateServer, with_private_server};
use tokio::sync::Mutex;

use crate::assessment::Assessment;
use crate::catalog::{self, Table, shown};
use crate::database;
use crate::environment::{Environment, populated_views};
use crate::job::{Job, local};
use crate::notes::note;
use crate::script::{Refusal, Script};
use crate::side::{Result, Side, UNDEFINED, error};

const RESTORED: &str = "the schema can be restored here";
/// An answer has a limited size.
const MOST_ERRORS: usize = 200;
/// A view without rows finds its functions and tables at once. One that takes longer has found them.
const VIEW_LIMIT: &str = "SET LOCAL statement_timeout = '300ms'";
/// A member has one private server.
static TURN: Mutex<()> = Mutex::const_new(());

fn with_remedy(refusal: &Refusal) -> String {
    match &refusal.object {
        Some(object) => format!(
            "{refusal}; correct that at the source, or leave it out with {}",
            shell_option("--exclude", &object.to_string())
        ),
        None => refusal.to_string(),
    }
}

impl Job {
    pub(crate) async fn try_schema(
        &self,
        source: &Side,
        script: &Script,
        found: &mut Assessment,
    ) -> Result<()> {
        let _turn = TURN.lock().await;
        let tried = with_private_server(&self.postgres, |server| {
            Box::pin(self.try_on(server, source, script))
        });
        let (refusals, others) = Box::pin(tried).await.map_err(error)??;
        let (harmless, refusals): (Vec<_>, Vec<_>) =
            refusals.into_iter().partition(Refusal::is_harmless);
        let mut errors = Vec::from_iter(refusals.iter().map(with_remedy).chain(others));
        if errors.is_empty() {
            found.check(RESTORED, format!("{} objects", script.objects.len()), None);
        } else if errors.len() > MOST_ERRORS {
            let others = errors.split_off(MOST_ERRORS).len();
            errors.push(format!("and {others} more errors"));
        }
        errors.into_iter().for_each(|why| found.check(RESTORED, "", Some(why)));
        let privileges = harmless.iter().filter_map(|refusal| refusal.object.as_ref());
        found.notes.extend(note(
            "the privileges on these objects are not moved, because they do not exist here",
            privileges.filter(|object| object.kind != "comment").map(|object| &object.name),
        ));
        Ok(())
    }

    /// Returns the errors of the script, and those that show only afterwards.
    async fn try_on(
        &self,
        server: PrivateServer,
        source: &Side,
        script: &Script,
    ) -> Result<(Vec<Refusal>, Vec<String>)> {
        let admin = local(&self.node, server.session_in("postgres").await).await?;
        let superusers = "SELECT rolname FROM pg_roles WHERE rolsuper AND oid <> 10";
        for role in self.admin().await?.texts(superusers).await? {
            admin.run(&format!("CREATE ROLE {} SUPERUSER", identifier(&role))).await?;
        }
        self.copy_roles(source, &admin).await?;
        // Howdah's own roles are not copied, but can have privileges.
        let present = admin.texts("SELECT rolname FROM pg_roles").await?;
        for role in self.admin().await?.texts("SELECT rolname FROM pg_roles").await? {
            if !present.contains(&role) {
                admin.run(&format!("CREATE ROLE {}", identifier(&role))).await?;
            }
        }
        admin.run(&self.creation(&database::locale(source).await?)).await?;
        self.copy_properties(source, &admin).await?;
        let psql = server
            .client("psql")
            .arg(format!("--dbname=dbname={}", conninfo_value(&self.database)));
        let refusals = script.run(psql, &self.excluded).await?;
        let mut others = Vec::new();
        if refusals.iter().all(Refusal::is_harmless) {
            let scratch = local(&self.node, server.session_in(&self.database).await).await?;
            let scratch = self.excluded.hide_in(scratch).await?;
            let with_key = catalog::tables(source).await?.into_iter().filter(Table::is_replicable);
            let with_key = BTreeSet::from_iter(with_key.map(|table| table.name));
            for table in catalog::tables(&scratch).await? {
                if with_key.contains(&table.name) && !table.is_replicable() {
                    others.push(format!(
                        "{} needs its key for the replication; do not exclude that",
                        shown(&table.name)
                    ));
                }
            }
            let environment = Environment::of(source).await?;
            for (view, owner) in populated_views(source, &scratch).await? {
                // Other errors can be due to the empty tables.
                if let Err(why) = environment.refresh(&scratch, (&view, &owner), VIEW_LIMIT).await
                    && why.has_code_in(&UNDEFINED)
                {
                    let view = shown(&view);
                    others.push(format!(
                        "materialized view {view} cannot be refreshed ({why}); give its functions a path with \
                         `ALTER FUNCTION ... SET search_path` at the source, or leave it out with {}",
                        shell_option("--exclude", &view)
                    ));
                }
            }
        }
        Ok((refusals, others))
    }
}
