//! Keeps clients from writing: here until the end, and at the source from the pause on.
//!
//! `default_transaction_read_only` only tells clients which server to choose; `BEGIN READ WRITE` overrides it. Each table therefore gets a
//! trigger. It does not fire for a subscription.

use howdah_pgdata::session::literal;

use crate::catalog::RELATIONS;
use crate::job::Job;
use crate::side::{Result, Side};

/// What an operator runs at the source if the cluster is lost during the pause.
pub const REOPEN_BY_HAND: &str = "BEGIN READ WRITE; SELECT howdah_migration.reopen(); COMMIT;";
/// A server has room for only some thousand locks.
pub(crate) const TABLES_IN_TRANSACTION: usize = 200;

/// `claim` keeps a former leader from undoing the work of a later step (rule M3). `reopen` replaces the function of the triggers,
/// because dropping them would wait for each reader. Both let their transaction pass the triggers, because an event trigger may log its DDL.
const AT_SOURCE: &str = r"CREATE SCHEMA howdah_migration;
    CREATE TABLE howdah_migration.marks (id int PRIMARY KEY, mark bigint);
    INSERT INTO howdah_migration.marks VALUES (1, 0);
    CREATE TABLE howdah_migration.state (id bigint PRIMARY KEY, step bigint, is_closed bool, was_read_only bool,
        closed_at timestamptz, reopened_at timestamptz);
    CREATE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE FUNCTION howdah_migration.claim(bigint, bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        PERFORM set_config('howdah_migration.passes', 'on', true);
        UPDATE howdah_migration.state SET step = $2 WHERE id = $1 AND step <= $2;
        IF NOT FOUND THEN RAISE 'a later step of the migration has taken over'; END IF;
    END $$;
    CREATE FUNCTION howdah_migration.close() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        UPDATE howdah_migration.state SET is_closed = true, closed_at = clock_timestamp(), reopened_at = NULL,
            was_read_only = EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry
                WHERE datname = current_database() AND setrole = 0 AND entry ~* '^default_transaction_read_only=(on|t|y|1)')
            WHERE NOT is_closed;
        EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database());
        CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN IF current_setting(''howdah_migration.passes'', true) = ''on'' THEN RETURN NULL; END IF;
            RAISE read_only_sql_transaction USING MESSAGE = ''this database has moved to another server''; END';
    END $$;
    CREATE FUNCTION howdah_migration.reopen() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        PERFORM set_config('howdah_migration.passes', 'on', true);
        IF (SELECT is_closed AND NOT was_read_only FROM howdah_migration.state FOR UPDATE) THEN
            EXECUTE format('ALTER DATABASE %I RESET default_transaction_read_only', current_database());
        END IF;
        UPDATE howdah_migration.state SET is_closed = false, reopened_at = clock_timestamp() WHERE is_closed;
        CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    END $$";
const HERE: &str = "CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS \
    'BEGIN RAISE read_only_sql_transaction USING MESSAGE = ''this database accepts writes after howdah migrate --finish''; END'";
/// The server hides the kind of another role's session. One that this role may not end is stopped by the triggers.
const CLIENTS: &str = "SELECT pid FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid \
    WHERE datname = current_database() AND pid <> pg_backend_pid() AND coalesce(backend_type, 'client backend') = 'client backend' \
    AND application_name !~ '^howdah( migrate .{8})?$' \
    AND (current_setting('is_superuser')::bool OR NOT rolsuper AND (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))";

/// Ends the sessions of clients that meet the condition. Their default for transactions is that of their login.
pub(crate) async fn end_sessions(side: &Side, condition: &str) -> Result<()> {
    let pids = side.texts(&format!("{CLIENTS} AND ({condition})")).await?;
    side.run(&format!(
        "SELECT pg_terminate_backend(pid) FROM unnest(ARRAY[{}]::int[]) pid",
        pids.join(", ")
    ))
    .await
}

