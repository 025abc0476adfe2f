//! The state of the background sweep for expired keys.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Switches and statistics of the background sweep for expired keys.
#[derive(Debug)]
pub struct ExpirySweepState {
    /// Whether the sweep deletes expired keys, without waiting for an access (DEBUG SET-ACTIVE-EXPIRE).
    expires_actively: AtomicBool,
    /// Whether the sweep is suspended (DEBUG PAUSE-CRON).
    is_paused: AtomicBool,
    /// The number of rounds that took longer than the interval between rounds.
    long_rounds: AtomicU64,
    /// The total working time of the sweep in µs.
    busy_us: AtomicU64,
    /// The share of recently visited keys that had expired, in thousandths.
    stale_permille: AtomicU64,
}

impl ExpirySweepState {
    /// Whether the sweep deletes expired keys.
    pub fn expires_actively(&self) -> bool {
        self.expires_actively.load(Relaxed)
    }

    /// DEBUG SET-ACTIVE-EXPIRE.
    pub fn switch_active_expiry(&self, is_on: bool) {
        self.expires_actively.store(is_on, Relaxed);
    }

    /// Whether the sweep is suspended.
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// DEBUG PAUSE-CRON.
    pub fn pause(&self, pauses: bool) {
        self.is_paused.store(pauses, Relaxed);
    }

    /// Counts a round that took longer than the interval between rounds.
    pub fn count_long_round(&self) {
        self.long_rounds.fetch_add(1, Relaxed);
    }

    /// The number of long rounds.
    pub fn long_rounds(&self) -> u64 {
        self.long_rounds.load(Relaxed)
    }

    /// Counts working time.
    pub fn count_work(&self, us: u64) {
        self.busy_us.fetch_add(us, Relaxed);
    }

    /// The total working time.
    pub fn busy_us(&self) -> u64 {
        self.busy_us.load(Relaxed)
    }

    /// Adds one time slice's share of expired keys to a moving average over about eight slices.
    pub fn note_stale_permille(&self, permille: u64) {
        self.stale_permille.store((self.stale_permille() * 7 + permille) / 8, Relaxed);
    }

    /// The share of recently visited keys that had expired, in thousandths.
    pub fn stale_permille(&self) -> u64 {
        self.stale_permille.load(Relaxed)
    }
}

impl Default for ExpirySweepState {
    fn default() -> Self {
        Self {
            expires_actively: AtomicBool::new(true),
            is_paused: AtomicBool::new(false),
            long_rounds: AtomicU64::new(0),
            busy_us: AtomicU64::new(0),
            stale_permille: AtomicU64::new(0),
        }
    }
}
