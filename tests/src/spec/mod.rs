//! Runs the scenario files in `tests/specs`, whose README describes the steps.

mod checks;
mod members;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::cluster::printed;
use crate::test_env::{PATIENCE, check_speed, pause_after};
use crate::{Cluster, Options};

/// The members are called `n1` to `n5`.
const MEMBERS: u16 = 5;

struct Run {
    cluster: Cluster,
    /// The members that were started first. The others join them.
    founders: Vec<usize>,
    /// What the steps have added to the file of each member.
    additions: BTreeMap<usize, members::Additions>,
    /// The number of the line that is running.
    line: usize,
}

pub fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("specs")
}

/// Runs the scenarios of a file on one cluster. As in Patroni, replication is asynchronous unless the file changes this.
pub async fn run(name: &str) -> Result<()> {
    let text = std::fs::read_to_string(dir().join(format!("{name}.spec")))?;
    let cluster = Cluster::new(name, Options { members: MEMBERS, ..Options::asynchronous() })?;
    let mut run = Run { cluster, founders: Vec::new(), additions: BTreeMap::new(), line: 0 };
    let began = Instant::now();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if let Some(title) = line.strip_prefix("Scenario: ") {
            println!("{:>4} s  {name}: {title}", began.elapsed().as_secs());
        } else if !line.is_empty() && !line.starts_with('#') {
            run.line = number;
            run.timed(line).await.with_context(|| format!("{name}.spec:{number}: {line}"))?;
        }
    }
    run.cluster.check_logs()
}

impl Run {
    /// `within N s: STEP` must succeed once, and `for N s: STEP` each time. The first N is a limit for [`check_speed`].
    async fn timed(&mut self, line: &str) -> Result<()> {
        let prefix = line.split_once(" s: ").and_then(|(prefix, step)| {
            let (word, seconds) = prefix.split_once(' ')?;
            Some((word, seconds.parse().ok()?, step))
        });
        let Some((word @ ("within" | "for"), seconds, step)) = prefix else {
            return self.step(line).await;
        };
        let (began, limit) = (Instant::now(), Duration::from_secs(seconds));
        let is_within = word == "within";
        loop {
            let result = self.step(step).await;
            if is_within && result.is_ok() {
                return check_speed(step, began.elapsed(), limit);
            }
            if result.is_ok() == is_within
                || began.elapsed() >= if is_within { PATIENCE } else { limit }
            {
                return result;
            }
            tokio::time::sleep(pause_after(began.elapsed())).await;
        }
    }

    async fn step(&mut self, line: &str) -> Result<()> {
        let line = self.expanded(line)?;
        let (step, expected) = line.split_once(" => ").unwrap_or((&line, ""));
        if self.change_members(step).await? {
            return Ok(());
        }
        self.check(step, expected).await
    }

    fn expanded(&self, line: &str) -> Result<String> {
        let env = &self.cluster.test_env;
        let mut line = line
            .replace("<root>", &env.dir.display().to_string())
            .replace("<bin>", &env.bin_dir.display().to_string());
        for member in &self.cluster.members {
            let name = &member.name;
            let options = format!("-h {}.sock -p {}", member.data.display(), member.pg_port);
            let tls = member.dir.join("tls").display().to_string();
            let replication = format!(
                "host={} port={} user=replicator sslcert={tls}/tls.crt sslkey={tls}/tls.key",
                member.host, member.pg_port
            );
            line = line.replace(&format!("<{name}>"), &options);
            line = line.replace(&format!("<{name} replication>"), &replication);
        }
        if line.contains("<soon>") {
            let time = printed(Command::new("date").args(["-u", "-d", "8 seconds", "+%FT%TZ"]))?;
            line = line.replace("<soon>", &time);
        }
        Ok(line)
    }
}