/// The lock waits for each transaction that has written to the table, so no commit can follow. Each transaction begins with the
/// statement `first`.
async fn add_triggers(side: &Side, first: &str) -> Result<()> {
    let sql = format!(
        "SELECT format('LOCK ONLY %s IN SHARE ROW EXCLUSIVE MODE', name) || CASE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid \
             AND tgname = 'howdah_migration') THEN '' ELSE format('; CREATE TRIGGER howdah_migration BEFORE INSERT OR UPDATE OR DELETE \
             OR TRUNCATE ON %s EXECUTE FUNCTION howdah_migration.refuse()', name) END \
         FROM {RELATIONS} WHERE relkind IN ('r', 'p') AND (extension IS NULL OR pg_has_role(relowner, 'USAGE') \
             AND oid IN (SELECT unnest(extconfig) FROM pg_extension))"
    );
    for statements in side.texts(&sql).await?.chunks(TABLES_IN_TRANSACTION) {
        side.run_when_unlocked(&format!("{first}; {}", statements.join("; "))).await?;
    }
    Ok(())
}

pub(crate) async fn drop_triggers(
    side: &Side,
    first: &str,
    tables_in_transaction: usize,
) -> Result<()> {
    let sql = "SELECT format('DROP TRIGGER IF EXISTS howdah_migration ON %s', tgrelid::regclass) FROM pg_trigger WHERE tgname = 'howdah_migration'";
    for statements in side.texts(sql).await?.chunks(tables_in_transaction) {
        side.run_when_unlocked(&format!("{first}; {}", statements.join("; "))).await?;
    }
    Ok(())
}

pub(crate) async fn close_target(target: &Side) -> Result<()> {
    target.run(HERE).await?;
    add_triggers(target, "SELECT").await
}

pub(crate) async fn is_closed(source: &Side) -> Result<bool> {
    source.holds("SELECT is_closed FROM howdah_migration.state").await
}

/// The id of the migration that has objects at the source.
pub(crate) async fn owner(source: &Side) -> Result<Option<u32>> {
    if !source.holds("to_regnamespace('howdah_migration') IS NOT NULL").await? {
        return Ok(None);
    }
    source.value("SELECT id FROM howdah_migration.state").await.map(Some)
}

impl Job {
    /// The first statement of each transaction that changes something at the source.
    pub(crate) fn claim(&self, step: u32) -> String {
        format!("SELECT howdah_migration.claim({}, {step})", self.id)
    }

    pub(crate) async fn create_fence(&self, source: &Side, step: u32) -> Result<()> {
        let comment = literal(&format!(
            "`howdah migrate` moves this database into the cluster {}",
            self.node.config.scope
        ));
        let state =
            format!("INSERT INTO howdah_migration.state VALUES ({}, {step}, false)", self.id);
        source
            .run(&format!("{AT_SOURCE}; {state}; COMMENT ON SCHEMA howdah_migration IS {comment}"))
            .await
    }

    pub(crate) async fn close_source(&self, source: &Side, step: u32) -> Result<()> {
        // A failover of the source must not undo this.
        let claim = format!("SET LOCAL synchronous_commit = on; {}", self.claim(step));
        source.run(&format!("{claim}; SELECT howdah_migration.close()")).await?;
        end_sessions(source, "true").await?;
        add_triggers(source, &claim).await
    }

    pub(crate) async fn reopen_source(&self, source: &Side, step: u32) -> Result<()> {
        source
            .run_when_unlocked(&format!("{}; SELECT howdah_migration.reopen()", self.claim(step)))
            .await?;
        let in_pause = "SELECT coalesce(backend_start BETWEEN closed_at AND reopened_at + '1 s', true) \
            FROM howdah_migration.state WHERE closed_at IS NOT NULL";
        end_sessions(source, in_pause).await?;
        source
            .run(&format!(
                "{}; UPDATE howdah_migration.state SET closed_at = NULL",
                self.claim(step)
            ))
            .await
    }

    /// Each table is locked only for a moment, because the application is running.
    pub(crate) async fn drop_source_triggers(&self, source: &Side, step: u32) -> Result<()> {
        drop_triggers(source, &format!("SET LOCAL lock_timeout = '200ms'; {}", self.claim(step)), 1)
            .await
    }
}
