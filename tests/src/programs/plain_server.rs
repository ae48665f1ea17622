//! A PostgreSQL server without Howdah. As on Debian, its configuration is outside the data directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cluster::{Cluster, PASSWORD, printed};
use crate::test_env::TestEnv;

/// Creates the role `tester` with its table, and the role `migrate`, which may replicate. Both have [`PASSWORD`].
pub fn roles_and_table() -> String {
    format!(
        "CREATE ROLE migrate LOGIN REPLICATION PASSWORD '{PASSWORD}'; CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; \
         CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
    )
}

/// It is stopped when the value is dropped.
pub struct PlainServer {
    pub port: u16,
    pub dir: PathBuf,
    test_env: TestEnv,
}

impl PlainServer {
    /// The server uses the port that a member with this index would have.
    fn configure(cluster: &Cluster, index: u16, parameters: &str) -> Result<Self> {
        let test_env = cluster.test_env.clone();
        let (port, dir) = (test_env.port + index, test_env.dir.join(format!("plain{index}")));
        fs::create_dir(&dir)?;
        let (uid, gid) = test_env.user.unzip();
        std::os::unix::fs::chown(&dir, uid, gid)?;
        let path = dir.display();
        let configuration = format!(
            "data_directory = '{path}/data'\nhba_file = '{path}/pg_hba.conf'\nident_file = '{path}/pg_ident.conf'\n\
             port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '{path}'\n\
             shared_buffers = 16MB\nmax_connections = 60\nwal_keep_size = 256MB\nwal_retrieve_retry_interval = 100ms\n{parameters}"
        );
        fs::write(dir.join("postgresql.conf"), configuration)?;
        let rules = "local all all trust\nlocal replication all trust\nhost all all 127.0.0.1/32 scram-sha-256\n\
                     host replication migrate 127.0.0.1/32 scram-sha-256\n";
        fs::write(dir.join("pg_hba.conf"), rules)?;
        fs::write(dir.join("pg_ident.conf"), "")?;
        Ok(Self { port, dir, test_env })
    }

    /// Starts a primary with [`roles_and_table`].
    pub fn primary(cluster: &Cluster, parameters: &str) -> Result<Self> {
        let server = Self::of_version(cluster, &cluster.test_env.bin_dir, parameters)?;
        server.psql(&roles_and_table())?;
        // No server of Howdah could start with this setting.
        server.psql("ALTER SYSTEM SET shared_preload_libraries = missing")?;
        Ok(server)
    }

    /// Starts an empty primary with these programs.
    pub fn of_version(cluster: &Cluster, bin_dir: &Path, parameters: &str) -> Result<Self> {
        let mut server = Self::configure(cluster, 7, parameters)?;
        server.test_env.bin_dir = bin_dir.to_owned();
        let data = server.dir.join("data");
        printed(
            server
                .test_env
                .postgres_command("initdb")
                .args(["--no-sync", "-U", "postgres", "-D"])
                .arg(&data),
        )?;
        for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
            fs::remove_file(data.join(name))?;
        }
        server.pg_ctl(&["start"])?;
        Ok(server)
    }

    /// A copy that has not been started.
    pub fn copy(&self, cluster: &Cluster) -> Result<Self> {
        let copy = Self::configure(cluster, 8, "")?;
        let mut command = self.test_env.postgres_command("pg_basebackup");
        command
            .args([
                "--no-sync",
                "--checkpoint=fast",
                "-U",
                "postgres",
                "-p",
                &self.port.to_string(),
                "-h",
            ])
            .arg(&self.dir);
        printed(command.arg("-D").arg(copy.dir.join("data")))?;
        Ok(copy)
    }

    /// Starts the server as a standby of the one with this port.
    pub fn follow(&self, port: u16) -> Result<()> {
        let data = self.dir.join("data");
        let conninfo = format!(
            "primary_conninfo = 'host=127.0.0.1 port={port} user=migrate password={PASSWORD}'\n"
        );
        self.test_env.write_private(&data.join("postgresql.auto.conf"), &conninfo)?;
        self.test_env.write_private(&data.join("standby.signal"), "")?;
        self.pg_ctl(&["start"])
    }

    pub fn pg_ctl(&self, arguments: &[&str]) -> Result<()> {
        let mut command = self.test_env.postgres_command("pg_ctl");
        command
            .args(arguments)
            .arg("-D")
            .arg(self.dir.join("data"))
            .arg("-l")
            .arg(self.dir.join("postgres.log"));
        let configuration = format!("--config-file={}/postgresql.conf", self.dir.display());
        printed(command.args(["-o", &configuration])).map(drop)
    }

    pub fn psql(&self, sql: &str) -> Result<String> {
        printed(&mut self.test_env.psql_command(&self.dir, self.port, sql))
            .map(|it| it.trim().to_owned())
    }
}

impl Drop for PlainServer {
    fn drop(&mut self) {
        let _ = self.pg_ctl(&["stop", "--mode=immediate"]);
    }
}
