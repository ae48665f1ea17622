//! Finds out whether a server makes progress: with its recovery, its promotion, a checkpoint, its shutdown, or a flood of clients.
//!
//! This work grows with the data, so no fixed time limit fits it. Each wait for it uses [`Activity::has_stalled`].

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::stall::StallTimer;
use howdah_guard::children_of;
use nix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::Server;
use crate::server::procs::Kind;

const INTERVAL: Duration = Duration::from_millis(250);
const WAL_PAGE_BYTES: u64 = 8192;

/// What the server is expected to do. This determines the processes whose activity counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Recovery,
    /// A restartpoint can run beside it for minutes, and must not hide a startup process that hangs.
    Promotion,
    /// The checkpointer syncs or removes files. Meanwhile, it does not answer the startup process.
    Sync,
    Checkpoint,
    Shutdown,
    /// A shutdown after which the candidate must have all WAL. No other shutdown is prolonged for a slow standby.
    Switchover,
}

impl Work {
    fn is_done_by(self, kind: Kind) -> bool {
        match kind {
            Kind::Startup => !matches!(self, Self::Checkpoint | Self::Sync),
            Kind::Checkpointer => self != Self::Promotion,
            Kind::WalSender => self == Self::Switchover,
            _ => false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sample {
    /// CPU time and context switches. The sum changes whenever the process runs.
    runs: u64,
    /// How often it has begun to wait, for example for a disk.
    waits: u64,
    read_bytes: u64,
    /// It waits for an event or a timer, and not for a CPU or a disk.
    sleeps: bool,
    /// The WAL segment that the startup process replays, without its timeline.
    segment: Option<u64>,
    /// It has run between the previous sample and this one.
    has_run: bool,
}

impl Sample {
    fn read(pid: i32, title: &str, kind: Kind) -> Option<Self> {
        let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let (fields, counters) = (stat(pid)?, read("status")? + &read("io").unwrap_or_default());
        let counter = |name: &str| -> u64 {
            let value = counters.lines().find_map(|line| line.strip_prefix(name));
            value.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
        };
        let ticks: u64 =
            fields.get(11..13)?.iter().filter_map(|text| text.parse::<u64>().ok()).sum();
        let waits = counter("voluntary_ctxt_switches:");
        Some(Self {
            runs: ticks + waits + counter("nonvoluntary_ctxt_switches:"),
            waits,
            read_bytes: counter("rchar:"),
            sleeps: fields.first().is_some_and(|state| state == "S"),
            segment: if kind == Kind::Startup { current_segment(pid, title) } else { None },
            has_run: false,
        })
    }

    fn shows_progress(&self, before: &Self, kind: Kind, work: Work) -> bool {
        let is_busy = self.has_run && !self.sleeps && !before.sleeps;
        match kind {
            // It syncs or removes one file after the other. A process that hangs, or is in an endless loop, begins no new wait.
            _ if work == Work::Promotion => self.waits > before.waits,
            // Between the writes of a spread restartpoint, it sleeps and answers.
            _ if work == Work::Sync => is_busy && self.waits > before.waits,
            // It also runs to send keepalive messages, but reads no WAL for them.
            Kind::WalSender => self.read_bytes >= before.read_bytes + WAL_PAGE_BYTES,
            // An idle one runs rarely.
            Kind::Checkpointer => is_busy || self.has_run && before.has_run,
            // A startup process that only waits for WAL runs, too, but it sleeps most of the time.
            _ => is_busy || before.segment.is_some() && self.segment > before.segment,
        }
    }
}

/// The title of a startup process names its segment, unless `update_process_title` is off.
fn current_segment(pid: i32, title: &str) -> Option<u64> {
    let number = |name: &str| {
        u64::from_str_radix(name.get(8..).filter(|digits| digits.len() == 16)?, 16).ok()
    };
    title.split_whitespace().next_back().and_then(number).or_else(|| {
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        let files = descriptors.filter_map(|entry| entry.path().read_link().ok());
        files.filter_map(|file| number(file.file_name()?.to_str()?)).max()
    })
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
    work: Work,
    samples: BTreeMap<i32, Sample>,
    sampled: Instant,
    began: Instant,
    timer: StallTimer,
}

impl Activity {
    pub fn of(work: Work) -> Self {
        let began = Instant::now();
        Self { work, samples: BTreeMap::new(), sampled: began, began, timer: StallTimer::default() }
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
        for (process, kind) in children.all().filter(|(_, kind)| self.work.is_done_by(*kind)) {
            let Some(mut sample) = Sample::read(process.pid, &process.title, kind) else {
                continue;
            };
            if let Some(before) = before.get(&process.pid) {
                sample.has_run = sample.runs != before.runs;
                progress |= sample.shows_progress(before, kind, self.work);
                sample.segment = sample.segment.max(before.segment);
            }
            self.samples.insert(process.pid, sample);
        }
        if progress {
            self.note_progress();
            if self.work != Work::Recovery {
                server.extend_shutdown().await;
            }
        }
        progress
    }

    /// Observes the server, and returns whether it has made no progress for `limit`.
    pub async fn has_stalled(&mut self, server: &Server, limit: Duration) -> bool {
        !self.observe(server).await && self.idle() >= limit
    }

    /// Returns when the server has made no progress for `limit`.
    pub async fn until_stalled(mut self, server: &Server, limit: Duration) {
        while !self.has_stalled(server, limit).await {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Records progress that the caller has seen by other means.
    pub fn note_progress(&mut self) {
        self.timer.note_progress(self.began.elapsed());
    }

    /// The time since the last progress.
    pub fn idle(&self) -> Duration {
        self.timer.idle(self.began.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_progress_but_waiting_and_hanging_are_not() {
        let sample =
            |has_run, sleeps, segment| Sample { has_run, sleeps, segment, ..Sample::default() };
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
            assert_eq!(now.shows_progress(&before, kind, Work::Recovery), expected, "{what}");
        }
    }

    #[test]
    fn a_promotion_must_complete_waits_and_a_wal_sender_must_read() {
        let spins = Sample { has_run: true, read_bytes: 128, ..Sample::default() };
        let syncs = Sample { waits: 1, sleeps: true, ..spins.clone() };
        let reads = Sample { read_bytes: WAL_PAGE_BYTES, ..syncs.clone() };
        assert!(syncs.shows_progress(&Sample::default(), Kind::Startup, Work::Promotion));
        assert!(!spins.shows_progress(&Sample::default(), Kind::Startup, Work::Promotion));
        assert!(reads.shows_progress(&Sample::default(), Kind::WalSender, Work::Switchover));
        assert!(!syncs.shows_progress(&Sample::default(), Kind::WalSender, Work::Switchover));
    }

    #[test]
    fn only_a_checkpointer_that_works_without_a_pause_prolongs_a_promotion() {
        let spins = Sample { has_run: true, ..Sample::default() };
        let syncs = Sample { waits: 1, ..spins.clone() };
        let spreads = Sample { sleeps: true, ..syncs.clone() };
        let counts =
            |now: Sample| now.shows_progress(&Sample::default(), Kind::Checkpointer, Work::Sync);
        assert_eq!(
            [syncs, spreads, spins, Sample::default()].map(counts),
            [true, false, false, false]
        );
    }

    #[test]
    fn without_a_title_the_open_file_shows_the_segment() {
        let dir = tempfile::tempdir().unwrap();
        let _open = std::fs::File::create(dir.path().join("0000000200000007000000A1")).unwrap();
        let pid = std::process::id().try_into().unwrap();
        assert_eq!(current_segment(pid, "postgres: startup"), Some(0x7_0000_00A1));
    }

    #[test]
    fn sample_has_the_segment_and_the_counters() {
        let pid = std::process::id().try_into().unwrap();
        let sample = Sample::read(
            pid,
            "postgres: startup recovering 0000000200000001000000A0",
            Kind::Startup,
        )
        .unwrap();
        assert_eq!(sample.segment, Some(0x1_0000_00A0));
        assert!(sample.runs > 0);
    }
}
