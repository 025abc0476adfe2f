//! Limits the kept keys to half of `maxmemory`, so that the cache beside them goes on.
//!
//! Their memory is measured by a walk over the store. Writes to kept keys pay for it in proportion to their size, so the
//! figure is behind by a fixed part of the limit at most, however fast they come. The control thread walks, too, and
//! notices pops and the writes of other owners.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rondache_config::settings::{EvictionPolicy, Settings};
use rondache_protocol::command::{CommandSpec, Group, KeyAccess, for_each_key};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{Store, evict::kept::Tally};

use super::Memory;

/// Writes other than pushes may use this part of `maxmemory` in addition. A consumer records each job that it has popped,
/// in a hash or a sorted set. If that failed, the job would be lost, and the queue would never drain.
const RESERVE_SHARE: u64 = 16;
/// The walk makes a round while this part of `maxmemory` is written.
const ROUND_SHARE: u64 = 32;
/// The largest number of steps at a time, which take a few milliseconds.
const STEPS_MAX: u64 = 2048;
/// About the memory of a new key, beyond the bytes of its request.
const KEY_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Kept {
    tally: Mutex<Tally>,
    bytes: AtomicU64,
    /// The written bytes for which the walk has not advanced yet.
    unpaid_bytes: AtomicU64,
}

fn is_beyond_share(settings: &Settings, bytes: u64) -> bool {
    settings.maxmemory_policy != EvictionPolicy::NoEviction && (1..bytes * 2).contains(&settings.maxmemory_bytes)
}

impl Memory {
    /// The memory of the kept keys in bytes, those of replicas included. 0 without `maxmemory`.
    pub fn kept_bytes(&self) -> u64 {
        self.kept.bytes.load(Relaxed)
    }

    /// Whether the kept keys have used up their half.
    pub fn are_kept_keys_full(&self, settings: &Settings) -> bool {
        is_beyond_share(settings, self.kept_bytes())
    }

    /// Checks a client's write that may need memory.
    ///
    /// # Errors
    /// It adds to the kept keys, and they are full. A move between kept keys is a pop, and is never refused.
    pub fn check_kept(&self, settings: &Settings, db: usize, spec: &CommandSpec, args: &Args<'_>) -> CommandResult {
        if settings.keep.is_empty() {
            return Ok(());
        }
        let (mut adds, mut pops) = (false, false);
        // The handler reports keys that cannot be found.
        let _ = for_each_key(
            spec,
            args.len(),
            |index| args.get(index),
            |key| {
                if settings.keep.has(db, args.get(key.index)) {
                    adds |= !key.access.contains(KeyAccess::RO);
                    pops |= key.access.contains(KeyAccess::DELETE) && !spec.single_key;
                }
            },
        );
        if !adds || pops {
            return Ok(());
        }
        self.check_kept_growth(settings, args.encoded_len() + KEY_BYTES)?;
        if spec.group == Group::List && self.are_kept_keys_full(settings) {
            Err(CommandError::KeptKeysFull)
        } else {
            Ok(())
        }
    }

    /// Checks a write that adds so many bytes to the kept keys.
    ///
    /// # Errors
    /// They would exceed their share and the reserve.
    pub fn check_kept_growth(&self, settings: &Settings, bytes: usize) -> CommandResult {
        self.kept.unpaid_bytes.fetch_add(bytes as u64, Relaxed);
        let reserve_bytes = settings.maxmemory_bytes / RESERVE_SHARE;
        if is_beyond_share(settings, (self.kept_bytes() + bytes as u64).saturating_sub(reserve_bytes)) {
            Err(CommandError::KeptKeysFull)
        } else {
            Ok(())
        }
    }

    /// Advances the walk for the writes so far, and by at least `steps_min` steps.
    #[inline(never)]
    pub fn measure_kept(&self, store: &Store, settings: &Settings, steps_min: u64) {
        let Kept { tally, bytes, unpaid_bytes } = &self.kept;
        let Some(mut tally) = tally.try_lock() else { return };
        if settings.keep.is_empty() || settings.maxmemory_bytes == 0 {
            *tally = Tally::default();
        } else {
            let round_bytes = settings.maxmemory_bytes / ROUND_SHARE;
            let step_bytes = (round_bytes / tally.steps_per_round()).max(1);
            let due = unpaid_bytes.fetch_min(round_bytes, Relaxed).min(round_bytes) / step_bytes;
            let steps = (0..due.max(steps_min).min(STEPS_MAX)).take_while(|_| tally.step(store, &settings.keep));
            unpaid_bytes.fetch_sub(due.min(steps.count() as u64) * step_bytes, Relaxed);
        }
        bytes.store(tally.bytes(), Relaxed);
    }
}
