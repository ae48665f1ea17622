//! What the comparison needs from each system.

use std::any::Any;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use howdah_tests::Cluster;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::net::Net;

use crate::client::Address;

/// The longest time that a system may need for a start, a failover or a recovery.
pub const LIMIT: Duration = Duration::from_secs(240);
pub const HBA_LINE: &str = "host all tester 10.77.0.0/16 scram-sha-256";

pub fn create_table() -> String {
    format!(
        "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
    )
}

/// What happens to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Switchover,
    Crash,
    Killed,
    Isolation,
    /// The network ends before the processes, as in a power failure.
    Silence,
}

impl Fault {
    pub const ALL: [Self; 5] =
        [Self::Switchover, Self::Crash, Self::Killed, Self::Isolation, Self::Silence];

    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Crash => "the postmaster crashes",
            Self::Killed => "all processes are killed",
            Self::Isolation => "the machine is cut off",
            Self::Silence => "the machine falls silent",
        }
    }
}

/// A program that forwards connections to the primary, until it is dropped.
pub struct Router {
    pub _program: Box<dyn Any>,
    /// In the format of libpq.
    pub dsn: String,
}

/// A running cluster. Its processes end when it is dropped. Servers are identified by their index.
pub trait System: Sized {
    const NAME: &str;
    /// Its name in the busy variant, if it has one.
    const BUSY_NAME: Option<&str> = None;
    /// Its name in the variant with the application, if that needs runs of its own. The application takes CPU time from
    /// the servers, which prolongs an outage unless it consists of timers.
    const APPLICATION_NAME: Option<&str> = None;
    const FAULTS: &[Fault] = &Fault::ALL;
    /// After this number of faults, a run continues with a new cluster.
    const FAULTS_PER_CLUSTER: usize = Fault::ALL.len();
    /// The interval of its regular checks. The faults of the runs are spread over it.
    const PERIOD: Duration = Duration::from_secs(1);
    /// Its failovers consist of waiting for timers, so the clusters of several runs can wait at the same time.
    const RUNS_SIDE_BY_SIDE: bool = false;

    /// Starts a cluster with the role and the table of [`create_table`].
    async fn start(net: &Net) -> Result<Self>;

    /// The directories and addresses of the servers.
    fn cluster(&self) -> &Cluster;

    /// Waits until each standby could take over, and returns the primary.
    async fn wait_until_healthy(&self) -> Result<usize>;

    /// The addresses to which clients connect, one to each. By default, these are all servers, which is as fast as a load
    /// balancer without any delay.
    fn addresses(&self, _primary: usize) -> Vec<Address> {
        self.cluster().members.iter().map(|it| (it.host.clone(), it.pg_port)).collect()
    }

    /// Starts what an application with a connection pool needs on its machine, if such an application is measured.
    fn start_router(&self) -> Result<Option<Router>> {
        Ok(None)
    }

    async fn switch_over(&self, from: usize, to: usize) -> Result<()>;

    /// Called directly after a failure. A system with an automatic failover needs no help.
    fn fail_over(&self, _from: usize, _to: usize) -> Result<()> {
        Ok(())
    }

    fn postmaster(&self, server: usize) -> Result<i32>;

    /// All processes on the server's machine.
    fn pids(&self, server: usize) -> Vec<i32>;

    /// Runs a statement as superuser. Only the busy variant needs this.
    fn administer(&self, server: usize, sql: &str) -> Result<String> {
        self.cluster().members[server].psql(sql)
    }

    /// Starts the processes again after they were killed.
    fn restart(&mut self, _server: usize) -> Result<()> {
        bail!("{} cannot restart a server", Self::NAME)
    }
}

/// A program of PostgreSQL on the machine of a server.
pub fn program(cluster: &Cluster, server: usize, name: &str) -> Command {
    let env = &cluster.test_env;
    env.command_in(cluster.members[server].netns.as_deref(), env.bin_dir.join(name))
}
