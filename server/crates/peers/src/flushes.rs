//! The flushes that are under way, and whose entry node is this one.
//!
//! A flush reaches the slots one after the other. It would miss a key that a RENAME moves from a slot that is still to
//! come into one that is done. So a RENAME across slots asks every node for its flushes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The keys that a FLUSHALL, FLUSHDB or INVALIDATE deletes.
#[derive(Debug)]
pub struct Flush {
    /// `None`: all databases.
    pub db: Option<usize>,
    /// Empty for all keys.
    pub prefix: Box<[u8]>,
}

/// Bound: one flush for each connection, and those that have ended since the last one began.
#[derive(Debug, Default)]
pub struct RunningFlushes(Mutex<Vec<Weak<Flush>>>);

impl RunningFlushes {
    /// Lists a flush until the result is dropped. Call it before the first slot is flushed.
    #[must_use]
    pub fn begin(&self, flush: Flush) -> Arc<Flush> {
        let flush = Arc::new(flush);

        let mut running = self.0.lock();
        running.retain(|earlier| earlier.strong_count() > 0);
        running.push(Arc::downgrade(&flush));
        flush
    }

    /// Whether a flush that deletes this key is under way.
    pub fn cover(&self, db: usize, key: &[u8]) -> bool {
        let covers = |flush: Arc<Flush>| flush.db.is_none_or(|only| only == db) && key.starts_with(&flush.prefix);
        self.0.lock().iter().filter_map(Weak::upgrade).any(covers)
    }
}
