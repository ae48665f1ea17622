//! The steps before the loop: control group, user, signals, timer.

use std::collections::VecDeque;
use std::ffi::CString;
use std::fs;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use nix::unistd::{Gid, Uid, initgroups, setgid, setuid};

use super::address::Address;
use super::children::Agent;
use super::memory::OwnMemory;
use super::shutdown::Shutdown;
use super::{Guard, GuardError, system};
use crate::cgroup::Cgroup;
use crate::lease::Lease;
use crate::log::{self, log};
use crate::options::{AgentCommand, CgroupMode, GuardOptions};
use crate::sys;
use crate::vip::VipProcess;
use crate::watchdog::Watchdog;

/// The kernel should kill the guard and the agent last when memory is short.
const OOM_SCORE: &str = "-900";

/// User id, primary group, and name.
type User = (u32, u32, String);

/// Creates the guard. The control group and the process for the virtual address can require root,
/// so they come before the guard changes to its own user.
pub(super) fn prepare(options: GuardOptions, command: AgentCommand) -> Result<Guard, GuardError> {
    let root = Uid::effective().is_root();
    if root && options.drop_to.as_ref().is_none_or(|(uid, ..)| *uid == 0) {
        return Err(GuardError::Root);
    }
    let target = options.drop_to.as_ref().filter(|_| root);
    let cgroup = make_cgroup(options.use_cgroup, target);
    let postgres_env = protect_from_oom();
    // Before the memory is shared with child processes, and locked.
    crate::heap::release_free_pages();
    log::fork_writer(|| drop_privileges(target))
        .or_else(system("start the process that writes its log"))?;
    let vip_process = match &options.vip {
        None => None,
        Some(vip) => {
            let vip_process = VipProcess::fork(vip.clone(), || prepare_vip_process(target));
            Some(vip_process.or_else(system("start the process for the virtual address"))?)
        }
    };
    let nice_of_postgres = crate::priority::outrank_postgres();
    // A process that root has started keeps its memory locked when it becomes another user.
    let memory = OwnMemory::lock();
    if let Some(user) = target {
        become_user(user)?;
    }
    if !Uid::effective().is_root() {
        sys::limit_capabilities(0).or_else(system("drop its capabilities"))?;
    }
    let parent = std::os::unix::process::parent_id();
    if options.parent_death {
        sys::set_parent_death_signal(Signal::SIGTERM)
            .or_else(system("watch its parent process"))?;
    }
    sys::become_subreaper().or_else(system("become a subreaper"))?;
    let signals = open_signals()?;
    let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
    let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, flags)
        .or_else(system("create a timer for CLOCK_BOOTTIME"))?;
    if options.parent_death && std::os::unix::process::parent_id() != parent {
        // The parent ended before this process requested its signal, so the kernel sends none.
        nix::sys::signal::raise(Signal::SIGTERM).or_else(system("signal itself"))?;
    }
    let incarnation = sys::random_incarnation().or_else(system("generate its incarnation"))?;
    let guard = Guard {
        options,
        command,
        incarnation,
        lease: Lease::new(),
        support: Default::default(),
        beats: Default::default(),
        watchdog: Watchdog::new().or_else(system("create a timer for the agent"))?,
        enforces_deadline: crate::fault_injection::enforces_deadline(),
        agent: Agent::new(),
        restarts: 0,
        quick_exits: 0,
        link: None,
        serial: 0,
        postmaster: None,
        last_exit: None,
        killing: None,
        disk_tasks: VecDeque::new(),
        shutdown: Shutdown::No,
        address: Address { process: vip_process, epoch: None },
        cgroup,
        memory,
        signals,
        timer,
        timer_at: None,
        postgres_env,
        nice_of_postgres,
    };
    Ok(guard)
}

/// Blocks the signals that the guard handles, and returns them.
pub(super) fn block_signals() -> Result<SigSet, GuardError> {
    let mut mask = SigSet::empty();
    for signal in
        [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGUSR2, Signal::SIGCHLD]
    {
        mask.add(signal);
    }
    mask.thread_block().or_else(system("block signals"))?;
    Ok(mask)
}

fn open_signals() -> Result<SignalFd, GuardError> {
    let mask = block_signals()?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    SignalFd::with_flags(&mask, flags).or_else(system("open a signalfd"))
}

fn make_cgroup(mode: CgroupMode, target: Option<&User>) -> Option<Cgroup> {
    if mode == CgroupMode::Off {
        return None;
    }
    let owner = target.map(|(uid, gid, _)| (Uid::from_raw(*uid), Gid::from_raw(*gid)));
    match Cgroup::create(owner) {
        Ok(cgroup) => Some(cgroup),
        Err(error) => {
            log!(
                "finds PostgreSQL's processes by their parents, without a control group ({error})"
            );
            None
        }
    }
}

/// Lowers the OOM score of this process and the agent, if the permissions are sufficient. Returns
/// the variables with which PostgreSQL's backends restore the default score.
fn protect_from_oom() -> Vec<(String, String)> {
    if fs::write("/proc/self/oom_score_adj", OOM_SCORE).is_err() {
        return Vec::new();
    }
    [("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj"), ("PG_OOM_ADJUST_VALUE", "0")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Changes to the guard's user, and gives up all capabilities.
fn drop_privileges(target: Option<&User>) -> Result<(), String> {
    target.map_or(Ok(()), become_user).map_err(|why| why.to_string())?;
    sys::limit_capabilities(0).map_err(|why| why.to_string())
}

/// Changes to the guard's user, but keeps the capabilities to change and announce addresses.
fn prepare_vip_process(target: Option<&User>) -> Result<(), String> {
    if let Some(user) = target {
        sys::keep_capabilities().map_err(|why| format!("keep capabilities: {why}"))?;
        become_user(user).map_err(|why| why.to_string())?;
    }
    sys::limit_capabilities(sys::NETWORK).map_err(|why| {
        format!(
            "CAP_NET_ADMIN and CAP_NET_RAW are required ({why}); start howdah as root or with these capabilities"
        )
    })
}

/// Changes to this user permanently: neither this process nor its descendants can become root
/// again.
fn become_user((uid, gid, name): &User) -> Result<(), GuardError> {
    let fault = |why: String| GuardError::Drop { name: name.clone(), why };
    let uid = Uid::from_raw(*uid);
    let gid = Gid::from_raw(*gid);
    let groups_of = CString::new(name.as_str()).map_err(|error| fault(error.to_string()))?;
    let steps: [(&str, nix::Result<()>); 3] = [
        ("set its groups", initgroups(&groups_of, gid)),
        ("set its primary group", setgid(gid)),
        ("set its user id", setuid(uid)),
    ];
    for (what, result) in steps {
        result.map_err(|error: Errno| fault(format!("{what}: {error}")))?;
    }
    if Uid::current() != uid || Uid::effective() != uid || Gid::effective() != gid {
        return Err(fault("the kernel did not change the user".into()));
    }
    if setuid(Uid::from_raw(0)).is_ok() {
        return Err(fault("the process could become root again".into()));
    }
    Ok(())
}
