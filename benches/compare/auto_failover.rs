//! pg_auto_failover with its default settings. The monitor runs on the machine of the clients.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::net::Net;
use howdah_tests::process::{KillOnDrop, tree_pids};
use howdah_tests::{Cluster, Member, Options, wait_up_to};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::by_hand::{append, postmaster_of};
use crate::system::{HBA_LINE, LIMIT, System, create_table};

pub struct AutoFailover {
    /// `pg_autoctl run` of each server, and of the monitor.
    services: Vec<KillOnDrop>,
    monitor: Member,
    cluster: Cluster,
}

impl AutoFailover {
    fn pg_autoctl(&self, node: &Member, arguments: &[&str]) -> Command {
        let env = &self.cluster.test_env;
        let mut command = env.command_in(node.netns.as_deref(), "pg_autoctl");
        command.env("HOME", &env.dir).env("XDG_RUNTIME_DIR", &env.dir).env("USER", "postgres");
        command.args(arguments).arg("--pgdata").arg(&node.data);
        command
    }

    fn create(&self, node: &Member, arguments: &[&str]) -> Result<()> {
        let mut command = self.pg_autoctl(node, arguments);
        command.args(["--auth", "trust", "--no-ssl", "--hostname", &node.host]);
        command.args(["--pgport", &node.pg_port.to_string(), "--pgctl"]);
        printed(command.arg(self.cluster.test_env.bin_dir.join("pg_ctl"))).map(drop)
    }

    fn run(&self, node: &Member) -> Result<KillOnDrop> {
        let path = self.cluster.test_env.dir.join(format!("{}.log", node.name));
        let log = File::options().create(true).append(true).open(path)?;
        let mut command = self.pg_autoctl(node, &["run"]);
        Ok(KillOnDrop(command.stdout(log.try_clone()?).stderr(log).process_group(0).spawn()?))
    }

    fn psql(&self, node: &Member, database: &str, sql: &str) -> Result<String> {
        let mut command =
            self.cluster.test_env.psql_command("/var/run/postgresql", node.pg_port, sql);
        printed(command.args(["-d", database]))
    }

    /// Waits until the servers that were created have these states, in any order. Returns the states by server.
    async fn wait_for_states(&self, expected: &[&str]) -> Result<Vec<String>> {
        let sql = "SELECT reportedstate FROM pgautofailover.node WHERE reportedstate = goalstate AND health = 1 \
                   AND reportedpgisrunning AND reporttime > now() - interval '3 s' ORDER BY nodename";
        wait_up_to(&format!("the states {expected:?}"), LIMIT, || async {
            let text = self.psql(&self.monitor, "pg_auto_failover", sql)?;
            let mut sorted: Vec<&str> = text.lines().collect();
            sorted.sort_unstable();
            ensure!(sorted == expected, "they are {sorted:?}");
            Ok(text.lines().map(str::to_owned).collect())
        })
        .await
    }
}

impl System for AutoFailover {
    const NAME: &str = "pg_auto_failover";
    const RUNS_SIDE_BY_SIDE: bool = true;

    async fn start(net: &Net) -> Result<Self> {
        let cluster = Cluster::in_network("compare-auto-failover", Options::default(), net)?;
        let mut monitor = Member::new(&cluster.test_env, "monitor", &net.address(Net::CLIENTS), 3);
        monitor.data.clone_from(&monitor.dir);
        let mut it = Self { services: Vec::new(), monitor, cluster };
        it.create(&it.monitor, &["create", "monitor"])?;
        append(
            &it.monitor.data.join("pg_hba.conf"),
            "host pg_auto_failover autoctl_node 10.77.0.0/16 trust",
        )?;
        it.services.push(it.run(&it.monitor)?);
        it.wait_for_states(&[]).await?;
        let uri = format!(
            "postgres://autoctl_node@{}:{}/pg_auto_failover",
            it.monitor.host, it.monitor.pg_port
        );
        let states: [&[&str]; 3] =
            [&["single"], &["primary", "secondary"], &["primary", "secondary", "secondary"]];
        for (server, expected) in states.into_iter().enumerate() {
            let node = &it.cluster.members[server];
            it.create(node, &["create", "postgres", "--name", &node.name, "--monitor", &uri])?;
            append(&node.data.join("pg_hba.conf"), HBA_LINE)?;
            let service = it.run(node)?;
            it.services.insert(server, service);
            it.wait_for_states(expected).await?;
        }
        it.psql(&it.cluster.members[0], "postgres", &create_table())?;
        Ok(it)
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        let states = self.wait_for_states(&["primary", "secondary", "secondary"]).await?;
        states.iter().position(|state| state == "primary").context("no primary")
    }

    async fn switch_over(&self, _: usize, _: usize) -> Result<()> {
        self.psql(&self.monitor, "pg_auto_failover", "SELECT pgautofailover.perform_failover()")
            .map(drop)
    }

    fn postmaster(&self, server: usize) -> Result<i32> {
        postmaster_of(&self.cluster.members[server].data)
    }

    fn pids(&self, server: usize) -> Vec<i32> {
        tree_pids(self.services[server].pid())
    }

    fn restart(&mut self, server: usize) -> Result<()> {
        self.services[server].0.wait()?;
        self.cluster.members[server].kill_processes();
        self.services[server] = self.run(&self.cluster.members[server])?;
        Ok(())
    }
}

impl Drop for AutoFailover {
    fn drop(&mut self) {
        for pid in self.services.iter().flat_map(|service| tree_pids(service.pid())) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
