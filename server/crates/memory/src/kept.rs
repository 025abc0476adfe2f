//! Limits kept keys, which are never evicted, to half of `maxmemory`. The other half remains for cached values.
//!
//! An incremental scan of the store measures their memory. Each write to a kept key advances the scan in proportion to
//! its size, so the measurement lags by at most a fixed fraction of the limit at any write rate. The control thread
//! also advances the scan, to notice pops and replicated writes.
//!
//! Kept keys are compressed before any is refused: a write that does not fit waits while their compression gains.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rondache_config::settings::{EvictionPolicy, Settings};
use rondache_protocol::{
    command::{CommandSpec, Flags, Group, KeyAccess, for_each_key},
    time::AtomicBootTime,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{Store, evict::kept::KeptKeysMeter};
use rondache_system::clock;

use super::Memory;

/// A reserve for queue consumers: `maxmemory` divided by this. Suppose the kept (never evicted) keys are at their
/// limit. A consumer pops a job from a list, and records it in a hash or a sorted set. If that write failed, the job
/// would be lost, and the queue would never drain. So commands on types other than lists may exceed the limit by the
/// reserve.
const MAXMEMORY_TO_RESERVE_RATIO: u64 = 16;
/// How fast writes drive the scan that measures the memory of kept keys. It makes this many full passes over the store
/// for every `maxmemory` bytes that are written to such keys.
const SCANS_PER_MAXMEMORY_WRITTEN: u64 = 32;
/// The maximum number of scan steps per call. They take a few milliseconds.
const SCAN_STEPS_PER_CALL_MAX: u64 = 2048;
/// The approximate memory overhead of a new key, beyond the bytes of its request.
const KEY_OVERHEAD_BYTES: usize = 64;
/// Once the kept keys are at their limit, writes wait as long as compression saves this many more bytes in this time.
const COMPRESSION_GAIN_BYTES_MIN: u64 = 256 * 1024;
const COMPRESSION_PATIENCE_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub(super) struct KeptKeysUsage {
    tally: Mutex<KeptKeysMeter>,
    bytes: AtomicU64,
    /// Written or saved bytes that `advance_kept_keys_scan` has not yet turned into scan steps.
    unscanned_bytes: AtomicU64,
    /// When the kept keys last had room or their compression last gained, and what it had saved by then.
    gained_at: AtomicBootTime,
    saved_bytes: AtomicU64,
}

impl KeptKeysUsage {
    /// Lets the scan catch up with `bytes` that compression has saved.
    pub(super) fn note_compressed(&self, bytes: u64) {
        self.unscanned_bytes.fetch_add(bytes, Relaxed);
    }
}

fn exceeds_kept_keys_limit(settings: &Settings, bytes: u64) -> bool {
    settings.maxmemory_policy != EvictionPolicy::NoEviction && (1..bytes * 2).contains(&settings.maxmemory_bytes)
}

impl Memory {
    /// The memory of the keys that `keep` protects from eviction, replicas included. 0 without `maxmemory`.
    pub fn kept_bytes(&self) -> u64 {
        self.kept.bytes.load(Relaxed)
    }

    /// Whether the kept (never evicted) keys use more than half of `maxmemory`. Always `false` without a limit, or
    /// under `noeviction`.
    pub fn are_kept_keys_full(&self, settings: &Settings) -> bool {
        exceeds_kept_keys_limit(settings, self.kept_bytes())
    }

    /// How much of their share the kept keys use. 0 if they have no limit of their own.
    pub(super) fn kept_percent(&self, settings: &Settings) -> u64 {
        (self.kept_bytes() * 200).checked_div(settings.maxmemory_bytes).filter(|_| self.evicts()).unwrap_or(0)
    }

    /// Whether a write that the kept keys have no room for should wait for their compression. Pushes to lists never
    /// wait: a queue that stays at its limit would hold its producers for ever.
    pub fn awaits_kept_compression(&self, settings: &Settings, spec: &CommandSpec) -> bool {
        let waits = settings.compresses
            && spec.group != Group::List
            && self.are_kept_keys_full(settings)
            && clock::boot_time() < self.kept.gained_at.load(Relaxed) + COMPRESSION_PATIENCE_MS;
        if waits {
            self.compaction.urge();
            self.waits.kept_keys.count_deferral();
        }
        waits
    }

    /// Checks a client's write against the memory limit of kept keys, which are never evicted.
    ///
    /// # Errors
    /// The write adds to kept keys, which are at their limit. A move out of a kept key, as by LMOVE, is never refused.
    pub fn check_kept_keys_limit(
        &self,
        settings: &Settings,
        db: usize,
        spec: &CommandSpec,
        args: &Args<'_>,
    ) -> CommandResult {
        if settings.keep.is_empty() || !spec.flags.intersects(Flags::DENYOOM | Flags::RUNS_COMMANDS) {
            return Ok(());
        }

        let mut adds = false;
        let mut pops = false;
        // Ignore malformed key arguments here: the command's handler reports them.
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

        self.check_kept_growth(settings, args.encoded_len() + KEY_OVERHEAD_BYTES)?;
        if spec.group == Group::List && self.are_kept_keys_full(settings) {
            Err(CommandError::KeptKeysFull)
        } else {
            Ok(())
        }
    }

    /// Checks a write that adds `bytes` to the kept keys. Also records these bytes, so that `advance_kept_keys_scan`
    /// measures faster while much is written.
    ///
    /// # Errors
    /// The never-evicted keys would exceed half of `maxmemory` plus a small reserve.
    pub fn check_kept_growth(&self, settings: &Settings, bytes: usize) -> CommandResult {
        self.kept.unscanned_bytes.fetch_add(bytes as u64, Relaxed);
        let reserve_bytes = settings.maxmemory_bytes / MAXMEMORY_TO_RESERVE_RATIO;
        if exceeds_kept_keys_limit(settings, (self.kept_bytes() + bytes as u64).saturating_sub(reserve_bytes)) {
            Err(CommandError::KeptKeysFull)
        } else {
            Ok(())
        }
    }

    /// Advances the scan that measures the memory of kept (never evicted) keys. The number of steps is proportional to
    /// the bytes recently written to them, and at least `steps_min`. Does nothing while another thread scans.
    #[inline(never)]
    pub fn advance_kept_keys_scan(&self, store: &Store, settings: &Settings, steps_min: u64) {
        let KeptKeysUsage { tally, bytes, unscanned_bytes, gained_at, saved_bytes } = &self.kept;
        let Some(mut tally) = tally.try_lock() else { return };

        if settings.keep.is_empty() || settings.maxmemory_bytes == 0 {
            *tally = KeptKeysMeter::default();
        } else {
            let round_bytes = settings.maxmemory_bytes / SCANS_PER_MAXMEMORY_WRITTEN;
            let step_bytes = (round_bytes / tally.steps_per_round()).max(1);
            let due = unscanned_bytes.fetch_min(round_bytes, Relaxed).min(round_bytes) / step_bytes;
            let steps =
                (0..due.max(steps_min).min(SCAN_STEPS_PER_CALL_MAX)).take_while(|_| tally.step(store, &settings.keep));
            unscanned_bytes.fetch_sub(due.min(steps.count() as u64) * step_bytes, Relaxed);
        }

        let had_room = !self.are_kept_keys_full(settings);
        let has_gained = tally.saved_bytes() > saved_bytes.load(Relaxed) + COMPRESSION_GAIN_BYTES_MIN;
        if (had_room || has_gained) && exceeds_kept_keys_limit(settings, tally.bytes()) {
            saved_bytes.store(tally.saved_bytes(), Relaxed);
            gained_at.store(clock::boot_time(), Relaxed);
        }
        bytes.store(tally.bytes(), Relaxed);
    }
}
