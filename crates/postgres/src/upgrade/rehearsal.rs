//! Upgrades a copy of the schema while clients write. `pg_upgrade --check` would accept, for example, a view on a column
//! that the new version lacks.

use std::path::PathBuf;

use howdah_pgdata::data::layout::{Place, Stage};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::survey::{LIMIT, databases, despite_drops};
use super::{leader, schema};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::failed;
use crate::upgrade_files::workshop::{self, Workshop};

pub(super) const DIR: &str = "rehearsal";
pub(super) const PORT: u16 = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Rehearsal {
    pub pg_upgrade_ms: u64,
    /// The first error while the schema was copied. The checks of `pg_upgrade` have not seen that object.
    pub left_out: Option<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

pub async fn rehearse(postgres: &LocalPostgres, to: u32) -> Result<Rehearsal, RequestError> {
    despite_drops(postgres, || check_lock_table(postgres)).await?;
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
        let install = postgres.context.programs.find(to).map_err(failed)?;
        let data_dir = dir.join("new");
        let empty = dir.join("empty");
        postgres.upgrade.create_in_workshop(empty.clone()).await?;
        install
            .tool("initdb")
            .path_arg("--pgdata", &data_dir)
            .arg("--no-sync")
            .arg("--auth=trust")
            .run(|_| ())
            .await?;
        Ok(try_out(data_dir, empty).await)
    })
    .await
}

pub(super) async fn in_private_dir<T>(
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
    let schema = shop.dir.join("schema.sql");
    let dump = || async {
        let tool = schema::dump(postgres, shop, shop.from.tool("pg_dumpall"), &schema);
        Ok(tool.arg("--schema-only").arg("--no-role-passwords").run(|_| ()).await?)
    };
    despite_drops(postgres, dump).await?;
    shop.initdb(&shop.from, &shop.old()).await?;
    shop.initdb(&shop.to, &shop.new_data()).await?;
    shop.start(&shop.from, "old", "").await?;
    let mut left_out = None;
    let load = shop
        .client(&shop.from, "psql")
        .arg("-Xq")
        .arg("--dbname=postgres")
        .path_arg("--file", &schema);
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
    shop.stop(&shop.from, "old").await?;

    let began = Instant::now();
    let mut warnings = shop.pg_upgrade().await?;
    let pg_upgrade_ms = howdah_core::millis(began.elapsed());
    // An ordinary dump has tidied the catalogs of that copy, and has created its extensions again.
    warnings.extend(Box::pin(schema::restore(postgres, shop, left_out.is_some())).await?);
    Ok(Rehearsal { pg_upgrade_ms, left_out, warnings })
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
