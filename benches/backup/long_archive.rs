//! An archive with millions of segments. They are empty files with the names of a timeline that does not exist.

use std::fs;

use anyhow::{Context, Result};
use howdah_benches::limit::at_most;
use howdah_tests::{Cluster, backups};

use super::timed;

const PER_DIRECTORY: u64 = 256;

fn peak_memory_kb(cluster: &Cluster) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.members[0].agent()?))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// Returns whether the agent's memory has stayed below twice its size.
pub fn run(cluster: &Cluster, segments: u64) -> Result<bool> {
    let only_dir = |dir: std::path::PathBuf| {
        let mut entries = fs::read_dir(dir)?.flatten().map(|it| it.path());
        entries.find(|it| it.is_dir()).context("the archive is empty")
    };
    let archive = only_dir(only_dir(backups::directory(cluster).join("archive"))?)?;
    let before_kb = peak_memory_kb(cluster)?;
    for high in 0..segments.div_ceil(PER_DIRECTORY) {
        let dir = archive.join(format!("{high:016X}"));
        let file = |low: u64| dir.join(format!("{high:016X}{low:08X}-{:040}.zst", 0));
        fs::create_dir(&dir)?;
        fs::write(file(0), "")?;
        (1..PER_DIRECTORY).try_for_each(|low| fs::hard_link(file(0), file(low)))?;
    }
    println!("archive with {segments} segments");
    for args in
        [&["backup", "list"][..], &["backup", "expire"], &["restore", "--latest", "--dry-run"]]
    {
        timed(&format!("howdah {}", args.join(" ")), || cluster.howdah(args))?;
    }
    let after_kb = peak_memory_kb(cluster)?;
    println!("peak memory of the agent: {before_kb} kB before, {after_kb} kB after");
    cluster.check_logs()?;
    Ok(at_most("growth of that memory", after_kb as f64 / before_kb as f64, 2.0))
}
