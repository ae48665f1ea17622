//! A source as the providers describe theirs: no superuser, roles and an extension of its own, and only TLS.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_pki::{CertificateAuthority, Role, ca};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::programs::plain_server::PlainServer;
use howdah_tests::seeded_rng::number;
use howdah_tests::{Cluster, keys, versions};

pub const SECRET: &str = r"s3cr'et \of-the-source";
const ROLES: &str = "CREATE ROLE rdsadmin SUPERUSER; CREATE ROLE rds_superuser IN ROLE pg_signal_backend, pg_monitor; \
    CREATE ROLE admin LOGIN CREATEDB CREATEROLE REPLICATION BYPASSRLS IN ROLE rds_superuser";
const ORDERS: &str = "CREATE TABLE orders (id bigserial PRIMARY KEY, n int); GRANT ALL ON orders, orders_id_seq TO tester";
/// It stands for a provider's own.
pub const EXCLUSION: [&str; 2] = ["--exclude-extension", "pg_buffercache"];

pub struct Source<'a> {
    pub server: PlainServer,
    dsn: String,
    test_env: &'a howdah_tests::TestEnv,
}

impl<'a> Source<'a> {
    /// `SOURCE` is its major version; by default, that of the cluster.
    pub fn start(cluster: &Cluster, test_env: &'a howdah_tests::TestEnv) -> Result<Self> {
        let (dir, programs) = (
            test_env.dir.join("provider"),
            match number("SOURCE") {
                Some(major) => versions::programs(major.try_into()?)?,
                None => test_env.bin_dir.clone(),
            },
        );
        let authority =
            CertificateAuthority::create(&dir.join("ca"), keys::SCOPE, ca::CA_LIFETIME)?;
        keys::issue(&authority, Role::Member, "source", &["localhost"], &dir, test_env.user)?;
        let files = keys::paths(&dir);
        let parameters = format!(
            "wal_level = logical\nssl = on\nssl_cert_file = '{}'\nssl_key_file = '{}'\nmax_locks_per_transaction = 256\nfsync = off",
            files.cert.display(),
            files.key.display()
        );
        let server = PlainServer::of_version(cluster, &programs, &parameters)?;
        let rules = "local all all trust\nhost all tester 127.0.0.1/32 scram-sha-256\nhostssl all all 127.0.0.1/32 scram-sha-256\n";
        fs::write(server.dir.join("pg_hba.conf"), rules)?;
        server.pg_ctl(&["reload"])?;
        server.psql(&format!(
            "{ROLES} PASSWORD $${SECRET}$$; CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'"
        ))?;
        let dsn = format!(
            "host=localhost port={} user=admin sslmode=verify-full sslrootcert={}",
            server.port,
            files.ca.display()
        );
        Ok(Self { server, dsn, test_env })
    }

    /// It has the table `orders`, and what `sql` creates.
    pub fn create(&self, database: &str, sql: &str) -> Result<()> {
        self.server.psql(&format!("CREATE DATABASE {database} OWNER admin"))?;
        self.as_superuser(database, "CREATE EXTENSION pg_buffercache")?;
        self.sql(database, ORDERS)?;
        self.sql(database, sql).map(drop)
    }

    pub fn program(&self, name: &str, database: &str) -> Command {
        let mut command = self.test_env.postgres_command(name);
        command
            .env("PGPASSWORD", SECRET)
            .env("HOME", "/nonexistent")
            .arg(format!("{} dbname={database}", self.dsn));
        command
    }

    pub fn sql(&self, database: &str, sql: &str) -> Result<String> {
        printed(self.program("psql", database).args(["-XqAtc", sql]))
    }

    pub fn as_superuser(&self, database: &str, sql: &str) -> Result<String> {
        printed(
            self.test_env
                .psql_command(&self.server.dir, self.server.port, sql)
                .args(["-d", database]),
        )
    }

    /// The first command.
    pub fn migrate(&self, cluster: &Cluster, database: &str) -> Command {
        let mut command = cluster.howdah_command(&[
            "migrate",
            "--yes",
            &format!("{} dbname={database}", self.dsn),
        ]);
        command.args(EXCLUSION).env("PGPASSWORD", SECRET);
        command
    }

    /// The sorted lines of a dump.
    pub fn dump(&self, cluster: &Cluster, database: &str, options: &[&str]) -> Result<Vec<String>> {
        dump(cluster, (&self.server.dir, self.server.port), database, options)
    }

    /// Both sides have the same schema and the same data, and the source has no slot.
    pub async fn check_moved(&self, cluster: &Cluster, database: &str) -> Result<()> {
        let leader = &cluster.members[cluster.leader().await?];
        // The application has written to these since the pause.
        let options = [
            "--exclude-table-data=orders*",
            "--exclude-schema=howdah_migration",
            "--no-publications",
        ];
        let mut there = self.dump(cluster, database, &options)?;
        there.retain(|line| !line.contains("howdah_migration") && !line.contains(EXCLUSION[1]));
        let mut here = dump(cluster, (&leader.socket_dir(), leader.pg_port), database, &options)?;
        // The way back gives this to the tables without a key.
        here.retain(|line| !line.ends_with("REPLICA IDENTITY FULL;") || there.contains(line));
        let only = |one: &[String], other: &[String]| {
            one.iter().find(|line| other.binary_search(line).is_err()).cloned()
        };
        ensure!(
            there == here,
            "at the source: {:?}; here: {:?}",
            only(&there, &here),
            only(&here, &there)
        );
        self.check_no_slot()
    }

    pub fn check_no_slot(&self) -> Result<()> {
        let slots = self.server.psql("SELECT slot_name FROM pg_replication_slots")?;
        ensure!(slots.is_empty(), "the source has the slots {slots}");
        Ok(())
    }
}

fn dump(
    cluster: &Cluster,
    (dir, port): (&std::path::Path, u16),
    database: &str,
    options: &[&str],
) -> Result<Vec<String>> {
    let mut command = cluster.test_env.postgres_command("pg_dump");
    command
        .args(["-U", "postgres", "-p", &port.to_string(), "-d", database, "-h"])
        .arg(dir)
        .args(options);
    let text = printed(&mut command).context("pg_dump")?;
    let is_statement =
        |line: &&str| !line.is_empty() && !line.starts_with("--") && !line.contains("restrict ");
    let mut lines = Vec::from_iter(text.lines().filter(is_statement).map(str::to_owned));
    lines.sort();
    Ok(lines)
}
