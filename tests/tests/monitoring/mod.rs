//! The summary, outages, the web page, `howdah top`, alerts, drills, notifications and reports.

// needs: monitoring

mod alerts;
mod browser;
mod outages;
mod page;
mod progress;
mod tools;
mod ui;
mod writes;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use howdah_tests::clients::rest;
use howdah_tests::cluster::printed;
use howdah_tests::test_env::wait_for;
use howdah_tests::{Cluster, Member};
use serde_json::Value;

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn curl(url: &str, options: &[&str]) -> Result<String> {
    printed(
        Command::new("curl")
            .args(["-sS", "--noproxy", "*", "--max-time", "100", url])
            .args(options),
    )
}

fn json(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.howdah(&[args, &["-o", "json"]].concat())?)?)
}

async fn get(member: &Member, path: &str) -> Result<String> {
    let (code, body) = rest::send(member, None, rest::get(path)).await?;
    ensure!(code == 200, "{path}: {code} {body}");
    Ok(body)
}

/// Waits until the text that `read` returns contains `wanted`, and returns it.
async fn until_shown(wanted: &str, read: impl Fn() -> Result<String>) -> Result<String> {
    let found = || async {
        let text = read()?;
        ensure!(text.contains(wanted), "{text}");
        Ok(text)
    };
    wait_for(wanted, found).await
}
