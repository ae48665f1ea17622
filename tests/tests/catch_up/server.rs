//! A PostgreSQL server without Howdah, whose data the test copies as an agent does.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_pgdata::session::{self, Account, Session};
use howdah_tests::cluster::printed;
use howdah_tests::{TestEnv, wait_for};

/// So few buffers are written all the time, with their hint bits.
const PARAMETERS: &str = "listen_addresses = ''\nfsync = off\nshared_buffers = 2MB\nmax_connections = 20\nautovacuum = off\n\
    wal_log_hints = on\nwal_keep_size = 64MB\nmin_wal_size = 4MB\nwal_retrieve_retry_interval = 20ms\n\
    allow_in_place_tablespaces = on\nmax_prepared_transactions = 4\n";
const HASHES: &str = "SELECT format('SELECT %L, count(*), sum(hashtextextended(t::text, 0)::numeric) FROM %s t', oid::regclass, oid::regclass)
    FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace AND relpersistence = 'p' ORDER BY relname";
/// Such a scan believes the visibility map.
const INDEX_ONLY: &str = "SELECT format('SELECT %L, count(id), sum(id) FROM %s WHERE id > 0', indrelid::regclass, indrelid::regclass)
    FROM pg_index JOIN pg_class c ON c.oid = indrelid
    WHERE indisprimary AND relnamespace = 'public'::regnamespace AND relpersistence = 'p' ORDER BY relname";

pub(super) struct Server {
    env: TestEnv,
    pub port: u16,
    pub data: PathBuf,
}

impl Server {
    pub fn at(env: &TestEnv, index: u16) -> Self {
        Self {
            env: env.clone(),
            port: env.port + index,
            data: env.dir.join(format!("data{index}")),
        }
    }

    pub fn create(&self, has_checksums: bool) -> Result<()> {
        let mut initdb = self.env.postgres_command("initdb");
        initdb.args(["--no-sync", "--wal-segsize=1", "-U", "postgres", "-D"]).arg(&self.data);
        match has_checksums {
            true => initdb.arg("--data-checksums"),
            false => initdb.args(
                howdah_pgdata::versions::checksums_by_default(self.env.major()?)
                    .then_some("--no-data-checksums"),
            ),
        };
        printed(&mut initdb)?;
        let text = format!("{PARAMETERS}unix_socket_directories = '{}'\n", self.env.dir.display());
        self.env.write_private(&self.data.join("postgresql.conf"), &text)?;
        self.start()
    }

    pub fn pg_ctl(&self, arguments: &[&str]) -> Result<()> {
        let mut command = self.env.postgres_command("pg_ctl");
        command
            .args(arguments)
            .arg("-D")
            .arg(&self.data)
            .arg("-l")
            .arg(self.data.with_extension("log"));
        printed(command.args(["-o", &format!("-p {}", self.port)])).map(drop)
    }

    pub fn start(&self) -> Result<()> {
        self.pg_ctl(&["start"])
    }

    /// Starts the server as a standby.
    pub fn follow(&self, primary: &Self) -> Result<()> {
        // The test has written the files of a copy.
        if let Some((uid, gid)) = self.env.user {
            printed(Command::new("chown").args(["-R", &format!("{uid}:{gid}")]).arg(&self.data))?;
        }
        let conninfo = format!(
            "primary_conninfo = 'host={} port={} user=postgres'\n",
            self.env.dir.display(),
            primary.port
        );
        self.env.write_private(&self.data.join("postgresql.auto.conf"), &conninfo)?;
        self.env.write_private(&self.data.join("standby.signal"), "")?;
        self.start()
    }

    pub async fn catch_up(&self, primary: &Self) -> Result<()> {
        let end = primary.run("postgres", "SELECT pg_current_wal_flush_lsn()")?;
        let sql = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
        wait_for("the standby has replayed all WAL", || async {
            ensure!(self.run("postgres", &sql)? == "t", "it is before {end}");
            Ok(())
        })
        .await
    }

    fn client(&self, program: &str) -> Command {
        let mut command = self.env.postgres_command(program);
        command.args(["-U", "postgres", "-p", &self.port.to_string(), "-h"]).arg(&self.env.dir);
        command
    }

    /// Each line is a statement, which runs in its own transaction.
    pub fn run(&self, database: &str, statements: &str) -> Result<String> {
        let mut psql = self.client("psql");
        psql.args(["-XqAt", "-v", "ON_ERROR_STOP=1", "-d", database]);
        printed(psql.args(statements.lines().flat_map(|statement| ["-c", statement])))
    }

    pub async fn session(&self) -> Result<Session> {
        let account = Account {
            user: "postgres",
            database: "postgres",
            is_superuser: true,
            major: self.env.major()?,
        };
        Ok(session::connect(&self.env.dir, self.port, account, Duration::from_secs(300)).await?)
    }

    /// What a client reads from all tables of all databases. This also sets hint bits.
    pub fn contents(&self) -> Result<String> {
        let mut all = String::new();
        let databases = self.run(
            "postgres",
            "SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1",
        )?;
        for database in databases.lines() {
            let queries = |sql: &str| self.run(database, &sql.replace('\n', " "));
            let (hashes, index_only) = (queries(HASHES)?, queries(INDEX_ONLY)?);
            let script = format!(
                "SELECT current_database()\n{hashes}\nSET enable_seqscan = off; SET enable_bitmapscan = off\n{index_only}"
            );
            all += &self.run(database, &script)?;
            all.push('\n');
        }
        Ok(all)
    }

    /// The contents of a new copy by pg_basebackup, after its recovery.
    pub fn contents_of_base_backup(&self) -> Result<String> {
        let copy = Self::at(&self.env, 2);
        printed(
            self.client("pg_basebackup")
                .args(["--no-sync", "--no-manifest", "-c", "fast", "-D"])
                .arg(&copy.data),
        )?;
        self.env.write_private(&copy.data.join("postgresql.auto.conf"), "")?;
        copy.start()?;
        let contents = copy.contents();
        copy.pg_ctl(&["stop", "--mode=immediate"])?;
        fs::remove_dir_all(&copy.data)?;
        contents
    }

    /// Leaves the server stopped.
    pub fn check_pages(&self, has_checksums: bool) -> Result<()> {
        printed(self.client("pg_amcheck").args([
            "--all",
            "--install-missing",
            "--heapallindexed",
            "--schema=public",
        ]))?;
        printed(self.client("pg_amcheck").args(["--heapallindexed", "postgres"]))?;
        self.pg_ctl(&["stop"])?;
        if has_checksums {
            printed(self.env.postgres_command("pg_checksums").arg("--check").arg(&self.data))?;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.pg_ctl(&["stop", "--mode=immediate"]);
    }
}
