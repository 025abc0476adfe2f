//! The CPU's prefetch instruction.
#![allow(unsafe_code)]

/// Starts to load the cache line at `address`. Any address is allowed, because a prefetch never faults.
#[inline(always)]
pub(crate) fn prefetch_read(address: usize) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: PREFETCHT0 has no effect besides the cache, whatever the address.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address));
    }

    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: PRFM has no effect besides the cache, whatever the address.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{0}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }

    #[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    let _ = address;
}
