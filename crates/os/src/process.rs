//! What `/proc/PID/stat` says about a process.

use std::fs::File;
use std::io::Read as _;
use std::time::Duration;

/// Linux counts the times of a process in these units.
pub const TICK: Duration = Duration::from_millis(10);

/// The fields that Howdah uses; proc_pid_stat(5) describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// For example `R` if it runs or waits for a CPU, `S` if it sleeps, and `D` if it waits for a disk.
    pub state: char,
    pub parent: i32,
    /// How often it had to read a page of its memory from a disk.
    pub major_faults: u64,
    /// The CPU time that it has used, in user and kernel mode.
    pub cpu_ticks: u64,
    /// Its start, since that of the machine. With the process id, it identifies a process until the machine restarts.
    pub start_ticks: u64,
}

impl Stat {
    /// `None` if the process does not exist.
    pub fn of(pid: i32) -> Option<Self> {
        // The guard reads this for each process of the machine. The fields fit, and the kernel returns them in one call.
        let mut line = [0; 1024];
        let length = File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut line).ok()?;
        Self::parse(line.get(..length)?)
    }

    pub fn parse(line: &[u8]) -> Option<Self> {
        // The program's name is in parentheses, and can contain any characters.
        let end_of_name = line.iter().rposition(|byte| *byte == b')')?;
        let rest = std::str::from_utf8(line.get(end_of_name + 1..)?).ok()?;
        let mut fields = rest.split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let parent = fields.next()?.parse().ok()?;
        let mut number_after = |skipped| fields.nth(skipped)?.parse::<u64>().ok();
        let major_faults = number_after(7).unwrap_or(0);
        let user_ticks = number_after(1).unwrap_or(0);
        let kernel_ticks = number_after(0).unwrap_or(0);
        let start_ticks = number_after(6).unwrap_or(0);
        Some(Self {
            state,
            parent,
            major_faults,
            cpu_ticks: user_ticks.saturating_add(kernel_ticks),
            start_ticks,
        })
    }

    /// Whether it has ended, but its parent has not reaped it yet.
    pub fn is_zombie(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }
}

/// For how long the main thread of a process has waited for a CPU, if the kernel counts that.
pub fn cpu_wait(pid: i32) -> Option<Duration> {
    let line = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    line.split_ascii_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_name_cannot_fake_a_field() {
        let line =
            b"12 (a) R 1 (b) S 77 12 12 0 -1 4194304 90 0 3 0 30 4 1 2 20 0 1 0 5150 2990080";
        let expected =
            Stat { state: 'S', parent: 77, major_faults: 3, cpu_ticks: 34, start_ticks: 5150 };
        assert_eq!(Stat::parse(line), Some(expected));
        assert!(Stat::parse(b"12 (x) Z 5 1").unwrap().is_zombie());
        for bad in [&b""[..], b"12 (x", b"12 (x)", b"12 (x) S", b"12 (x) S y", b"12 (x) S \xff"] {
            assert_eq!(Stat::parse(bad), None);
        }
    }
}
