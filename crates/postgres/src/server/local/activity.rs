//! Finds out whether a server that does not answer makes progress: with its recovery, its shutdown, or a flood of clients.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_guard::children_of;
use nix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::Server;
use crate::server::procs::Kind;

const INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sample {
    /// CPU time and context switches. The sum changes whenever the process runs.
    runs: u64,
    /// It waits for an event or a timer, and not for a CPU or a disk.
    sleeps: bool,
    /// The WAL segment that the startup process replays, without its timeline.
    segment: Option<u64>,
    /// It has run between the previous sample and this one.
    has_run: bool,
}

impl Sample {
    fn read(pid: i32, title: &str) -> Option<Self> {
        let (fields, status) =
            (stat(pid)?, std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?);
        let switches = status.lines().filter_map(|line| Some(line.split_once("ctxt_switches:")?.1));
        let counters = fields.get(11..13)?.iter().map(String::as_str).chain(switches);
        let name = title.split_whitespace().next_back().filter(|name| name.len() == 24);
        Some(Self {
            runs: counters.filter_map(|text| text.trim().parse::<u64>().ok()).sum(),
            sleeps: fields.first().is_some_and(|state| state == "S"),
            segment: name.and_then(|name| u64::from_str_radix(name.get(8..)?, 16).ok()),
            has_run: false,
        })
    }

    /// A startup process that only waits for WAL runs, too, but it sleeps most of the time. An idle checkpointer runs
    /// rarely.
    fn shows_progress(&self, before: &Self, kind: Kind) -> bool {
        let is_busy =
            !self.sleeps && !before.sleeps || kind == Kind::Checkpointer && before.has_run;
        self.has_run && is_busy || before.segment.is_some() && self.segment > before.segment
    }
}

/// The fields of `/proc/PID/stat` from the state on. The name before it is in parentheses, and can contain spaces.
fn stat(pid: i32) -> Option<Vec<String>> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect())
}

/// The state of a process, such as `R` if it runs or waits for a CPU; `None` if it has ended.
pub(crate) fn state(pid: i32) -> Option<char> {
    stat(pid)?.first()?.chars().next().filter(|state| !matches!(state, 'Z' | 'X'))
}

/// Whether a postmaster that has not answered within `limit` is only slow: it has started a process in this time, or waits for
/// a CPU. One that hangs does neither.
pub(super) async fn is_overloaded(postmaster: i32, limit: Duration) -> bool {
    const OBSERVATION: Duration = Duration::from_millis(100);
    let ticks = |pid, field: usize| stat(pid)?.get(field)?.parse::<u64>().ok();
    // Children are listed in the order of their start. Linux counts times in hundredths of a second.
    let started = children_of(postmaster).into_iter().rev().find_map(|child| ticks(child, 19));
    let uptime = clock_gettime(ClockId::CLOCK_BOOTTIME).ok().map(Duration::from);
    let age =
        uptime.zip(started).map(|(now, at)| now.saturating_sub(Duration::from_millis(at * 10)));
    if age.is_some_and(|age| age < limit) {
        return true;
    }
    if state(postmaster) != Some('R') {
        return false;
    }
    // A process in an endless loop has this state, too, but it uses the CPU.
    let used = || Some(ticks(postmaster, 11)? + ticks(postmaster, 12)?);
    let before = used();
    tokio::time::sleep(OBSERVATION).await;
    before.zip(used()).is_some_and(|(before, after)| after <= before + 1)
}

pub(crate) struct Activity {
    samples: BTreeMap<i32, Sample>,
    sampled: Instant,
    progressed: Instant,
}

impl Activity {
    pub fn new() -> Self {
        Self { samples: BTreeMap::new(), sampled: Instant::now(), progressed: Instant::now() }
    }

    /// Observes the server if this is due, and returns whether it has made progress since the last observation.
    pub async fn observe(&mut self, server: &Server) -> bool {
        if self.sampled.elapsed() < INTERVAL {
            return false;
        }
        self.sampled = Instant::now();
        let Ok(processes) = server.processes().await else { return false };
        let (before, mut progress) = (std::mem::take(&mut self.samples), false);
        let children = processes.children();
        for (process, kind) in
            children.all().filter(|(_, kind)| matches!(kind, Kind::Startup | Kind::Checkpointer))
        {
            let Some(mut sample) = Sample::read(process.pid, &process.title) else { continue };
            if let Some(before) = before.get(&process.pid) {
                sample.has_run = sample.runs != before.runs;
                progress |= sample.shows_progress(before, kind);
                sample.segment = sample.segment.max(before.segment);
            }
            self.samples.insert(process.pid, sample);
        }
        if progress {
            self.progressed = Instant::now();
        }
        progress
    }

    /// The time since the last progress.
    pub fn idle(&self) -> Duration {
        self.progressed.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_progress_but_waiting_and_hanging_are_not() {
        let sample = |has_run, sleeps, segment| Sample { runs: 0, has_run, sleeps, segment };
        for (what, kind, before, now, expected) in [
            ("replays", Kind::Startup, sample(true, false, None), sample(true, false, None), true),
            (
                "waits for WAL",
                Kind::Startup,
                sample(true, true, Some(1)),
                sample(true, false, Some(1)),
                false,
            ),
            (
                "gets WAL slowly",
                Kind::Startup,
                sample(true, true, Some(1)),
                sample(true, true, Some(2)),
                true,
            ),
            ("hangs", Kind::Startup, sample(false, false, None), sample(false, false, None), false),
            (
                "writes slowly",
                Kind::Checkpointer,
                sample(true, true, None),
                sample(true, true, None),
                true,
            ),
            (
                "wakes up once",
                Kind::Checkpointer,
                sample(false, true, None),
                sample(true, true, None),
                false,
            ),
        ] {
            assert_eq!(now.shows_progress(&before, kind), expected, "{what}");
        }
    }

    #[test]
    fn sample_has_the_segment_and_the_counters() {
        let pid = std::process::id().try_into().unwrap();
        let sample =
            Sample::read(pid, "postgres: startup recovering 0000000200000001000000A0").unwrap();
        assert_eq!(sample.segment, Some(0x1_0000_00A0));
        assert!(sample.runs > 0);
    }
}
