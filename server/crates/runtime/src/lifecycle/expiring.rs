//! Deletes expired keys in the background, on the control runtime.
//!
//! The sweep runs in slices of a fraction of a millisecond, with pauses between them. So even on a single core, it
//! delays a request no more than another client's request does. If a million keys expire in one second, deleting them
//! takes some hundred milliseconds of work, spread over a few seconds. If a round takes much longer, its slices become
//! longer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crossbeam_utils::CachePadded;
use rondache_commands::executor::blocking;
use rondache_node::{Node, report::stats::WorkerStats};
use rondache_store::{
    expire::Sweeper,
    keyspace::{CommandContext, Keyspace, Options},
};
use rondache_system::{
    clock,
    quota::{self, Priority},
};

/// The interval between the starts of two rounds of the sweep for expired keys. A round visits all shards.
const TICK: Duration = Duration::from_millis(100);
/// How long the sweep works between two pauses, at the beginning of a round.
const TIME_SLICE_INITIAL: Duration = Duration::from_micros(100);
/// The sweep's time slice, which doubles during a long round, stops growing once it is at least this long.
const TIME_SLICE_MAX: Duration = Duration::from_millis(2);
/// While one sweep over all shards lasts, its time slice doubles at this interval.
const SLICE_DOUBLING_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a slice in which at least a tenth of the visited keys had expired.
const PAUSE_IF_MANY_EXPIRED: Duration = Duration::from_millis(1);
/// The pause after a time slice in which less than a tenth of the visited keys had expired. With slices of the initial
/// length, the sweep then uses 1 % of a core.
const PAUSE_IF_FEW_EXPIRED: Duration = Duration::from_millis(10);

/// Runs the sweep until the node shuts down.
pub(crate) async fn run(node: Arc<Node>) {
    let mut rounds = ExpiryRounds::new(&node);
    let mut ticks = node.activity.ticks(TICK);
    loop {
        tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return,
            () = ticks.tick() => {
                if !node.housekeeping.is_paused() {
                    rounds.run(&node).await;
                }
            },
        }
    }
}

/// The state of the sweep.
pub struct ExpiryRounds {
    sweeper: Sweeper,
    stats: Arc<CachePadded<WorkerStats>>,
}

/// The result of one time slice of the sweep for expired keys.
struct TimeSliceOutcome {
    visited: usize,
    expired: usize,
    ends_round: bool,
}

impl ExpiryRounds {
    /// A sweep that begins with the first shard.
    pub fn new(node: &Node) -> Self {
        Self { sweeper: Sweeper::default(), stats: node.stats.register_worker() }
    }

    /// Runs a round as one time slice, so that a simulation does not depend on the real time.
    #[cfg(feature = "testing")]
    pub fn run_without_pauses(&mut self, node: &Node) {
        self.run_time_slice(node, Duration::MAX);
    }

    /// Visits every shard once. Stops early at shutdown, if no key may be removed, or if active expiry is turned off.
    async fn run(&mut self, node: &Node) {
        let started = Instant::now();
        let mut slice_len = TIME_SLICE_INITIAL;
        let mut patience = SLICE_DOUBLING_INTERVAL;
        while node.housekeeping.expires_actively() && !node.shutdown.is_cancelled() {
            let slice = self.run_time_slice(node, slice_len);
            if let Some(permille) = (slice.expired * 1000).checked_div(slice.visited) {
                node.housekeeping.note_stale_permille(permille as u64);
            }
            if slice.ends_round {
                break;
            }

            let round = started.elapsed();
            if round > patience && slice_len < TIME_SLICE_MAX {
                patience += SLICE_DOUBLING_INTERVAL;
                slice_len *= 2;
            }

            let is_worthwhile = slice.expired * 10 >= slice.visited;
            let pause = if is_worthwhile { PAUSE_IF_MANY_EXPIRED } else { PAUSE_IF_FEW_EXPIRED };
            tokio::time::sleep(quota::rest_after(slice_len, Priority::Required).max(pause)).await;
        }

        if started.elapsed() > TICK {
            node.housekeeping.count_long_round();
        }
    }

