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
    /// All threads use one arena, so that each thread can reuse memory that another thread has freed. Threads rarely
    /// wait for the arena's lock, because most of the heap holds the facts of the cluster, and only one thread writes
    /// these facts.
    ///
    /// A block of 128 KiB or more gets its own mapping from mmap(2), so its memory returns to the kernel as soon as the
    /// block is freed. This function keeps that threshold constant. By default, glibc raises it whenever a larger block
    /// is freed. Large tables would then be allocated in the heap, and leave a hole there each time they grow.
    pub fn tune_malloc() {
        const LARGE: c_int = 128 << 10;
        // SAFETY: this function of glibc takes two numbers and no pointer.
        unsafe {
            mallopt(M_ARENA_MAX, 1);
            mallopt(M_MMAP_THRESHOLD, LARGE);
        }
    }

    /// Returns all freed memory to the kernel. Useful after a one-time peak in memory use.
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
