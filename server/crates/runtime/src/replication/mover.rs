//! Copies slots to new replicas on other nodes: slot by slot, in chunks between commands, as fast as
//! `rebalance-bandwidth` and the streams allow. The mover's thread also checks existing replicas. All work that waits
//! for shards is done here, so that the coordinator never waits for one.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use rondache_peers::status::ReplicationCount;
use rondache_protocol::{
    bus::identity::Identity,
    slot::SLOTS,
    time::{BootTime, UnixTime},
};
use rondache_store::{
    SHARDS,
    replicate::{filling::FillStep, outgoing::Outgoing},
};
use rondache_system::{
    clock,
    quota::{self, Priority},
};

use super::{Replication, window::CongestionWindow};

/// A slot copy pauses while the replica's stream has more unacknowledged bytes than this, so that it does not delay
/// clients' writes.
const BACKLOG_BYTES_MAX: usize = 8 * 1024 * 1024;

/// After this many bytes a slot copy goes to the end of the queue, so that one huge slot does not delay the others.
const BYTES_PER_SLOT_TURN_MAX: usize = 4 * 1024 * 1024;

/// The mover works for this long at a time. Then it sleeps in proportion to the elapsed time, to leave room for
/// requests. Contention for CPUs or shards thus makes it sleep longer.
const WORK_TIME_SLICE: Duration = Duration::from_micros(500);
/// At this many client commands per second the mover sleeps as long as it has worked. The sleep grows in proportion to
/// the command rate.
const COMMANDS_PER_S_AT_HALF_DUTY: u32 = 20_000;
/// The maximum ratio of resting time to working time.
const SLEEP_TO_WORK_RATIO_MAX: u32 = 10;
/// The mover's longest sleep. Sleep is proportional to working time, which a freeze or one huge value can inflate.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// How long to wait, in ms, if the only queued copy cannot be sent because its replica is behind.
const BACKLOG_SLEEP_MS: u64 = 5;
/// The pause while slot copies wait for free memory on their target nodes.
const FULL_PEER_SLEEP_MS: u64 = 20;

/// How often the mover does its periodic checks of existing replicas: see `Mover::maintain`.
const CHECK_INTERVAL_MS: u64 = 100;
/// Replicas that their owner no longer feeds are dropped once in this many checks: about once a second.
const CHECKS_PER_REPLICA_CLEANUP: u64 = 10;
/// The number of shards in which each periodic check deletes the leftover keys of slots that this node has given up. A
/// pass over all shards takes about three seconds.
const SHARDS_SWEPT_PER_CHECK: u64 = 32;
/// How many slots are compared with their replicas in each check. A round through all slots takes about a quarter of an
/// hour, and longer on an idle or a large node.
const SLOT_DIGESTS_PER_CHECK: u16 = 2;
/// Limits the cost of digests, each of which may read all keys of its slot's shard. After computing digests, the mover
/// omits them in the next periodic checks: in one check per this many keys in the shard.
const KEYS_PER_SKIPPED_DIGEST_CHECK: usize = 2048;
/// The upper limit of `checks_to_skip`. A digest skips a huge table, or reads only a part of it, so the pause between
/// two digests need not grow further with the shard's size.
const SKIPPED_DIGEST_CHECKS_MAX: usize = 100;

/// The result of one attempt to send a chunk of a slot copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is nothing to replicate.
    Idle,
    /// Something was sent.
    Sent,
    /// Nothing may be sent for this many ms.
    Wait(u64),
}

/// Copies slots to new replicas. See the [module](self).
pub struct Mover {
    replication: Arc<Replication>,
    pace: TokenBucket,
    /// The slot that is being copied, and its target node.
    current: Option<(u16, Identity)>,
    /// The bytes sent for `current` since it was taken from the queue.
    turn_bytes: usize,
    /// Limits the unacknowledged bytes of slot copies, for each stream that the mover has used since it was last idle.
    windows: Vec<(Arc<Outgoing>, CongestionWindow)>,
    /// How many times `maintain` has done its periodic checks so far.
    check_count: u64,
    next_check_at: BootTime,
    /// The next slot to be compared with its replicas.
    next_compared_slot: u16,
    /// The number of periodic checks to skip before slots are next compared with their replicas.
    checks_to_skip: usize,
}

impl Mover {
    /// An idle mover.
    pub const fn new(replication: Arc<Replication>, now: UnixTime) -> Self {
        Self {
            replication,
            pace: TokenBucket::new(now),
            current: None,
            turn_bytes: 0,
            windows: Vec::new(),
            check_count: 0,
            next_check_at: BootTime::ZERO,
            next_compared_slot: 0,
            checks_to_skip: 0,
        }
    }

