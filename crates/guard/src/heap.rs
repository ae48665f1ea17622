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
