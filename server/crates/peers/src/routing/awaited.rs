//! Slots whose writes wait for missing replicas (`write-acks`). These slots get their replicas before all others.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use rondache_protocol::slot::SLOTS;

const WORD_BITS: usize = u64::BITS as usize;

/// The slots whose writes wait because the slot has fewer replicas than `write-acks` requires. Also stores how many
/// replicas a slot can have. Lock-free, because workers use it while they hold shard locks.
#[derive(Debug)]
pub struct SlotsAwaitingReplicas {
    /// One bit per slot.
    words: Box<[AtomicU64]>,
    /// Whether any bit may be set. If not, there is no need to check all words.
    has_any: AtomicBool,
    /// How many replicas a slot can have with the current members.
    achievable: AtomicUsize,
    has_lagging_replica: AtomicBool,
}

impl Default for SlotsAwaitingReplicas {
    fn default() -> Self {
        Self {
            words: (0..usize::from(SLOTS).div_ceil(WORD_BITS)).map(|_| AtomicU64::new(0)).collect(),
            has_any: AtomicBool::new(false),
            achievable: AtomicUsize::new(0),
            has_lagging_replica: AtomicBool::new(false),
        }
    }
}

impl SlotsAwaitingReplicas {
    /// How many replicas a slot can have with the current members. 0 while the coordinator creates no replicas.
    pub fn achievable_replica_count(&self) -> usize {
        self.achievable.load(Relaxed)
    }

    /// Sets how many replicas a slot can have.
    pub fn set_achievable_replica_count(&self, replicas: usize) {
        self.achievable.store(replicas, Relaxed);
    }

    /// Whether some replica is so far behind that writes wait for it.
    #[inline]
    pub fn has_lagging_replica(&self) -> bool {
        self.has_lagging_replica.load(Relaxed)
    }

    /// Sets whether some replica is so far behind that writes wait for it.
    pub fn set_has_lagging_replica(&self, has_one: bool) {
        self.has_lagging_replica.store(has_one, Relaxed);
    }

    /// Call this when a write waits for the slot's replicas.
    pub fn insert(&self, slot: u16) {
        if let Some(word) = self.words.get(usize::from(slot) / WORD_BITS) {
            word.fetch_or(slot_bit_mask(slot), Relaxed);
            self.has_any.store(true, Relaxed);
        }
    }

    /// Records that the slot's writes no longer wait for replicas. Call it when the slot has gained a replica, or has
    /// moved to another owner. A write that still lacks replicas inserts the slot again.
    pub fn remove(&self, slot: u16) {
        if let Some(word) = self.words.get(usize::from(slot) / WORD_BITS) {
            word.fetch_and(!slot_bit_mask(slot), Relaxed);
        }
    }

    /// Whether writes wait for the slot's replicas.
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.words.get(usize::from(slot) / WORD_BITS).is_some_and(|word| word.load(Relaxed) & slot_bit_mask(slot) != 0)
    }

    /// Returns `true` only if no write waits for replicas. May return `false` spuriously.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.has_any.load(Relaxed)
    }

    /// The slots whose writes wait.
    pub fn slots(&self) -> Vec<u16> {
        // Clear `has_any` before the scan, so that a slot inserted meanwhile is found now or by the next call.
        if !self.has_any.swap(false, Relaxed) {
            return Vec::new();
        }
        let slots: Vec<u16> = (0..SLOTS).filter(|slot| self.contains(*slot)).collect();
        if !slots.is_empty() {
            self.has_any.store(true, Relaxed);
        }
        slots
    }
}

const fn slot_bit_mask(slot: u16) -> u64 {
    1 << (slot as usize % WORD_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_awaited_until_it_has_its_replica() {
        let awaited = SlotsAwaitingReplicas::default();
        assert!(awaited.is_empty());
        [0, 63, 64, SLOTS - 1, u16::MAX].into_iter().for_each(|slot| awaited.insert(slot));
        assert!(!awaited.is_empty());
        assert_eq!(awaited.slots(), [0, 63, 64, SLOTS - 1]);
        awaited.remove(63);
        assert!(!awaited.contains(63) && awaited.contains(64));
        assert_eq!(awaited.slots(), [0, 64, SLOTS - 1]);
        awaited.slots().into_iter().for_each(|slot| awaited.remove(slot));
        assert!(awaited.slots().is_empty() && awaited.is_empty() && !awaited.contains(0));
    }
}
