//! Patroni with etcd, in quorum mode. The application uses HAProxy.

use std::any::Any;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::PGBACKREST;
use howdah_tests::cluster::printed;
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Haproxy, Options, Pgbouncer, wait_up_to};
use serde_json::json;

use crate::maintenance::Maintained;
use crate::strength::Recovering;
use crate::system::{LIMIT, Router, System, create_table};

/// With `FASTEST`, it has the shortest timers that Patroni accepts.
pub struct Patroni<const FASTEST: bool> {
    patroni: howdah_tests::patroni::Patroni,
    cluster: Cluster,
}

impl<const FASTEST: bool> System for Patroni<FASTEST> {
    const NAME: &str = if FASTEST { "Patroni, fastest" } else { "Patroni, default" };
    const BUSY_NAME: Option<&str> = if FASTEST { None } else { Some("Patroni, busy") };
    const PERIOD: Duration = Duration::from_secs(if FASTEST { 1 } else { 10 });
    const RUNS_SIDE_BY_SIDE: bool = true;

    async fn start(net: &Net) -> Result<Self> {
        Self::start_in(Cluster::in_network("compare-patroni", Self::options(), net)?).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        wait_up_to("both standbys are synchronous", LIMIT, || async {
            let (leader, members) = (self.patroni.wait_until_healthy().await?, self.patroni.members().await?);
            ensure!(members.iter().filter(|it| it.role == "quorum_standby").count() == 2, "{members:?}");
            // The reports of the members can be from before the last fault.
            let sql = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND state = 'streaming'";
            ensure!(self.patroni.nodes[leader].psql(sql)? == "2");
            Ok(leader)
        })
        .await
    }

    fn start_router(&self) -> Result<Option<Router>> {
        let haproxy = Haproxy::start(&self.cluster, None)?.context("HAProxy is not installed")?;
        // Until its first health checks, HAProxy also forwards to the standbys.
        let dsn = format!(
            "host=127.0.0.1 port={} dbname=postgres user=tester connect_timeout=2 \
             target_session_attrs=read-write",
            haproxy.write
        );
        Ok(Some(Router { _program: Box::new(haproxy), dsn }))
    }

    async fn switch_over(&self, from: usize, to: usize) -> Result<()> {
        let nodes = &self.patroni.nodes;
        let body = json!({ "leader": nodes[from].name, "candidate": nodes[to].name });
        nodes[from].request("POST", "/switchover", Some(&body)).await.map(drop)
    }

    fn postmaster(&self, server: usize) -> Result<i32> {
        self.patroni.nodes[server].postmaster()
    }

    fn pids(&self, server: usize) -> Vec<i32> {
        self.patroni.nodes[server].all_pids()
    }

    fn administer(&self, server: usize, sql: &str) -> Result<String> {
        self.patroni.nodes[server].psql(sql)
    }

    fn restart(&mut self, server: usize) -> Result<()> {
        self.patroni.nodes[server].kill();
        self.patroni.start_etcd(server)?;
        self.patroni.nodes[server].start_patroni()
    }
}

impl<const FASTEST: bool> Recovering for Patroni<FASTEST> {
    const RESTORES_DELTA: bool = true;

    fn options() -> Options {
        Options::default()
    }

    async fn start_in(cluster: Cluster) -> Result<Self> {
        let mut patroni = howdah_tests::patroni::Patroni::new(&cluster, "quorum")?;
        patroni.start().await?;
        let primary = &patroni.nodes[patroni.wait_until_healthy().await?];
        primary.psql(&create_table())?;
        if FASTEST {
            let timers = json!({ "ttl": 20, "loop_wait": 1, "retry_timeout": 3 });
            primary.request("PATCH", "/config", Some(&timers)).await?;
        }
        Ok(Self { patroni, cluster })
    }

    async fn set_parameter(&self, primary: usize, name: &str, value: &str) -> Result<()> {
        let primary = &self.patroni.nodes[primary];
        let change = json!({ "postgresql": { "parameters": { name: value } } });
        let patch = || primary.request("PATCH", "/config", Some(&change));
        wait_up_to("Patroni accepts the change", LIMIT, patch).await?;
        wait_up_to("the parameter is in force", LIMIT, || async {
            ensure!(primary.psql(&format!("SHOW {name}"))? == value);
            Ok(())
        })
        .await
    }

    /// Patroni does not do this automatically.
    async fn help_standby(&self, standby: usize) -> Result<()> {
        let body = json!({ "force": true });
        let reinitialize =
            || self.patroni.nodes[standby].request("POST", "/reinitialize", Some(&body));
        wait_up_to("Patroni accepts the request", LIMIT, reinitialize).await.map(drop)
    }

    /// With block-incremental backups, pgBackRest reads only the parts of a file that differ.
    async fn back_up(&self, primary: usize, store: &Path) -> Result<()> {
        let show = |name: &str| self.administer(primary, &format!("SHOW {name}"));
        let (config, script) = (store.join("pgbackrest.conf"), store.join("restore"));
        let text = format!(
            "[global]\nrepo1-path={store}/repo\nlock-path={store}\nlog-level-file=off\nrepo1-bundle=y\nrepo1-block=y\ncompress-type=zst\n\
             process-max=2\nstart-fast=y\narchive-check=n\n[main]\npg1-path={}\npg1-port={}\npg1-socket-path={}\n",
            show("data_directory")?,
            show("port")?,
            show("unix_socket_directories")?,
            store = store.display(),
        );
        let test_env = &self.cluster.test_env;
        test_env.write_private(&config, &text)?;
        let pgbackrest = format!("{PGBACKREST} --config={} --stanza=main", config.display());
        let restore = format!(
            "for argument; do case $argument in --datadir=*) dir=${{argument#*=}} ;; esac; done\n\
             exec {pgbackrest} --pg1-path=$dir --delta --type=none restore\n"
        );
        test_env.write_private(&script, &restore)?;
        let method = json!({ "command": format!("sh {}", script.display()), "keep_data": true });
        let change =
            json!({ "postgresql": { "create_replica_methods": ["delta"], "delta": method } });
        let patch = || self.patroni.nodes[primary].request("PATCH", "/config", Some(&change));
        wait_up_to("Patroni accepts the change", LIMIT, patch).await?;
        let commands = format!("{pgbackrest} stanza-create && {pgbackrest} backup");
        printed(test_env.command_in(None, "sh").args(["-c", &commands])).map(drop)
    }
}

impl Maintained for Patroni<false> {
    async fn start_pgbouncer(&self) -> Result<(Pgbouncer, Box<dyn Any>)> {
        let haproxy = Haproxy::start(&self.cluster, None)?.context("HAProxy is not installed")?;
        let pgbouncer =
            Pgbouncer::in_front_of(&self.cluster, 0, &format!("127.0.0.1:{}", haproxy.write))
                .await?;
        Ok((pgbouncer.context("PgBouncer is not installed")?, Box::new(haproxy)))
    }

    async fn restart_all(&self, primary: usize) -> Result<()> {
        for standby in [1, 2].map(|nth| (primary + nth) % 3) {
            self.patroni.nodes[standby].request("POST", "/restart", Some(&json!({}))).await?;
            self.wait_until_healthy().await?;
        }
        self.switch_over(primary, (primary + 1) % 3).await
    }
}