    /// Sends chunks for up to [`WORK_TIME_SLICE`]. Returns the result of the last step.
    fn send_for_time_slice(&mut self, began: Instant) -> Step {
        let bytes_per_s = self.replication.node.settings.load().cluster.rebalance_bytes_per_s;
        loop {
            let now = clock::unix_time();
            let is_full = self
                .windows
                .iter_mut()
                .any(|(stream, window)| window.update_and_check_full(stream.acked_position(), now));
            let step = if is_full { Step::Wait(1) } else { self.step(bytes_per_s, now) };
            if step != Step::Sent || began.elapsed() >= WORK_TIME_SLICE {
                return step;
            }
        }
    }

    /// Does the periodic work, if it is due: removes lost and abandoned replicas, deletes the keys of discarded slots,
    /// and sends digests to replicas. `slots` is the number of slots.
    pub fn maintain(&mut self, slots: u16, boot_time: BootTime, now: UnixTime) {
        if boot_time < self.next_check_at {
            return;
        }

        self.next_check_at = boot_time + CHECK_INTERVAL_MS;
        self.check_count += 1;
        self.replication.check_for_lost_replicas(slots);
        if self.check_count.is_multiple_of(CHECKS_PER_REPLICA_CLEANUP) || self.replication.node.activity.is_idle() {
            self.replication.drop_abandoned_replicas();
        }

        // Sweep the shards in descending order. A worker that counts keys locks them in ascending order, and would
        // otherwise wait behind the sweep at every shard.
        let swept = (0..SHARDS_SWEPT_PER_CHECK)
            .rev()
            .map(|at| ((self.check_count * SHARDS_SWEPT_PER_CHECK + at) % SHARDS as u64) as u16);
        swept.filter(|slot| *slot < slots).for_each(|slot| {
            self.replication.node.store.with_slot_control(slot, |control| control.sweep_discarded_slots())
        });

        if self.checks_to_skip > 0 {
            self.checks_to_skip -= 1;
            return;
        }

        let first = self.next_compared_slot;
        let shard = self.replication.node.store.lock(usize::from(first) % SHARDS);
        let keys: usize = (0..shard.db_count()).filter_map(|db| shard.db(db)).map(|db| db.table.len()).sum();
        drop(shard);
        self.checks_to_skip = (keys / KEYS_PER_SKIPPED_DIGEST_CHECK).min(SKIPPED_DIGEST_CHECKS_MAX);

        self.replication.send_slot_digests((first..slots).take(usize::from(SLOT_DIGESTS_PER_CHECK)), now);
        self.next_compared_slot =
            if first + SLOT_DIGESTS_PER_CHECK < slots { first + SLOT_DIGESTS_PER_CHECK } else { 0 };
    }

    /// Sends the next chunk of a slot copy, unless the bandwidth limit is reached or the replica is behind.
    pub fn step(&mut self, bytes_per_s: u64, now: UnixTime) -> Step {
        let Some((slot, to)) = self.current.take().or_else(|| self.start_next_slot_copy(now)) else {
            self.windows.clear();
            return if self.peers_out_of_memory().is_empty() { Step::Idle } else { Step::Wait(FULL_PEER_SLEEP_MS) };
        };

        let wait_ms = self.pace.wait_ms(bytes_per_s, now);
        if wait_ms > 0 {
            self.current = Some((slot, to));
            return Step::Wait(wait_ms);
        }

        let backlog_max = if self.replication.node.memory.backlog().is_half_full() { 0 } else { BACKLOG_BYTES_MAX };
        let outgoing = self.replication.get_or_open_stream(to, slot);
        if outgoing.lag(now).bytes > backlog_max || outgoing.is_replica_compressing.load(Relaxed) {
            // The target node is behind. Put this copy at the end of the queue, so that copies to other nodes can
            // proceed.
            let mut fills = self.replication.fills.lock();
            let others = fills.len();
            fills.push_back((slot, to));
            return if others > 0 { Step::Wait(1) } else { Step::Wait(BACKLOG_SLEEP_MS) };
        }

        let step = self
            .replication
            .node
            .store
            .with_slot_control(slot, |control| control.send_fill_chunk(to, now, clock::boot_time()));
        let bytes = match step {
            FillStep::More(bytes) => {
                self.turn_bytes += bytes;
                if self.turn_bytes < BYTES_PER_SLOT_TURN_MAX {
                    self.current = Some((slot, to));
                } else {
                    self.replication.enqueue_slot_copy(slot, to);
                }
                bytes
            }
            FillStep::Done(bytes) => bytes,
            FillStep::Gone => 0,
        };

        if self.current.is_none() {
            self.turn_bytes = 0;
        }
        self.pace.spend(bytes);

        let at = self.windows.iter().position(|(stream, _)| Arc::ptr_eq(stream, &outgoing)).unwrap_or_else(|| {
            self.windows.push((outgoing.clone(), CongestionWindow::default()));
            self.windows.len() - 1
        });
        self.windows[at].1.note_sent(outgoing.last_position(), bytes, now);
        self.replication.stats.add(ReplicationCount::CopiedBytes, bytes as u64);
        Step::Sent
    }

