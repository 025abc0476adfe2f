//! The forms in which two nodes compare and exchange their tables.
//!
//! A [`RowBatch`] holds rows as they are sent: each node is named only once, and neighbouring slots with equal rows
//! share one entry. Digests of the table's ranges show which rows differ, so that only these are sent.

use std::{collections::HashMap, ops::Range};

use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{Claim, Row};

/// The largest number of rows in a batch.
pub(crate) const BATCH_ROWS_MAX: usize = 2048;

/// Rows of some slots. A batch from a peer may contain anything: [`RowBatch::rows`] skips invalid entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowBatch {
    nodes: Vec<Identity>,
    runs: Vec<RowRun>,
}

/// Consecutive slots whose rows differ only in the slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RowRun {
    slot: u16,
    len: u16,
    epoch: u64,
    version: u32,
    claim: Claim,
    owner: u16,
    replicas: Vec<u16>,
    learners: Vec<u16>,
}

impl RowBatch {
    /// Splits rows into batches of at most [`BATCH_ROWS_MAX`]. Rows that are sorted by slot take fewer bytes.
    pub(crate) fn split_into_batches(rows: impl IntoIterator<Item = Row>) -> Vec<Self> {
        let mut batches = Vec::new();
        let mut rows = rows.into_iter().peekable();
        while rows.peek().is_some() {
            batches.push(Self::from_rows(rows.by_ref().take(BATCH_ROWS_MAX)));
        }
        batches
    }

    /// The rows in this batch, at most `BATCH_ROWS_MAX`.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        self.runs.iter().flat_map(|run| self.expand(run)).take(BATCH_ROWS_MAX)
    }

    /// Whether the batch has no rows.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The number of entries.
    #[cfg(test)]
    pub(super) fn row_run_count(&self) -> usize {
        self.runs.len()
    }

    fn from_rows(rows: impl Iterator<Item = Row>) -> Self {
        let mut batch = Self::default();
        let mut numbers = HashMap::new();
        for row in rows {
            let mut number = |node: Identity| {
                *numbers.entry(node).or_insert_with(|| {
                    batch.nodes.push(node);
                    (batch.nodes.len() - 1) as u16
                })
            };

            let owner = number(row.owner);
            let replicas = row.replicas.iter().map(|replica| number(*replica)).collect();
            let learners = row.learners.iter().map(|learner| number(*learner)).collect();
            let slot = row.slot;
            let epoch = row.epoch;
            let version = row.version;
            let claim = row.claim;
            batch.push_or_extend_run(RowRun { slot, len: 1, epoch, version, claim, owner, replicas, learners });
        }
        batch
    }

    fn push_or_extend_run(&mut self, run: RowRun) {
        if let Some(last) = self.runs.last_mut() {
            let next = RowRun { slot: last.slot, len: last.len, ..run.clone() };
            if last.slot.checked_add(last.len) == Some(run.slot) && *last == next {
                last.len += 1;
                return;
            }
        }
        self.runs.push(run);
    }

    fn expand(&self, run: &RowRun) -> impl Iterator<Item = Row> {
        let node = |number: &u16| self.nodes.get(usize::from(*number)).copied();
        let all = |numbers: &[u16]| numbers.iter().map(node).collect::<Option<Vec<_>>>();
        let first = || {
            let owner = node(&run.owner)?;
            let replicas = all(&run.replicas)?;
            let learners = all(&run.learners)?;
            Some(Row {
                slot: run.slot,
                epoch: run.epoch,
                version: run.version,
                claim: run.claim,
                owner,
                replicas,
                learners,
            })
        };

        let slots = run.slot..run.slot.saturating_add(run.len);
        first().into_iter().flat_map(move |first| slots.clone().map(move |slot| Row { slot, ..first.clone() }))
    }
}

/// The number of slot ranges, each of which has a digest. Comparing all digests (512 bytes) narrows a difference down
/// to one range: 256 of the 16384 rows.
pub(crate) const DIGEST_RANGE_COUNT: usize = 64;

/// For each range, the XOR of its rows' hashes. To update a digest, it is enough to hash the old and the new row,
/// however large the range is.
#[derive(Clone, Debug)]
pub(super) struct Digests([u64; DIGEST_RANGE_COUNT]);

impl Default for Digests {
    fn default() -> Self {
        Self([0; DIGEST_RANGE_COUNT])
    }
}

impl Digests {
    /// Adds a row to the digests. If it was added before, removes it.
    pub(super) fn xor_row(&mut self, slots: u16, row: &Row) {
        self.0[range_of(slots, row.slot)] ^= hash(row);
    }

    pub(super) fn ranges(&self) -> &[u64; DIGEST_RANGE_COUNT] {
        &self.0
    }

    /// One digest of all ranges.
    pub(super) fn combined_digest(&self) -> u64 {
        let mut bytes = [0; DIGEST_RANGE_COUNT * 8];
        for (place, digest) in bytes.chunks_exact_mut(8).zip(self.0) {
            place.copy_from_slice(&digest.to_le_bytes());
        }
        xxh3_64(&bytes)
    }
}

/// The index of the digest range that contains `slot`, in a table of `slots` slots.
fn range_of(slots: u16, slot: u16) -> usize {
    usize::from(slot) * DIGEST_RANGE_COUNT / usize::from(slots)
}

/// The slots of a range, in a table of `slots` slots.
pub(super) fn slots_of_range(slots: u16, range: usize) -> Range<u16> {
    let begin = |range: usize| (range.min(DIGEST_RANGE_COUNT) * usize::from(slots)).div_ceil(DIGEST_RANGE_COUNT) as u16;
    begin(range)..begin(range.saturating_add(1))
}

fn hash(row: &Row) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(&row.slot.to_le_bytes());
    hash.update(&row.epoch.to_le_bytes());
    hash.update(&row.version.to_le_bytes());
    hash.update(&row.claim.firm.to_le_bytes());
    hash.update(&row.claim.provisional.to_le_bytes());
    for node in row.holders() {
        hash.update(&node.generation.to_le_bytes());
        hash.update(&node.id.0.to_le_bytes());
    }
    hash.digest()
}
