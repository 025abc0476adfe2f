//! Atomics and epochs for loom, which let it see the whole life of a bucket array.
//!
//! - Loom treats the creation of an atomic as a plain write. So it reports a load from an array that was published
//!   without `Release` and `Acquire`.
//! - Dropping an [`AtomicU64`] is a plain write, too, and each read of a bucket begins with that atomic. So loom
//!   reports an array that is freed during a read, and an assertion reports one that was freed before.
#![allow(unsafe_code)]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::Ordering,
};

pub(crate) use loom::sync::atomic::{AtomicU8, AtomicU16, AtomicU32};
use loom::sync::{Mutex, MutexGuard};

/// The value of a dropped [`AtomicU64`]. No model has such tags, and no array has such an address.
const FREED: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct AtomicU64(loom::sync::atomic::AtomicU64);

impl AtomicU64 {
    #[track_caller]
    pub(crate) fn load(&self, ordering: Ordering) -> u64 {
        let value = self.0.load(ordering);
        assert!(value != FREED, "use after free");
        value
    }

    #[track_caller]
    pub(crate) fn store(&self, value: u64, ordering: Ordering) {
        self.0.store(value, ordering);
    }
}

impl Drop for AtomicU64 {
    fn drop(&mut self) {
        self.0.with_mut(|value| *value = FREED);
    }
}

/// Never frees a bucket array, so that a late reader finds [`FREED`] there instead of arbitrary bytes.
struct KeepBuckets;

#[global_allocator]
static ALLOCATOR: KeepBuckets = KeepBuckets;

// SAFETY: all blocks come from `System`, and leaking one is sound.
unsafe impl GlobalAlloc for KeepBuckets {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are those that `System` needs.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if layout.align() != align_of::<crate::bucket::Bucket>() {
            // SAFETY: `System` has allocated the block with this layout.
            unsafe { System.dealloc(block, layout) }
        }
    }
}

/// Stands in for crossbeam's guard. Only one thread is pinned at a time, so a deferred function can run at once. That
/// is the earliest moment that crossbeam's contract allows.
pub struct Guard {
    _pinned: MutexGuard<'static, ()>,
}

pub(crate) fn pin() -> Guard {
    loom::lazy_static! {
        static ref PINNED: Mutex<()> = Mutex::new(());
    }
    Guard { _pinned: PINNED.lock().expect("no thread has panicked") }
}

impl Guard {
    /// # Safety
    /// It has no conditions. It is `unsafe` only because crossbeam's function is.
    pub(crate) unsafe fn defer_unchecked(&self, free: impl FnOnce()) {
        free();
    }

    pub(crate) fn flush(&self) {}
}
