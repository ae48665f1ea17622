//! The transaction on the leader that creates the objects and fills the tables.

use std::time::Duration;

use howdah_migration::side::{Result, Side, error};
use howdah_pgdata::session::literal;
use parking_lot::Mutex;

use crate::foreign_keys::{self, ForeignKey};
use crate::job::{Job, Server};
use crate::order::RestoredTable;
use crate::rows::RowCopy;

/// Sessions queue behind a statement that waits for a lock. This is shorter than the default `deadlock_timeout`, so none of them fails.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '500ms'";
const LOCK_PAUSE: Duration = Duration::from_secs(1);
/// After this many attempts, the restore gives way to sessions that wait for it, because it may be waiting for them.
const PATIENT_ATTEMPTS: u32 = 30;
const BLOCKS_OTHERS: &str = "SELECT true FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)) LIMIT 1";
/// The user's functions in indexes and checks can need the path of the database's owner. All other names in a dump are qualified.
pub(crate) const USERS_PATH: &str = r#"SELECT concat_ws(', ', 'pg_catalog', replace(coalesce((
        SELECT nullif(substr(entry, 13), '""') FROM pg_db_role_setting, unnest(setconfig) entry
        WHERE starts_with(entry, 'search_path=') AND setdatabase IN (0, d.oid) AND setrole IN (0, datdba)
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public'), '"$user"', datdba::regrole::text), 'pg_temp')
    FROM pg_database d WHERE datname = current_database()"#;

#[derive(Debug, Default)]
pub(crate) struct Load {
    /// The tables that exist. They must be empty.
    pub filled: Vec<String>,
    /// The statements that create the others.
    pub before_rows: String,
    pub copies: Vec<RowCopy>,
    pub after_rows: String,
    /// The materialized views that had rows.
    pub views: Vec<String>,
    /// The statements that lock present tables, or that no rollback undoes. They come just before the commit.
    pub last: Vec<String>,
    pub keys: Vec<ForeignKey>,
}

/// A transaction that was asked to commit.
struct Sent {
    xid: String,
    tables: Vec<RestoredTable>,
    keys: Vec<ForeignKey>,
}

/// The refusal to overwrite a table.
pub(crate) fn has_rows(table: &str) -> howdah_migration::MigrationError {
    error(format!(
        "{table} exists and has rows, and a restore overwrites nothing; restore it beside them with --into NAME, \
         and see its last large changes with --dry-run"
    ))
}

impl Job {
    /// Runs statements in an open transaction. While it waits between two attempts, it holds none of their locks.
    pub async fn run_when_unlocked(&self, leader: &Side, sql: &str) -> Result<()> {
        let mut attempts = 0;
        loop {
            match leader
                .run(&format!("SAVEPOINT step; {LOCK_TIMEOUT}; {sql}\n; RELEASE step"))
                .await
            {
                Err(why) if why.is_lock_timeout() => {
                    leader.run("ROLLBACK TO step; RELEASE step").await?
                }
                result => return result,
            }
            attempts += 1;
            if attempts >= PATIENT_ATTEMPTS && leader.holds(BLOCKS_OTHERS).await? {
                return Err(error(
                    "the restore and other sessions wait for each other's locks; stop the application for a moment, and try again",
                ));
            }
            self.show(|| "waiting for a lock; `howdah top` shows the long transactions".to_owned());
            tokio::time::sleep(LOCK_PAUSE).await;
        }
    }

