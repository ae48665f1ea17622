//! Keeps clients from writing: here until the end, and at the source from the pause on.
//!
//! `default_transaction_read_only` only tells clients which server to choose; `BEGIN READ WRITE` overrides it. Each table therefore gets a
//! trigger. It does not fire for a subscription.

use crate::catalog::RELATIONS;
use crate::claim::{HAS_SCHEMA, TAKE_TURN};
use crate::job::Job;
use crate::side::{Result, Side};

/// What an operator runs at the source if the cluster is lost during the pause.
pub const REOPEN_BY_HAND: &str = "BEGIN READ WRITE; SELECT howdah_migration.reopen(); COMMIT;";
/// A server has room for only some thousand locks.
pub(crate) const TABLES_IN_TRANSACTION: usize = 200;

/// Does nothing if the source was never closed.
pub(crate) const REOPEN: &str = "DO 'BEGIN IF EXISTS (SELECT FROM pg_namespace WHERE nspname = ''howdah_migration'') \
    THEN PERFORM howdah_migration.reopen(); END IF; END'";
const HERE: &str = "CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS \
    'BEGIN RAISE read_only_sql_transaction USING MESSAGE = ''this copy is incomplete, and accepts writes only after howdah migrate --finish''; END'";
/// The server hides the kind of another role's session. One that this role may not end is stopped by the triggers.
const CLIENTS: &str = "SELECT pid FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid \
    WHERE datname = current_database() AND pid <> pg_backend_pid() AND coalesce(backend_type, 'client backend') = 'client backend' \
    AND application_name !~ '^howdah( migrate .{8})?$' \
    AND (current_setting('is_superuser')::bool OR NOT rolsuper AND (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))";

/// The functions at the source. The state is a view, because a table would reach the source's subscribers. `reopen` replaces the
/// function of the triggers, because dropping them would wait for each reader.
pub(crate) fn functions() -> String {
    format!(
        r"CREATE OR REPLACE FUNCTION howdah_migration.record(bigint, bool, bool, timestamptz, timestamptz) RETURNS void
    LANGUAGE plpgsql AS $$ BEGIN
        EXECUTE format('CREATE OR REPLACE VIEW howdah_migration.state AS SELECT %L::bigint AS id, %L::bool AS is_closed,
            %L::bool AS was_read_only, %L::timestamptz AS closed_at, %L::timestamptz AS reopened_at', $1, $2, $3, $4, $5);
    END $$;
    CREATE OR REPLACE FUNCTION howdah_migration.close() RETURNS void LANGUAGE plpgsql AS $$ DECLARE state record; BEGIN
        SELECT * INTO state FROM howdah_migration.state;
        IF NOT state.is_closed THEN
            PERFORM howdah_migration.record(state.id, true, (SELECT split_part(entry, '=', 2)::bool FROM pg_db_role_setting s
                JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry WHERE datname = current_database()
                AND setrole = 0 AND entry ~* '^default_transaction_read_only='), clock_timestamp(), NULL);
        END IF;
        EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database());
        CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN IF current_setting(''howdah_migration.passes'', true) = ''on'' THEN RETURN NULL; END IF;
            RAISE read_only_sql_transaction USING MESSAGE = ''this database has moved to another server''; END';
    END $$;
    CREATE OR REPLACE FUNCTION howdah_migration.reopen() RETURNS void LANGUAGE plpgsql AS $$ DECLARE state record; BEGIN
        {TAKE_TURN};
        SELECT * INTO state FROM howdah_migration.state;
        IF state.is_closed THEN
            EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = %s', current_database(),
                CASE state.was_read_only WHEN true THEN 'on' WHEN false THEN 'off' ELSE 'DEFAULT' END);
            PERFORM howdah_migration.record(state.id, false, state.was_read_only, state.closed_at, clock_timestamp());
        END IF;
        CREATE OR REPLACE FUNCTION howdah_migration.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    END $$"
    )
}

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
    let sql = "SELECT format('DROP TRIGGER IF EXISTS %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger \
        WHERE tgname IN ('howdah_migration', 'howdah_migration_change')";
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
    Ok(source.holds(HAS_SCHEMA).await?
        && source.holds("SELECT is_closed FROM howdah_migration.state").await?)
}

impl Job {
    fn record_open(&self) -> String {
        format!("SELECT howdah_migration.record({}, false, false, NULL, NULL)", self.id)
    }

    pub(crate) async fn close_source(&self, source: &Side, step: u32) -> Result<()> {
        // A failover of the source must not undo this.
        let claim = format!("SET LOCAL synchronous_commit = on; {}", self.claim(step));
        let create = match source.holds(HAS_SCHEMA).await? {
            true => String::new(),
            false => {
                format!("CREATE SCHEMA howdah_migration; {}; {}", functions(), self.record_open())
            }
        };
        source.run(&format!("{claim}; {create}; {claim}; SELECT howdah_migration.close()")).await?;
        end_sessions(source, "true").await?;
        add_triggers(source, &claim).await
    }

    pub(crate) async fn reopen_source(&self, source: &Side, step: u32) -> Result<()> {
        let claim = self.claim(step);
        source.run_when_unlocked(&format!("{claim}; {REOPEN}")).await?;
        if !source.holds(HAS_SCHEMA).await? {
            return Ok(());
        }
        let in_pause = "SELECT coalesce(backend_start BETWEEN closed_at AND reopened_at + '1 s', true) \
            FROM howdah_migration.state WHERE closed_at IS NOT NULL";
        end_sessions(source, in_pause).await?;
        source.run(&format!("{claim}; {}", self.record_open())).await
    }

    /// Each table is locked only for a moment, because the application is running.
    pub(crate) async fn remove_fence(&self, source: &Side, step: u32) -> Result<()> {
        if !source.holds(HAS_SCHEMA).await? {
            return Ok(());
        }
        let first = format!("{}; SET LOCAL lock_timeout = '50ms'", self.claim(step));
        drop_triggers(source, &first, 1).await?;
        source.run_when_unlocked(&format!("{first}; DROP SCHEMA howdah_migration CASCADE")).await
    }
}
