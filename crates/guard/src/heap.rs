//! Returns unused memory to the kernel.

/// The allocator of glibc keeps freed pages unless they are at the end of its heap. A start, or a flood of connections, would
/// otherwise determine the size of a process for the rest of its life.
pub fn release_free_pages() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointer, and may be called at any time from any thread.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

/// By default, glibc gives threads heaps of their own, whose ends [`release_free_pages`] does not reach. The buffers of one copy
/// would remain there for good. Call this before the first thread starts.
///
/// Threads seldom meet at the lock of the one heap: each has a cache of small blocks, and the proxy relays without allocating.
pub fn share_among_threads() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointer, and glibc holds its lock while it stores the value.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}
