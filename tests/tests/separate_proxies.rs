//! What the cluster knows about a separate proxy and its applications, and what that proxy remembers.

use std::fs::File;
use std::future::ready;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_pki::Role;
use howdah_tests::clients::proxy_clients::{read_write_config, session};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, keys, wait_for};

/// The machine of an application. Its proxy's file names only the first member.
struct Machine<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
}

impl<'a> Machine<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        Self { cluster, dir: cluster.test_env.dir.join("app") }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.cluster.test_env.port + 62)
    }

    fn install(&self) -> Result<()> {
        let ca = keys::authority(&self.cluster.test_env.dir)?;
        keys::issue(&ca, Role::Viewer, "app", &[], &self.dir, None)?;
        let (scope, member, dir) =
            (keys::SCOPE, self.cluster.members[0].control(), self.dir.display());
        let text = format!(
            "scope: {scope}\nraft: {{ members: ['{member}'] }}\nproxy: {{ read_write: '{}', hold_timeout: 1s }}\n\
             tls: {{ ca: {dir}/ca.crt, cert: {dir}/tls.crt, key: {dir}/tls.key }}\nrestapi: {{ listen: '127.0.0.1:{}' }}\n",
            self.address(),
            self.cluster.test_env.port + 61
        );
        Ok(std::fs::write(self.dir.join("howdah.yml"), text)?)
    }

    fn howdah(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.cluster.test_env.howdah);
        command.args(args).arg("-c").arg(self.dir.join("howdah.yml"));
        command
    }

    fn start(&self) -> Result<KillOnDrop> {
        let log = File::options().create(true).append(true).open(self.dir.join("proxy.log"))?;
        Ok(KillOnDrop(self.howdah(&["proxy"]).stderr(log).spawn()?))
    }

    fn dsn(&self) -> Result<String> {
        printed(&mut self.howdah(&["dsn", "-U", "tester", "--proxy", &self.address()]))
    }

    fn connect(&self, dsn: &str) -> Result<String> {
        let mut psql = Command::new(self.cluster.test_env.bin_dir.join("psql"));
        printed(psql.args([dsn, "-Xc", "SELECT 1"]).env("PGPASSWORD", PASSWORD))
    }

    async fn wait_for_error(&self, dsn: &str, text: &str) -> Result<()> {
        wait_for(text, || async {
            let error = self.connect(dsn).err().context("it has connected")?.to_string();
            ensure!(error.contains(text), "{error}");
            Ok(())
        })
        .await
    }
}

async fn wait_for_output(cluster: &Cluster, args: &[&str], text: &str) -> Result<()> {
    wait_for(text, || async {
        let output = cluster.howdah(args).unwrap_or_else(|failure| failure.to_string());
        let words = Vec::from_iter(output.split_whitespace()).join(" ");
        ensure!(words.contains(text), "{output}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_proxy_is_known_and_remembers_the_members() -> Result<()> {
    let mut cluster = Cluster::healthy("separate", Options::synchronous("quorum", true)).await?;
    let machine = Machine::of(&cluster);
    machine.install()?;
    let proxy = machine.start()?;
    wait_for_output(&cluster, &["list"], "Proxy app at 127.0.0.1: reaches each running server")
        .await?;
    let dsn = machine.dsn()?;
    ensure!(dsn.contains("clients-ca.crt"), "{dsn}");
    a_dry_run_names_a_long_transaction(&cluster).await?;
    drop(proxy);
    wait_for_output(&cluster, &["doctor"], "the proxy app at 127.0.0.1 no longer calls").await?;

    cluster.members[0].kill_processes();
    let machine = Machine::of(&cluster);
    let proxy = machine.start()?;
    wait_for("the proxy finds the other members", || ready(machine.connect(&dsn))).await?;
    wait_for_output(&cluster, &["list"], "Proxy app at 127.0.0.1: reaches each running server")
        .await?;

    cluster.howdah(&["token", "revoke", "--certificate", "app"])?;
    wait_for_output(&cluster, &["doctor"], "reject the proxy app at 127.0.0.1").await?;
    machine.wait_for_error(&dsn, "revoked").await?;
    let check = printed(&mut machine.howdah(&["config", "check"]));
    ensure!(check.as_ref().is_err_and(|why| why.to_string().contains("revoked")), "{check:?}");

    drop(proxy);
    let ca = keys::authority(&cluster.test_env.dir)?;
    keys::issue_for(&ca, Role::Viewer, "app", &[], &machine.dir, None, Duration::ZERO)?;
    let _proxy = machine.start()?;
    machine.wait_for_error(&dsn, "the proxy's certificate has expired").await?;
    cluster.check_logs()
}

async fn a_dry_run_names_a_long_transaction(cluster: &Cluster) -> Result<()> {
    let client = session(&read_write_config(cluster, 1)).await?;
    client
        .batch_execute("SET application_name = nightly; BEGIN; LOCK pg_class IN ACCESS SHARE MODE")
        .await?;
    wait_for_output(cluster, &["drill", "failover", "--dry-run"], "this ends an idle transaction")
        .await?;
    wait_for_output(cluster, &["switchover", "--dry-run"], "(nightly, process").await
}