    /// Commits the load, also across a change of leader, and then checks its foreign keys.
    pub async fn load(&self, private: &Side, load: &Load) -> Result<()> {
        let sent = Mutex::new(None);
        let attempt = || async {
            let leader = self.session(Server::Leader, &self.order.database).await?;
            let earlier = sent.lock().take();
            match earlier {
                Some(earlier) if has_arrived(&leader, &earlier).await? => {
                    *sent.lock() = Some(earlier)
                }
                _ => *sent.lock() = Some(Box::pin(self.write((private, &leader), load)).await?),
            }
            let commit = "SET LOCAL synchronous_commit = on; COMMIT";
            self.during("waiting for the standbys", leader.run(commit)).await
        };
        self.with_leader(attempt).await?;
        let Some(Sent { tables, keys, .. }) = sent.into_inner() else { return Ok(()) };
        self.outcome.lock().tables = tables;
        for key in &keys {
            let validate = || async {
                let leader = self.session(Server::Leader, &self.order.database).await?;
                leader.run("SET lock_timeout = 0").await?;
                self.validate(&leader, key).await
            };
            self.with_leader(validate).await.map_err(|why| {
                error(format!(
                    "the rows are restored, but foreign keys of {} remain NOT VALID: {why}",
                    key.table
                ))
            })?;
        }
        Ok(())
    }

    /// All of the transaction except its commit.
    async fn write(&self, (private, leader): (&Side, &Side), load: &Load) -> Result<Sent> {
        // The default privileges of the superuser must not be added to those that the objects had.
        let creator = format!("howdah_restore_{:08x}", rand::random::<u32>());
        let path = literal(&leader.value::<String>(USERS_PATH).await?);
        let as_user =
            format!("SET LOCAL ROLE {creator}; SELECT set_config('search_path', {path}, true)");
        let as_howdah = "SET LOCAL search_path = pg_catalog";
        leader.run(&format!("BEGIN; CREATE ROLE {creator} SUPERUSER")).await?;
        let locks = load.filled.iter().map(|table| format!("LOCK ONLY {table} IN EXCLUSIVE MODE;"));
        self.run_when_unlocked(leader, &String::from_iter(locks)).await?;
        for table in &load.filled {
            if leader.holds(&format!("SELECT true FROM ONLY {table} LIMIT 1")).await? {
                return Err(has_rows(table));
            }
        }
        self.run_when_unlocked(leader, &format!("{as_user}; {}", load.before_rows)).await?;
        self.copy_rows((private, leader), &load.copies).await?;
        let analyze =
            String::from_iter(load.copies.iter().map(|copy| format!("ANALYZE {};", copy.to)));
        let indexes = format!("{as_user}; {}\n; {analyze} {as_howdah}", load.after_rows);
        self.during("creating the indexes", self.run_when_unlocked(leader, &indexes)).await?;
        let tables = self.compare((private, leader), &load.copies).await?;
        let violated = self
            .during("checking the foreign keys", foreign_keys::violated(leader, &load.filled))
            .await?;
        self.refresh_views(leader, &load.views, &as_user).await?;
        let mut last = vec![as_user];
        last.extend(load.last.iter().cloned());
        last.extend(violated.iter().map(ForeignKey::removal));
        let keys = [&load.keys[..], &violated].concat();
        last.extend(keys.iter().map(ForeignKey::addition));
        last.push(format!("RESET ROLE; REASSIGN OWNED BY {creator} TO SESSION_USER; DROP ROLE {creator}; {as_howdah}"));
        self.run_when_unlocked(leader, &last.join("\n;")).await?;
        Ok(Sent { xid: leader.value("SELECT pg_current_xact_id()").await?, tables, keys })
    }
}

/// Whether a new leader has the transaction whose commit was not answered. It may have given the same id to another one.
async fn has_arrived(leader: &Side, sent: &Sent) -> Result<bool> {
    let xid = format!("{}::xid8", literal(&sent.xid));
    let is_committed = format!(
        "CASE WHEN {xid} < pg_current_xact_id() THEN pg_xact_status({xid}) = 'committed' END"
    );
    if !leader.holds(&is_committed).await? {
        return Ok(false);
    }
    for RestoredTable { name, rows } in &sent.tables {
        let exists = format!("to_regclass({}) IS NOT NULL", literal(name));
        if !leader.holds(&exists).await?
            || *rows > 0 && !leader.holds(&format!("SELECT true FROM ONLY {name} LIMIT 1")).await?
        {
            return Ok(false);
        }
    }
    // The commit of this transaction waits until the standbys have the earlier one, too.
    leader.run("BEGIN; CREATE TEMP TABLE howdah_restore () ON COMMIT DROP").await.map(|()| true)
}
