//! PostgreSQL alone. A script changes the primary with `psql` and `pg_ctl`. It checks nothing, and knows of a failure at once.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::net::Net;
use howdah_tests::process::tree_pids;
use howdah_tests::{Cluster, Options, wait_up_to};

use crate::system::{Fault, HBA_LINE, LIMIT, System, create_table, program};

pub struct ByHand(Cluster);

pub fn append(file: &Path, text: &str) -> Result<()> {
    Ok(writeln!(fs::File::options().append(true).open(file)?, "{text}")?)
}

/// The postmaster that uses this data directory.
pub fn postmaster_of(data: &Path) -> Result<i32> {
    let text = fs::read_to_string(data.join("postmaster.pid"))?;
    Ok(text.lines().next().context("postmaster.pid is empty")?.parse()?)
}

impl ByHand {
    fn pg_ctl(&self, server: usize, arguments: &[&str]) -> Result<()> {
        let mut command = program(&self.0, server, "pg_ctl");
        command.args(arguments).arg("-D").arg(&self.0.members[server].data).stdout(Stdio::null());
        ensure!(command.status()?.success(), "pg_ctl {arguments:?} has failed");
        Ok(())
    }

    fn start_server(&self, server: usize) -> Result<()> {
        let member = &self.0.members[server];
        let settings = format!(
            "listen_addresses = '*'\nport = {}\nunix_socket_directories = '{}'\n\
             synchronous_standby_names = 'ANY 1 (*)'\nwal_retrieve_retry_interval = 100ms",
            member.pg_port,
            member.dir.display()
        );
        append(&member.data.join("postgresql.conf"), &settings)?;
        self.pg_ctl(server, &["start", "-l", &member.dir.join("postgres.log").to_string_lossy()])
    }

    fn psql(&self, server: usize, statements: &[&str]) -> Result<String> {
        let member = &self.0.members[server];
        let mut command = self.0.test_env.psql_command(&member.dir, member.pg_port, "");
        printed(command.args(statements.iter().flat_map(|sql| ["-c", sql])))
    }

    fn conninfo(&self, server: usize) -> String {
        format!(
            "host={} port={} user=postgres",
            self.0.members[server].host, self.0.members[server].pg_port
        )
    }
}

impl System for ByHand {
    const NAME: &str = "by hand";
    const FAULTS: &[Fault] = &[Fault::Switchover, Fault::Crash, Fault::Silence];
    const FAULTS_PER_CLUSTER: usize = 1;

    async fn start(net: &Net) -> Result<Self> {
        let it = Self(Cluster::in_network("compare-by-hand", Options::default(), net)?);
        let data = &it.0.members[0].data;
        printed(
            program(&it.0, 0, "initdb").args(["--data-checksums", "-U", "postgres"]).arg(data),
        )?;
        append(
            &data.join("pg_hba.conf"),
            &format!("{HBA_LINE}\nhost replication postgres 10.77.0.0/16 trust"),
        )?;
        it.start_server(0)?;
        for standby in [1, 2] {
            let mut copy = program(&it.0, standby, "pg_basebackup");
            copy.args(["-R", "-c", "fast", "-d", &it.conninfo(0), "-D"]);
            printed(copy.arg(&it.0.members[standby].data))?;
            it.start_server(standby)?;
        }
        it.psql(0, &[&create_table()])?;
        Ok(it)
    }

    fn cluster(&self) -> &Cluster {
        &self.0
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        wait_up_to("both standbys stream", LIMIT, || async {
            ensure!(
                self.psql(
                    0,
                    &["SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"]
                )? == "2"
            );
            Ok(0)
        })
        .await
    }

    async fn switch_over(&self, from: usize, to: usize) -> Result<()> {
        self.psql(from, &["CHECKPOINT"])?;
        self.pg_ctl(from, &["stop", "-m", "fast"])?;
        self.fail_over(from, to)
    }

    fn fail_over(&self, from: usize, to: usize) -> Result<()> {
        self.pg_ctl(to, &["promote", "--no-wait"])?;
        let follow = format!("ALTER SYSTEM SET primary_conninfo = '{}'", self.conninfo(to));
        self.psql(3 - from - to, &[&follow, "SELECT pg_reload_conf()"]).map(drop)
    }

    fn postmaster(&self, server: usize) -> Result<i32> {
        postmaster_of(&self.0.members[server].data)
    }

    fn pids(&self, server: usize) -> Vec<i32> {
        self.postmaster(server).map(tree_pids).unwrap_or_default()
    }
}
