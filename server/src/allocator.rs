//! The binary's allocator, and the controls that the node uses. See the manual of jemalloc, "MALLCTL NAMESPACE".
#![allow(unsafe_code, reason = "the allocator's own interface")]

use std::{
    cell::Cell,
    ffi::{CStr, c_char, c_uint},
    ptr,
    sync::LazyLock,
};

use rondache_memory::Allocator;
use rondache_store::compact::DefragHints;
use rondache_system::os;
use tikv_jemalloc_sys::{mallctlbymib, mallctlnametomib};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The allocator's options.
// SAFETY: the name is the one that jemalloc declares for this purpose, and the value is the C string that it expects.
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: Option<&'static c_char> =
    // SAFETY: a C string has at least its terminator.
    Some(unsafe { &*os::ALLOCATOR_OPTIONS.as_ptr() });

/// A size class is not defragmented if fewer than one in this many of its blocks are free.
const DEFRAG_FREE_BLOCKS_DIVISOR: usize = 64;

/// In jemalloc's control names, the arena index 4096 means all arenas.
static PURGE: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"arena.4096.purge"));
static DECAY: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"arena.4096.decay"));
static ARENA_OF_BLOCK: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"arenas.lookup"));
static UTILIZATION: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"experimental.utilization.query"));
static THREAD_ARENA: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"thread.arena"));
static THREAD_CACHE: LazyLock<Mallctl> = LazyLock::new(|| Mallctl::named(c"thread.tcache.enabled"));

thread_local! {
    static ARENA: Cell<Option<c_uint>> = const { Cell::new(None) };
}

/// A `mallctl` name, translated to its numeric path (MIB). Empty if jemalloc does not know the name.
struct Mallctl(Vec<usize>);

impl Mallctl {
    fn named(name: &CStr) -> Self {
        let mut path = vec![0; 3];
        let mut len = path.len();
        // SAFETY: the name is a C string, and `path` has room for `len` numbers.
        let error = unsafe { mallctlnametomib(name.as_ptr(), path.as_mut_ptr(), &raw mut len) };
        path.truncate(if error == 0 { len } else { 0 });
        Self(path)
    }

    /// Calls the control. `()` stands for no input, or no output.
    ///
    /// # Safety
    /// `In`, `Out` and the input's value must match this control's description in jemalloc's manual.
    unsafe fn call<In, Out: Default>(&self, mut input: In) -> Option<Out> {
        let mut output = Out::default();
        let mut len = size_of::<Out>();
        let (old, old_len) =
            if len == 0 { (ptr::null_mut(), ptr::null_mut()) } else { (&raw mut output, &raw mut len) };
        let new = if size_of::<In>() == 0 { ptr::null_mut() } else { &raw mut input };
        let path = Some(&self.0).filter(|path| !path.is_empty())?;
        // SAFETY: each pointer is null, or comes with the size of its value.
        let error =
            unsafe { mallctlbymib(path.as_ptr(), path.len(), old.cast(), old_len, new.cast(), size_of::<In>()) };
        (error == 0).then_some(output)
    }
}

/// How full a slab is, and how full all slabs with the same block size in its arena are. A slab is a run of pages with
/// blocks of one size.
#[derive(Default)]
#[repr(C)]
struct SlabUtilization {
    /// The address of the slab that gets the next block.
    next_slab: usize,
    free: usize,
    blocks: usize,
    bytes: usize,
    all_free: usize,
    all_blocks: usize,
}

/// The global allocator.
#[derive(Debug)]
pub(crate) struct Jemalloc;

impl Allocator for Jemalloc {
    fn return_free_pages(&self, returns_all: bool) {
        // SAFETY: `PURGE` and `DECAY` take no input and return no output.
        unsafe { if returns_all { &PURGE } else { &DECAY }.call::<(), ()>(()) };
    }

    fn bypass_thread_cache(&self) {
        // SAFETY: `THREAD_CACHE` takes a `bool`.
        unsafe { THREAD_CACHE.call::<bool, ()>(false) };
    }
}

impl DefragHints for Jemalloc {
    fn is_sparse(&self, block: *const u8) -> bool {
        // SAFETY: `ARENA_OF_BLOCK` accepts any address. `UTILIZATION` gets only an address that this lookup has found,
        // and returns the six words of `SlabUtilization`.
        let slab = unsafe { ARENA_OF_BLOCK.call::<_, c_uint>(block).and_then(|_| UTILIZATION.call(block)) };
        let Some(slab): Option<SlabUtilization> = slab else { return false };
        let is_next = block.addr().wrapping_sub(slab.next_slab) < slab.bytes;
        let is_worthwhile = slab.all_free >= (2 * slab.blocks).max(slab.all_blocks / DEFRAG_FREE_BLOCKS_DIVISOR);
        // Do not move blocks out of a slab with less than half of the average free space. Such a slab is fuller than
        // average, so it should receive blocks instead.
        is_worthwhile && !is_next && 2 * slab.free * slab.all_blocks >= slab.all_free * slab.blocks
    }

    fn use_arena_of(&self, block: *const u8) {
        // SAFETY: `ARENA_OF_BLOCK` accepts any address and returns an arena's index, which is the input of
        // `THREAD_ARENA`.
        unsafe {
            if let Some(arena) = ARENA_OF_BLOCK.call::<_, c_uint>(block)
                && ARENA.replace(Some(arena)) != Some(arena)
            {
                THREAD_ARENA.call::<c_uint, ()>(arena);
            }
        }
    }
}
