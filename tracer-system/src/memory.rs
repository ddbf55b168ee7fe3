//! Settings of glibc's malloc, so that freed memory returns to the kernel soon. With another libc, the functions do
//! nothing, because we have measured only glibc's allocator.

#[cfg(target_env = "gnu")]
pub use glibc::{release_free, tune_malloc};
#[cfg(not(target_env = "gnu"))]
pub use other::{release_free, tune_malloc};

#[cfg(target_env = "gnu")]
mod glibc {
    use libc::{M_ARENA_MAX, M_MMAP_THRESHOLD, c_int, malloc_trim, mallopt};

    /// Limits the memory that malloc keeps.
    ///
    /// All threads use one arena, so that each thread can reuse memory that another thread has freed. Contention is
    /// rare, because most of the heap holds the facts of the cluster, and only one thread writes these facts.
    ///
    /// Every large block gets a mapping of its own, so its memory returns to the kernel as soon as the block is freed.
    /// This function fixes the threshold for a large block at 128 KiB. By default, glibc raises the threshold whenever
    /// it frees a larger block. With a higher threshold, large tables would lie in the heap, and leave a hole there
    /// each time they grow.
    pub fn tune_malloc() {
        const LARGE: c_int = 128 << 10;
        // SAFETY: this function of glibc takes two numbers and no pointer.
        unsafe {
            mallopt(M_ARENA_MAX, 1);
            mallopt(M_MMAP_THRESHOLD, LARGE);
        }
    }

    /// Returns all freed memory to the kernel. Useful after a peak that will not repeat.
    pub fn release_free() {
        // SAFETY: this function of glibc works on its own heap and takes no pointer.
        unsafe { malloc_trim(0) };
    }
}

#[cfg(not(target_env = "gnu"))]
mod other {
    pub fn tune_malloc() {}

    pub fn release_free() {}
}
