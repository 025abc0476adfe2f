//! Finds stampedes: several clients miss a key at once, and each of them loads and stores it.
//!
//! Stampedes hit few keys, so a sample would miss them. Instead each of the 1,024 shards tracks one missing key. If two
//! stampedes hit the same shard at once, only one is counted.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rondache_protocol::time::UnixTime;

/// A stampede has at least this many loads.
const STAMPEDE_LOADS_MIN: u8 = 4;
/// Misses of a key at most this many seconds apart belong to one stampede. A shard tracks only one missing key
/// (`LatestMiss`). Once that key was missed repeatedly, no other key displaces it for this long after its last miss.
const MISS_GAP_S_MAX: u16 = 1;
/// A SET counts as a load for this many seconds after the last miss.
const LOAD_DURATION_S_MAX: u16 = 10;

/// A shard's latest missing key. It is only used under the shard's lock.
#[derive(Debug, Default)]
pub(crate) struct LatestMiss(AtomicU64);

#[derive(Clone, Copy)]
struct MissedKeyStats {
    /// The low half of the key's hash.
    tag: u32,
    /// The time of the last miss. It wraps.
    at_s: u16,
    misses: u8,
    loads: u8,
}

impl MissedKeyStats {
    fn age_s(self, now: UnixTime) -> u16 {
        (now.as_secs() as u16).wrapping_sub(self.at_s)
    }
}

impl LatestMiss {
    fn get(&self) -> MissedKeyStats {
        let word = self.0.load(Relaxed);
        MissedKeyStats {
            tag: word as u32,
            at_s: (word >> 32) as u16,
            misses: (word >> 48) as u8,
            loads: (word >> 56) as u8,
        }
    }

    fn set(&self, MissedKeyStats { tag, at_s, misses, loads }: MissedKeyStats) {
        self.0
            .store(u64::from(tag) | u64::from(at_s) << 32 | u64::from(misses) << 48 | u64::from(loads) << 56, Relaxed);
    }

    #[inline]
    pub(crate) fn matches_hash(&self, hash: u64) -> bool {
        self.0.load(Relaxed) as u32 == hash as u32
    }

    /// Records a miss. Returns whether the same key missed a moment ago, and was not stored since.
    #[inline]
    pub(crate) fn note_miss(&self, hash: u64, now: UnixTime) -> bool {
        let known = self.get();
        let is_same = self.matches_hash(hash);
        let is_recent = known.age_s(now) <= MISS_GAP_S_MAX;
        let is_repeated = is_same && is_recent && known.loads == 0;
        if is_same || !is_recent || known.misses <= known.loads.max(1) {
            let misses = if is_repeated { known.misses.saturating_add(1) } else { 1 };
            self.set(MissedKeyStats { tag: hash as u32, at_s: now.as_secs() as u16, misses, loads: 0 });
        }
        is_repeated
    }

    /// Records a SET of the missed key. Returns `true` once, when enough clients have loaded it to count as a stampede.
    pub(crate) fn note_load(&self, now: UnixTime) -> bool {
        let known = self.get();
        let is_load = known.loads < known.misses && known.age_s(now) <= LOAD_DURATION_S_MAX;
        self.set(MissedKeyStats { loads: known.loads + u8::from(is_load), ..known });
        is_load && known.loads + 1 == STAMPEDE_LOADS_MIN
    }
}
