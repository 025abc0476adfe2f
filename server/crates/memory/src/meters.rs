//! Measures the memory that the node's threads have allocated.
//!
//! jemalloc counts the allocated and freed bytes of each thread. The sum over the node's threads is the node's memory:
//! entries, tables, buffers and everything else. It is exact at any time, and needs no shared counter on the hot path.
//!
//! A block may be allocated on one thread and freed on another. So the sum is only right if *every* thread that uses
//! the node's memory has a meter. Therefore [`Memory::spawn_metered_thread`] and [`Memory::build_metered_runtime`] are
//! the only ways to start a thread. A test checks this in the source code. Threads of a service that embeds the node
//! are only metered while they run its commands ([`Memory::meter_current_thread`]), so that the service's own memory
//! does not count.

use std::{
    cell::Cell,
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use crossbeam_utils::CachePadded;
use rondache_store::replicate::outgoing::Backlog;
use tikv_jemalloc_ctl::thread as allocator;

use super::Memory;

/// The stack size of each thread. Only used pages take memory. The size allows for scripts that read JSON with 1000
/// nested levels.
const THREAD_STACK_BYTES: usize = 8 * 1024 * 1024;

/// Within a batch, a thread publishes its count of allocated bytes only when the count has changed by more than this.
/// Publishing is costly: every write reads the counts of all threads, so each new value causes cache misses.
const UNPUBLISHED_BYTES_MAX: u64 = 4096;

/// The number of threads with their own counters. Further threads share one.
const DEDICATED_METERS_MAX: usize = 256;

/// The counters of a thread.
#[derive(Debug, Default)]
struct MeterCell {
    /// The thread's allocated bytes minus its freed bytes. May be negative, because it may free blocks of other
    /// threads.
    held: AtomicI64,
    /// The changes in size of the clients' buffers that this thread has counted.
    clients: AtomicI64,
}

/// The counters of all threads.
#[derive(Debug)]
pub(super) struct Meters {
    per_thread: Box<[CachePadded<MeterCell>]>,
    taken: AtomicUsize,
    /// The counters for all threads that have no entry in `per_thread`.
    shared: CachePadded<MeterCell>,
    /// The memory of the replication streams' queues.
    pub(super) backlog: Arc<Backlog>,
    /// The memory of other in-flight buffers: see [`InFlightCharge`](super::budget::InFlightCharge).
    in_flight_buffer_bytes: AtomicUsize,
}

/// The allocator's counters of one thread.
#[derive(Clone, Copy)]
struct JemallocCounters {
    allocated: allocator::ThreadLocal<u64>,
    deallocated: allocator::ThreadLocal<u64>,
}

#[derive(Clone, Copy)]
enum Meter {
    /// The thread lives as long as the node, and has its own entry in `Meters::per_thread`.
    Own { place: usize, counters: JemallocCounters },
    /// The thread has no entry in `Meters::per_thread`. It adds what it allocates and frees to `Meters::shared`.
    Shared { counters: JemallocCounters },
}

thread_local! {
    static METER: Cell<Option<Meter>> = const { Cell::new(None) };
    /// The part of this thread's memory that is already counted in `Meters::shared`, or does not belong to the node.
    static ALREADY_COUNTED_BYTES: Cell<i64> = const { Cell::new(0) };
    /// Cached, because looking jemalloc's counters up by name takes longer than a command.
    static COUNTERS: Cell<Option<JemallocCounters>> = const { Cell::new(None) };
    /// The size of the buffer for replies that this thread's clients share.
    static REPLY_BUFFER: Cell<usize> = const { Cell::new(0) };
}

impl JemallocCounters {
    /// Returns `None` if the allocator is not jemalloc.
    fn of_this_thread() -> Option<Self> {
        if let Some(known) = COUNTERS.get() {
            return Some(known);
        }
        let allocated = allocator::allocatedp::read().ok()?;
        let deallocated = allocator::deallocatedp::read().ok()?;
        let counters = Self { allocated, deallocated };
        COUNTERS.set(Some(counters));
        Some(counters)
    }

    #[inline]
    fn net_allocated_bytes(self) -> i64 {
        self.allocated.get().wrapping_sub(self.deallocated.get()) as i64
    }
}

impl Default for Meters {
    fn default() -> Self {
        Self {
            per_thread: (0..DEDICATED_METERS_MAX).map(|_| CachePadded::default()).collect(),
            taken: AtomicUsize::new(0),
            shared: CachePadded::default(),
            backlog: Arc::default(),
            in_flight_buffer_bytes: AtomicUsize::new(0),
        }
    }
}

/// The node's memory at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryUse {
    /// All allocated memory.
    pub(super) total: u64,
    /// The buffers of clients.
    pub(super) clients: u64,
    /// Other in-flight memory, such as replication queues.
    pub(super) queued: u64,
}

