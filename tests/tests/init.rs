//! Creates a cluster only with the commands that `howdah init` prints, and tests that members renew their
//! certificates automatically.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_pki::ca::CA_LIFETIME;
use howdah_pki::certificate_info::{CertificateInfo, in_file, wall_clock};
use howdah_pki::files::CA_KEY;
use howdah_pki::{CertificateAuthority, Role};
use howdah_tests::checks::{LeadershipSnapshot, check_uninterrupted_writes, start_writer};
use howdah_tests::clients::rest;
use howdah_tests::keys::{self, SCOPE, issue, issue_for, paths};
use howdah_tests::member::copy;
use howdah_tests::net::{Net, command};
use howdah_tests::process::{KillOnDrop, all_processes};
use howdah_tests::{Cluster, Options, TestEnv, wait_for, wait_up_to};
use serde_json::Value;

/// Three simulated machines: each has its own namespaces for network, processes and mounts, and its own `/etc`
/// and `/var/lib`.
struct Machines<'n> {
    test_env: TestEnv,
    net: &'n Net,
    /// The parents of the machines' first processes. The kernel kills a machine's first process with its parent, and
    /// all other processes of the machine with the first one.
    parents: Vec<KillOnDrop>,
}

/// The first process of a machine: mounts the machine's own directories, and reaps orphaned processes.
const INIT: &str = r#"
mount --bind "$MACHINE/etc" /etc; mount --bind "$MACHINE/lib" /var/lib
[ ! -d /run/postgresql ] || mount -t tmpfs tmpfs /run/postgresql
touch "$MACHINE/up"
while :; do sleep 3600 & wait $!; done
"#;

/// Replaces `ssh root@HOST COMMAND`.
const SSH: &str = r#"#!/bin/sh
export MACHINE="$MACHINES/${1#root@}"
exec nsenter --target "$(cat "$MACHINE/init")" --mount --net --pid -- sh -c "$2"
"#;

/// Replaces `systemctl enable --now howdah`, with a unit that runs as postgres.
const SYSTEMCTL: &str = r#"#!/bin/sh
[ "$*" = 'enable --now howdah' ] || exit 9
setsid setpriv --reuid=postgres --regid=postgres --init-groups \
  howdah run -c /etc/howdah/howdah.yml >"$MACHINE/howdah.log" 2>&1 </dev/null &
"#;

impl<'n> Machines<'n> {
    async fn new(test: &str, net: &'n Net) -> Result<Self> {
        let mut machines = Self { test_env: TestEnv::new(test)?, net, parents: Vec::new() };
        let bin = machines.path("bin");
        fs::create_dir(&bin)?;
        for (name, text) in [("ssh", SSH), ("systemctl", SYSTEMCTL)] {
            fs::write(bin.join(name), text)?;
            fs::set_permissions(bin.join(name), PermissionsExt::from_mode(0o755))?;
        }
        symlink(&machines.test_env.howdah, bin.join("howdah"))?;
        for node in 1..=3 {
            let home = machines.home(node);
            fs::create_dir_all(home.join("lib"))?;
            copy(Path::new("/etc"), &home.join("etc"))?;
            let _ = fs::remove_dir_all(home.join("etc/howdah"));
            let mut parent = command(Some(&net.name(node)), "unshare");
            parent.args(["--mount", "--propagation=private", "--pid", "--fork", "--kill-child"]);
            parent.args(["--mount-proc", "sh", "-c", INIT]).env("MACHINE", &home);
            machines.parents.push(KillOnDrop(parent.spawn()?));
            wait_for("the first process of a machine", || async {
                ensure!(home.join("up").exists(), "its directories are not mounted");
                Ok(())
            })
            .await?;
            let parent = i32::try_from(machines.parents[usize::from(node) - 1].0.id())?;
            let init = all_processes().into_iter().find(|one| one.parent == parent);
            fs::write(
                home.join("init"),
                init.context("the machine has no first process")?.pid.to_string(),
            )?;
        }
        Ok(machines)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.test_env.dir.join(name)
    }

    fn home(&self, node: u16) -> PathBuf {
        self.path("machines").join(self.net.address(node))
    }

