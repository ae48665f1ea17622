//! What an upgrade would damage or lose, although `pg_upgrade` accepts it. Each text includes its remedy.

use std::path::Path;

use howdah_core::Problem;
use howdah_core::text::shell_path;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::session::{Session, SessionError, Slot};
use howdah_pgdata::{slots, versions};

use super::survey::{LIMIT, Needs, Survey, texts};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::problems::own_settings::ARCHIVES;
use crate::upgrade_files::file_name;

/// The segments that wait for the archiver are archived while clients wait.
const MAX_UNARCHIVED: usize = 8;

/// Each member asks this of its own machine and server.
pub(super) async fn of_member(
    postgres: &LocalPostgres,
    to: u32,
    needs: &Needs,
) -> Result<Vec<String>, RequestError> {
    let mut found = Vec::new();
    let data_dir = postgres.data_dir();
    let me = &postgres.context.config.name;
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let are_on = needs.has_checksums;
    if are_on != control.data_checksums {
        let (state, option) = if are_on { ("off", "--enable") } else { ("on", "--disable") };
        found.push(format!(
            "data checksums are {state}, unlike on the leader; run `howdah fence {me}`, there \
             `pg_checksums {option} -D {}`, and `howdah unfence {me}`",
            shell_path(&data_dir)
        ));
    }
    found.extend(of_debian(&data_dir).map(|problem| problem.to_string()));
    let state = postgres.state();
    let session = postgres.sessions.session(LIMIT).await?;
    if state.first_upstream() != Some(me) {
        let is_lost = |slot: &Slot| {
            !slot.synced && !slots::is_of_member(slot) && state.kept_slot(&slot.name).is_none()
        };
        for Slot { name, .. } in session.probe().await?.slots.into_iter().filter(is_lost) {
            found.push(format!(
                "a standby loses its slot {name}; stop the consumer, and run SELECT pg_drop_replication_slot('{name}') there"
            ));
        }
    } else if state.leader_has(howdah_core::cluster::Unfit::OtherCollation) {
        let text = "a collation has changed since the indexes were built, and the upgrade would erase the record of this; \
                    first do what `howdah doctor` advises";
        found.push(text.to_owned());
    }
    let sql = "SELECT DISTINCT auth_method FROM pg_hba_file_rules WHERE auth_method IS NOT NULL";
    for method in texts(&session, sql).await? {
        if !versions::with_hba_keyword(&method).contains(&to) {
            found.push(format!(
                "PostgreSQL {to} has no method {method}; replace its lines in postgresql.pg_hba"
            ));
        }
    }
    Ok(found)
}

fn of_debian(data_dir: &Path) -> Option<Problem> {
    let (major, file) = howdah_pgdata::conf::adopted_conf::debian_cluster(data_dir)?;
    let is_upgraded = howdah_pgdata::install::data_major(data_dir)? != major;
    Some(Problem::DebianCluster { major, file: file.display().to_string(), is_upgraded })
}

/// The problem of a machine on which Debian lists the data as a cluster of its own.
pub async fn debian_cluster(postgres: &LocalPostgres) -> Option<Problem> {
    let data_dir = postgres.data_dir();
    howdah_os::spawn_blocking(move || of_debian(&data_dir)).await.ok()?
}

/// Whether the user's own command or library archives the WAL.
pub(super) async fn uses_archiver(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<bool, SessionError> {
    Ok(!postgres.context.cluster.has_own_archive()
        && session.row(ARCHIVES).await?.flag(0, "archiving")?)
}

/// The number of files that wait for PostgreSQL's archiver.
pub(super) fn unarchived(data_dir: &Path) -> Result<usize, RequestError> {
    let marks = entries(&data_dir.join("pg_wal/archive_status"))?;
    Ok(marks.iter().filter(|path| file_name(path).ends_with(".ready")).count())
}

impl Survey {
    /// What `pg_upgrade` does not carry over.
    pub(super) async fn add_losses(&mut self, session: &Session) -> Result<(), SessionError> {
        let sql = "SELECT format('the replication origin %s is lost; note its position, and create it again', roname)
            FROM pg_replication_origin WHERE roname !~ '^pg_[0-9]+(_[0-9]+)?$'
            UNION ALL SELECT 'the timestamps of earlier commits are lost' WHERE current_setting('track_commit_timestamp')::bool";
        self.notes.extend(texts(session, sql).await?);
        Ok(())
    }

    /// The same value of `max_locks_per_transaction` can mean fewer locks in the new version.
    pub(super) async fn add_lock_table(
        &mut self,
        session: &Session,
        from: u32,
        to: u32,
    ) -> Result<(), SessionError> {
        let factor = versions::default_locks(to) / versions::default_locks(from);
        let sql = format!(
            "SELECT setting::int8 * {factor} FROM pg_settings
            WHERE name = 'max_locks_per_transaction' AND source <> 'default' AND NOT pending_restart AND {factor} > 1"
        );
        for locks in texts(session, &sql).await? {
            self.notes.push(format!(
                "for as many locks as now, PostgreSQL {to} needs max_locks_per_transaction = {locks}; unless you have raised it for \
                 this reason already, set it now, and leave the restart to the upgrade"
            ));
        }
        Ok(())
    }

    /// Howdah analyzes no foreign table, because that can read all rows of another server.
    pub(super) async fn add_foreign_tables(
        &mut self,
        session: &Session,
    ) -> Result<(), SessionError> {
        let sql = "SELECT format('foreign tables lose their statistics; afterwards, run this in the database %s: ANALYZE %s',
                current_database(), string_agg(format('%s.%I', relnamespace::regnamespace, relname), ', ' ORDER BY oid))
            FROM pg_class WHERE relkind = 'f' AND oid IN (SELECT starelid FROM pg_statistic) HAVING count(*) > 0";
        self.notes.extend(texts(session, sql).await?);
        Ok(())
    }

    /// A dump would grant rights to a role that no longer exists. PostgreSQL's own error names neither the extension nor a remedy.
    pub(super) async fn add_dropped_roles(
        &mut self,
        session: &Session,
    ) -> Result<(), SessionError> {
        let sql = "SELECT DISTINCT format('the extension %I in the database %s has privileges of a role that was dropped; '
                'drop the extension, and create it again', extname, current_database())
            FROM pg_init_privs p, aclexplode(nullif(initprivs, '{}')) a, pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
            WHERE (d.classid, d.objid, d.deptype) = (p.classoid, p.objoid, 'e')
                AND NOT ARRAY[a.grantor, a.grantee] <@ ARRAY(SELECT oid FROM pg_roles UNION SELECT 0)";
        self.obstacles.extend(texts(session, sql).await?);
        Ok(())
    }

    pub(super) async fn add_archive(
        &mut self,
        postgres: &LocalPostgres,
        session: &Session,
    ) -> Result<(), RequestError> {
        if !uses_archiver(postgres, session).await? {
            return Ok(());
        }
        let sql = "SELECT coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false) FROM pg_stat_archiver";
        let fails = session.row(sql).await?.flag(0, "a failure")?;
        let waiting = unarchived(&postgres.data_dir())?;
        if waiting > if fails { 0 } else { MAX_UNARCHIVED } {
            self.obstacles.push(format!("{waiting} WAL files wait for archive_command; let it catch up, and see PostgreSQL's log if it fails"));
        }
        let note = "the new version begins again with timeline 1, so the names of its WAL files can collide with old ones; \
                    after the upgrade, give archive_command a new archive, and take a backup";
        self.notes.push(note.to_owned());
        Ok(())
    }
}
