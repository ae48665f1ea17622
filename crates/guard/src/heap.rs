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

/// After a large block was freed, glibc raises the amount that it keeps at the end of each thread's heap, where
/// [`release_free_pages`] does not reach. The buffers of one copy would then remain for good. Any fixed amount prevents this.
pub fn fix_kept_amount() {
    #[cfg(target_env = "gnu")]
    {
        /// The default of glibc.
        const KEPT_BYTES: nix::libc::c_int = 128 << 10;
        // SAFETY: takes no pointer, and glibc holds its lock while it stores the value.
        unsafe {
            nix::libc::mallopt(nix::libc::M_TRIM_THRESHOLD, KEPT_BYTES);
        }
    }
}