    /// Takes the next slot and its target node from the queue, and starts the copy if it is new.
    fn start_next_slot_copy(&self, now: UnixTime) -> Option<(u16, Identity)> {
        let (slot, to) = self.pop_slot_copy()?;
        if self.start_if_ordered(slot, to, now) {
            self.start_copies_of_same_shard(slot, to, now);
        }
        Some((slot, to))
    }

    /// Starts a full copy if the coordinator has ordered one, and returns whether it did. Reports a copy that cannot be
    /// started as lost.
    ///
    /// The queue may also name a copy that has since been cancelled or completed. To start that one again would empty a
    /// replica which the coordinator takes to be in sync.
    fn start_if_ordered(&self, slot: u16, to: Identity, now: UnixTime) -> bool {
        let Replication { node, ordered_fills, stats, .. } = &*self.replication;
        let outgoing = self.replication.get_or_open_stream(to, slot);

        let began = node.store.with_slot_control(slot, |control| {
            let is_ordered = ordered_fills.lock().remove(&(slot, to));
            if is_ordered { control.begin_fill(&outgoing, now) } else { Some(false) }
        });

        match began {
            Some(is_new) => stats.add(ReplicationCount::CopiesBegun, is_new.into()),
            None => self.replication.report_unstarted_replica(slot, to),
        }
        began == Some(true)
    }

    /// Also starts the queued copies of this shard's other slots to the same node, so that their keys are sent
    /// together. A slot whose writes wait for a replica is copied alone, to finish sooner.
    fn start_copies_of_same_shard(&self, slot: u16, to: Identity, now: UnixTime) {
        let Replication { node, fills, .. } = &*self.replication;
        if node.cluster.awaited.contains(slot) {
            return;
        }

        let is_sibling = |(other, of): &(u16, Identity)| usize::from(other ^ slot) % SHARDS == 0 && *of == to;
        let siblings: Vec<_> = fills.lock().iter().copied().filter(is_sibling).collect();
        for (other, _) in siblings {
            self.start_if_ordered(other, to, now);
        }
    }

    /// The peers that are at their `maxmemory`, and for which this node cannot make room by evicting keys.
    fn peers_out_of_memory(&self) -> Vec<Identity> {
        if !self.replication.node.memory.has_replica_out_of_memory() {
            return Vec::new();
        }
        self.replication.streams().iter().filter(|stream| stream.is_replica_full()).map(|stream| stream.to).collect()
    }

    /// Takes the next slot copy from the queue. Prefers a slot that writes are waiting for (`write-acks`). Copies to
    /// peers that are out of memory stay queued.
    fn pop_slot_copy(&self) -> Option<(u16, Identity)> {
        let awaited = &self.replication.node.cluster.awaited;
        let full = self.peers_out_of_memory();
        let mut fills = self.replication.fills.lock();
        let first = fills.iter().position(|(_, to)| !full.contains(to))?;
        if awaited.is_empty() {
            return fills.remove(first);
        }
        let urgent = fills.iter().position(|(slot, to)| awaited.contains(*slot) && !full.contains(to));
        fills.remove(urgent.unwrap_or(first))
    }

    /// Starts the mover's thread, which ends with the node.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(crate) fn spawn(replication: Arc<Replication>) -> std::io::Result<thread::JoinHandle<()>> {
        let memory = replication.node.memory.clone();
        memory.spawn_metered_thread("mover", move || {
            let mut mover = Self::new(replication.clone(), clock::unix_time());
            while !replication.node.shutdown.is_cancelled() {
                mover.maintain(SLOTS, clock::boot_time(), clock::unix_time());

                let began = Instant::now();
                let step = mover.send_for_time_slice(began);
                replication.node.memory.publish_thread_usage();
                if step != Step::Idle {
                    replication.node.stay_awake();
                }

                let rest = quota::rest_after(began.elapsed(), Priority::Required);
                match step {
                    Step::Sent => {
                        let commands_per_s = replication.node.rates.commands.load(Relaxed);
                        thread::sleep(sleep_time_after_work(began.elapsed(), commands_per_s).max(rest));
                    }
                    Step::Wait(ms) => thread::sleep(Duration::from_millis(ms).min(SLEEP_MAX).max(rest)),
                    Step::Idle if replication.node.activity.park_if_idle() => {}
                    Step::Idle => replication.wait_for_queued_slot_copy(Duration::from_millis(CHECK_INTERVAL_MS)),
                }
            }
        })
    }
}

