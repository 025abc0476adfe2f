//! Evicts keys in the background when the memory limit falls.
//!
//! A write evicts as much as it needs itself. But the limit also falls when `maxmemory` is lowered, or when
//! fragmentation grows. It then falls in small steps, and this task evicts the keys of each step. So no write has to
//! evict for more than its own size.

use rondache_store::keyspace::{Circumstances, Keyspace};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::MissedTickBehavior;

use super::{Node, clock};
use crate::{config::settings::Settings, session::blocking};

/// How often the node measures its memory.
const TICK: Duration = Duration::from_millis(100);

/// The pause between two steps, in which clients are served.
const REST: Duration = Duration::from_millis(1);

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
        let began = Instant::now();
        while began.elapsed() < TICK && !node.pause.holds_writes(clock::unix_ms()) && node.memory.lower_limit() {
            // If the policy permits no further eviction, writes are refused instead.
            with_keyspace(&node, |ks, settings, rng| node.memory.make_room(ks, settings, rng));
            tokio::time::sleep(REST).await;
        }
    }
}

/// Runs evictions that belong to no command. Returns `None` during CLIENT PAUSE, when no key may change.
pub(crate) fn with_keyspace<R>(
    node: &Node,
    evict: impl FnOnce(&mut Keyspace<'_>, &Settings, &mut fastrand::Rng) -> R,
) -> Option<R> {
    let now_ms = clock::unix_ms();
    if node.pause.holds_writes(now_ms) {
        return None;
    }
    let mut ks = Keyspace::new(&node.store, &node.hub, Circumstances { db: 0, now_ms, client_id: 0, touch: false });
    let result = evict(&mut ks, &node.settings.load(), &mut fastrand::Rng::new());
    blocking::serve_removed(node, &mut ks);
    node.stats.add_background(&ks.take_counts());
    node.hub.tracking.flush();
    Some(result)
}
