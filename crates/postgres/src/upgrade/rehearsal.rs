//! Upgrades a copy of the schema while clients write. `pg_upgrade --check` would accept, for example, a view on a column
//! that the new version lacks.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::survey::{LIMIT, databases};
use super::workshop::{self, Workshop};
use super::{failed, leader};
use crate::data::layout::{Place, Stage};
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::options_for_program;
use crate::tool::Tool;
use std::path::PathBuf;

pub(super) const DIR: &str = "rehearsal";
const PORT: u16 = 2;
/// The dump waits this long for a table that a client has locked.
const LOCK_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Rehearsal {
    pub pg_upgrade_ms: u64,
    /// The first error while the schema was copied. The rehearsal says nothing about that object.
    pub left_out: Option<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

pub async fn rehearse(postgres: &LocalPostgres, to: u32) -> Result<Rehearsal, RequestError> {
    check_lock_table(postgres).await?;
    in_private_dir(postgres, async |dir| {
        run(postgres, &leader::workshop(postgres, to, dir, PORT).await?).await
    })
    .await
}

/// Calls `try_out` with the data directory of a new cluster of the version `to`, and with an empty directory.
pub async fn with_empty_cluster<T>(
    postgres: &LocalPostgres,
    to: u32,
    try_out: impl AsyncFnOnce(PathBuf, PathBuf) -> T,
) -> Result<T, RequestError> {
    in_private_dir(postgres, async |dir| {
        let (install, data_dir, empty) = (
            postgres.context.programs.find(to).map_err(failed)?,
            dir.join("new"),
            dir.join("empty"),
        );
        postgres.upgrade.create_in_workshop(empty.clone()).await?;
        Tool::new(install, "initdb")
            .path_arg("--pgdata", &data_dir)
            .arg("--no-sync")
            .arg("--auth=trust")
            .run(|_| ())
            .await?;
        Ok(try_out(data_dir, empty).await)
    })
    .await
}

async fn in_private_dir<T>(
    postgres: &LocalPostgres,
    work: impl AsyncFnOnce(PathBuf) -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let _only = {
        let _stages = postgres.upgrade.stages.lock().await;
        postgres.upgrade.rehearsal.try_lock().map_err(|_| failed("another rehearsal is running"))?
    };
    let dir = Place::of(&postgres.data_dir())?.stage(Stage::Workshop).join(DIR);
    let remove = || {
        let dir = dir.clone();
        super::exclusively(postgres, move |_| {
            workshop::remove(&dir)?;
            super::kept::remove_if_empty(dir.parent().unwrap_or(&dir));
            Ok(())
        })
    };
    remove().await?;
    let result = work(dir.clone()).await;
    remove().await.and(result)
}

async fn run(postgres: &LocalPostgres, shop: &Workshop) -> Result<Rehearsal, RequestError> {
    let (config, old, new) = (&postgres.context.config, shop.old(), shop.new_data());
    let (schema, options) = (shop.dir.join("schema.sql"), options_for_program(shop.from.major));
    let client = |name, port: u16, user: &str| {
        let tool = Tool::new(&shop.from, name)
            .path_arg("--host", &shop.socket_dir)
            .env("PGOPTIONS", &options);
        tool.arg(format!("--port={port}"))
            .arg(format!("--username={user}"))
            .arg("--no-password")
            .path_arg("--file", &schema)
    };
    let left_out =
        ["--schema-only", "--no-tablespaces", "--no-subscriptions", "--no-role-passwords"];
    let dump =
        left_out.into_iter().fold(client("pg_dumpall", config.port, &config.superuser), Tool::arg);
    dump.arg(format!("--lock-wait-timeout={}", LOCK_LIMIT.as_millis())).run(|_| ()).await?;
    shop.initdb(&shop.from, &old).await?;
    shop.initdb(&shop.to, &new).await?;

    // pg_ctl passes its paths to a shell, so they are relative.
    let pg_ctl =
        || Tool::new(&shop.from, "pg_ctl").in_dir(&shop.dir).env("PGDATA", "old").arg("--silent");
    let private =
        format!("--options=-p {PORT} -c listen_addresses= -k '{}'", shop.socket_dir.display());
    if let Err(why) = pg_ctl().arg("start").arg("--log=old.log").arg(private).run(|_| ()).await {
        let log = tokio::fs::read_to_string(shop.dir.join("old.log")).await.unwrap_or_default();
        tracing::warn!(log, "the server of the rehearsal does not start");
        let error = log.rsplit_once("FATAL:").and_then(|(_, rest)| rest.trim().lines().next());
        return Err(error.map_or(why.into(), |it| {
            failed(format!("the server of the rehearsal does not start: {it}"))
        }));
    }
    let mut left_out = None;
    let load = client("psql", PORT, &shop.source.owner)
        .arg("--no-psqlrc")
        .arg("--quiet")
        .arg("--dbname=postgres");
    let loaded = load
        .run_unchecked(|line| {
            let error = line.split_once("ERROR: ").map(|(_, text)| text.trim().to_owned());
            // The dump creates the owner, too.
            left_out = left_out.take().or(error.filter(|text| !text.ends_with("already exists")));
        })
        .await?;
    // The script of pg_dumpall ends early, for example, if a database's name is converted between encodings. This does not
    // happen in the upgrade itself.
    if !loaded.status.success() {
        left_out = loaded.message.lines().last().map(str::to_owned).or(left_out);
    }
    pg_ctl().arg("stop").arg("--timeout=600").run(|_| ()).await?;

    let began = Instant::now();
    let warnings = shop.pg_upgrade().await?;
    Ok(Rehearsal { pg_upgrade_ms: howdah_core::millis(began.elapsed()), left_out, warnings })
}

/// The dump locks all tables of a database at once. If that fills the lock table, the statements of clients fail.
async fn check_lock_table(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let sql = "SELECT count(*), current_setting('max_locks_per_transaction'),
            current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int
        FROM pg_class WHERE relkind IN ('r', 'p') AND oid >= 16384";
    let all = databases(&postgres.sessions.session(LIMIT).await?).await?;
    for database in all {
        let row = postgres
            .sessions
            .session_in(&database, LIMIT)
            .await?
            .for_long_work()
            .await?
            .row(sql)
            .await?;
        let (tables, locks, sessions): (u64, u64, u64) =
            (row.value(0, "tables")?, row.value(1, "locks")?, row.value(2, "sessions")?);
        if tables > locks * sessions {
            return Err(failed(format!(
                "a dump of the {tables} tables in the database {database} would leave no locks for clients; run \
                 `howdah edit-config -p max_locks_per_transaction={}` and `howdah restart --pending --rolling`",
                locks + tables.div_ceil(sessions.max(1))
            )));
        }
    }
    Ok(())
}
