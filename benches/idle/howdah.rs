//! Measures the resource usage of Howdah's demo with three members.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use howdah_benches::demo::Demo;
use howdah_benches::usage::{self, Groups};
use howdah_tests::process::tree_pids;
use serde_json::Value;

use crate::{Node, SETTLE};

pub(crate) fn measure(time: Duration) -> Result<Vec<Node>> {
    let demo = Demo::start(&["--synchronous-mode", "quorum"])?;
    std::thread::sleep(SETTLE);
    let mut groups: Groups<(String, &'static str)> = Groups::new();
    let mut logs = Vec::new();
    for member in demo.members()? {
        let name = member.name;
        groups.insert((name.clone(), "agent"), vec![member.agent]);
        let postgres = tree_pids(member.postmaster);
        // The guard has a child process that writes its log.
        let mut guard = tree_pids(member.guard);
        guard.retain(|pid| *pid != member.agent && !postgres.contains(pid));
        groups.insert((name.clone(), "guard"), guard);
        groups.insert((name.clone(), "postgres"), postgres);
        logs.push((name, member.log));
    }
    let before = logs.iter().map(|(_, log)| lines(log)).collect::<Result<Vec<_>>>()?;
    let usage = usage::measure(&groups, time)?;
    let roles = roles(&demo)?;
    let mut nodes = Vec::new();
    for ((name, log), before) in logs.iter().zip(before) {
        let of = |part: &'static str| usage.get(&(name.clone(), part)).copied().unwrap_or_default();
        let written = lines(log)?.saturating_sub(before);
        nodes.push(Node {
            role: roles.get(name).cloned().unwrap_or_default(),
            name: name.clone(),
            parts: vec![("agent", of("agent")), ("guard", of("guard"))],
            postgres: of("postgres"),
            log_lines_per_minute: Some(written as f64 / time.as_secs_f64() * 60.0),
        });
    }
    Ok(nodes)
}

/// Number of lines in a member's log, which has the level INFO. It does not contain PostgreSQL's
/// messages.
fn lines(log: &PathBuf) -> Result<usize> {
    let text = std::fs::read_to_string(log).with_context(|| format!("read {}", log.display()))?;
    Ok(text.lines().count())
}

/// The role of each member after the measurement.
fn roles(demo: &Demo) -> Result<BTreeMap<String, String>> {
    let status = demo.command(&["list"])?;
    let members = status["members"].as_array().context("howdah list printed no members")?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Ok(members.iter().map(|member| (text(&member["name"]), text(&member["role"]))).collect())
}
