//! An allocator that counts, for tests of memory.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Counts the bytes that each thread has allocated, with glibc's header and rounding.
struct CountingAllocator;

thread_local! {
    pub(crate) static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    /// The number of allocations, including those that grow a block.
    pub(crate) static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

fn count_bytes(layout: Layout) -> u64 {
    (layout.size() as u64 + 8).next_multiple_of(16)
}

// SAFETY: every call is forwarded unchanged to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        ALLOCATED.set(ALLOCATED.get().wrapping_add(count_bytes(layout)));
        // SAFETY: the caller's guarantees apply to the system's allocator too.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get().wrapping_sub(count_bytes(layout)));
        // SAFETY: the caller's guarantees apply to the system's allocator too.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
