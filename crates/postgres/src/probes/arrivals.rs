//! Finds out whether a new client could be waiting for the server, without making a connection. A connection starts a process,
//! which costs an idle server more than all other parts of a probe.

use howdah_guard::children_of;

/// The newest child of the postmaster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Arrivals {
    postmaster: i32,
    newest_child: Option<i32>,
}

impl Arrivals {
    pub(super) fn until_now(postmaster: i32) -> Self {
        // Children are listed in the order of their start.
        Self { postmaster, newest_child: children_of(postmaster).last().copied() }
    }

    /// Whether it is certain that no connection has been left unanswered since that moment. A connection waits either for the
    /// postmaster, which is then not idle, or for a process that the postmaster has started for it.
    pub(super) fn nobody_waits(self) -> bool {
        // A postmaster always has children, but some kernels do not list them.
        self.newest_child.is_some()
            && is_idle(self.postmaster)
            && Self::until_now(self.postmaster) == self
    }
}

/// Whether the process sleeps in `select` or `epoll_wait`, as a postmaster does until a client connects. The name of the
/// kernel's function depends on its version. A kernel that hides the name shows `0`.
fn is_idle(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/wchan"))
        .is_ok_and(|function| function.contains("select") || function.contains("poll"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Child, Command, Stdio};
    use std::time::{Duration, Instant};

    use nix::sys::signal::{Signal, kill, killpg};
    use nix::unistd::Pid;

    use super::*;
    use howdah_pgdata::server::process::state;

    /// Stands in for a postmaster. It waits in `select`, and runs each line that it gets.
    struct Shell(Child);

    impl Shell {
        fn start() -> Self {
            let script = r#"while read -r -t 600 line; do eval "$line"; done"#;
            let mut command = Command::new("bash");
            command.args(["-c", script]).stdin(Stdio::piped()).process_group(0);
            Self(command.spawn().unwrap())
        }

        fn pid(&self) -> i32 {
            self.0.id().cast_signed()
        }

        fn run(&mut self, line: &str) {
            writeln!(self.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        }
    }

    impl Drop for Shell {
        fn drop(&mut self) {
            killpg(Pid::from_raw(self.pid()), Signal::SIGKILL).unwrap();
            self.0.wait().unwrap();
        }
    }

    fn wait_until(what: &str, holds: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !holds() {
            assert!(Instant::now() < deadline, "not in time: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn a_new_child_or_a_postmaster_that_hangs_may_keep_a_client_waiting() {
        let mut shell = Shell::start();
        let pid = shell.pid();
        wait_until("it is idle", || is_idle(pid));
        assert!(!Arrivals::until_now(pid).nobody_waits(), "no child is listed");

        let mut add_child = |count| {
            shell.run("sleep 600 &");
            wait_until("it is idle again", || children_of(pid).len() == count && is_idle(pid));
            Arrivals::until_now(pid)
        };
        let before = add_child(1);
        assert!(before.nobody_waits());
        let after = add_child(2);
        assert!(!before.nobody_waits() && after.nobody_waits());

        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        wait_until("it is stopped", || !after.nobody_waits());
        kill(Pid::from_raw(pid), Signal::SIGCONT).unwrap();
        wait_until("it continues", || after.nobody_waits());

        // It sleeps, but not for a client.
        shell.run("wait");
        wait_until("it is blocked", || state(pid) == Some('S') && !after.nobody_waits());
    }
}