impl MemoryUse {
    /// The part that `maxmemory` limits.
    pub(super) fn dataset_bytes(self) -> u64 {
        self.total.saturating_sub(self.clients + self.queued)
    }
}

impl Meters {
    pub(super) fn sum(&self) -> MemoryUse {
        let taken = self.taken.load(Relaxed).min(DEDICATED_METERS_MAX);
        let mut total = 0;
        let mut clients = 0;
        for place in self.per_thread[..taken].iter().chain([&self.shared]) {
            total += place.held.load(Relaxed);
            clients += place.clients.load(Relaxed);
        }
        let queued = (self.backlog.bytes() + self.in_flight_buffer_bytes.load(Relaxed)) as u64;
        MemoryUse { total: total.max(0) as u64, clients: clients.max(0) as u64, queued }
    }

    /// The bytes that this thread has allocated, and not freed, since it last published its count.
    pub(super) fn unpublished_growth_bytes(&self) -> u64 {
        self.unpublished_delta_bytes().max(0) as u64
    }

    /// The bytes that this thread has allocated minus those it has freed, since it last published its count.
    #[inline]
    fn unpublished_delta_bytes(&self) -> i64 {
        match METER.get() {
            Some(Meter::Own { place, counters }) => {
                counters.net_allocated_bytes() - self.per_thread[place].held.load(Relaxed)
            }
            Some(Meter::Shared { counters }) => counters.net_allocated_bytes() - ALREADY_COUNTED_BYTES.get(),
            None => 0,
        }
    }

    fn this_thread_cell(&self) -> Option<&MeterCell> {
        match METER.get() {
            Some(Meter::Own { place, .. }) => Some(&self.per_thread[place]),
            _ => None,
        }
    }

    /// Meters the calling thread from its first allocation to its end.
    fn register_current_thread(&self) {
        let Some(counters) = JemallocCounters::of_this_thread() else { return };
        let place = self.taken.fetch_add(1, Relaxed);
        METER.set(Some(if place < DEDICATED_METERS_MAX {
            Meter::Own { place, counters }
        } else {
            Meter::Shared { counters }
        }));
        self.publish();
    }

    #[inline]
    fn publish(&self) {
        match METER.get() {
            Some(Meter::Own { place, counters }) => {
                self.per_thread[place].held.store(counters.net_allocated_bytes(), Relaxed)
            }
            Some(Meter::Shared { counters }) => {
                let net = counters.net_allocated_bytes();
                self.shared.held.fetch_add(net - ALREADY_COUNTED_BYTES.replace(net), Relaxed);
            }
            None => {}
        }
    }
}

/// While this exists, the memory that its thread allocates counts as the node's.
pub struct MeterGuard<'a> {
    memory: &'a Memory,
}

impl Drop for MeterGuard<'_> {
    fn drop(&mut self) {
        self.memory.publish_thread_usage();
        METER.set(None);
    }
}

impl Memory {
    /// Starts a thread that lives as long as the node. Its memory counts as the node's.
    ///
    /// # Errors
    /// The system's error for starting a thread.
    pub fn spawn_metered_thread(
        self: &Arc<Self>,
        name: impl Into<String>,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<thread::JoinHandle<()>> {
        let memory = self.clone();
        thread::Builder::new().name(name.into()).stack_size(THREAD_STACK_BYTES).spawn(move || {
            memory.meters.register_current_thread();
            work();
            memory.publish_thread_usage();
        })
    }

    /// Creates a runtime for one of the node's threads. Its helper threads, for example for name resolution, are
    /// metered, too. A thread publishes its counters before it waits for work, because no other thread can read them.
    ///
    /// # Errors
    /// The system's error for creating the runtime.
    pub fn build_metered_runtime(self: &Arc<Self>) -> io::Result<tokio::runtime::Runtime> {
        let starting = self.clone();
        let ending = self.clone();
        let pausing = self.clone();
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || METER.set(starting.start_shared_meter()))
            .on_thread_stop(move || ending.publish_thread_usage())
            .on_thread_park(move || pausing.publish_thread_usage())
            .build()
    }

