//! The budget for memory that is in flight: requests, replies, messages, and the queues to other nodes.
//!
//! No key is evicted for in-flight memory. Large requests go through admission control instead:
//!
//! | a request | |
//! |---|---|
//! | is small | it is read at once, and so are effects and remote requests: two full nodes never wait for each other |
//! | fits into the rest of the budget | it is read |
//! | does not fit now | it waits, unread, for the *overdraft*, which one connection holds at a time |
//! | could never fit | it is discarded as it arrives, and gets an error |
//!
//! The budget counts allocated bytes, so a length that is only announced takes nothing from it. With the overdraft one
//! request can always be completed, even if half-read ones have used up the budget.
//!
//! A value is copied several times on its way to an owner and a replica, and no node may wait for another node's
//! budget. So in a container the entry node refuses a value whose copies would not fit.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rondache_config::settings::Settings;
use rondache_protocol::resp::writer::ReplyLimit;
use rondache_request::error::{CommandError, CommandResult};
use rondache_system::os;

use super::Memory;

/// A request or reply of up to this many bytes is never delayed or refused by the in-flight memory budget.
pub const SMALL_BUFFER_BYTES_MAX: usize = 512 * 1024;

/// A request of up to this many bytes is never refused as too large for `maxmemory`. When the in-flight budget is used
/// up, it does not queue behind larger requests.
pub const MEDIUM_REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The budget for in-flight memory is `maxmemory` divided by this.
const MAXMEMORY_TO_BUDGET_RATIO: u64 = 8;
/// The budget for in-flight memory is at least this, however small `maxmemory` is. `maxmemory-clients` or the
/// container's limit can still lower the budget. They do not lower the limit of the replication backlog.
pub const BUDGET_BYTES_MIN: u64 = 32 * 1024 * 1024;
/// In a container, the budget is at most the container's limit divided by this. It is small, because the requests of
/// all entry nodes can arrive at one owner together.
const CONTAINER_TO_BUDGET_RATIO: u64 = 64;
/// However full the container is, a buffer may be as long as the container's memory limit divided by this.
const CONTAINER_TO_REQUEST_RATIO: u64 = 32;

/// The memory that the process needs apart from its keys and its in-flight buffers.
pub const PROCESS_OVERHEAD_BYTES: u64 = 16 * 1024 * 1024;

/// How many copies of a large value can be in a standalone node's buffers at once. A cluster member has more, because
/// it is an entry node, an owner and a replica at the same time.
const BUFFER_COPIES_STANDALONE: u64 = 3;
const BUFFER_COPIES_CLUSTERED: u64 = 10;

/// A reply may exceed the size of the node's data by this many bytes.
pub(super) const REPLY_BYTES_BEYOND_DATASET_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct InFlightBudget {
    /// The size of the budget. 0: no limit.
    bytes: AtomicU64,
    /// Each lock lets one connection at a time read a request that exceeds the budget. The first is for requests of up
    /// to [`MEDIUM_REQUEST_BYTES_MAX`], the second for longer ones.
    overdrafts: [Arc<tokio::sync::Mutex<()>>; 2],
}

/// The right to read one request from a socket although it does not fit into the budget for in-flight memory.
pub struct OverdraftPermit(tokio::sync::OwnedMutexGuard<()>);

impl OverdraftPermit {
    /// Whether another connection waits for this permit.
    pub fn has_waiters(&self) -> bool {
        // The budget and this guard hold one reference each. Any further reference belongs to a waiter.
        Arc::strong_count(tokio::sync::OwnedMutexGuard::mutex(&self.0)) > 2
    }
}

/// Counts a buffer as memory in flight. Lower or drop the charge only after the buffer was freed.
#[derive(Debug)]
pub struct InFlightCharge {
    memory: Arc<Memory>,
    bytes: usize,
}

