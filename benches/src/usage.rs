//! Resource usage of processes, from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use howdah_tests::process::stat_fields;

/// Resource usage of one or more processes during a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Highest proportional set size, in which shared pages are divided among the processes that
    /// share them.
    pub pss_mib: f64,
    /// Average share of one core.
    pub cpu_percent: f64,
    /// How often a sleeping thread was woken up, which determines the CPU time of an idle process.
    pub wakeups_per_second: f64,
    /// What the processes have caused to be written to a disk.
    pub written_kb_per_second: f64,
}

/// Process ids, by the name of their group.
pub type Groups<K> = BTreeMap<K, Vec<i32>>;

/// Measures groups of processes. Processes that start during the measurement are not included, but
/// the CPU time of ended children is counted for their parent.
///
/// # Errors
/// If the first process of a group ends.
pub fn measure<K: Ord + Clone>(groups: &Groups<K>, time: Duration) -> Result<BTreeMap<K, Usage>> {
    let began = Instant::now();
    let counters = |pids: &[i32]| (cpu_seconds(pids), wakeups(pids), written_bytes(pids));
    let before: BTreeMap<&K, (f64, f64, f64)> =
        groups.iter().map(|(key, pids)| (key, counters(pids))).collect();
    let mut pss: BTreeMap<&K, f64> = BTreeMap::new();
    let interval = (time / 60).max(Duration::from_secs(1));
    loop {
        for (key, pids) in groups {
            let now: f64 = pids.iter().filter_map(|pid| pss_mib(*pid)).sum();
            let most = pss.entry(key).or_default();
            *most = most.max(now);
        }
        let left = time.saturating_sub(began.elapsed());
        if left.is_zero() {
            break;
        }
        std::thread::sleep(left.min(interval));
    }
    let elapsed = began.elapsed().as_secs_f64();
    groups
        .iter()
        .map(|(key, pids)| {
            let (cpu_before, wakeups_before, written_before) =
                before.get(key).copied().unwrap_or_default();
            let (cpu, wakeups, written) = counters(pids);
            let first = pids.first().context("a group without processes")?;
            stat_fields(*first)
                .with_context(|| format!("process {first} ended during the measurement"))?;
            let pss_mib = pss.get(key).copied().unwrap_or_default();
            let usage = Usage {
                pss_mib,
                cpu_percent: (cpu - cpu_before) / elapsed * 100.0,
                wakeups_per_second: (wakeups - wakeups_before) / elapsed,
                written_kb_per_second: (written - written_before) / 1000.0 / elapsed,
            };
            Ok((key.clone(), usage))
        })
        .collect()
}

/// CPU time of the processes and of their ended children. This includes the short-lived backends of
/// a postmaster.
pub fn cpu_seconds(pids: &[i32]) -> f64 {
    let ticks: u64 = pids
        .iter()
        .filter_map(|pid| {
            let fields = stat_fields(*pid)?;
            let number = |nth: usize| fields.get(nth)?.parse::<u64>().ok();
            // utime, stime, cutime and cstime.
            Some(number(11)? + number(12)? + number(13)? + number(14)?)
        })
        .sum();
    ticks as f64 / ticks_per_second()
}

/// Number of voluntary context switches of all threads so far.
fn wakeups(pids: &[i32]) -> f64 {
    let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
    let of_thread = |thread: fs::DirEntry| {
        let text = fs::read_to_string(thread.path().join("status")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        line.trim().parse::<f64>().ok()
    };
    threads.flatten().flatten().filter_map(of_thread).sum()
}

fn written_bytes(pids: &[i32]) -> f64 {
    let of_process = |pid: &i32| {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse::<f64>().ok()
    };
    pids.iter().filter_map(of_process).sum()
}

fn ticks_per_second() -> f64 {
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK);
    ticks.ok().flatten().map_or(100.0, |ticks| ticks as f64)
}

/// CPU time of a process with all its threads, or `None` if it has ended.
pub fn cpu(pid: i32) -> Option<Duration> {
    // utime and stime.
    let fields = stat_fields(pid)?;
    let used: f64 = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    Some(Duration::from_secs_f64(used / ticks_per_second()))
}

fn pss_mib(pid: i32) -> Option<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find(|line| line.starts_with("Pss:"))?;
    let kib: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / 1024.0)
}
