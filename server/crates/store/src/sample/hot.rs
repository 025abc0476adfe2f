//! The keys that are read most, by Space-Saving (Metwally et al., ICDT 2005) over a sample of the reads.

pub use rondache_common::sample::HotKey;
use rondache_protocol::time::UnixTime;

use super::miniatures::KeyId;

/// The number of counters. A key with more than `1 / COUNTERS_MAX` of the sampled reads is always found.
const COUNTERS_MAX: usize = 48;
/// Longer keys are not counted.
pub const HOT_KEY_LEN_MAX: usize = 200;
const WINDOW_MS: u64 = 5000;
/// A key is reported as hot only with at least this many samples. Fewer may be chance.
const SAMPLES_MIN: u32 = 4;
/// A node reports this many hot keys at most.
pub const HOT_KEYS_MAX: usize = 10;

#[derive(Debug)]
struct Counter {
    id: KeyId,
    name: Box<[u8]>,
    /// A new key takes over the lowest counter. This is that counter's total at the time: an upper bound for the key's
    /// earlier reads, which were not counted.
    inherited: u64,
    reads: u64,
    samples: u32,
}

/// The counters of the present window, and the result of the one before.
#[derive(Debug, Default)]
pub(super) struct HotKeys {
    counters: Vec<Counter>,
    began_at: UnixTime,
    latest: Vec<HotKey>,
}

impl HotKeys {
    pub(super) fn count_reads(&mut self, id: KeyId, key: &[u8], reads: u64) {
        if let Some(counter) = self.counters.iter_mut().find(|counter| counter.id == id) {
            counter.reads += reads;
            counter.samples += 1;
        } else if key.len() <= HOT_KEY_LEN_MAX {
            let new = |inherited| Counter { id, name: key.into(), inherited, reads, samples: 1 };
            if self.counters.len() < COUNTERS_MAX {
                self.counters.push(new(0));
            } else if let Some(least) = self.counters.iter_mut().min_by_key(|counter| counter.inherited + counter.reads)
            {
                *least = new(least.inherited + least.reads);
            }
        }
    }

    /// Once per `WINDOW_MS`, stores the most read keys in `latest`, and clears the counters.
    pub(super) fn rotate_window_if_due(&mut self, now: UnixTime) {
        let elapsed_ms = now.abs_diff(self.began_at);
        if elapsed_ms < WINDOW_MS {
            return;
        }
        self.counters.retain(|counter| counter.samples >= SAMPLES_MIN);
        self.counters.sort_by_key(|counter| std::cmp::Reverse(counter.reads));
        let hot = self.counters.drain(..).take(HOT_KEYS_MAX).map(|Counter { id, name, reads, .. }| HotKey {
            db: id.db(),
            name: name.into(),
            reads_per_s: (reads * 1000).div_ceil(elapsed_ms),
        });
        self.latest = hot.collect();
        self.began_at = now;
    }

    pub(super) fn clear(&mut self) {
        self.counters.clear();
        self.latest.clear();
    }

    pub(super) fn report(&self) -> Vec<HotKey> {
        self.latest.clone()
    }
}
