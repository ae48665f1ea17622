//! A PostgreSQL server outside the cluster that subscribes to one table, through the logical slot `cdc`.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::cluster::{PASSWORD, printed};
use crate::{Cluster, TestEnv, wait_for};

/// The value of `slots` in the cluster-wide settings.
pub const SLOTS: &str = "{cdc: {type: logical, database: postgres, plugin: pgoutput}}";
/// Whether a server could continue the slot.
pub const HAS_SLOT: &str = "SELECT count(*) = 1 FROM pg_replication_slots s WHERE slot_name = 'cdc' AND NOT temporary \
    AND confirmed_flush_lsn IS NOT NULL AND wal_status <> 'lost' \
    AND (NOT pg_is_in_recovery() OR to_jsonb(s) ->> 'synced' IS DISTINCT FROM 'false')";
const PORT: u16 = 5432;
const SETTINGS: &str = "-c listen_addresses= -c shared_buffers=16MB -c fsync=off -c wal_level=logical -c wal_retrieve_retry_interval=500ms \
    -c wal_receiver_timeout=10s -c wal_receiver_status_interval=1s";

/// What the primary needs before the slot is created.
pub fn publication(table: &str) -> String {
    format!("ALTER ROLE tester REPLICATION; CREATE PUBLICATION cdc FOR TABLE {table}")
}

pub struct Subscriber {
    test_env: TestEnv,
    dir: PathBuf,
    /// A query for the number and the checksum of the rows.
    digest: String,
    /// A query for all rows.
    rows: String,
}

impl Subscriber {
    /// The table has one column. Here, it has no key, so that a row that arrives twice is noticed.
    pub async fn start(cluster: &Cluster, table: &str, column: &str) -> Result<Self> {
        let (test_env, dir) = (cluster.test_env.clone(), cluster.test_env.dir.join("subscriber"));
        printed(
            test_env.postgres_command("initdb").args(["--no-sync", "-U", "postgres"]).arg(&dir),
        )?;
        let options = format!("{SETTINGS} -p {PORT} -k {}", dir.display());
        let mut pg_ctl = test_env.postgres_command("pg_ctl");
        printed(
            pg_ctl
                .args(["start", "-o", &options, "-D"])
                .arg(&dir)
                .arg("-l")
                .arg(dir.with_extension("log")),
        )?;
        let digest = format!(
            "SELECT count(*), md5(string_agg({column}::text, ',' ORDER BY {column})) FROM {table}"
        );
        let subscriber =
            Self { test_env, dir, digest, rows: format!("SELECT {column} FROM {table}") };
        let (hosts, ports): (Vec<_>, Vec<_>) =
            cluster.members.iter().map(|it| (it.host.as_str(), it.pg_port.to_string())).unzip();
        subscriber.psql(&format!("CREATE TABLE {table} ({column} bigint)"))?;
        let create = format!(
            "CREATE SUBSCRIPTION cdc CONNECTION 'host={} port={} user=tester password={PASSWORD} dbname=postgres \
             target_session_attrs=primary tcp_user_timeout=3000 keepalives_idle=2 keepalives_interval=1' \
             PUBLICATION cdc WITH (create_slot = false, copy_data = false)",
            hosts.join(","),
            ports.join(",")
        );
        // A standby can restart for the new slot, and libpq does not try the next host if a server ends a new connection.
        wait_for("the subscription", || async { subscriber.psql(&create) }).await?;
        Ok(subscriber)
    }

    pub fn psql(&self, sql: &str) -> Result<String> {
        printed(&mut self.psql_command(sql))
    }

    pub fn psql_command(&self, sql: &str) -> std::process::Command {
        self.test_env.psql_command(&self.dir, PORT, sql)
    }

    /// Creates the table `feed` on both sides, and lets the cluster subscribe to it without any option.
    pub fn publish_feed(&self, leader: &crate::Member) -> Result<()> {
        self.psql(
            "CREATE TABLE feed (id bigserial PRIMARY KEY); CREATE PUBLICATION feed FOR TABLE feed",
        )?;
        leader.psql("CREATE TABLE feed (id bigint PRIMARY KEY)")?;
        let source =
            format!("host={} port={PORT} user=postgres dbname=postgres", self.dir.display());
        leader
            .psql(&format!("CREATE SUBSCRIPTION feed CONNECTION '{source}' PUBLICATION feed"))
            .map(drop)
    }

    /// Like [`Self::has_rows_of`], but it may have further rows.
    pub async fn has_at_least_rows_of(
        &self,
        primary: impl Fn(&str) -> Result<String>,
    ) -> Result<u64> {
        wait_for("the subscriber has the primary's rows", || async {
            let (expected, found) = (primary(&self.rows)?, self.psql(&self.rows)?);
            let found: std::collections::BTreeSet<&str> = found.lines().collect();
            let missing: Vec<&str> = expected.lines().filter(|row| !found.contains(row)).collect();
            ensure!(
                missing.is_empty(),
                "{} rows are missing, such as {:?}",
                missing.len(),
                missing.first()
            );
            Ok(expected.lines().count() as u64)
        })
        .await
    }

    /// Waits until it has exactly the rows of the server that `primary` queries, and returns their number.
    pub async fn has_rows_of(&self, primary: impl Fn(&str) -> Result<String>) -> Result<u64> {
        wait_for("the subscriber has the primary's rows", || async {
            let (expected, found) = (primary(&self.digest)?, self.psql(&self.digest)?);
            ensure!(found == expected, "number and checksum are {found} instead of {expected}");
            Ok(found.split('|').next().unwrap_or_default().parse()?)
        })
        .await
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut pg_ctl = self.test_env.postgres_command("pg_ctl");
        let _ = pg_ctl.args(["stop", "--mode=immediate", "-D"]).arg(&self.dir).output();
    }
}

/// Waits until each member could continue the slot. A new copy needs a snapshot in the WAL that the consumer has passed.
pub async fn wait_for_copies(cluster: &Cluster) -> Result<()> {
    let snapshot = "DO $$ BEGIN IF current_setting('server_version_num')::int >= 160000 \
                    THEN PERFORM pg_log_standby_snapshot(); ELSE CHECKPOINT; END IF; END $$";
    wait_for("all members have the logical slot", || async {
        for member in &cluster.members {
            if member.psql(HAS_SLOT)? != "t" {
                cluster.members[cluster.leader().await?].psql(snapshot)?;
                anyhow::bail!("{} does not have it", member.name);
            }
        }
        Ok(())
    })
    .await
}
