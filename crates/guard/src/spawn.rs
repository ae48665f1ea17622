//! Starts the agent, the postmaster, and child processes that use the disk.
//!
//! The parent never waits for the child, because an executable on a hanging disk must not delay the
//! deadline. If a child cannot execute its program, it writes the reason to the guard's log and
//! exits with code 126, which the guard treats like the end of the program. The guard has one
//! thread, so the child may run any code before exec.

use std::ffi::{CString, OsStr, OsString};
use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use howdah_core::BootInstant;
use howdah_os::clock::boot_now;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::unistd::{ForkResult, fork};

use crate::cgroup::Cgroup;
use crate::log::log;
use crate::sys;
use crate::wire::FD_VARIABLE;

/// Exit code of a child that could not execute its program.
const CANNOT_START: i32 = 126;

#[derive(Debug)]
pub(crate) struct Program<'a> {
    pub program: &'a Path,
    pub args: Vec<&'a OsStr>,
    /// Added to the guard's own environment.
    pub env: Vec<(OsString, OsString)>,
    pub cwd: Option<&'a Path>,
    /// Only the agent inherits descriptors.
    pub inherited: Option<Inherited>,
    /// Descriptors that must not stay open in a child that hangs before exec.
    pub close: Vec<RawFd>,
    pub cgroup: Option<&'a Cgroup>,
    pub nice: i32,
    /// The signal that the program gets when the guard dies.
    pub death_signal: Option<Signal>,
    /// File for the output.
    pub log: Option<&'a Path>,
    /// After this time, the program must not be started.
    pub not_after: Option<BootInstant>,
}

/// The descriptors that stay open in the agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inherited {
    /// The agent finds it with `HOWDAH_GUARD_FD`.
    pub link: RawFd,
    /// The agent finds it in the guard's status.
    pub watchdog: RawFd,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SpawnError {
    #[error("an argument or variable of {program} contains a NUL byte")]
    Nul { program: String },
    #[error("cannot fork: {0}")]
    Fork(#[from] nix::Error),
}

/// Starts a program and returns its process id.
pub(crate) fn spawn(program: &Program<'_>) -> Result<i32, SpawnError> {
    let nul = |_| SpawnError::Nul { program: program.program.display().to_string() };
    let path = CString::new(program.program.as_os_str().as_bytes()).map_err(nul)?;
    let mut argv = vec![path.clone()];
    for arg in &program.args {
        argv.push(CString::new(arg.as_bytes()).map_err(nul)?);
    }
    let mut envp = Vec::new();
    for (name, value) in environment(program) {
        let mut pair = name;
        pair.push("=");
        pair.push(value);
        envp.push(CString::new(pair.as_bytes()).map_err(nul)?);
    }
    let parent = std::process::id();
    // SAFETY: the guard has one thread, so the child inherits no lock of another thread.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok(child.as_raw()),
        ForkResult::Child => {
            let why = match prepare(program, parent) {
                Ok(()) => match nix::unistd::execve(&path, &argv, &envp) {
                    Ok(never) => match never {},
                    Err(error) => io::Error::from(error),
                },
                Err(error) => error,
            };
            log!("cannot start {}: {why}", program.program.display());
            exit_now(CANNOT_START)
        }
    }
}

/// Runs `work` in a child process, and returns the child's process id. The child's exit code is 0 or
/// the error number.
pub(crate) fn run_in_child(
    close: &[RawFd],
    work: impl FnOnce() -> io::Result<()>,
) -> Result<i32, SpawnError> {
    // SAFETY: the guard has one thread, so the child inherits no lock of another thread.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok(child.as_raw()),
        ForkResult::Child => {
            close_all(close);
            let result = sys::set_parent_death_signal(Signal::SIGKILL).and_then(|()| work());
            let number = |error: io::Error| error.raw_os_error().unwrap_or(libc::EIO).clamp(1, 255);
            exit_now(result.map_or_else(number, |()| 0))
        }
    }
}

fn exit_now(code: i32) -> ! {
    // SAFETY: ends this process without running the parent's exit handlers or flushing its buffers.
    unsafe { libc::_exit(code) }
}

fn environment(program: &Program<'_>) -> Vec<(OsString, OsString)> {
    let given = |name: &OsStr| program.env.iter().any(|(known, _)| known == name);
    let mut all: Vec<_> = std::env::vars_os()
        .filter(|(name, _)| name != FD_VARIABLE && !given(name))
        .filter(|(name, _)| program.inherited.is_some() || !crate::environment::is_withheld(name))
        .chain(program.env.iter().cloned())
        .collect();
    if let Some(inherited) = program.inherited {
        all.push((FD_VARIABLE.into(), inherited.link.to_string().into()));
    }
    all
}

fn close_all(fds: &[RawFd]) {
    for fd in fds {
        // SAFETY: this is a forked process. The descriptors are its own copies, and nothing uses
        // them later.
        unsafe { libc::close(*fd) };
    }
}

/// Runs in the child, between fork and exec.
fn prepare(program: &Program<'_>, parent: u32) -> io::Result<()> {
    close_all(&program.close);
    // Only the guard gets the terminal's Ctrl-C.
    nix::unistd::setsid()?;
    if let Some(cgroup) = program.cgroup {
        // Another program may have removed the group. The guard also finds processes by their parents.
        if let Err(error) = cgroup.join() {
            log!("cannot use PostgreSQL's control group: {error}");
        }
    }
    // It works with any priority, and a filter for system calls may forbid the change.
    let _ = sys::set_nice(program.nice);
    if let Some(signal) = program.death_signal {
        sys::set_parent_death_signal(signal)?;
        // The guard may have died before the previous call.
        if std::os::unix::process::parent_id() != parent {
            return Err(io::Error::other("the guard has ended"));
        }
    }
    sys::set_no_new_privileges()?;
    if let Some(cwd) = program.cwd {
        std::env::set_current_dir(cwd)?;
    }
    redirect(program.log)?;
    for fd in
        program.inherited.into_iter().flat_map(|inherited| [inherited.link, inherited.watchdog])
    {
        // SAFETY: the parent keeps this descriptor open until after the fork.
        let fd = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
        fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: the default action does not run code of this program.
    unsafe { sigaction(Signal::SIGPIPE, &default) }?;
    SigSet::empty().thread_set_mask()?;
    if program.not_after.is_some_and(|limit| boot_now() >= limit) {
        return Err(io::Error::other("the deadline has passed"));
    }
    Ok(())
}

fn redirect(log: Option<&Path>) -> io::Result<()> {
    let null = OpenOptions::new().read(true).open("/dev/null")?;
    dup2(null.as_raw_fd(), 0)?;
    if let Some(path) = log {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        dup2(file.as_raw_fd(), 1)?;
        dup2(file.as_raw_fd(), 2)?;
    }
    Ok(())
}

fn dup2(from: RawFd, to: RawFd) -> io::Result<()> {
    // SAFETY: makes a standard stream of the child refer to an open file. No Rust value owns the
    // descriptor that this replaces.
    let result = unsafe { libc::dup2(from, to) };
    nix::errno::Errno::result(result).map(drop).map_err(io::Error::from)
}
