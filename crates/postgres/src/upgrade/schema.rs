//! Dumps the schema of the running server for the rehearsal, and restores it in the new version as `pg_upgrade` does.

use std::path::Path;
use std::time::Duration;

use howdah_pgdata::files;
use howdah_pgdata::tool::Tool;

use super::exclusively;
use super::survey::{LIMIT, databases, despite_drops, texts};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::failed;
use crate::upgrade_files::workshop::Workshop;

/// A dump waits this long for a table that a client has locked.
const LOCK_LIMIT: Duration = Duration::from_secs(30);
/// A dump for an upgrade needs memory for each large object, which the running server may not be able to spare.
const MAX_LARGE_OBJECTS: u64 = 100_000;
/// The present version and the name of each collation that an index uses.
const COLLATIONS: &str =
    "SELECT pg_collation_actual_version(oid) || ' ' || quote_ident(collname) FROM pg_collation
    WHERE CASE WHEN oid IN (SELECT unnest(indcollation) FROM pg_index WHERE indrelid >= 16384)
        THEN pg_collation_actual_version(oid) IS NOT NULL END";

/// Lets `pg_dump` or `pg_dumpall` read the running server, and write to `file`.
pub(super) fn dump(postgres: &LocalPostgres, shop: &Workshop, program: Tool, file: &Path) -> Tool {
    let config = &postgres.context.config;
    shop.connecting(
        program,
        (config.postgresql.port, &config.postgresql.authentication.superuser.username),
        shop.from.major,
    )
    .path_arg("--file", file)
    .arg(format!("--lock-wait-timeout={}", LOCK_LIMIT.as_millis()))
    .arg("--no-tablespaces")
    .arg("--no-subscriptions")
    .arg("--no-sync")
}

/// Returns warnings. With `is_required`, no database is skipped.
pub(super) async fn restore(
    postgres: &LocalPostgres,
    shop: &Workshop,
    is_required: bool,
) -> Result<Vec<String>, RequestError> {
    let upgraded = shop.new_data();
    let file = shop.dir.join("schema.dump");
    exclusively(postgres, move |_| Ok(files::remove_tree(&upgraded)?)).await?;
    shop.initdb(&shop.to, &shop.new_data()).await?;
    shop.start(&shop.to, "new", "-b").await?;
    let dump = |name: &str, file: &Path| {
        dump(postgres, shop, shop.to.tool(name), file)
            .arg("--binary-upgrade")
            .arg("--quote-all-identifiers")
    };
    let psql =
        |database: &str| shop.client(&shop.to, "psql").env("PGDATABASE", database).arg("-XqAt");

    // The dump does not create the role with which it runs.
    let roles_file = shop.dir.join("roles.sql");
    let dump_roles = || {
        let tool = dump("pg_dumpall", &roles_file).arg("--roles-only").arg("--no-role-passwords");
        run(tool.arg(format!("--role={}", shop.source.owner)))
    };
    let mut known_roles = roles(postgres).await?;
    dump_roles().await?;
    run(psql("template1").arg("--set=ON_ERROR_STOP=on").path_arg("--file", &roles_file)).await?;

    let mut warnings = Vec::new();
    let mut all = databases(&postgres.sessions.session(LIMIT).await?).await?;
    all.sort_by_key(|name| (name != "template1", name != "postgres"));
    for database in all {
        let tool = || {
            dump("pg_dump", &file)
                .arg("--schema-only")
                .arg("--format=custom")
                .env("PGDATABASE", &database)
        };
        let before = match despite_drops(postgres, || {
            read(postgres, &database, tool(), is_required)
        })
        .await?
        {
            Ok(collations) => collations,
            Err(why) => {
                warnings.push(format!("the database {database} {why}, so its extensions and collations were not rehearsed"));
                continue;
            }
        };
        // A client can have created a role meanwhile. The statements for the other roles fail, which does no harm.
        let present_roles = roles(postgres).await?;
        if present_roles != known_roles {
            known_roles = present_roles;
            dump_roles().await?;
            run(psql("template1").path_arg("--file", &roles_file)).await?;
        }
        run(pg_restore(shop, &database).arg(&file)).await?;
        let after = run(psql(&database).arg("--command").arg(COLLATIONS)).await?;
        for name in changed_collations(&before, &after) {
            warnings.push(format!(
                "the new programs have another version of the collation {name}; after the upgrade, rebuild the indexes with it in \
                 the database {database}"
            ));
        }
    }
    shop.stop(&shop.to, "new").await?;
    Ok(warnings)
}

fn pg_restore(shop: &Workshop, database: &str) -> Tool {
    let other = if database == "template1" { "--dbname=postgres" } else { "--dbname=template1" };
    let exists = ["template1", "postgres"].contains(&database);
    let options = [other, "--create", "--no-tablespaces", "--exit-on-error"]
        .into_iter()
        .chain(exists.then_some("--clean"));
    options.fold(shop.client(&shop.to, "pg_restore"), Tool::arg)
}

async fn roles(postgres: &LocalPostgres) -> Result<Vec<String>, RequestError> {
    Ok(texts(&postgres.sessions.session(LIMIT).await?, "SELECT rolname FROM pg_authid ORDER BY 1")
        .await?)
}

/// Runs `dump`, and returns the result of [`COLLATIONS`]; or else why the database is skipped.
async fn read(
    postgres: &LocalPostgres,
    database: &String,
    dump: Tool,
    is_required: bool,
) -> Result<Result<Vec<String>, &'static str>, RequestError> {
    if !databases(&postgres.sessions.session(LIMIT).await?).await?.contains(database) {
        return Ok(Err("was dropped"));
    }
    let session = postgres.sessions.session_in(database, LIMIT).await?.for_long_work().await?;
    let sql = format!("SELECT count(*) > {MAX_LARGE_OBJECTS} FROM pg_largeobject_metadata");
    if !is_required && session.row(&sql).await?.flag(0, "large objects")? {
        return Ok(Err("has many large objects"));
    }
    let collations = texts(&session, COLLATIONS).await?;
    drop(session);
    run(dump).await?;
    Ok(Ok(collations))
}

async fn run(tool: Tool) -> Result<String, RequestError> {
    let mut first_error = None;
    let note = |line: &str| {
        first_error =
            first_error.take().or_else(|| Some(line.split_once("ERROR:")?.1.trim().to_owned()))
    };
    let why = match tool.run(note).await {
        Ok(finished) => return Ok(finished.stdout),
        Err(why) => why,
    };
    tracing::warn!(%why, "cannot restore the schema in the new version");
    Err(failed(format!(
        "cannot restore the schema in the new version: {}",
        first_error.unwrap_or(why.to_string())
    )))
}

/// Compares two results of [`COLLATIONS`].
pub(super) fn changed_collations<'a>(before: &[String], after: &'a str) -> Vec<&'a str> {
    let was_used =
        |name: &&str| before.iter().any(|line| line.split_once(' ').unzip().1 == Some(name));
    let differing = after.lines().filter(|line| !before.iter().any(|old| old == line));
    differing.filter_map(|line| line.split_once(' ').unzip().1).filter(was_used).collect()
}