    /// Meters a thread that does not belong to the node, as long as the returned value exists. Returns `None` if the
    /// thread already has a meter, or if jemalloc's counters are not available.
    pub fn meter_current_thread(&self) -> Option<MeterGuard<'_>> {
        if METER.get().is_some() {
            return None;
        }
        METER.set(Some(self.start_shared_meter()?));
        Some(MeterGuard { memory: self })
    }

    fn start_shared_meter(&self) -> Option<Meter> {
        let counters = JemallocCounters::of_this_thread()?;
        ALREADY_COUNTED_BYTES.set(counters.net_allocated_bytes());
        Some(Meter::Shared { counters })
    }

    /// Makes the calling thread's allocations visible to other threads.
    #[inline]
    pub fn publish_thread_usage(&self) {
        self.meters.publish();
    }

    /// Publishes this thread's allocations after a batch, unless they are large. A large allocation may be a request or
    /// reply that is not yet counted as a buffer, and other threads would evict keys for it. It is published with the
    /// next buffer count or write, or when the thread parks.
    #[inline]
    pub fn publish_thread_usage_unless_large(&self) {
        let drift = self.meters.unpublished_delta_bytes();
        if drift != 0 && (!self.is_limited() || drift <= super::budget::SMALL_BUFFER_BYTES_MAX as i64) {
            self.publish_thread_usage();
        }
    }

    /// The bytes that the node's threads have allocated, including buffers. Resident memory can be higher.
    pub fn used_bytes(&self) -> u64 {
        self.current_usage().total
    }

    /// The memory of the clients' buffers in bytes.
    pub(crate) fn client_bytes(&self) -> u64 {
        self.current_usage().clients
    }

    #[inline]
    pub(super) fn current_usage(&self) -> MemoryUse {
        self.publish_thread_usage();
        self.meters.sum()
    }

    /// The memory that `maxmemory` limits. Cheap enough for every write, because it publishes this thread's count only
    /// when that count has changed by more than [`UNPUBLISHED_BYTES_MAX`].
    #[inline]
    pub(super) fn key_bytes(&self) -> u64 {
        match self.meters.unpublished_delta_bytes() {
            drift if drift.unsigned_abs() <= UNPUBLISHED_BYTES_MAX => {
                self.meters.sum().dataset_bytes().saturating_add_signed(drift)
            }
            _ => self.current_usage().dataset_bytes(),
        }
    }

    /// Records that the size of a client's buffers has changed.
    pub fn note_client_buffers_resized(&self, before: usize, now: usize) {
        if now < before {
            // Publish this thread's lower total first. The keys' memory is computed as the total minus the buffers, so
            // other threads would otherwise count the freed buffer as keys.
            self.publish_thread_usage();
        }
        let place = self.meters.this_thread_cell().unwrap_or(&self.meters.shared);
        place.clients.fetch_add(now as i64 - before as i64, Relaxed);
        self.on_buffer_resized(before, now);
    }

    /// The memory of the replication streams' queues. No keys are evicted for it.
    pub fn backlog(&self) -> &Arc<Backlog> {
        &self.meters.backlog
    }

    /// Records that the size of an in-flight buffer of this thread has changed. No keys are evicted for it.
    pub fn note_in_flight_buffer_resized(&self, before: usize, now: usize) {
        // Count growth before publishing, and shrinkage afterwards, so that no other thread mistakes the buffer for
        // memory of keys.
        self.meters.in_flight_buffer_bytes.fetch_add(now.saturating_sub(before), Relaxed);
        self.publish_thread_usage();
        self.meters.in_flight_buffer_bytes.fetch_sub(before.saturating_sub(now), Relaxed);
        self.on_buffer_resized(before, now);
    }

    /// Records the size of the buffer for replies that this worker's clients share.
    #[inline]
    pub fn note_reply_buffer_size(&self, bytes: usize) {
        // `REPLY_BUFFER` is per thread, so the difference is right only if the buffer stays on one thread. Skip the
        // threads of a service that embeds the node: there a buffer can move between threads.
        if REPLY_BUFFER.get() != bytes && self.meters.this_thread_cell().is_some() {
            self.note_client_buffers_resized(REPLY_BUFFER.replace(bytes), bytes);
        }
    }
}
