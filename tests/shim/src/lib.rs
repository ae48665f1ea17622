//! Disturbs the disk of a member. The library is loaded with `LD_PRELOAD` and replaces functions of libc.
//!
//! The file that `TEST_SYNC_FILE` names specifies what happens. `slow MILLISECONDS` delays each `fsync` and `fdatasync`,
//! and `fail` lets them return EIO without syncing. With `tear`, each `write` and `pwrite` to a file stores only the
//! first half of the data, and returns EIO; messages on standard output and standard error stay complete. With
//! `ahead PID` and the variable `TEST_CLOCK`, the time of day is an hour later for this process. Without the
//! file, or with any other content, the functions behave as in libc. The library allocates no memory, because it can be
//! called at any point, also between fork and exec.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_long, c_void};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// Upper limit for the delay of one call, in milliseconds.
const MAX_DELAY_MS: c_long = 10_000;

/// Writes are frequent, so the file is read again only after this time, in milliseconds.
const READ_AGAIN_MS: i64 = 50;

#[derive(Clone, Copy)]
enum Mode {
    Normal,
    Slow(c_long),
    Fail,
    Tear,
    /// The clock of the process with this id is ahead.
    Ahead(libc::pid_t),
}

const NAME: &CStr = c"TEST_SYNC_FILE";

fn read_mode() -> Mode {
    let mut text = [0_u8; 32];
    // SAFETY: `getenv` returns null or a string of the environment, which no thread changes; `read` gets a
    // buffer and its length.
    let read = unsafe {
        let path = libc::getenv(NAME.as_ptr());
        if path.is_null() {
            return Mode::Normal;
        }
        let file = libc::open(path, libc::O_RDONLY | libc::O_CLOEXEC);
        if file < 0 {
            return Mode::Normal;
        }
        let read = libc::read(file, text.as_mut_ptr().cast(), text.len());
        libc::close(file);
        read
    };
    let read = usize::try_from(read).unwrap_or(0);
    let text = std::str::from_utf8(&text[..read]).unwrap_or_default().trim();
    if let Some(Ok(pid)) = text.strip_prefix("ahead ").map(str::parse) {
        return Mode::Ahead(pid);
    }
    match text.strip_prefix("slow ") {
        Some(number) => {
            number.parse().map_or(Mode::Normal, |ms: c_long| Mode::Slow(ms.min(MAX_DELAY_MS)))
        }
        None if text == "fail" => Mode::Fail,
        None if text == "tear" => Mode::Tear,
        None => Mode::Normal,
    }
}

/// Makes the system call, after a delay if the file specifies one, or fails without making it.
fn sync(call: c_long, fd: c_int) -> c_int {
    match read_mode() {
        Mode::Normal | Mode::Tear | Mode::Ahead(_) => {}
        Mode::Slow(ms) => {
            let time = libc::timespec { tv_sec: ms / 1000, tv_nsec: ms % 1000 * 1_000_000 };
            // A process that waits for a disk is not in `nanosleep`, which PostgreSQL uses when it polls.
            let (word, wait) = (0_u32, libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG);
            // SAFETY: both pointers are valid during the call, which ends at the time limit or with a signal.
            unsafe { libc::syscall(libc::SYS_futex, &raw const word, wait, 0, &raw const time) };
        }
        Mode::Fail => {
            // SAFETY: errno belongs to this thread.
            unsafe { *libc::__errno_location() = libc::EIO };
            return -1;
        }
    }
    // SAFETY: both system calls take a descriptor and reject an invalid one.
    c_int::try_from(unsafe { libc::syscall(call, fd) }).unwrap_or(-1)
}

/// Replaces `fsync` of libc.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}

/// Replaces `fdatasync` of libc.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}

/// Replaces `gettimeofday` of libc, from which PostgreSQL takes the times of commits.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut libc::timeval, _zone: *mut c_void) -> c_int {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the name is a string, `now` is valid, and the caller guarantees that `time` is valid or null.
    unsafe {
        libc::clock_gettime(libc::CLOCK_REALTIME, &raw mut now);
        // The function is called too often for other tests to read the file each time.
        let may_jump = !libc::getenv(c"TEST_CLOCK".as_ptr()).is_null();
        if may_jump && matches!(read_mode(), Mode::Ahead(pid) if pid == libc::getpid()) {
            now.tv_sec += 3600;
        }
        if let Some(time) = time.as_mut() {
            *time = libc::timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1000 };
        }
    }
    0
}

/// Whether the file specified `tear` when it was last read.
fn tears() -> bool {
    static READ_AT: AtomicI64 = AtomicI64::new(i64::MIN / 2);
    static TEARS: AtomicBool = AtomicBool::new(false);
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut time) };
    let now = time.tv_sec * 1000 + time.tv_nsec / 1_000_000;
    if now - READ_AT.load(Ordering::Relaxed) >= READ_AGAIN_MS {
        READ_AT.store(now, Ordering::Relaxed);
        TEARS.store(matches!(read_mode(), Mode::Tear), Ordering::Relaxed);
    }
    TEARS.load(Ordering::Relaxed)
}

/// Whether this is a file, but not one that receives the program's messages.
fn is_data_file(fd: c_int) -> bool {
    if fd <= libc::STDERR_FILENO {
        return false;
    }
    // SAFETY: an all-zero `stat` is valid, and `fstat` rejects an invalid descriptor.
    unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        libc::fstat(fd, &raw mut stat) == 0 && stat.st_mode & libc::S_IFMT == libc::S_IFREG
    }
}

/// Calls `write` with `length`. If `tear` applies to this file, calls it with half of `length`, and fails with EIO.
fn write_or_tear(fd: c_int, length: usize, write: impl Fn(usize) -> c_long) -> isize {
    let torn = tears() && is_data_file(fd);
    let written = write(if torn { length / 2 } else { length });
    if torn {
        // SAFETY: errno belongs to this thread.
        unsafe { *libc::__errno_location() = libc::EIO };
        return -1;
    }
    isize::try_from(written).unwrap_or(-1)
}

/// Replaces `write` of libc.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(fd: c_int, data: *const c_void, length: usize) -> isize {
    // SAFETY: the caller guarantees that the buffer is valid, and a shorter one is valid, too.
    write_or_tear(fd, length, |length| unsafe { libc::syscall(libc::SYS_write, fd, data, length) })
}

/// Replaces `pwrite64` of libc.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(
    fd: c_int,
    data: *const c_void,
    length: usize,
    offset: i64,
) -> isize {
    write_or_tear(fd, length, |length| {
        // SAFETY: as above.
        unsafe { libc::syscall(libc::SYS_pwrite64, fd, data, length, offset) }
    })
}

/// Replaces `pwrite` of libc, which is the same as `pwrite64` on 64-bit systems.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite(
    fd: c_int,
    data: *const c_void,
    length: usize,
    offset: i64,
) -> isize {
    // SAFETY: as above.
    unsafe { pwrite64(fd, data, length, offset) }
}
