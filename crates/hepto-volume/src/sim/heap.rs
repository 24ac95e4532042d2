//! Measures the heap usage of one thread, so that other tests can run beside it.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

struct Usage {
    /// Negative if the thread has freed earlier allocations.
    current: Cell<isize>,
    peak: Cell<isize>,
}

thread_local! {
    static USAGE: Usage = const { Usage { current: Cell::new(0), peak: Cell::new(0) } };
}

/// Returns the result of `work`, and the most bytes that it had allocated at once.
pub fn measure<T>(work: impl FnOnce() -> T) -> (T, usize) {
    USAGE.with(|usage| {
        usage.current.set(0);
        usage.peak.set(0);
        let result = work();
        (result, usage.peak.get() as usize)
    })
}

fn count(bytes: isize) {
    USAGE.with(|usage| {
        let current = usage.current.get() + bytes;
        usage.current.set(current);
        if current > usage.peak.get() {
            usage.peak.set(current);
        }
    });
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: it forwards every call to `System`. `USAGE` has no destructor, and does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}
