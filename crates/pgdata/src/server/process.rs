//! Reads from `/proc` what a process of the server does.

use std::time::Duration;

use howdah_guard::children_of;
use howdah_os::process::{Stat, TICK};
use nix::time::{ClockId, clock_gettime};

/// A loop with a sleep in it uses less CPU time than this between two samples.
const COMPUTING_TICKS: u64 = 3;
const WAITS: &str = "voluntary_ctxt_switches:";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// It runs, or waits for a CPU.
    Runs,
    /// It waits for a disk, a pipe or a semaphore.
    Blocked,
    /// It sleeps until a timer, a latch or a socket wakes it, or it is stopped.
    #[default]
    Polls,
}

impl State {
    fn read(pid: i32, letter: char) -> Self {
        match letter {
            'R' => Self::Runs,
            'D' => Self::Blocked,
            'S' => {
                // The names of the kernel's functions depend on its version. A kernel that hides them shows `0`.
                let function = read(pid, "wchan").unwrap_or_default();
                let is_timer =
                    ["select", "poll", "sleep"].iter().any(|name| function.contains(name));
                if is_timer || function.len() <= 1 { Self::Polls } else { Self::Blocked }
            }
            _ => Self::Polls,
        }
    }
}

/// The state and the counters of a process at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub state: State,
    /// The CPU time that it has used.
    pub ticks: u64,
    /// How often it has begun to wait.
    pub waits: u64,
    /// How often it had to leave the CPU to another process.
    pub preemptions: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl Sample {
    pub fn read(pid: i32) -> Option<Self> {
        let stat = Stat::of(pid)?;
        let counters = read(pid, "status")? + &read(pid, "io").unwrap_or_default();
        let counter = |name| counter(&counters, name);
        Some(Self {
            state: State::read(pid, stat.state),
            ticks: stat.cpu_ticks,
            waits: counter(WAITS),
            preemptions: counter("nonvoluntary_ctxt_switches:"),
            read_bytes: counter("rchar:"),
            written_bytes: counter("wchar:"),
        })
    }

    /// Whether it waits for a disk or a lock, and an earlier wait has ended since `before`.
    pub fn completes_requests(&self, before: &Self) -> bool {
        self.state == State::Blocked && self.waits > before.waits
    }

    /// Whether it has used the CPU since `before`: much of it, or, on a busy machine, without any sleep.
    pub fn computes(&self, before: &Self) -> bool {
        let never_slept = self.waits == before.waits && self.preemptions > before.preemptions;
        self.ticks >= before.ticks + COMPUTING_TICKS || never_slept
    }

    /// Whether it wanted a CPU at both moments, and had one for less than half of the time between them.
    pub fn lacks_cpu(&self, before: &Self, elapsed: Duration) -> bool {
        let used =
            TICK * u32::try_from(self.ticks.saturating_sub(before.ticks)).unwrap_or(u32::MAX);
        self.state == State::Runs && before.state == State::Runs && used < elapsed / 2
    }
}

fn read(pid: i32, file: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()
}

fn counter(lines: &str, name: &str) -> u64 {
    let value = lines.lines().find_map(|line| line.strip_prefix(name));
    value.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// The state of a process, such as `R` if it runs or waits for a CPU; `None` if it has ended.
pub fn state(pid: i32) -> Option<char> {
    Stat::of(pid).filter(|stat| !stat.is_zombie()).map(|stat| stat.state)
}

/// Whether the process is in a loop with a short sleep.
pub(crate) async fn polls(pid: i32) -> bool {
    // On a busy machine, it is often seen while it waits for a CPU.
    for _ in 0..5 {
        match state(pid) {
            Some('S') => return State::read(pid, 'S') == State::Polls,
            Some('R') => tokio::time::sleep(Duration::from_millis(3)).await,
            _ => return false,
        }
    }
    false
}

/// How often the process has begun to wait.
pub fn waits(pid: i32) -> Option<u64> {
    Some(counter(&read(pid, "status")?, WAITS))
}

/// Whether a postmaster that has not answered within `limit` must not be killed: it has started a process in this time,
/// waits for a CPU, or for one request to a disk after the other. Its clients may be unable to write nevertheless, which `client_check` finds out.
pub async fn is_only_slow(postmaster: i32, limit: Duration) -> bool {
    const OBSERVATION: Duration = Duration::from_millis(100);
    // Children are listed in the order of their start.
    let started =
        children_of(postmaster).into_iter().rev().find_map(Stat::of).map(|stat| stat.start_ticks);
    let uptime = clock_gettime(ClockId::CLOCK_BOOTTIME).ok().map(Duration::from);
    let age =
        uptime.zip(started).map(|(now, at)| now.saturating_sub(Duration::from_millis(at * 10)));
    if age.is_some_and(|age| age < limit) {
        return true;
    }
    let before = Sample::read(postmaster);
    let Some(before) = before.filter(|sample| sample.state != State::Polls) else { return false };
    tokio::time::sleep(OBSERVATION).await;
    Sample::read(postmaster).is_some_and(|after| match before.state {
        // A process in an endless loop has this state, too, but it uses the CPU.
        State::Runs => after.ticks <= before.ticks + 1,
        // As while its code is read from the disk again, for lack of memory.
        _ => after.waits > before.waits,
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_sleep_differs_from_a_wait_for_input_or_output() {
        for (program, expected) in [("sleep 600", State::Polls), ("cat", State::Blocked)] {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("exec {program}")]).stdin(Stdio::piped());
            let mut child = command.spawn().unwrap();
            let (pid, deadline) =
                (child.id().cast_signed(), Instant::now() + Duration::from_secs(30));
            let is_as_expected = || {
                state(pid) == Some('S')
                    && Sample::read(pid).is_some_and(|now| now.state == expected)
            };
            while !is_as_expected() {
                assert!(Instant::now() < deadline, "{program}: {:?}", Sample::read(pid));
                std::thread::sleep(Duration::from_millis(5));
            }
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