impl InFlightCharge {
    /// Sets the buffer's size.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.memory.note_in_flight_buffer_resized(before, bytes);
        }
    }

    /// Sets the buffer's size, but charges nothing for a size of up to `SMALL_BUFFER_BYTES_MAX`. So a small buffer that
    /// is resized for every request does not touch the shared counter.
    #[inline]
    pub fn set_if_large(&mut self, bytes: usize) {
        self.set(if bytes > SMALL_BUFFER_BYTES_MAX { bytes } else { 0 });
    }

    /// The counted bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for InFlightCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Memory {
    pub(super) fn set_in_flight_budget(&self, settings: &Settings) {
        let bytes = match settings.maxmemory_bytes {
            0 => 0,
            bytes => (bytes / MAXMEMORY_TO_BUDGET_RATIO).max(BUDGET_BYTES_MIN),
        };
        self.backlog().set_limit(bytes as usize);
        // Keep the budget below `maxmemory-clients`, so that clients are made to wait before that limit closes them.
        let lower = [
            settings.client_buffers_bytes_max() / 2,
            os::container_memory_limit_bytes().unwrap_or(0) / CONTAINER_TO_BUDGET_RATIO,
        ];
        self.budget.bytes.store(lower.into_iter().filter(|bytes| *bytes > 0).fold(bytes, u64::min), Relaxed);
    }

    /// Counts `bytes` as in-flight memory until the returned value is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> InFlightCharge {
        let mut charge = InFlightCharge { memory: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Runs `allocate`, and counts the memory that it has allocated as in flight until the returned charge is dropped.
    pub fn charge_allocations<T>(self: &Arc<Self>, allocate: impl FnOnce() -> T) -> (T, InFlightCharge) {
        self.publish_thread_usage();
        let value = allocate();
        (value, self.charge(self.meters.unpublished_growth_bytes() as usize))
    }

    /// All memory that is in flight, in bytes.
    pub fn in_flight_bytes(&self) -> u64 {
        let held = self.current_usage();
        held.clients + held.queued
    }

    /// Whether the budget has room for `bytes` more.
    pub fn fits_in_flight_budget(&self, bytes: usize) -> bool {
        !(1..self.in_flight_bytes() + bytes as u64).contains(&self.budget.bytes.load(Relaxed))
    }

    /// Whether earlier requests, which are on their way to other nodes or into the store, use up the budget.
    pub fn queues_exceed_budget(&self) -> bool {
        (1..self.current_usage().queued).contains(&self.budget.bytes.load(Relaxed))
    }

    /// Waits for the permit to read a request of `len` bytes beyond the budget. Waiters are served in order.
    pub async fn acquire_overdraft(&self, len: usize) -> OverdraftPermit {
        OverdraftPermit(self.budget.overdrafts[usize::from(len > MEDIUM_REQUEST_BYTES_MAX)].clone().lock_owned().await)
    }

    /// The length of the longest request that this node can take now.
    pub fn request_len_max(&self) -> usize {
        self.value_len_max().min(self.forwarded_len_max())
    }

    /// Checks that a value or transaction of `len` bytes can fit into memory. `added` of these bytes are new.
    ///
    /// # Errors
    /// No eviction could make room for the value, or the container has no room for the new bytes.
    pub fn check_value_fits(&self, len: usize, added: usize) -> CommandResult {
        let check = |len, len_max| if len > len_max { Err(CommandError::NoRoom(len_max)) } else { Ok(()) };
        if len <= SMALL_BUFFER_BYTES_MAX {
            Ok(())
        } else {
            check(len, self.value_len_max()).and(check(added, self.buffer_len_max()))
        }
    }

    /// The longest reply that the container allows. It is below `maxmemory-clients`, which would close the connection.
    pub fn container_reply_len_max(&self) -> usize {
        match (self.buffer_len_max(), self.client_bytes_max.load(Relaxed) as usize) {
            (len_max @ usize::MAX, _) | (len_max, 0) => len_max,
            (len_max, clients) => len_max.min((clients - clients / 16).max(MEDIUM_REQUEST_BYTES_MAX)),
        }
    }

    /// Whether a buffer of `len` bytes of replies may not grow.
    #[inline]
    pub fn is_reply_full(&self, len: usize) -> bool {
        len > SMALL_BUFFER_BYTES_MAX && (len > self.len_max() || !self.has_memory_for(len))
    }

    /// Whether the running batch has allocated more than `buffer_len_max`.
    pub fn is_batch_too_large(&self) -> bool {
        self.meters.unpublished_growth_bytes() as usize > self.buffer_len_max()
    }

    /// The length of the longest value for which eviction can make room. An eighth of the limit is left for tables and
    /// buffers.
    fn value_len_max(&self) -> usize {
        let Some(bytes) = self.limit.lock().bytes_for_keys() else { return usize::MAX };
        // A node cannot evict the keys that it holds as a replica, so count on only half of its memory.
        let share = if self.pressure.has_incoming_streams() { 2 } else { 1 };
        (((bytes / 8 * 7).saturating_sub(self.kept_bytes()) / share) as usize).max(MEDIUM_REQUEST_BYTES_MAX)
    }

    /// The maximum buffer length for which `BUFFER_COPIES_STANDALONE` copies fit into the container's free memory.
    pub fn buffer_len_max(&self) -> usize {
        self.buffer_len_max_for_copies(BUFFER_COPIES_STANDALONE)
    }

    /// As `buffer_len_max`, for a buffer that is forwarded between nodes. On a node that holds replicas the result can
    /// be lower, because `BUFFER_COPIES_CLUSTERED` copies must fit.
    pub fn forwarded_len_max(&self) -> usize {
        self.buffer_len_max_for_copies(if self.pressure.has_incoming_streams() {
            BUFFER_COPIES_CLUSTERED
        } else {
            BUFFER_COPIES_STANDALONE
        })
    }

    fn buffer_len_max_for_copies(&self, copies: u64) -> usize {
        let Some(container) = self.ceiling.container_bytes().filter(|_| self.is_limited()) else { return usize::MAX };
        let room = container.saturating_sub(PROCESS_OVERHEAD_BYTES + self.meters.sum().dataset_bytes());
        (room / copies).max(container / CONTAINER_TO_REQUEST_RATIO) as usize
    }
}

