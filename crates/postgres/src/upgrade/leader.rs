//! The leader's steps: it prepares, stops PostgreSQL, and creates the bundle.

use std::path::PathBuf;
use std::time::Duration;

use howdah_core::cluster::upgrade::{Bundle, FIRST_TIMELINE};
use howdah_core::{Lsn, Position};
use howdah_pgdata::data::control::{ClusterControlState, ControlData};
use howdah_pgdata::session::Session;
use howdah_pgdata::wal::walscan::WalScan;
use howdah_pgdata::{failpoint, files};

use super::{attempt_dir, bundle_file, exclusively, survey};
use crate::actions::{checkpoint, stop};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::skeleton::Skeleton;
use crate::upgrade_files::workshop::{self, Workshop};
use crate::upgrade_files::{Prepared, bundle, failed};

const PORT: u16 = 1;
/// The shutdown waits this long for the consumers of logical slots. `pg_upgrade` refuses a slot that is behind.
const CONSUMERS_LIMIT: Duration = Duration::from_secs(5);

/// An empty workshop for the running server.
pub(super) async fn workshop(
    postgres: &LocalPostgres,
    to: u32,
    dir: PathBuf,
    port: u16,
) -> Result<Workshop, RequestError> {
    workshop::unusable_path(&postgres.data_dir())?.map_or(Ok(()), |why| Err(failed(why)))?;
    empty_workshop(postgres, to, dir, port).await
}

/// It needs no path that `pg_upgrade` can use.
pub(super) async fn empty_workshop(
    postgres: &LocalPostgres,
    to: u32,
    dir: PathBuf,
    port: u16,
) -> Result<Workshop, RequestError> {
    let shop = Workshop {
        dir,
        source: survey::source(postgres).await?,
        from: postgres.install().clone(),
        to: postgres.context.programs.find(to).map_err(failed)?.clone(),
        socket_dir: postgres.context.config.socket_dir(),
        port,
    };
    shop.clear().await?;
    postgres.upgrade.create_in_workshop(shop.dir.clone()).await?;
    Ok(shop)
}

/// Does all that is possible while clients write.
pub async fn prepare(postgres: &LocalPostgres, id: u64, to: u32) -> Result<(), RequestError> {
    let shop = workshop(postgres, to, attempt_dir(&postgres.data_dir(), id)?, PORT).await?;
    shop.initdb(&shop.to, &shop.new_data()).await?;
    // The second checkpoint writes what clients have changed during the first one.
    for _ in 0..2 {
        checkpoint::complete(postgres).await?;
    }
    let relations = survey::despite_drops(postgres, || survey::relations(postgres)).await?;
    *postgres.upgrade.prepared.lock().await = Some(Prepared { id, shop, relations });
    Ok(())
}

/// A shutdown during `DROP DATABASE` leaves an invalid database, which `pg_upgrade` refuses. This waits for such a statement, and
/// delays further ones while the result exists. If that fails, the upgrade can still succeed.
pub async fn hold_databases(postgres: &LocalPostgres) -> Option<Session> {
    let session = postgres.sessions.session(survey::LIMIT).await.ok()?;
    session
        .execute("BEGIN; SET LOCAL lock_timeout = '10s'; LOCK pg_database IN SHARE MODE")
        .await
        .ok()
        .map(|_| session)
}

/// Shuts the primary down, after it has sent all WAL to the members and to the consumers of logical slots. Returns why it
/// must be killed instead.
pub async fn stop(
    postgres: &LocalPostgres,
    pid: i32,
    session: Session,
) -> Result<Option<String>, RequestError> {
    let state = postgres.state();
    let timings = postgres.timings();
    let needs_wal =
        |name: &_| state.members.get(name).is_some_and(|member| member.tags.permit_linking());
    let mut dispensable = stop::other_walsenders(&session, needs_wal).await?;
    let sql = "SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active";
    let rows = session.rows(sql).await?.concat();
    let consumers: Vec<i32> =
        rows.iter().filter_map(|row| row.value(0, "a process").ok()).collect();
    dispensable.retain(|pid| !consumers.contains(pid));
    drop(session);
    let end_consumers = async {
        tokio::time::sleep(CONSUMERS_LIMIT).await;
        for pid in &consumers {
            // The process may already have ended.
            let _ = postgres.server.signal(*pid, libc::SIGTERM, None).await;
        }
        std::future::pending().await
    };
    let idle_limit = timings.shutdown_progress
        + if consumers.is_empty() { Duration::ZERO } else { CONSUMERS_LIMIT };
    tokio::select! {
        stopped = stop::stop(postgres, pid, dispensable, idle_limit, timings.sessions_end) => stopped,
        never = end_consumers => never,
    }
}

/// Creates the bundle from the data, whose WAL ends at `old_end` with a shutdown checkpoint.
pub async fn convert(
    postgres: &LocalPostgres,
    id: u64,
    old_end: Lsn,
) -> Result<Bundle, RequestError> {
    let prepared = postgres.upgrade.prepared.lock().await.take_if(|prepared| prepared.id == id);
    let Prepared { shop, relations, .. } =
        prepared.ok_or_else(|| failed("the upgrade was not prepared"))?;
    if shop.source.uses_archiver && super::obstacles::unarchived(&postgres.data_dir())? > 0 {
        return Err(failed("archive_command has not archived the last WAL; see PostgreSQL's log"));
    }
    let control = ControlData::read(&shop.from, &postgres.data_dir()).await?;
    let checkpoint = control.scan_start();
    let old = shop.old();
    let major = shop.from.major;
    let placeholders = exclusively(postgres, move |data_dir| {
        Skeleton { data_dir, major, control: &control, end: old_end, relations: &relations }
            .create(&old)
    })
    .await?;
    shop.configure(&shop.from, &shop.old())?;
    failpoint::point("UpgradeConvert", "skeleton");
    shop.pg_upgrade().await?;

    let new = ControlData::read(&shop.to, &shop.new_data()).await?;
    if new.state != ClusterControlState::ShutDown || new.timeline != FIRST_TIMELINE {
        return Err(failed(format!(
            "pg_upgrade has left timeline {} in the state {:?}",
            new.timeline, new.state
        )));
    }
    exclusively(postgres, move |data_dir| {
        let dir = shop.new_data();
        let file = bundle_file(data_dir, id)?;
        let Position { lsn: new_end, .. } =
            WalScan::of(&dir, &new, &[], FIRST_TIMELINE).disk_end(new.scan_start())?.position;
        bundle::pack(&dir, shop.to.major, &placeholders, &file)?;
        // Otherwise, the sync of the new data would write these files, too.
        [shop.old(), dir].iter().try_for_each(|dir| files::remove_tree(dir))?;
        Ok(Bundle {
            checkpoint,
            old_end,
            system_identifier: new.system_identifier,
            new_end,
            hash: bundle::hash(&file)?,
        })
    })
    .await
}
