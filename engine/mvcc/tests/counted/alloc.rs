// SPDX-License-Identifier: Apache-2.0
//! An allocator that counts the calls of each thread, and notes the largest request and the peak. The system's
//! allocator does the work.
//!
//! Holds     a thread's count includes only its own calls, so tests can run in parallel.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

pub(crate) struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static LARGEST: Cell<usize> = const { Cell::new(0) };
    /// Negative if the thread has freed older blocks.
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// Runs `work`, and also returns by how much it raised this thread's memory at most.
pub(crate) fn with_peak_bytes<T>(work: impl FnOnce() -> T) -> (T, isize) {
    LIVE_BYTES.set(0);
    PEAK_BYTES.set(0);
    let result = work();
    (result, PEAK_BYTES.get())
}

/// Returns the number of this thread's allocations so far. Growing a block in place counts too.
pub(crate) fn allocations() -> u64 {
    ALLOCATIONS.with(Cell::get)
}

/// Returns the most bytes that this thread requested in one call since the last call of this function.
pub(crate) fn take_largest() -> usize {
    LARGEST.with(|largest| largest.replace(0))
}

fn count(bytes: usize) {
    // A thread that is ending no longer has a count.
    ALLOCATIONS.try_with(|n| n.set(n.get() + 1)).ok();
    LARGEST.try_with(|largest| largest.set(largest.get().max(bytes))).ok();
    LIVE_BYTES.set(LIVE_BYTES.get().saturating_add_unsigned(bytes));
    PEAK_BYTES.set(PEAK_BYTES.get().max(LIVE_BYTES.get()));
}

fn count_freed(layout: Layout) {
    LIVE_BYTES.set(LIVE_BYTES.get().saturating_sub_unsigned(layout.size()));
}

// SAFETY: all calls are passed to the system's allocator unchanged, and the count needs no memory of its own.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps `alloc`'s contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps `alloc_zeroed`'s contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_freed(layout);
        count(size);
        // SAFETY: the caller keeps `realloc`'s contract, and `block` came from the system's allocator.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_freed(layout);
        // SAFETY: the caller keeps `dealloc`'s contract, and `block` came from the system's allocator.
        unsafe { System.dealloc(block, layout) }
    }
}
