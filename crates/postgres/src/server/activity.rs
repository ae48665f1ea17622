//! Finds out whether a server makes progress: with its recovery, its promotion, a checkpoint, or its shutdown.
//!
//! This work grows with the data, so no fixed time limit fits it. Each wait for it uses [`Activity::has_stalled`].

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::stall::StallTimer;
use howdah_pgdata::server::process::Sample;
use howdah_pgdata::server::procs::Kind;
use tokio::time::Instant;

use super::Server;

const INTERVAL: Duration = Duration::from_millis(250);
const PAGE_BYTES: u64 = 8192;

/// What the server is expected to do. This determines the processes whose activity counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// A start, which can end with a checkpoint.
    Recovery,
    Replay,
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
            Kind::Checkpointer => !matches!(self, Self::Promotion | Self::Replay),
            Kind::WalSender => self == Self::Switchover,
            _ => false,
        }
    }
}

/// Whether a process has advanced its work between two samples. PostgreSQL waits for other processes in loops with a short
/// sleep, so the mere fact that it has run proves nothing.
fn has_advanced(now: &Sample, before: &Sample, kind: Kind, work: Work) -> bool {
    let completes_requests = now.completes_requests(before);
    match kind {
        // It syncs or removes one file after the other. A process that hangs, or is in an endless loop, begins no new wait.
        _ if matches!(work, Work::Promotion | Work::Sync) => {
            completes_requests || now.computes(before) && now.waits > before.waits
        }
        // It also runs to send keepalive messages, but reads no WAL for them.
        Kind::WalSender => now.read_bytes >= before.read_bytes + PAGE_BYTES,
        // Between the writes of a spread checkpoint, it sleeps.
        Kind::Checkpointer if now.written_bytes >= before.written_bytes + PAGE_BYTES => true,
        _ => completes_requests || now.computes(before),
    }
}

/// The WAL segment that the startup process replays, without its timeline. Its title names it, unless `update_process_title`
/// is off.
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

pub(crate) struct Activity {
    work: Work,
    samples: BTreeMap<i32, Sample>,
    /// The highest segment that the startup process was seen to replay.
    segment: Option<u64>,
    sampled: Instant,
    began: Instant,
    timer: StallTimer,
}

impl Activity {
    pub fn of(work: Work) -> Self {
        let began = Instant::now();
        let samples = BTreeMap::new();
        let timer = StallTimer::default();
        Self { work, samples, segment: None, sampled: began, began, timer }
    }

    /// Observes the server if this is due, and returns whether it has made progress since the last observation.
    pub async fn observe(&mut self, server: &Server) -> bool {
        if self.sampled.elapsed() < INTERVAL {
            return false;
        }
        self.sampled = Instant::now();
        let Ok(processes) = server.processes().await else { return false };
        let before = std::mem::take(&mut self.samples);
        let mut progress = false;
        let children = processes.children();
        for (process, kind) in children.all().filter(|(_, kind)| self.work.is_done_by(*kind)) {
            let Some(sample) = Sample::read(process.pid) else { continue };
            let earlier = before.get(&process.pid);
            progress |=
                earlier.is_some_and(|earlier| has_advanced(&sample, earlier, kind, self.work));
            if kind == Kind::Startup {
                let segment = current_segment(process.pid, &process.title);
                let known = if earlier.is_some() { self.segment } else { None };
                progress |= known.is_some() && segment > known;
                self.segment = segment.max(known);
            }
            self.samples.insert(process.pid, sample);
        }
        if progress {
            self.note_progress();
            if !matches!(self.work, Work::Recovery | Work::Replay) {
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
    fn a_quantity_must_advance() {
        use Kind::{Checkpointer, Startup, WalSender};
        use howdah_pgdata::server::process::State::{Blocked, Polls, Runs};
        let sample = |state, waits, ticks| Sample { state, waits, ticks, ..Sample::default() };
        let writes = Sample { written_bytes: PAGE_BYTES, ..sample(Polls, 2, 0) };
        let reads = |read_bytes| Sample { read_bytes, ..sample(Polls, 2, 0) };
        for (what, kind, work, now, expected) in [
            ("replays", Startup, Work::Recovery, sample(Runs, 0, 20), true),
            ("reads from a slow disk", Startup, Work::Recovery, sample(Blocked, 1, 0), true),
            ("hangs", Startup, Work::Recovery, sample(Blocked, 0, 0), false),
            ("waits for WAL", Startup, Work::Recovery, reads(PAGE_BYTES), false),
            ("syncs files", Startup, Work::Promotion, sample(Blocked, 9, 0), true),
            ("is in an endless loop", Startup, Work::Promotion, sample(Runs, 0, 25), false),
            ("signals a query", Startup, Work::Promotion, sample(Polls, 50, 1), false),
            ("is seen between two sleeps", Startup, Work::Promotion, sample(Runs, 50, 1), false),
            ("waits for a WAL sender", Checkpointer, Work::Shutdown, sample(Polls, 25, 0), false),
            ("spreads a checkpoint", Checkpointer, Work::Checkpoint, writes.clone(), true),
            ("spreads a restartpoint", Checkpointer, Work::Sync, writes, false),
            ("sends WAL", WalSender, Work::Switchover, reads(PAGE_BYTES), true),
            ("sends keepalives", WalSender, Work::Switchover, reads(128), false),
        ] {
            assert_eq!(has_advanced(&now, &Sample::default(), kind, work), expected, "{what}");
        }
    }

    #[test]
    fn without_a_title_the_open_file_shows_the_segment() {
        let dir = tempfile::tempdir().unwrap();
        let _open = std::fs::File::create(dir.path().join("0000000200000007000000A1")).unwrap();
        let pid = std::process::id().try_into().unwrap();
        assert_eq!(current_segment(pid, "postgres: startup"), Some(0x7_0000_00A1));
    }

    #[test]
    fn the_title_shows_the_segment() {
        let title = "postgres: startup recovering 0000000200000001000000A0";
        assert_eq!(current_segment(0, title), Some(0x1_0000_00A0));
    }
}
