//! S3-FIFO as published: J. Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023.
//!
//! New keys enter a small queue of a tenth of the entries. Keys that get two hits before they reach its end move
//! to the main queue. The others are evicted, and a ghost queue remembers their names, as many as the main queue has
//! entries. A key whose name is still in the ghost queue enters the main queue directly. At the end of the main queue
//! an entry gets another turn for each access that its two-bit counter has recorded.

use std::collections::{HashMap, VecDeque};

use super::Policy;

/// The largest value of the two-bit access counter.
const FREQUENCY_MAX: u8 = 3;
/// A key moves from the small queue to the main queue if it has more hits than this since its insertion.
const PROMOTE_ABOVE_FREQUENCY: u8 = 1;

/// The cache.
#[derive(Debug)]
pub struct S3Fifo {
    entries_max: usize,
    small_max: usize,
    ghosts_max: usize,
    /// Each cached key with its access counter, which saturates at `FREQUENCY_MAX`.
    entries: HashMap<u64, u8>,
    small: VecDeque<u64>,
    main: VecDeque<u64>,
    /// Keys that were evicted from `small`, oldest first, each with a sequence number. A key that is cached again
    /// leaves its pair here. So a pair counts only if `ghost_sequence_by_key` maps the key to the same number.
    ghosts: VecDeque<(u64, u64)>,
    ghost_sequence_by_key: HashMap<u64, u64>,
    next_ghost_sequence: u64,
}

impl S3Fifo {
    /// A cache of `entries_max` entries (at least one).
    pub fn new(entries_max: usize) -> Self {
        let entries_max = entries_max.max(1);
        let small_max = (entries_max / 10).max(1);
        Self {
            entries_max,
            small_max,
            ghosts_max: (entries_max - small_max).max(1),
            entries: HashMap::with_capacity(entries_max + 1),
            small: VecDeque::new(),
            main: VecDeque::new(),
            ghosts: VecDeque::new(),
            ghost_sequence_by_key: HashMap::new(),
            next_ghost_sequence: 0,
        }
    }

    fn admit(&mut self, key: u64) {
        while self.entries.len() >= self.entries_max {
            self.evict();
        }
        let seen_lately = self.ghost_sequence_by_key.remove(&key).is_some();
        self.entries.insert(key, 0);
        if seen_lately {
            self.main.push_back(key);
        } else {
            self.small.push_back(key);
        }
    }

    fn evict(&mut self) {
        if self.small.len() >= self.small_max || self.main.is_empty() {
            self.evict_small();
        } else {
            self.evict_main();
        }
    }

    fn evict_small(&mut self) {
        while let Some(key) = self.small.pop_front() {
            match self.entries.get_mut(&key) {
                Some(frequency) if *frequency > PROMOTE_ABOVE_FREQUENCY => {
                    *frequency = 0;
                    self.main.push_back(key);
                    if self.main.len() > self.entries_max - self.small_max {
                        return self.evict_main();
                    }
                }
                _ => {
                    self.entries.remove(&key);
                    return self.add_ghost(key);
                }
            }
        }
    }

    fn evict_main(&mut self) {
        while let Some(key) = self.main.pop_front() {
            match self.entries.get_mut(&key) {
                Some(frequency) if *frequency > 0 => {
                    *frequency -= 1;
                    self.main.push_back(key);
                }
                _ => {
                    self.entries.remove(&key);
                    return;
                }
            }
        }
    }

    fn add_ghost(&mut self, key: u64) {
        self.ghost_sequence_by_key.insert(key, self.next_ghost_sequence);
        self.ghosts.push_back((key, self.next_ghost_sequence));
        self.next_ghost_sequence += 1;
        while self.ghost_sequence_by_key.len() > self.ghosts_max {
            let Some((old, turn)) = self.ghosts.pop_front() else {
                return;
            };
            if self.ghost_sequence_by_key.get(&old) == Some(&turn) {
                self.ghost_sequence_by_key.remove(&old);
            }
        }
    }
}

impl Policy for S3Fifo {
    fn access(&mut self, key: u64) -> bool {
        if let Some(frequency) = self.entries.get_mut(&key) {
            *frequency = (*frequency + 1).min(FREQUENCY_MAX);
            return true;
        }
        self.admit(key);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_hits(cache: &mut S3Fifo, keys: impl IntoIterator<Item = u64>) -> usize {
        keys.into_iter().filter(|&key| cache.access(key)).count()
    }

    #[test]
    fn a_scan_passes_without_displacing_the_hot_keys() {
        let mut cache = S3Fifo::new(100);
        for _ in 0..4 {
            count_hits(&mut cache, 0..50);
        }
        count_hits(&mut cache, 1000..3000);
        assert_eq!(count_hits(&mut cache, 0..50), 50);
    }

    #[test]
    fn key_with_a_ghost_enters_the_main_queue() {
        let mut cache = S3Fifo::new(10);
        count_hits(&mut cache, 0..11);
        assert!(!cache.access(0), "the first key was evicted");
        assert!(cache.main.contains(&0));
    }

    #[test]
    fn entries_and_ghosts_never_exceed_their_bounds() {
        const SEED: u64 = 9;
        let mut rng = fastrand::Rng::with_seed(SEED);
        for size in [1usize, 2, 9, 10, 100] {
            let mut cache = S3Fifo::new(size);
            for _ in 0..20_000 {
                cache.access(rng.u64(..300));
                assert!(cache.entries.len() <= size, "seed {SEED}, size {size}");
                assert_eq!(cache.entries.len(), cache.small.len() + cache.main.len(), "seed {SEED}, size {size}");
                assert!(cache.ghost_sequence_by_key.len() <= cache.ghosts_max, "seed {SEED}, size {size}");
            }
        }
    }

    #[test]
    fn cache_that_fits_everything_has_only_cold_misses() {
        let mut cache = S3Fifo::new(100);
        assert_eq!(count_hits(&mut cache, (0..100).chain(0..100)), 100);
    }
}
