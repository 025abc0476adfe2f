//! The reads of the soak. The mix of sizes shifts, so the allocator must reuse the memory of one size for another.

use crate::load::database::{Item, Shape};
use crate::load::distribution::{Distribution, DistributionKind};

const KEYS_PER_SHAPE: u64 = 2_000_000;
/// Some keys expire. Most stay until they are evicted.
const TTLS_S: [u32; 4] = [20, 300, 3600, 3600];

/// A part of the cycle, with the percentage of reads for each shape. The remaining reads are of records.
pub(super) struct Phase {
    pub(super) name: &'static str,
    snippets: u8,
    hashes: u8,
    pages: u8,
}

pub(super) const PHASES: [Phase; 3] = [
    Phase { name: "small values", snippets: 70, hashes: 10, pages: 1 },
    Phase { name: "medium values", snippets: 5, hashes: 30, pages: 1 },
    Phase { name: "large values", snippets: 5, hashes: 10, pages: 15 },
];

/// An endless sequence of reads.
pub(super) struct Traffic {
    rng: fastrand::Rng,
    keys: Distribution,
    reads_per_cycle: usize,
    reads: usize,
}

impl Traffic {
    pub(super) fn new(seed: u64, reads_per_cycle: usize) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            keys: Distribution::new(DistributionKind::Zipf { theta: 0.9 }, KEYS_PER_SHAPE),
            reads_per_cycle: reads_per_cycle.max(1),
            reads: 0,
        }
    }
}

impl Iterator for Traffic {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let phase = &PHASES[self.reads * PHASES.len() / self.reads_per_cycle % PHASES.len()];
        self.reads += 1;

        let shape = match self.rng.u8(..100) {
            draw if draw < phase.snippets => Shape::Snippet,
            draw if draw < phase.snippets + phase.hashes => Shape::Hash,
            draw if draw < phase.snippets + phase.hashes + phase.pages => Shape::Page,
            _ => Shape::Record,
        };

        Some(Item { shape, number: self.keys.draw(&mut self.rng), ttl_s: self.rng.choice(TTLS_S)? })
    }
}
