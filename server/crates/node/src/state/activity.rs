//! Lets the threads of an idle node sleep.
//!
//! ```text
//! requests, effects, work under way ── Node::stay_awake ──► Activity ── rounds ──► Ticks, parked threads
//! ```
//! Background work runs in ticks of 20 to 100 ms. A node is *idle* if nothing has called [`Node::stay_awake`] for six
//! seconds. All ticks then follow one timer, which begins a *round* each second. The next call ends that at once.
//!
//! So work that cannot wait for a second must call it, at its start and as long as it lasts. Gossip and the heartbeat
//! of the frozen-node guard keep their own timers.

use std::{
    sync::atomic::{
        AtomicU8,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    thread::{self, Thread},
    time::Duration,
};

use parking_lot::Mutex;
use rondache_protocol::time::{AtomicBootTime, BootTime, UnixTime};
use rondache_system::clock;
use tokio::{
    sync::{Notify, watch},
    time::{Interval, MissedTickBehavior, interval, sleep},
};

use super::Node;

/// The interval ("round") at which an idle node's threads wake up. It is just over a second, so that work scheduled a
/// second ahead is already due at the next wake-up.
pub const IDLE_ROUND_MS: u64 = 1_020;

/// A node becomes idle after this many rounds of about a second without activity. That is long enough for the
/// coordinator and the mover to visit each slot.
const QUIET_ROUNDS_UNTIL_IDLE: u8 = 7;

const _: () = assert!(rondache_store::expire::EXPIRES_SOON_MS > 2 * IDLE_ROUND_MS, "a round may skip a locked shard");

/// Whether a node is idle.
#[derive(Debug, Default)]
pub struct Activity {
    /// The rounds (of about a second) since the last activity, up to [`QUIET_ROUNDS_UNTIL_IDLE`]. The first request in
    /// a round resets it to 0. Further requests in that round only read it.
    quiet_rounds: AtomicU8,
    /// When the node last ceased to be idle.
    woken_at: AtomicBootTime,
    /// Notified when a request or other activity ends the idle state. [`Node::run_idle_timer`] then wakes all threads,
    /// so that the request does not spend time on that.
    woken: Notify,
    rounds: watch::Sender<()>,
    /// Bound: one entry for each thread that sleeps in `park_if_idle`.
    parked: Mutex<Vec<Thread>>,
}

impl Activity {
    /// Whether the node is idle, so that its background timers tick only about once a second.
    pub fn is_idle(&self) -> bool {
        self.quiet_rounds.load(Acquire) == QUIET_ROUNDS_UNTIL_IDLE
    }

    /// Whether there was no activity since the idle timer last fired, which it does about once a second.
    #[inline]
    pub fn is_quiet_this_round(&self) -> bool {
        self.quiet_rounds.load(Acquire) > 0
    }

    /// The time since the node last woke up, in ms. 0 while it is idle.
    pub fn awake_ms(&self, now: BootTime) -> u64 {
        if self.is_idle() { 0 } else { now.ms_since(self.woken_at.load(Relaxed)) }
    }

    /// Returns a timer that ticks every `period` while the node is awake, and about once a second while it is idle.
    pub fn ticks(&self, period: Duration) -> IdleAwareInterval<'_> {
        let mut interval = interval(period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        IdleAwareInterval { activity: self, rounds: self.rounds.subscribe(), interval }
    }

    /// If the node is idle, parks the thread for up to about a second or until there is activity, and returns `true`.
    pub fn park_if_idle(&self) -> bool {
        let mut parked = self.parked.lock();
        let me = thread::current();
        if !self.is_idle() {
            return false;
        }
        parked.retain(|other| other.id() != me.id());
        parked.push(me);
        drop(parked);
        thread::park();
        true
    }

    /// Counts one more round without activity. If the node is already idle, wakes its background threads for one tick
    /// instead. Call it every [`IDLE_ROUND_MS`].
    pub fn begin_round(&self) {
        let count = |rounds: u8| (rounds < QUIET_ROUNDS_UNTIL_IDLE).then_some(rounds + 1);
        if self.quiet_rounds.fetch_update(AcqRel, Acquire, count).is_err() {
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        self.rounds.send_replace(());
        self.parked.lock().drain(..).for_each(|thread| thread.unpark());
    }
}

/// See [`Activity::ticks`].
#[derive(Debug)]
pub struct IdleAwareInterval<'a> {
    activity: &'a Activity,
    rounds: watch::Receiver<()>,
    interval: Interval,
}

impl IdleAwareInterval<'_> {
    /// Waits for the next tick. Cancel-safe: dropping the future loses no tick.
    pub async fn tick(&mut self) {
        if !self.activity.is_idle() {
            self.interval.tick().await;
            return;
        }
        // Cannot fail: the sender belongs to `activity`, which outlives `self`.
        let _ = self.rounds.changed().await;
        // Restart the interval only if the node is awake. An armed timer would wake an idle thread for nothing.
        if !self.activity.is_idle() {
            self.interval.reset();
        }
    }
}

impl Node {
    /// Ends or postpones the node's idle state, in which background work slows down. Call it before a key is changed.
    #[inline]
    pub fn stay_awake(&self) {
        if self.activity.is_quiet_this_round() {
            self.mark_active();
        }
    }

    #[cold]
    fn mark_active(&self) {
        let activity = &self.activity;
        if activity.is_idle() {
            // The clock that timestamps the change lists lags while the node is idle. Refresh it before any thread sees
            // the node awake. Otherwise a new write would look old, and an older write could win against it when the
            // two sides of a partition merge.
            let now = clock::boot_time();
            self.store.changes().tick(now, BootTime::ZERO);
            activity.woken_at.store(now, Relaxed);
        }
        if activity.quiet_rounds.swap(0, AcqRel) == QUIET_ROUNDS_UNTIL_IDLE {
            activity.woken.notify_one();
        }
    }

    /// Records a heartbeat for the frozen-node guard. If the guard holds requests back, keeps the node awake so that
    /// the coordinator can release them soon.
    pub fn record_freeze_guard_heartbeat(&self) {
        let now = clock::boot_time();
        if self.cluster.guard.record_heartbeat(now) {
            // Each connection must look at its socket now. Otherwise an idle client's next write would count as late.
            self.clients.all().iter().for_each(|client| client.mailbox.wake_without_message());
        }

        if !self.cluster.guard.may_run_requests(now) {
            self.stay_awake();
        }
    }

    /// Whether background work may expire or evict keys. It may not during CLIENT PAUSE. Nor may it after a freeze,
    /// until the slots are checked: another owner may have renewed the keys, and subscribers would get false events.
    pub fn may_remove_keys(&self, now: UnixTime) -> bool {
        !self.pause.delays_writes(now) && self.cluster.guard.may_run_requests(clock::boot_time())
    }

    /// Runs the timer that lets the node become idle and wakes its threads. Wakes them all at shutdown. Its thread must
    /// never wait for a shard.
    pub async fn run_idle_timer(&self) {
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                () = self.activity.woken.notified() => self.activity.wake_all(),
                () = sleep(Duration::from_millis(IDLE_ROUND_MS)) => self.activity.begin_round(),
            }
        }
        self.stay_awake();
        self.activity.wake_all();
    }
}
