//! `howdah proxy`, on the machine of the test.

use std::fs::File;
use std::process::Command;

use anyhow::Result;

use crate::cluster::{Cluster, PASSWORD};
use crate::process::KillOnDrop;

/// It ends when the value is dropped. All its ports are on 127.0.0.1.
pub struct SeparateProxy {
    pub child: KillOnDrop,
    pub rest_port: u16,
    pub write_port: u16,
    pub read_port: u16,
}

impl SeparateProxy {
    /// Starts it with the configuration of the first member, in the network of the calling thread.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        Self::with_options(cluster, 0, &[])
    }

    /// The numbers 0 and 1 have different ports.
    pub fn with_options(cluster: &Cluster, number: u16, options: &[&str]) -> Result<Self> {
        let ports @ [rest_port, write_port, read_port] =
            [61, 62, 63].map(|it| cluster.test_env.port + it - 3 * number);
        let mut command = Command::new(&cluster.test_env.howdah);
        command.arg("proxy").args(options).arg("-c").arg(cluster.members[0].dir.join("howdah.yml"));
        for (key, port) in
            ["RESTAPI_LISTEN", "PROXY_READ_WRITE", "PROXY_READ_ONLY"].iter().zip(ports)
        {
            command.env(format!("HOWDAH_{key}"), format!("127.0.0.1:{port}"));
        }
        command.env("HOWDAH_PROXY_ALLOWLIST", "127.0.0.1");
        command.env("HOWDAH_PGBOUNCER_PASSWORD", PASSWORD);
        command.stderr(File::create(cluster.test_env.dir.join(format!("proxy-{number}.log")))?);
        Ok(Self { child: KillOnDrop(command.spawn()?), rest_port, write_port, read_port })
    }
}
