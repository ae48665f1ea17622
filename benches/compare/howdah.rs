//! Howdah, with the settings of `howdah init`. One client uses the proxy of a standby, and the application uses `howdah proxy`.

use anyhow::{Context, Result};
use howdah_tests::checks::supported_leader;
use howdah_tests::net::Net;
use howdah_tests::process::tree_pids;
use howdah_tests::separate_proxy::SeparateProxy;
use howdah_tests::{Cluster, Options, Pgbouncer, pgbouncer};

use crate::client::Address;
use crate::system::{Fault, Router, System};

/// With `POOLED`, PgBouncer is between the client and the proxy.
pub struct Howdah<const POOLED: bool> {
    pgbouncer: Option<Pgbouncer>,
    cluster: Cluster,
}

impl<const POOLED: bool> System for Howdah<POOLED> {
    const NAME: &str = if POOLED { "Howdah behind PgBouncer" } else { "Howdah, default" };
    const BUSY_NAME: Option<&str> = if POOLED { None } else { Some("Howdah, busy") };
    const APPLICATION_NAME: Option<&str> = if POOLED { None } else { Some("Howdah, application") };
    const FAULTS: &[Fault] = if POOLED { &[Fault::Switchover] } else { &Fault::ALL };

    /// After two silent leaders, the third would get twice the time (rule F8).
    const FAULTS_PER_CLUSTER: usize = 4;

    async fn start(net: &Net) -> Result<Self> {
        let mut cluster = Cluster::in_network("compare", Options::of_new_cluster(), net)?;
        let mut pgbouncer = None;
        if POOLED {
            let options =
                Options { extra: pgbouncer::member_config(&cluster), ..cluster.options.clone() };
            let partners: Vec<String> =
                cluster.members[1..].iter().map(|it| it.control()).collect();
            cluster.members[0].configure(&partners, &options)?;
            pgbouncer =
                Some(Pgbouncer::start(&cluster, 0).await?.context("PgBouncer is not installed")?);
        }
        cluster.start_all().await?;
        Ok(Self { pgbouncer, cluster })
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
        let pooled = self.pgbouncer.as_ref().map(|it| ("127.0.0.1".to_owned(), it.port));
        vec![pooled.unwrap_or((standby.host.clone(), standby.write_port))]
    }

    fn start_router(&self) -> Result<Option<Router>> {
        if POOLED {
            return Ok(None);
        }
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
