//! Runs a short program without a runtime or a thread, which the guard's process must not have while it reads the
//! configuration.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Child, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};

use super::stall::{Limit, Observer};
use super::{MAX_STDOUT, Tool};

/// For a program that sleeps without ever waking up. Time in which it waits for a disk or a CPU does not count.
const HANG_LIMIT: Duration = Duration::from_secs(60);
const SHORTEST_PAUSE: Duration = Duration::from_micros(500);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// A process that waits for a dead disk does not end when it is killed.
const KILL_LIMIT: Duration = Duration::from_secs(1);

impl Tool {
    /// Blocks until the program has ended. A program that hangs is killed, and the error is `TimedOut`.
    pub fn output(self) -> io::Result<Output> {
        self.output_with(Stdio::null(), Duration::MAX)
    }

    /// Like [`Tool::output`], with a standard input, and with a limit for the whole time.
    pub fn output_with(mut self, input: Stdio, time_limit: Duration) -> io::Result<Output> {
        let hang_limit = Limit::Asleep(tokio::sync::watch::channel(HANG_LIMIT).1);
        let limit = self.stall_limit.take().unwrap_or(hang_limit);
        // Unlike a pipe, a file never makes the program wait for its reader.
        let stdout = File::from(memfd_create("stdout", MFdFlags::MFD_CLOEXEC)?);
        let stderr = File::from(memfd_create("stderr", MFdFlags::MFD_CLOEXEC)?);
        let mut command = self.urgent().blocking_command();
        command.stdin(input).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let mut child = command.spawn()?;
        let mut observer = Observer::new(child.id(), limit);
        let gives_up = |elapsed| elapsed > time_limit || observer.has_stalled();
        let Some(status) = wait(&mut child, gives_up)? else {
            child.kill()?;
            wait(&mut child, |elapsed| elapsed > KILL_LIMIT)?;
            return Err(io::ErrorKind::TimedOut.into());
        };
        Ok(Output { status, stdout: contents(stdout)?, stderr: contents(stderr)? })
    }
}

/// `None` if the program still runs when `gives_up` returns true for the time that has passed.
fn wait(
    child: &mut Child,
    mut gives_up: impl FnMut(Duration) -> bool,
) -> io::Result<Option<ExitStatus>> {
    let began = Instant::now();
    loop {
        let status = child.try_wait()?;
        if status.is_some() || gives_up(began.elapsed()) {
            return Ok(status);
        }
        std::thread::sleep((began.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

fn contents(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(MAX_STDOUT).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Tool {
        Tool::at("/bin/sh".into()).args(["-c", script])
    }

    #[test]
    fn output_can_be_larger_than_a_pipe() {
        let output = shell("head -c 300000 /dev/zero; echo why >&2; exit 3").output().unwrap();
        assert_eq!((output.stdout.len(), &*output.stderr), (300_000, &b"why\n"[..]));
        assert_eq!(output.status.code(), Some(3));
    }

    #[test]
    fn program_that_hangs_is_ended() {
        let limit = tokio::sync::watch::channel(Duration::from_millis(200)).1;
        let error = shell("exec sleep 600").with_idle_limit(limit).output().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
