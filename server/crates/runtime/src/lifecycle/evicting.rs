//! Evicts keys in the background when the memory limit falls.
//!
//! A write evicts as much as it needs itself. But the limit also falls when `maxmemory` is lowered, or when
//! fragmentation grows. It then falls in small steps, and this task evicts the keys of each step. So no write has to
//! evict for more than its own size.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_commands::executor::blocking::with_background_keyspace;
use rondache_node::Node;
use rondache_system::{
    clock,
    quota::{self, Priority},
};

/// How often the node measures its memory.
const TICK: Duration = Duration::from_millis(100);

/// An idle node measures once in this many ticks, because a measurement wakes the allocator's threads.
const IDLE_TICKS_PER_MEASUREMENT: u64 = 10;

/// The pause between two steps of lowering the memory limit and evicting for it, so that clients get served.
const EVICTION_STEP_PAUSE: Duration = Duration::from_millis(1);

/// How many steps each tick spends on measuring the memory of the keys that the `keep` setting protects from eviction.
const KEPT_KEY_SCAN_STEPS_PER_TICK: u64 = 256;

/// Measures the memory, and evicts keys when the limit falls. Runs until the node shuts down.
pub(super) async fn run(node: Arc<Node>) {
    let mut ticks = node.activity.ticks(TICK);
    for count in 0_u64.. {
        tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return,
            () = ticks.tick() => {}
        }

        if !node.activity.is_idle() || count.is_multiple_of(IDLE_TICKS_PER_MEASUREMENT) {
            node.memory.tick();
        }
        if node.memory.has_pending_limit_change() {
            node.stay_awake();
        }
        node.memory.advance_kept_keys_scan(&node.store, &node.settings.load(), KEPT_KEY_SCAN_STEPS_PER_TICK);

        let began = Instant::now();
        while began.elapsed() < TICK && node.may_remove_keys(clock::unix_time()) && node.memory.lower_limit_one_step() {
            let step_began = Instant::now();
            // Ignore a failure: if the policy finds nothing more to evict, clients' writes get OOM.
            with_background_keyspace(&node, |ks, settings, rng| node.memory.make_room(ks, settings, rng));
            let rest = quota::rest_after(step_began.elapsed(), Priority::Required);
            tokio::time::sleep(rest.max(EVICTION_STEP_PAUSE)).await;
        }
    }
}