    /// Runs a command line as the person who sets up the cluster.
    fn shell(&self, line: &str) -> Result<Output> {
        let path = std::env::var("PATH")?;
        let mut command = Command::new("sh");
        command.arg("-c").arg(line).current_dir(&self.test_env.dir);
        command.env("PATH", format!("{}:{path}", self.path("bin").display()));
        command.env("MACHINES", self.path("machines"));
        // Selects the PostgreSQL version under test if several are installed.
        command.env("HOWDAH_POSTGRESQL_BIN_DIR", &self.test_env.bin_dir);
        Ok(command.output()?)
    }

    /// Like [`Self::shell`], but returns the standard output, and an error if the command fails.
    fn run(&self, line: &str) -> Result<String> {
        let output = self.shell(line)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        ensure!(output.status.success(), "{line}\n{}: {stdout}{stderr}", output.status);
        Ok(stdout)
    }

    fn log(&self, node: u16) -> String {
        fs::read_to_string(self.home(node).join("howdah.log")).unwrap_or_default()
    }

    /// Runs psql on a machine, as the user postgres.
    fn psql(&self, node: u16, sql: &str) -> Result<String> {
        let psql = self.test_env.bin_dir.join("psql");
        let init = fs::read_to_string(self.home(node).join("init"))?;
        let output = Command::new("nsenter")
            .args(["--mount", "--net", "--target", &init, "--"])
            .args(["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"])
            .arg(psql)
            .args(["-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "/var/lib/howdah/data.sock"])
            .args(["-d", "postgres", "-c", sql])
            .output()?;
        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "n{node}: {}", why.trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Runs psql as a remote client with a password.
    fn client(&self, node: u16, port: u16, sslmode: &str, sql: &str) -> Result<Output> {
        let (host, psql) = (self.net.address(node), self.test_env.bin_dir.join("psql"));
        let dsn = format!("host={host} port={port} user=app dbname=postgres sslmode={sslmode}");
        let mut command = Command::new(psql);
        command.args(["-XqAt", &dsn, "-c", sql]).env("PGPASSWORD", "for-tests-only");
        Ok(command.env("PGCONNECT_TIMEOUT", "5").output()?)
    }
}

/// Waits until `list_command`, which `howdah init` has printed, shows a leader with two streaming standbys.
/// Returns the leader's node number.
async fn healthy(machines: &Machines<'_>, list_command: &str) -> Result<u16> {
    wait_up_to("a healthy cluster", Duration::from_secs(120), || async {
        let status = machines.run(&format!("{list_command} -o json"))?;
        let status: Value = serde_json::from_str(&status)?;
        let members = status["members"].as_array().context("the status has no members")?;
        let streaming = members.iter().filter(|one| one["state"] == "streaming").count();
        ensure!(members.len() == 3 && streaming == 2, "{status}");
        let leader = status["leader"].as_str().context("there is no leader")?;
        Ok(leader.trim_start_matches('n').parse()?)
    })
    .await
}

#[tokio::test]
async fn commands_printed_by_init_create_a_cluster() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let machines = Machines::new("init", &net).await?;
    net.enter(Net::CLIENTS)?;
    let named: Vec<String> = (1..=3).map(|node| format!("n{node}={}", net.address(node))).collect();
    let output = machines.run(&format!("howdah init --scope main {}", named.join(" ")))?;
    let commands: Vec<&str> = output.lines().filter(|line| line.starts_with("tar ")).collect();
    ensure!(commands.len() == 3, "{output}");
    let list_command = output.lines().find(|line| line.starts_with("howdah --keys"));
    let list_command = list_command.context("`howdah init` printed no command for the status")?;
    for command in &commands {
        let output = machines.run(command)?;
        ensure!(output.contains("/etc/howdah/howdah.yml: fine"), "{command}: {output}");
    }
    let leader = healthy(&machines, list_command).await.inspect_err(|_| {
        (1..=3).for_each(|node| eprintln!("---- n{node} ----\n{}", machines.log(node)));
    })?;
    ensure!(
        machines.run(list_command)?.contains("3 of 3 voters"),
        "{}",
        machines.run(list_command)?
    );
    // Without a certificate, the command fails.
    let without_keys = list_command.replace("--keys main/admin ", "");
    ensure!(
        !machines.shell(&without_keys)?.status.success(),
        "{without_keys} succeeded without a certificate"
    );
    let tls = !machines.psql(leader, "SHOW ssl_library")?.is_empty();
    let sql = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) \
               WHERE ssl AND client_dn LIKE '%n%'";
    let encrypted = machines.psql(leader, sql)?;
    ensure!(!tls || encrypted == "2", "{encrypted} instead of 2 standbys stream through TLS");
    // The leader accepts writes, and the standbys receive them.
    machines.psql(leader, "CREATE TABLE t (id int); INSERT INTO t VALUES (7)")?;
    for node in 1..=3 {
        wait_for("the row exists on all members", || async {
            ensure!(
                machines.psql(node, "SELECT id FROM t")? == "7",
                "the row does not exist on n{node}"
            );
            Ok(())
        })
        .await?;
    }
    if tls {
        machines.psql(leader, "CREATE ROLE app LOGIN PASSWORD 'for-tests-only'")?;
        // Through the proxy of each member. TLS is required: no password is sent in plain text.
        for node in 1..=3 {
            let output = machines.client(node, 5000, "require", "SELECT pg_is_in_recovery()")?;
            let why = String::from_utf8_lossy(&output.stderr);
            ensure!(output.stdout.starts_with(b"f"), "n{node}: {why}");
            let output = machines.client(node, 5000, "disable", "SELECT 1")?;
            ensure!(!output.status.success(), "n{node} accepts a password without TLS");
        }
    }
    for node in 1..=3 {
        let log = machines.log(node);
        ensure!(!log.contains("panicked at") && !log.contains("PRIVATE"), "n{node}: {log}");
    }
    let dir = machines.test_env.dir.clone();
    drop(machines);
    let _ = fs::remove_dir_all(dir);
    Ok(())
}

/// Gives a member the key of this CA, with which it renews its certificate. If the member had no CA key when it
/// started, it uses the key only after a restart.
fn set_ca_key(cluster: &Cluster, index: usize, key: &Path) -> Result<()> {
    let to = cluster.members[index].dir.join("tls").join(CA_KEY);
    fs::copy(key, &to)?;
    fs::set_permissions(&to, PermissionsExt::from_mode(0o600))?;
    if let Some((uid, gid)) = cluster.test_env.user {
        chown(&to, Some(uid), Some(gid))?;
    }
    cluster.configure()
}

fn cert(cluster: &Cluster, index: usize) -> Result<CertificateInfo> {
    let dir = cluster.members[index].dir.join("tls");
    Ok(in_file(&paths(&dir).cert)?.swap_remove(0))
}

/// Replaces a member's certificate with one that remains valid for `left`.
fn replace_certificate(cluster: &Cluster, index: usize, left: Duration) -> Result<()> {
    let (member, ca) = (&cluster.members[index], keys::authority(&cluster.test_env.dir)?);
    let (dir, owner) = (member.dir.join("tls"), cluster.test_env.user);
    issue_for(&ca, Role::Member, &member.name, &[&member.host], &dir, owner, left)
}

/// How often this text occurs in a member's log.
fn count(cluster: &Cluster, index: usize, text: &str) -> usize {
    cluster.members[index].log().matches(text).count()
}

const RENEWED: &str = "renewed this member's certificate";

/// Waits until a member has renewed its certificate `times` times and uses the new one.
async fn renewed(cluster: &Cluster, index: usize, times: usize) -> Result<()> {
    wait_for("a renewed certificate", || async {
        // `loaded` also counts the certificates that the test issued.
        let (created, loaded) =
            (count(cluster, index, RENEWED), count(cluster, index, "loaded new certificates"));
        ensure!(
            created == times && loaded > times,
            "n{}: {created} certificates created, {loaded} loaded",
            index + 1
        );
        let cert = cert(cluster, index)?;
        ensure!(!cert.is_due(wall_clock()), "the certificate is due for renewal");
        Ok(())
    })
    .await
}

/// The expiry time of a certificate file in `/metrics`, in seconds since 1970.
async fn metric(cluster: &Cluster, index: usize, labels: &str) -> Result<f64> {
    let (_, page) = rest::send(&cluster.members[index], None, rest::get("/metrics")).await?;
    let line = page.lines().find(|line| {
        line.starts_with("howdah_certificate_expiry_timestamp_seconds{") && line.contains(labels)
    });
    let value =
        line.and_then(|line| line.rsplit(' ').next()).context("/metrics has no such value")?;
    Ok(value.parse()?)
}

// tier: deploy
#[tokio::test]
async fn members_renew_certificates_without_interrupting_writes() -> Result<()> {
    let mut cluster = Cluster::new("init-renewal", Options::default())?;
    let key = cluster.test_env.dir.join("pki").join(CA_KEY);
    (0..3).try_for_each(|index| set_ca_key(&cluster, index, &key))?;
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    let leadership = LeadershipSnapshot::take(&cluster).await?;
    let writer = start_writer(&cluster, 100).await?;
    for index in 0..3 {
        replace_certificate(&cluster, index, Duration::from_secs(600))?;
    }
    for index in 0..3 {
        renewed(&cluster, index, 1).await?;
        let (member, cert) = (&cluster.members[index], cert(&cluster, index)?);
        ensure!(cert.covers(&member.host), "{:?}", cert.hosts);
        let ends = cert.not_after.duration_since(std::time::UNIX_EPOCH)?.as_secs_f64();
        wait_for("the metric has the new expiry time", || async {
            let expiry = metric(&cluster, index, "file=\"cert\"").await?;
            ensure!((expiry - ends).abs() < 1.0, "{expiry} instead of {ends}");
            Ok(())
        })
        .await?;
        ensure!(
            metric(&cluster, index, "file=\"ca\"").await? > ends,
            "the CA expires before the certificate"
        );
    }
    // With the key of another CA, the member reports a problem, and does not try again at each check. With the
    // correct key, it renews the certificate immediately.
    let other = (leader + 1) % 3;
    let other_ca = cluster.test_env.dir.join("other-ca");
    CertificateAuthority::create(&other_ca, SCOPE, CA_LIFETIME)?;
    set_ca_key(&cluster, other, &other_ca.join(CA_KEY))?;
    replace_certificate(&cluster, other, Duration::from_secs(600))?;
    let problem = cluster.wait_for_problem(other, "its renewal failed").await?;
    ensure!(problem.contains("is not its key"), "{problem}");
    set_ca_key(&cluster, other, &key)?;
    renewed(&cluster, other, 2).await?;
    cluster.wait_for_no_problem(other).await?;
    check_uninterrupted_writes(&writer, Duration::from_secs(5)).await?;
    writer.finish().await;
    leadership.check_unchanged(&cluster, &cluster.status().await?)?;
    for index in (0..3).filter(|index| *index != other) {
        let created = count(&cluster, index, RENEWED);
        ensure!(created == 1, "n{} renewed {created} times", index + 1);
    }
    cluster.check_logs()
}

pub(crate) async fn member_with_an_expired_certificate_renews_it_at_its_start(
    cluster: &mut Cluster,
) -> Result<()> {
    let index = (cluster.leader().await? + 1) % 3;
    cluster.members[index].kill_processes();
    replace_certificate(cluster, index, Duration::ZERO)?;
    // Without the CA's key, the member cannot renew the certificate and does not start.
    cluster.start(index)?;
    let code = cluster.members[index].ended().await?;
    ensure!(code == Some(64), "the exit code is {code:?}, not 64");
    ensure!(
        cluster.members[index].log().contains("tls.crt has expired"),
        "the log does not give the reason"
    );
    // With the key of another CA, it does not start either.
    let other_ca = cluster.test_env.dir.join("wrong-ca");
    CertificateAuthority::create(&other_ca, SCOPE, CA_LIFETIME)?;
    set_ca_key(cluster, index, &other_ca.join(CA_KEY))?;
    cluster.start(index)?;
    let code = cluster.members[index].ended().await?;
    ensure!(code == Some(64), "the exit code is {code:?}, not 64");
    let key = cluster.test_env.dir.join("pki").join(CA_KEY);
    set_ca_key(cluster, index, &key)?;
    cluster.start(index)?;
    cluster.settle().await?;
    ensure!(count(cluster, index, RENEWED) == 1, "the member did not renew its certificate");
    ensure!(!cert(cluster, index)?.is_due(wall_clock()), "the certificate is due for renewal");
    // Simulate a power failure after the key was replaced and before the certificate was.
    cluster.members[index].kill_processes();
    let (member, fresh) = (&cluster.members[index], cluster.test_env.dir.join("fresh"));
    let (ca, owner) = (keys::authority(&cluster.test_env.dir)?, cluster.test_env.user);
    issue(&ca, Role::Member, &member.name, &[&member.host], &fresh, owner)?;
    let (from, to) = (paths(&fresh), paths(&member.dir.join("tls")));
    fs::rename(&from.key, &to.key)?;
    fs::rename(&from.cert, to.cert.with_extension("crt.next"))?;
    cluster.start(index)?;
    cluster.settle().await?;
    ensure!(
        !to.cert.with_extension("crt.next").exists(),
        "the interrupted renewal was not completed"
    );
    Ok(())
}
