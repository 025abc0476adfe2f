//! Evicts keys in the background when the memory limit falls.
//!
//! A write evicts as much as it needs itself. But the limit also falls when `maxmemory` is lowered, or when
//! fragmentation grows. It then falls in small steps, and this task evicts the keys of each step. So no write has to
//! evict for more than its own size.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_commands::executor::blocking::with_keyspace;
use rondache_node::Node;
use rondache_system::clock;
use tokio::time::MissedTickBehavior;

/// How often the node measures its memory.
const TICK: Duration = Duration::from_millis(100);

/// The pause between two steps, in which clients are served.
const REST: Duration = Duration::from_millis(1);

/// The steps by which each tick advances the measurement of kept keys.
const KEPT_STEPS: u64 = 256;

/// Evicts until the node shuts down.
pub(super) async fn run(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return,
            _ = ticks.tick() => {}
        }
        node.memory.tick();
        node.memory.measure_kept(&node.store, &node.settings.load(), KEPT_STEPS);
        let began = Instant::now();
        while began.elapsed() < TICK && !node.pause.holds_writes(clock::unix_ms()) && node.memory.lower_limit() {
            // If the policy permits no further eviction, writes are refused instead.
            with_keyspace(&node, |ks, settings, rng| node.memory.make_room(ks, settings, rng));
            tokio::time::sleep(REST).await;
        }
    }
}
