//! A global allocator that counts each thread's bytes, for tests of a data structure's memory use. The count excludes
//! the allocator's own overhead.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Bytes that this thread has allocated, minus the bytes that it has freed.
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
}

fn count(bytes: isize) {
    // The counter may already be destroyed while a thread exits. No test reads it at that point.
    let _ = ALLOCATED.try_with(|allocated| allocated.set(allocated.get() + bytes));
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Calls `build`, and returns its result together with the number of heap bytes that remain allocated.
pub(crate) fn measure_heap<T>(build: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.get();
    let value = build();
    (value, (ALLOCATED.get() - before).try_into().expect("the closure frees only memory that it allocated"))
}