/// How long to rest after work that took `worked`, on a node that executes this many commands per second.
fn sleep_time_after_work(worked: Duration, commands_per_s: u64) -> Duration {
    let commands = commands_per_s.min((COMMANDS_PER_S_AT_HALF_DUTY * SLEEP_TO_WORK_RATIO_MAX).into()) as u32;
    (worked.saturating_mul(commands) / COMMANDS_PER_S_AT_HALF_DUTY).min(SLEEP_MAX)
}

impl Replication {
    /// Queues a full copy of the slot to the node `to`. The caller has locked the slot's shard.
    pub(super) fn order_slot_copy(&self, slot: u16, to: Identity) {
        self.ordered_fills.lock().insert((slot, to));
        self.enqueue_slot_copy(slot, to);
    }

    /// Gives the copy of the slot to the node `to` a turn, unless it is already queued.
    pub(super) fn enqueue_slot_copy(&self, slot: u16, to: Identity) {
        let mut fills = self.fills.lock();
        if !fills.contains(&(slot, to)) {
            fills.push_back((slot, to));
            self.fills_changed.notify_one();
        }
    }

    /// Removes the queued copy of the slot to the node `to`.
    pub(super) fn cancel_queued_slot_copy(&self, slot: u16, to: &Identity) {
        self.ordered_fills.lock().remove(&(slot, *to));
        self.fills.lock().retain(|(of, node)| *of != slot || node != to);
    }

    /// The number of slot copies in the mover's queue.
    #[cfg(feature = "testing")]
    pub fn queued_slot_copy_count(&self) -> usize {
        self.fills.lock().len()
    }

    fn wait_for_queued_slot_copy(&self, timeout: Duration) {
        let mut fills = self.fills.lock();
        if fills.is_empty() {
            self.fills_changed.wait_for(&mut fills, timeout);
        }
    }
}

/// A token bucket. Tokens are bytes. The balance may become negative, because a chunk's size is known only after it was
/// sent.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    tokens: i64,
    filled_at: UnixTime,
}

/// The bucket's capacity, in ms of traffic at the configured rate.
const BURST_MS: u64 = 100;

impl TokenBucket {
    /// An empty bucket that fills from `now` on.
    pub(crate) const fn new(now: UnixTime) -> Self {
        Self { tokens: 0, filled_at: now }
    }

    /// How many ms to wait before the next bytes may be sent. 0: they may be sent now. A rate of 0 means no limit.
    pub(crate) fn wait_ms(&mut self, bytes_per_s: u64, now: UnixTime) -> u64 {
        if bytes_per_s == 0 {
            *self = Self::new(now);
            return 0;
        }

        let rate = i64::try_from(bytes_per_s).unwrap_or(i64::MAX);
        let elapsed_ms = i64::try_from(now.ms_since(self.filled_at)).unwrap_or(i64::MAX);
        let burst = (rate / 1000).saturating_mul(BURST_MS as i64).max(1);
        self.tokens = self.tokens.saturating_add(rate.saturating_mul(elapsed_ms) / 1000).min(burst);
        self.filled_at = now;

        if self.tokens > 0 {
            return 0;
        }
        (self.tokens.unsigned_abs().saturating_mul(1000) / bytes_per_s).max(1)
    }

    /// Records that this many bytes were sent.
    pub(crate) fn spend(&mut self, bytes: usize) {
        self.tokens = self.tokens.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_grows_with_the_work_and_the_load_but_not_without_end() {
        assert_eq!(sleep_time_after_work(Duration::from_millis(1), 0), Duration::ZERO);
        assert_eq!(sleep_time_after_work(Duration::from_millis(1), 40_000), Duration::from_millis(2));
        assert_eq!(sleep_time_after_work(Duration::from_millis(1), u64::MAX), Duration::from_millis(10));
        assert_eq!(sleep_time_after_work(Duration::from_secs(3600), 1_000), SLEEP_MAX);
    }

    #[test]
    fn no_more_is_sent_than_the_rate_allows() {
        let mut pace = TokenBucket::new(UnixTime::ZERO);
        let mut now = UnixTime::from_ms(1);
        let mut sent = 0_usize;

        while now < UnixTime::from_ms(10_000) {
            match pace.wait_ms(1_000_000, now) {
                0 => {
                    pace.spend(64_000);
                    sent += 64_000;
                }
                wait_ms => now += wait_ms,
            }
        }

        assert!((9_900_000..10_200_000).contains(&sent), "{sent}");
    }

    #[test]
    fn without_a_limit_there_is_no_wait() {
        let mut pace = TokenBucket::new(UnixTime::ZERO);
        pace.spend(usize::MAX);
        assert_eq!(pace.wait_ms(0, UnixTime::from_ms(1)), 0);
        assert_eq!(pace.wait_ms(1000, UnixTime::from_ms(2)), 0, "a later limit begins without a debt");
    }
}