/// Limits the size of a reply, because a short request can ask for the same large value many times. The limit is about
/// the size of the node's data, which only a reply with repetitions exceeds. `maxmemory-clients` or the container's
/// limit may lower it.
impl ReplyLimit for Memory {
    fn len_max(&self) -> usize {
        // `data_bytes` does not include the reply that is being built, because the meters do not yet count this batch's
        // allocations. So a growing reply cannot raise its own limit.
        let data_bytes = self.meters.sum().dataset_bytes();
        let bytes = match self.client_bytes_max.load(Relaxed) {
            0 => data_bytes,
            client_bytes_max => data_bytes.min(client_bytes_max),
        };
        (REPLY_BYTES_BEYOND_DATASET_MAX + bytes as usize).min(self.container_reply_len_max())
    }

    /// Measures the process, which also has the replies of other workers and the memory of scripts. Up to two more
    /// copies of a reply are made before it is sent.
    fn has_memory_for(&self, len: usize) -> bool {
        thread_local! {
            /// The length in MiB that was last admitted. So a transaction does not measure for each of its commands.
            static ADMITTED_MIB: Cell<usize> = const { Cell::new(0) };
        }
        let is_admitted = len <= MEDIUM_REQUEST_BYTES_MAX
            || ADMITTED_MIB.get() == len >> 20
            || self.has_container_room_for(len.saturating_mul(2));
        ADMITTED_MIB.set(if is_admitted { len >> 20 } else { 0 });
        is_admitted
    }
}
