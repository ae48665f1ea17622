//! System calls for process attributes and random numbers.

use std::io;

use howdah_core::Incarnation;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::Signal;

/// Orphaned descendants become children of this process.
pub(crate) fn become_subreaper() -> io::Result<()> {
    Ok(prctl::set_child_subreaper(true)?)
}

/// This process gets `signal` when the thread that forked it ends. A change of the user clears this
/// setting.
pub(crate) fn set_parent_death_signal(signal: Signal) -> io::Result<()> {
    Ok(prctl::set_pdeathsig(signal)?)
}

/// Sets the name that tools such as `ps` show.
pub(crate) fn set_name(name: &std::ffi::CStr) {
    // Errors are ignored, because the name is only informative.
    let _ = prctl::set_name(name);
}

/// Keeps the capabilities when the user changes; see [`limit_capabilities`].
pub(crate) fn keep_capabilities() -> io::Result<()> {
    Ok(prctl::set_keepcaps(true)?)
}

/// CAP_NET_ADMIN, to change addresses and interfaces, and CAP_NET_RAW, to send any frame. Source:
/// linux/capability.h.
pub(crate) const NETWORK: u32 = (1 << 12) | (1 << 13);

/// Drops all capabilities except these. Programs that this process starts inherit none.
pub(crate) fn limit_capabilities(capabilities: u32) -> io::Result<()> {
    #[repr(C)]
    struct Header {
        version: u32,
        pid: libc::c_int,
    }
    #[repr(C)]
    #[derive(Clone, Copy, Default)]
    struct Sets {
        effective: u32,
        permitted: u32,
        inheritable: u32,
    }
    // Programs that this process starts would inherit ambient capabilities. Old kernels do not have
    // them.
    let (all, zero): (_, libc::c_ulong) = (libc::PR_CAP_AMBIENT_CLEAR_ALL, 0);
    // SAFETY: this option takes integers and no pointers.
    let _ = unsafe { libc::prctl(libc::PR_CAP_AMBIENT, all as libc::c_ulong, zero, zero, zero) };
    // _LINUX_CAPABILITY_VERSION_3
    let header = Header { version: 0x2008_0522, pid: 0 };
    let low = Sets { effective: capabilities, permitted: capabilities, inheritable: 0 };
    let sets = [low, Sets::default()];
    // SAFETY: version 3 reads one header and two sets, which are local variables.
    let set = unsafe { libc::syscall(libc::SYS_capset, &raw const header, sets.as_ptr()) };
    Errno::result(set).map(drop).map_err(io::Error::from)
}

/// No descendant of this process can gain privileges, for example with a setuid program.
pub(crate) fn set_no_new_privileges() -> io::Result<()> {
    Ok(prctl::set_no_new_privs()?)
}

/// The nice value of this process.
pub(crate) fn nice() -> i32 {
    // SAFETY: takes integers. For the calling process, it cannot fail.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

/// A value below the present one needs root, or a sufficient `RLIMIT_NICE`.
pub(crate) fn set_nice(value: i32) -> io::Result<()> {
    // SAFETY: takes integers.
    let result = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, value) };
    Errno::result(result).map(drop).map_err(io::Error::from)
}

/// Generates a new incarnation, a random number. This works even if no descriptors are free.
pub(crate) fn random_incarnation() -> io::Result<Incarnation> {
    let mut bytes = [0_u8; 8];
    loop {
        // SAFETY: the pointer and the length describe `bytes`.
        let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
        match Errno::result(got) {
            // Reads of up to 256 bytes are always complete. Zero is the default value, so it must
            // not identify a guard.
            Ok(8) if bytes != [0; 8] => return Ok(Incarnation(u64::from_ne_bytes(bytes))),
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn incarnations_differ() {
        assert_ne!(super::random_incarnation().unwrap(), super::random_incarnation().unwrap());
    }
}