    /// Deletes expired keys for about `slice_len`. Then, for each shield rule whose `LOADS` limit allows another load,
    /// offers a lease to clients that wait for one.
    fn run_time_slice(&mut self, node: &Node, slice_len: Duration) -> TimeSliceOutcome {
        // Read the time first, so that a freeze after the check cannot make further keys expire.
        let now = clock::unix_time();
        if !node.may_remove_keys(now) {
            return TimeSliceOutcome { visited: 0, expired: 0, ends_round: true };
        }

        let started = Instant::now();
        let settings = node.settings.load();
        let options = Options {
            retention: settings.cluster.write_id_retention(clock::boot_time()),
            frees_lazily: settings.frees_expired_lazily,
            rules: Some(&settings.shield),
            ..Options::default()
        };
        let mut ks = Keyspace::with_options(&node.store, &node.hub, CommandContext::background_at(now), options);

        let mut slice = TimeSliceOutcome { visited: 0, expired: 0, ends_round: false };
        loop {
            let swept = self.sweeper.step(&mut ks);
            if swept.expires_soon {
                node.stay_awake();
            }
            slice.visited += swept.visited;
            slice.expired += swept.expired;
            slice.ends_round = swept.ends_round;

            // Check the time only if the step has visited keys. Otherwise reading the clock would cost more than the
            // step.
            if slice.ends_round || (swept.visited > 0 && started.elapsed() >= slice_len) {
                break;
            }
        }

        blocking::serve_blocked_after_background_work(node, &mut ks);
        for rule in settings.shield.iter() {
            // Stay awake: leases become free when they time out, and blocked clients may be waiting for one.
            if rule.options.loads_max > 0 && !node.blocked.is_empty() {
                node.stay_awake();
            }
            ks.offer_leases_of(rule);
            blocking::serve_blocked_after_background_work(node, &mut ks);
        }

        self.stats.add_keyspace_counts(&ks.take_counts());
        let us = started.elapsed().as_micros() as u64;
        node.housekeeping.count_work(us);
        if (1..=us / 1000).contains(&settings.latency_threshold_ms) {
            node.latency.add("expire-cycle", ks.now().as_secs(), us / 1000);
        }
        slice
    }
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;
    use rondache_protocol::time::UnixTime;
    use rondache_store::keyspace::Ttl;

    use super::*;

    fn key_count(node: &Node) -> usize {
        let command_context = CommandContext::background_at(UnixTime::ZERO);
        Keyspace::new(&node.store, &node.hub, command_context).len()
    }

    fn node_with_expired_keys(count: u32) -> Arc<Node> {
        let node = Node::new(Settings::default());
        let command_context = CommandContext::background_at(UnixTime::ZERO);
        let mut ks = Keyspace::new(&node.store, &node.hub, command_context);
        for index in 0..count {
            let name = index.to_string();
            let key = ks.key(name.as_bytes());
            ks.hold_shard(key.shard());
            ks.put_string(&key, b"v", Ttl::At(UnixTime::from_ms(1)));
        }
        ks.release();
        drop(ks);
        node
    }

    #[tokio::test]
    async fn a_round_removes_expired_keys_and_counts_them() {
        let node = node_with_expired_keys(3000);
        let mut rounds = ExpiryRounds::new(&node);
        rounds.run(&node).await;
        assert_eq!((key_count(&node), node.stats.sum(|worker| worker.expired.get())), (0, 3000));
    }

    #[tokio::test]
    async fn a_switched_off_sweep_removes_nothing() {
        let node = node_with_expired_keys(10);
        node.housekeeping.switch_active_expiry(false);
        let mut rounds = ExpiryRounds::new(&node);
        rounds.run(&node).await;
        assert_eq!(key_count(&node), 10);
    }
}
