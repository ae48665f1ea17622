//! Runs the tour of the demo as `make tour` does. Its exit code shows whether the expectations for each step were
//! met: the change of leader, the longest outage, and the WAL that may be lost.

// tier: deploy

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use howdah_tests::TestEnv;
use howdah_tests::test_env::judges_speed;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn demo_tour_succeeds() -> Result<()> {
    let test_env = TestEnv::new("tour")?;
    let (out, err) = (test_env.dir.join("out.json"), test_env.dir.join("err.log"));
    let mut child = Command::new(&test_env.howdah)
        .args(["demo", "--tour", "-o", "json", "--dir"])
        .arg(test_env.dir.join("demo"))
        .env("HOWDAH_POSTGRESQL_BIN_DIR", &test_env.bin_dir)
        .stdin(Stdio::null())
        .stdout(std::fs::File::create(&out)?)
        .stderr(std::fs::File::create(&err)?)
        .process_group(0)
        .spawn()
        .context("start the demo")?;
    let end = Instant::now() + LIMIT;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= end {
            let _ = kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGINT);
            bail!("the tour did not end in time: {}", std::fs::read_to_string(&err)?);
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    let (stdout, stderr) = (std::fs::read_to_string(&out)?, std::fs::read_to_string(&err)?);
    println!("{stdout}");
    let report: Value =
        serde_json::from_str(&stdout).with_context(|| format!("{status}: {stderr}"))?;
    let steps = report["steps"].as_array().context("the report has no steps")?;
    let broken: Vec<&str> = steps
        .iter()
        .filter_map(|step| step["broken"].as_array())
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    ensure!(steps.len() == 5 && status.success() == broken.is_empty(), "{status}: {stderr}");
    let is_due_to_load = |text: &&str| text.starts_with("outage ") && !judges_speed();
    ensure!(broken.iter().all(is_due_to_load), "{broken:?}");
    check_warnings(&test_env.dir.join("demo"))?;
    std::fs::remove_dir_all(&test_env.dir)?;
    Ok(())
}

/// The cluster is healthy until the second step kills the postmaster. Later warnings must not concern the regular checks, which find
/// no fault in the tour.
fn check_warnings(dir: &Path) -> Result<()> {
    let logs =
        ["n1", "n2", "n3"].map(|name| std::fs::read_to_string(dir.join(name).join("howdah.log")));
    let logs = logs.into_iter().collect::<Result<Vec<_>, _>>()?;
    // Each line begins with its time.
    let lines = || logs.iter().flat_map(|log| log.lines());
    let first_fault = lines().filter(|line| line.contains("killed by SIGKILL")).min();
    let first_fault = first_fault.context("no log shows the killed postmaster")?;
    let is_wrong = |line: &&str| {
        *line < first_fault
            || line.contains("howdah_postgres::roles")
            || line.contains("report a bug")
            || line.contains("cannot connect to its PostgreSQL")
    };
    let warnings: Vec<&str> = lines()
        .filter(|line| line.contains(" WARN ") || line.contains(" ERROR "))
        .filter(is_wrong)
        .collect();
    ensure!(warnings.is_empty(), "{}", warnings.join("\n"));
    Ok(())
}
