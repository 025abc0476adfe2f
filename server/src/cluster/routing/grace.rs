//! Slots that have just moved to another node. For a moment this node's redirect port forwards their requests instead
//! of returning MOVED. So no client is sent to an owner that has not confirmed yet, and not all clients learn of the
//! move at the same time.

use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;

/// How long requests are still forwarded after the new owner has confirmed.
pub const GRACE_MS: u64 = 1000;

/// Until when the requests for each slot are forwarded. Bound: one entry per slot.
#[derive(Debug, Default)]
pub struct Grace {
    until_ms: Mutex<HashMap<u16, u64>>,
    len: AtomicUsize,
}

impl Grace {
    /// Forwards requests for `slot` until `until_ms`. Use `u64::MAX` while the new owner has not confirmed yet.
    pub fn begin(&self, slot: u16, until_ms: u64) {
        let mut slots = self.until_ms.lock();
        slots.insert(slot, until_ms);
        self.len.store(slots.len(), Ordering::Release);
    }

    /// Whether requests for `slot` are forwarded now.
    #[must_use]
    pub fn covers(&self, slot: u16, now_ms: u64) -> bool {
        if self.len.load(Ordering::Acquire) == 0 {
            return false;
        }
        self.until_ms.lock().get(&slot).is_some_and(|until_ms| now_ms < *until_ms)
    }

    /// Removes expired entries. Housekeeping calls this from time to time.
    pub fn sweep(&self, now_ms: u64) {
        if self.len.load(Ordering::Acquire) > 0 {
            let mut slots = self.until_ms.lock();
            slots.retain(|_, until_ms| now_ms < *until_ms);
            self.len.store(slots.len(), Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_proxied_until_its_moment_is_over() {
        let grace = Grace::default();
        assert!(!grace.covers(1, 0));
        grace.begin(1, 100);
        assert!(grace.covers(1, 99) && !grace.covers(1, 100) && !grace.covers(2, 99));
        grace.sweep(100);
        assert_eq!(grace.len.load(Ordering::Relaxed), 0);
    }
}
