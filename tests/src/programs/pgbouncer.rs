//! PgBouncer in front of a proxy, with the output of `howdah pgbouncer config`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::separate_proxy::SeparateProxy;
use crate::cluster::{Cluster, PASSWORD};
use crate::process::KillOnDrop;
use crate::test_env::{skip, wait_for};

/// A running PgBouncer. It ends when the value is dropped.
pub struct Pgbouncer {
    pub child: KillOnDrop,
    pub port: u16,
}

/// The entry in a member's configuration that lets the member control this PgBouncer.
pub fn member_config(cluster: &Cluster) -> String {
    let (dir, port) = (cluster.test_env.dir.display(), port(cluster));
    format!("pgbouncer: {{ addresses: ['{dir}:{port}'] }}\n")
}

fn port(cluster: &Cluster) -> u16 {
    cluster.test_env.port + 35
}

impl Pgbouncer {
    /// Starts PgBouncer for the read-write port of this member. If PgBouncer is not installed, calls [`skip`] and
    /// returns `None`.
    pub async fn start(cluster: &Cluster, index: usize) -> Result<Option<Self>> {
        let member = &cluster.members[index];
        Self::in_front_of(cluster, 0, &format!("{}:{}", member.host, member.write_port)).await
    }

    /// Starts `howdah proxy --pgbouncer`, and its PgBouncer. The numbers 0 and 1 have different ports.
    pub async fn with_proxy(
        cluster: &Cluster,
        number: u16,
    ) -> Result<Option<(Self, SeparateProxy)>> {
        let proxy = Self::start_proxy(cluster, number)?;
        Ok(Self::in_front_of(cluster, number, &format!("127.0.0.1:{}", proxy.write_port))
            .await?
            .zip(Some(proxy)))
    }

    pub fn start_proxy(cluster: &Cluster, number: u16) -> Result<SeparateProxy> {
        SeparateProxy::with_options(
            cluster,
            number,
            &["--pgbouncer", &format!("127.0.0.1:{}", port(cluster) - number)],
        )
    }

    /// Like [`Self::start`], for any HOST:PORT.
    pub async fn in_front_of(
        cluster: &Cluster,
        number: u16,
        address: &str,
    ) -> Result<Option<Self>> {
        const PROGRAM: &str = "/usr/sbin/pgbouncer";
        if !std::path::Path::new(PROGRAM).exists() {
            return skip("pgbouncer is not installed; run `tools/needs pgbouncer`").map(|()| None);
        }
        let (dir, port) = (&cluster.test_env.dir, port(cluster) - number);
        let users = dir.join("userlist.txt");
        fs::write(&users, format!("\"tester\" \"{PASSWORD}\"\n\"pgbouncer\" \"{PASSWORD}\"\n"))?;
        let printed = Command::new(&cluster.test_env.howdah)
            .args(["pgbouncer", "config", "--proxy"])
            .arg(address)
            .args(["--listen", &format!("127.0.0.1:{port}"), "--socket-dir"])
            .arg(dir)
            .arg("--auth-file")
            .arg(&users)
            .output()?;
        ensure!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));
        let file = dir.join("pgbouncer.ini");
        fs::write(&file, &printed.stdout)?;
        let mut command = Command::new(PROGRAM);
        command.arg(&file).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(fs::File::create(dir.join(format!("pgbouncer-{number}.log")))?);
        if let Some((uid, gid)) = cluster.test_env.user {
            command.gid(gid).uid(uid);
        }
        let child = command.spawn().context("start pgbouncer")?;
        let bouncer = Self { child: KillOnDrop(child), port };
        wait_for("PgBouncer accepts connections", || async {
            Ok(std::net::TcpStream::connect(("127.0.0.1", port)).map(drop)?)
        })
        .await?;
        Ok(Some(bouncer))
    }
}
