//! HAProxy, with a typical configuration for Patroni or with the output of `howdah haproxy config`.

use std::io::{ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::net;
use crate::process::KillOnDrop;
use crate::test_env::skip;

const ADMIN_SOCKET: &str = "haproxy.sock";

/// A running HAProxy. It ends when the value is dropped.
pub struct Haproxy {
    _child: KillOnDrop,
    /// Port on 127.0.0.1 for connections to the leader.
    pub write: u16,
    /// Port on 127.0.0.1 for connections to a replica.
    pub read: u16,
}

impl Haproxy {
    /// Starts HAProxy with the REST health checks that are usual with Patroni, in a network namespace if one is
    /// given. If HAProxy is not installed, calls [`skip`] and returns `None`.
    pub fn start(cluster: &Cluster, netns: Option<&str>) -> Result<Option<Self>> {
        let (write, read) = (cluster.test_env.port + 30, cluster.test_env.port + 31);
        let servers: Vec<String> = cluster
            .members
            .iter()
            .map(|member| {
                format!(
                    "    server {} {}:{} maxconn 100 check port {}",
                    member.name, member.host, member.pg_port, member.rest_port
                )
            })
            .collect();
        let text = include_str!("../../fixtures/haproxy/haproxy.cfg")
            .replace("{write}", &write.to_string())
            .replace("{read}", &read.to_string())
            .replace("{primary_servers}", &servers.join("\n"))
            .replace("{replica_servers}", &servers.join("\n"));
        Self::run(cluster, netns, &text, write, read)
    }

    /// Starts HAProxy with the output of `howdah haproxy config`. The members of a test have the same address,
    /// so each needs its own port for HAProxy's agent check; `checks` contains these ports.
    pub fn with_printed_config(cluster: &Cluster, checks: &[u16]) -> Result<Option<Self>> {
        let (write, read) = (cluster.test_env.port + 30, cluster.test_env.port + 31);
        // `--agent-port` only enables the agent check: each server gets its own port below.
        let printed = cluster
            .command()
            .args(["haproxy", "config", "--endpoint", &cluster.members[0].control()])
            .args(["--write", &format!("127.0.0.1:{write}")])
            .args(["--read", &format!("127.0.0.1:{read}"), "--agent-port", "1"])
            .output()?;
        ensure!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));
        let mut text = String::from_utf8(printed.stdout)?;
        for (member, port) in cluster.members.iter().zip(checks) {
            let server = format!("check port {}", member.rest_port);
            text = text.replace(&server, &format!("{server} agent-port {port}"));
        }
        let socket = cluster.test_env.dir.join(ADMIN_SOCKET);
        text += &format!("global\n    stats socket {} level admin\n", socket.display());
        Self::run(cluster, None, &text, write, read)
    }

    /// Sends a command to the HAProxy that [`Self::with_printed_config`] has started, and returns the response.
    pub fn command(&self, cluster: &Cluster, command: &str) -> Result<String> {
        let mut stream = UnixStream::connect(cluster.test_env.dir.join(ADMIN_SOCKET))?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        stream.write_all(format!("{command}\n").as_bytes())?;
        Ok(std::io::read_to_string(stream)?)
    }

    fn run(
        cluster: &Cluster,
        netns: Option<&str>,
        text: &str,
        write: u16,
        read: u16,
    ) -> Result<Option<Self>> {
        let file = cluster.test_env.dir.join("haproxy.cfg");
        std::fs::write(&file, text)?;
        let Some(program) = program() else {
            return skip("haproxy is not installed; run `tools/needs haproxy`").map(|()| None);
        };
        let checked = Command::new(program).args(["-c", "-f"]).arg(&file).output()?;
        let messages = String::from_utf8_lossy(&checked.stderr);
        ensure!(checked.status.success() && !messages.contains("WARNING"), "{messages}");
        let child = net::command(netns, program)
            .args(["-db", "-f"])
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(cluster.test_env.dir.join("haproxy.log"))?)
            .spawn()
            .context("start haproxy")?;
        Ok(Some(Self { _child: KillOnDrop(child), write, read }))
    }
}

/// Finds HAProxy. Debian installs it in a directory that is not in every user's PATH.
fn program() -> Option<&'static str> {
    let exists = |program: &&str| {
        let status = Command::new(program).arg("-v").stdout(Stdio::null()).status();
        !matches!(status, Err(why) if why.kind() == ErrorKind::NotFound)
    };
    ["haproxy", "/usr/sbin/haproxy"].into_iter().find(exists)
}
