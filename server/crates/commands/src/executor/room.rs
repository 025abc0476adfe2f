//! Makes room for a large value without a long pause for other clients.

use std::sync::Arc;

use rondache_config::settings::EvictionPolicy;
use rondache_memory::budget::SMALL_BUFFER_BYTES_MAX;
use rondache_node::Node;
use rondache_system::clock;

use super::blocking::with_background_keyspace;

/// The number of bytes that one eviction step makes room for.
const EVICTION_STEP_BYTES: usize = 128 * 1024;

/// Spreads the evictions for a large value over time. Call it before a request buffer of `bytes` is released.
///
/// The buffer counts as in-flight memory, which causes no evictions. Once it is released, a value stored from it counts
/// in full, and the next write of any client would have to evict `bytes` at once. So this function keeps counting
/// `bytes` as in-flight memory. A task lowers that amount in steps, and evicts after each step.
pub fn evict_in_steps(node: &Arc<Node>, bytes: usize) {
    let needs_no_eviction = bytes <= SMALL_BUFFER_BYTES_MAX
        || !node.memory.is_limited()
        || node.settings.load().maxmemory_policy == EvictionPolicy::NoEviction;
    if needs_no_eviction {
        return;
    }

    let node = node.clone();
    let mut charge = node.memory.charge(bytes);
    tokio::spawn(async move {
        // Yield, so that the task that takes over the buffer's content can account for it first.
        tokio::task::yield_now().await;
        while charge.bytes() > 0 && node.may_remove_keys(clock::unix_time()) {
            charge.set(charge.bytes().saturating_sub(EVICTION_STEP_BYTES));
            if !node.memory.has_room() {
                if with_background_keyspace(&node, |ks, settings, rng| node.memory.make_room(ks, settings, rng))
                    != Some(true)
                {
                    return;
                }
                tokio::task::yield_now().await;
            }
        }
    });
}
