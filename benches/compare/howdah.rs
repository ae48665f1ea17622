//! Howdah, with the settings of `howdah init`. One client uses the proxy of a standby, and the application uses `howdah proxy`.

use std::any::Any;

use anyhow::{Context, Result};
use howdah_tests::checks::supported_leader;
use howdah_tests::net::Net;
use howdah_tests::process::tree_pids;
use howdah_tests::programs::separate_proxy::SeparateProxy;
use howdah_tests::{Cluster, Options, Pgbouncer};

use crate::client::Address;
use crate::maintenance::Maintained;
use crate::strength::Recovering;
use crate::system::{Router, System};

pub struct Howdah {
    cluster: Cluster,
}

impl Maintained for Howdah {
    async fn start_pgbouncer(&self) -> Result<(Pgbouncer, Box<dyn Any>)> {
        let (pgbouncer, proxy) =
            Pgbouncer::with_proxy(&self.cluster, 0).await?.context("PgBouncer is not installed")?;
        Ok((pgbouncer, Box::new(proxy)))
    }

    async fn restart_all(&self, _: usize) -> Result<()> {
        self.cluster.howdah(&["restart", "--rolling", "--yes"]).map(drop)
    }
}

impl Recovering for Howdah {
    fn options() -> Options {
        Options::of_new_cluster()
    }

    async fn start_in(mut cluster: Cluster) -> Result<Self> {
        cluster.start_all().await?;
        Ok(Self { cluster })
    }

    async fn set_parameter(&self, _: usize, name: &str, value: &str) -> Result<()> {
        self.cluster.set(&format!("postgresql.parameters.{name}={value}"))
    }
}

impl System for Howdah {
    const NAME: &str = "Howdah, default";
    const BUSY_NAME: Option<&str> = Some("Howdah, busy");
    const APPLICATION_NAME: Option<&str> = Some("Howdah, application");

    /// After two silent leaders, the third would get twice the time (rule F8).
    const FAULTS_PER_CLUSTER: usize = 4;

    async fn start(net: &Net) -> Result<Self> {
        let mut options = Options::of_new_cluster();
        // The table of steps needs the ends of the jobs.
        options
            .env
            .entry("HOWDAH_LOG".into())
            .or_default()
            .push_str(",howdah_agent::control_loop=debug");
        Self::start_in(Cluster::in_network("compare", options, net)?).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        let leader = self.cluster.settle_quietly().await?;
        let standbys: Vec<usize> = (0..3).filter(|it| *it != leader).collect();
        self.cluster.wait_for_sync_standbys(&standbys).await?;
        supported_leader(&self.cluster).await
    }

    fn addresses(&self, primary: usize) -> Vec<Address> {
        let standby = &self.cluster.members[(primary + 2) % 3];
        vec![(standby.host.clone(), standby.write_port)]
    }

    fn start_router(&self) -> Result<Option<Router>> {
        let proxy = SeparateProxy::start(&self.cluster)?;
        let address = format!("127.0.0.1:{}", proxy.write_port);
        let dsn = self.cluster.howdah(&["dsn", "-U", "tester", "--proxy", &address])?;
        Ok(Some(Router { _program: Box::new(proxy), dsn }))
    }

    async fn switch_over(&self, _: usize, to: usize) -> Result<()> {
        self.cluster.switchover(&self.cluster.members[to].name).await
    }

    fn postmaster(&self, server: usize) -> Result<i32> {
        self.cluster.members[server].postmaster()
    }

    fn pids(&self, server: usize) -> Vec<i32> {
        self.cluster.members[server].guard().map(tree_pids).unwrap_or_default()
    }

    fn restart(&mut self, server: usize) -> Result<()> {
        self.cluster.members[server].kill_processes();
        self.cluster.start(server)
    }
}
